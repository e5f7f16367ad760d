# SPDX-License-Identifier: Apache-2.0
"""The latest values of a device, and their MQTT state payload."""

from __future__ import annotations

import datetime as dt
from dataclasses import dataclass, field
from typing import Any

from heliograph.apps.gateway._devices.states import NO_BITS
lazy from heliograph.apps.gateway._devices.readings import DeviceReading, Value


@dataclass(slots=True)
class DeviceValues:
    """The accumulated readings of one device.

    Attributes:
        values: The current values. A value that has gone missing is None.
        latest: The last known value of every series, including missing ones.
        units: The unit of each number that has one.
        time: When the newest value was read, in nanoseconds since the epoch.
    """

    values: dict[str, Value | None] = field(default_factory=dict)
    latest: dict[str, Value] = field(default_factory=dict)
    units: dict[str, str] = field(default_factory=dict)
    time: int = 0

    @property
    def is_online(self) -> bool:
        """Whether the device currently provides any value."""
        return any(value is not None for value in self.values.values())

    def take(self, reading: DeviceReading) -> None:
        """Merge the changes from a reading."""
        # Not `max`, because the clock may have been set back since the previous reading.
        self.time = reading.at or self.time
        self.values.update(reading.values)
        self.latest.update(
            {name: value for name, value in reading.values.items() if value is not None}
        )
        self.units.update(reading.units)

    def message(self) -> dict[str, Any]:
        """Build the state payload. Bit sets appear as text in `values` and as lists in `bits`."""
        moment = dt.datetime.fromtimestamp(self.time // 10**6 / 1000, dt.UTC)
        timestamp = moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")
        bits = {
            name: sorted(value)
            for name, value in self.values.items()
            if isinstance(value, frozenset)
        }
        bit_texts = {name: ", ".join(labels) or NO_BITS for name, labels in bits.items()}
        payload: dict[str, Any] = {"time": timestamp, "values": {**self.values, **bit_texts}}
        if bits:
            payload["bits"] = bits
        return payload
