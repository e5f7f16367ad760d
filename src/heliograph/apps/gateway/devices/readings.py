# SPDX-License-Identifier: Apache-2.0
"""Readings of devices with typed values, and the parts of a gateway that get them."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, TypeAlias

from heliograph.apps.gateway.fault_isolation import FaultIsolator

if TYPE_CHECKING:
    from collections.abc import Callable


Value: TypeAlias = "int | float | str | frozenset[str]"
"""A number, a truth, a word, or the names of the bits that are set."""


@dataclass(slots=True)
class DeviceReading:
    """What one reading of a device has changed.

    Attributes:
        at: When the latest of its values was read, in nanoseconds since the epoch; 0 if it has no
            values.
        values: As the device file types them, under the names of their series. None stands for a
            value that the device does not have any more.
        units: Those of the numbers, as far as they have one.
        failing: Whether the device has begun to fail.
    """

    device: str
    at: int = 0
    values: dict[str, Value | None] = field(default_factory=dict)
    units: dict[str, str] = field(default_factory=dict)
    failing: bool = False


class Takers:
    """The parts that get each reading, as soon as its events were executed.

    If one of them fails, the exception is logged once and the others still get the reading.
    """

    def __init__(self) -> None:
        self._takers: dict[str, Callable[[DeviceReading], object]] = {}
        self._faults = FaultIsolator()

    def __bool__(self) -> bool:
        return bool(self._takers)

    def add(self, name: str, take: Callable[[DeviceReading], object]) -> None:
        """Give a part all readings from now on; the log calls it by this name."""
        self._takers[name] = take

    def give(self, reading: DeviceReading) -> None:
        """Give a reading to all parts."""
        for name, take in self._takers.items():
            self.call(name, reading.device, take, reading)

    def call(self, name: str, device: str, take: Callable[..., object], *arguments: Any) -> None:
        """Let one part take what is new of a device."""
        try:
            take(*arguments)
        except Exception as error:  # noqa: BLE001 - `isolate` would be too slow for every value
            self._faults.log(device, name, error)
