# SPDX-License-Identifier: Apache-2.0
"""The register changes that write faults have scheduled for later, and the rounding of values.

There are no timers. A device applies the changes that are due whenever it is accessed, so they
follow the device's clock, whether that is real, virtual or advanced by a test.
"""

from __future__ import annotations

from collections.abc import Mapping
from decimal import ROUND_DOWN, ROUND_HALF_UP, Decimal
from typing import Any, NamedTuple

from heliograph.modboss._object_types import ObjectType
from heliograph.modboss._schemas.mapping import Mapping as ObjectMapping
from heliograph.modboss.errors import ModbossError


class Location(NamedTuple):
    """One register or coil."""

    object_type: ObjectType
    address: int


class _Change(NamedTuple):
    due_at: float
    value: int
    is_revert: bool


class PendingWrites:
    """The future values of registers and coils. Each location's changes are sorted by due time."""

    def __init__(self) -> None:
        self._changes: dict[Location, list[_Change]] = {}

    def __bool__(self) -> bool:
        return bool(self._changes)

    def schedule(
        self,
        location: Location,
        value: int,
        *,
        current: int,
        due_at: float,
        revert_after_s: float | None,
    ) -> None:
        """Schedule a write, which supersedes the changes that would have followed it.

        Args:
            location: The register or coil.
            value: The value to write.
            current: The value that the location holds now.
            due_at: When the write takes effect, on the device's clock.
            revert_after_s: How long the value lasts, or None if it is permanent.
        """
        scheduled = self._changes.get(location, [])
        # If a revert is pending, the current value is temporary and must not be restored.
        resting_value = scheduled[-1].value if scheduled else current
        changes = [change for change in scheduled if change.due_at < due_at]
        changes.append(_Change(due_at, value, is_revert=False))
        if revert_after_s is not None:
            changes.append(_Change(due_at + revert_after_s, resting_value, is_revert=True))
        self._changes[location] = changes

    def cancel(self, location: Location) -> None:
        """Drop the changes that are scheduled for a location."""
        self._changes.pop(location, None)

    def latest_write(self, location: Location, default: int) -> int:
        """Return the value of the last write that is still pending, or `default`."""
        for change in reversed(self._changes.get(location, [])):
            if not change.is_revert:
                return change.value
        return default

    def pop_due(self, now: float) -> dict[Location, int]:
        """Remove the changes that are due, and return the resulting values."""
        values: dict[Location, int] = {}
        for location, changes in list(self._changes.items()):
            while changes and changes[0].due_at <= now:
                values[location] = changes.pop(0).value
            if not changes:
                del self._changes[location]
        return values


def round_mapping(
    mapping: ObjectMapping, registers: list[int], step: float, context: Mapping[Any, Any]
) -> list[int]:
    """Round a mapping's value to a multiple of `step`. Anything but a number is left unchanged."""
    try:
        value = mapping.decode(registers, context)
    except ModbossError:
        return registers
    if type(value) not in {int, float, Decimal} or not Decimal(value).is_finite():
        return registers
    try:
        return mapping.put(_round_to_step(value, step, ROUND_HALF_UP), registers, context)
    except ModbossError:  # the nearest multiple is out of the mapping's range
        return mapping.put(_round_to_step(value, step, ROUND_DOWN), registers, context)


def round_register(register: int, step: float) -> int:
    """Round an unsigned register to the nearest multiple of `step` that fits in it."""
    nearest: int = _round_to_step(register, step, ROUND_HALF_UP)
    return nearest if nearest <= 0xFFFF else _round_to_step(register, step, ROUND_DOWN)


def _round_to_step(value: float | Decimal, step: float, rounding: str) -> Any:
    """Round in decimal arithmetic, so that a step such as 0.1 is exact, and keep the type."""
    exact_step = Decimal(str(step))
    multiple = (Decimal(str(value)) / exact_step).to_integral_value(rounding)
    rounded: Any = multiple * exact_step
    return type(value)(rounded)
