# SPDX-License-Identifier: Apache-2.0
"""Typed device readings, and their delivery to subscribers such as the MQTT publisher."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from heliograph.apps.gateway._fault_isolation import FaultIsolator

type Value = "int | float | str | frozenset[str]"
"""A number, a boolean, a string, or the names of the bits that are set."""


@dataclass(slots=True)
class DeviceReading:
    """The values that changed in one reading of a device.

    Attributes:
        at: When the newest value was read, in nanoseconds since the epoch, or 0 without values.
        values: The values by series name, typed according to the device file. None means that a
            value is no longer available.
        units: The unit of each number that has one.
        failing: Whether the device has just started failing.
    """

    device: str
    at: int = 0
    values: dict[str, Value | None] = field(default_factory=dict)
    units: dict[str, str] = field(default_factory=dict)
    failing: bool = False


class Subscribers:
    """The components that receive each reading, right after its events have been emitted.

    If a subscriber raises, the exception is logged once and the others still receive the reading.
    """

    def __init__(self) -> None:
        self._callbacks: dict[str, Callable[[DeviceReading], object]] = {}
        self._faults = FaultIsolator()

    def __bool__(self) -> bool:
        return bool(self._callbacks)

    def add(self, name: str, callback: Callable[[DeviceReading], object]) -> None:
        """Subscribe a callback to all future readings. `name` identifies it in the log."""
        self._callbacks[name] = callback

    def publish(self, reading: DeviceReading) -> None:
        """Pass a reading to every subscriber."""
        for name, callback in self._callbacks.items():
            self.call(name, reading.device, callback, reading)

    def call(
        self, name: str, device: str, callback: Callable[..., object], *arguments: Any
    ) -> None:
        """Call one component with a device's data, logging and suppressing any exception."""
        try:
            callback(*arguments)
        except Exception as error:  # noqa: BLE001 - `isolate` would be too slow for every value
            self._faults.log(device, name, error)
