# SPDX-License-Identifier: Apache-2.0
"""Reports device values as OpenTelemetry hardware metrics, such as `hw.power`.

Attach the handler in a gateway configuration:

    handlers:
      - id: hardware
        events: [gateway.device.value, gateway.value.ended]
        handler: heliograph.modboss.profiles.hardware:instead

Use `:report` instead of `:instead` to also export the gateway's own `gateway.device.value` metric.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from heliograph._util.components import use_component
from heliograph.modboss.profiles._hardware_events import (
    BATTERY_CHARGE,
    ENDED,
    ENERGY,
    POWER,
    TEMPERATURE,
    VOLTAGE,
)
from heliograph.modboss.profiles._vocabulary import QUANTITIES, UNIT_CONVERSIONS, meaning

use_component("hw")

__all__ = ["instead", "report"]

_EVENTS: Final[dict[str, tuple[Any, str]]] = {
    "hw.power": (POWER, "power"),
    "hw.voltage": (VOLTAGE, "voltage"),
    "hw.temperature": (TEMPERATURE, "temperature"),
    "hw.battery.charge": (BATTERY_CHARGE, "charge"),
    "hw.energy": (ENERGY, "energy"),
}
_MAX_COUNTERS: Final = 10_000
"""Maximum number of energy counters tracked. A device has about ten."""
_last_totals: Final[dict[tuple[str, str], float]] = {}


def report(
    _event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any], _config: object
) -> None:
    """Emit the matching event from `catalogs/hw.yaml` for a device value, if there is one."""
    device: str = metadata["device"]
    name: str | None = metadata.get("mapping")
    if "value" not in measurements:
        ENDED.execute({}, {"parent": device} if name is None else {"parent": device, "name": name})
        return
    if name is None or (standard := meaning(name)) is None:
        return
    quantity = QUANTITIES[standard.quantity]
    if quantity.hardware is None:
        return
    value = _to_standard_unit(measurements["value"], metadata.get("unit"), quantity.unit)
    if value is None:
        return
    value *= quantity.factor
    event, measurement = _EVENTS[quantity.hardware]
    if quantity.hardware == "hw.energy":
        # The metric sums deltas, but the device reports a cumulative total. A sleeping device may
        # report 0, and using that as the baseline would add its lifetime energy a second time.
        if not value:
            return
        before = _last_totals.get((device, name))
        if before is not None or len(_last_totals) < _MAX_COUNTERS:
            _last_totals[device, name] = value
        if before is None or value <= before:
            return
        value -= before
    identity = {
        "id": f"{device}.{name}",
        "type": standard.part or "device",
        "name": name,
        "parent": device,
    }
    event.execute({measurement: value}, identity)


def instead(
    event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any], config: object
) -> None:
    """Like `report`, but also suppresses the gateway's own metric."""
    report(event, measurements, metadata, config)


def _to_standard_unit(value: float, unit: str | None, standard_unit: str | None) -> float | None:
    """Convert a value to its quantity's standard unit, or return None if that is impossible."""
    if not unit:
        return value
    converted_unit, factor = UNIT_CONVERSIONS.get(unit, (unit, 1))
    return value * factor if converted_unit == standard_unit else None
