# SPDX-License-Identifier: Apache-2.0
"""A sample schema for trying out the commands before you have written your own.

heliograph modbus serve --schema heliograph.modboss.sample:Boiler --set 'flow_temp=sine(60, 10, 30)'
"""

from __future__ import annotations

from heliograph.modboss._schemas.schema import Schema
from heliograph.modboss.fields import Field, holding_register, input_register


class Boiler(Schema):
    """A boiler with a flow temperature (with an alarm), a return temperature and a setpoint."""

    flow_temp: Field[float] = input_register(0, "int16", scale=0.1, unit="Cel", alarm_above=75)
    return_temp: Field[float] = input_register(1, "int16", scale=0.1, unit="Cel")
    setpoint: Field[float] = holding_register(0, "int16", scale=0.1, unit="Cel", mode="rw")
