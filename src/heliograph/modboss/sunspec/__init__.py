# SPDX-License-Identifier: Apache-2.0
"""SunSpec: self-describing inverters, meters and batteries that need no register map.

with Device(SunSpec, Tcp("127.0.0.1", 1502)) as inverter:
    print(inverter.read()["active_power"])

Discovery looks for the `SunS` marker at register 40000, 0 or 50000, and follows the chain of models
after it. These deviations from the specification are tolerated:

- If the chain ends with 0, an exception response or a timeout, the preceding models are used.
  After a failed request, discovery is repeated after a minute, after ten minutes, and then hourly.
- A model that is shorter than its points is skipped.
- A rejected model is retried after ten minutes. One that causes a timeout, a disconnect or a device
  failure is retried after a minute, then after ten minutes, and then hourly.
- Requests are split if the device limits their size, or rejects those that span two models.
- A value without its scale factor is None and can't be written.
- An energy total of 0 is None, because devices report that while asleep or starting.
- A read fails until the device reports its manufacturer, because some signs depend on the vendor.
- `power_factor` is always between -1 and 1, even if the device reports a percentage.
- If a value exists in both an integer and a float model, its standard name uses the populated one.
"""

from heliograph.modboss.errors import NotSunSpecError
from heliograph.modboss.sunspec._model_chain import find_unit
from heliograph.modboss.sunspec._sunspec_device import AsyncSunSpecDevice, SunSpecDevice
from heliograph.modboss.sunspec._sunspec_schema import SunSpec

__all__ = ["AsyncSunSpecDevice", "NotSunSpecError", "SunSpec", "SunSpecDevice", "find_unit"]
