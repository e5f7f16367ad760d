# SPDX-License-Identifier: Apache-2.0
"""A derived value is None while one of its inputs is dropped."""

from __future__ import annotations

import pytest

from heliograph.modboss import Device, Ignore, Schema, input_register
from heliograph.modboss.virtual import VirtualDevice, VirtualServer, steps


class Meter(Schema):
    day = input_register(0, "uint16", counter=True)
    night = input_register(1, "uint16", counter=True)
    other = input_register(2, "uint16")
    total = input_register(add=["day", "night"], counter=True)
    overall = input_register(add=["total", "other"])


def read_series(names, day_values, **options):
    virtual = VirtualDevice(Meter, {"day": steps(*day_values), "night": 500, "other": 7})
    with VirtualServer(virtual) as server, Device(Meter, server.transport, **options) as device:
        return [device.read(names, on_decode_error="omit") for _ in day_values]


@pytest.mark.parametrize("names", [["total"], ["day", "total"], ["total", "overall", "day"]])
def test_sum_is_none_while_its_counter_is_dropped(names):
    readings = read_series(names, [1000, 1001, 5, 1002])

    assert [reading["total"] for reading in readings] == [1500, 1501, None, 1502]


def test_nested_sum_is_none_if_an_indirect_input_is_dropped():
    readings = read_series(["overall"], [1000, 5, 1001])

    assert [reading["overall"] for reading in readings] == [1507, None, 1508]


def test_counter_advances_once_per_reading_however_many_sums_use_it():
    readings = read_series(["total", "overall", "day"], [1000, 5, 5, 5, 5, 5])

    assert [reading.get("day") for reading in readings] == [1000, None, None, None, None, 5]


def test_rule_of_the_device_applies_to_an_input():
    (reading,) = read_series(["overall"], [1000], ignore={"other": Ignore(above=5)})

    assert reading["overall"] is None
