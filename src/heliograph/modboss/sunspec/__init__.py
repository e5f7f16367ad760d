# SPDX-License-Identifier: Apache-2.0
"""SunSpec: self-describing inverters, meters and batteries that need no register map.

with Device(SunSpec, Tcp("127.0.0.1", 1502)) as inverter:
    print(inverter.read()["active_power"])
"""

from heliograph.modboss.sunspec.model_chain import NotSunSpecError, find_unit
from heliograph.modboss.sunspec.sunspec_device import AsyncSunSpecDevice, SunSpecDevice
from heliograph.modboss.sunspec.sunspec_schema import SunSpec

__all__ = ["AsyncSunSpecDevice", "NotSunSpecError", "SunSpec", "SunSpecDevice", "find_unit"]
