# SPDX-License-Identifier: Apache-2.0
"""A schema with values of many types, for gateway files that refer to a Python class."""

from __future__ import annotations

import enum

from heliograph.modboss import Schema, holding_register


class Fan(enum.IntEnum):
    OFF = 0
    FAST = 2


class Fault(enum.IntFlag):
    HOT = 1
    DRY = 2


class Pump(Schema):
    speed = holding_register(0, "uint16", unit="Hz", alarm_above=60)
    flow = holding_register(1, "int16", scale=0.5, missing=-32768)
    fan = holding_register(2, Fan)
    faults = holding_register(3, Fault)
    name = holding_register(range(4, 6), "ascii")
    on = holding_register(6, "boolean")
    counter = holding_register(range(7, 11), "uint64")
