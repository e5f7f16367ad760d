# SPDX-License-Identifier: Apache-2.0
"""Outlier filtering: drops impossible values right after decoding, before anything uses them."""

from __future__ import annotations

import time
from collections.abc import Mapping as MappingOf
from dataclasses import dataclass
from decimal import Decimal
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from heliograph.modboss.errors import ImpossibleValueError, shown
from heliograph.modboss.events import VALUE_IGNORED
from heliograph.plain import digits
from heliograph.spans import EMPTY

if TYPE_CHECKING:
    from collections.abc import Callable

    from heliograph.modboss.object_types import ObjectType

_READINGS_TO_ACCEPT_LEVEL: Final = 5
"""Consecutive consistent readings after which a counter's new level is accepted."""
_SECONDS_PER_HOUR: Final = 3600.0


@dataclass(frozen=True, slots=True)
class Ignore:
    """Rules for dropping impossible readings of a value."""

    below: float | None = None
    """Values below this limit are impossible."""
    above: float | None = None
    """Values above this limit are impossible."""
    counter: float | bool = False
    """Marks a monotonic counter: `True`, or its maximum increase per hour. Readings that are zero,
    decrease, or increase faster are dropped. A new level is accepted after 5 readings, unless it
    is less than 10% below the old one."""

    def __bool__(self) -> bool:
        return self != NOTHING

    def reason(self, value: object) -> str:
        """Return why `value` is impossible regardless of history, or "" if it is possible."""
        if self.counter and value == 0:
            return "a total of 0 usually means that the device is asleep"
        for each in value if isinstance(value, list) else [value]:
            if isinstance(each, int | float | Decimal):
                if self.below is not None and each < self.below:
                    return f"{shown(each)} is below {digits(self.below)}"
                if self.above is not None and each > self.above:
                    return f"{shown(each)} is above {digits(self.above)}"
        return ""

    def jump(self, before: Any, value: Any, seconds: float) -> str:
        """Return why a counter cannot go from `before` to `value`, or "" if it can."""
        if value < before:
            return f"it fell from {shown(before)} to {shown(value)}"
        # Always allow a full hour's increase, because devices may count in a few large steps.
        if self.counter is True or value - before <= self.counter * max(
            1.0, seconds / _SECONDS_PER_HOUR
        ):
            return ""
        return f"it jumped from {shown(before)} to {shown(value)}"


NOTHING: Final = Ignore()


class _Level(NamedTuple):
    """A counter value, its timestamp, and the number of consecutive readings that support it."""

    value: Any
    at: float
    readings: int = 1


def _is_dip(before: Any, value: Any) -> bool:
    """Return whether a counter fell by less than 10%, as inverters' do after a power loss.

    The counter will soon pass its old value. A database would treat the lower value as a counter
    reset and add all of it again. Home Assistant uses the same threshold.
    """
    return bool(9 * before < 10 * value < 10 * before)


class ImpossibleValueFilter:
    """Detects impossible values in one device's readings."""

    def __init__(
        self,
        schema: str,
        ignore: MappingOf[str, Ignore],
        about: MappingOf[str, Any] = EMPTY,
        clock: Callable[[], float] | None = None,
    ) -> None:
        self._schema = schema
        self._ignore_rules = ignore
        self._event_metadata = about
        self._clock = time.monotonic if clock is None else clock
        self._levels: dict[str, _Level] = {}
        """The last accepted level of each counter."""
        self._candidate_levels: dict[str, _Level] = {}
        """Rejected counter levels that will be accepted if they persist."""
        self._reported: set[str] = set()

    def __bool__(self) -> bool:
        """Return whether there are any rules to apply."""
        return bool(self._ignore_rules)

    def refuse(
        self, name: str, object_type: ObjectType, address: int, value: Any
    ) -> ImpossibleValueError | None:
        """Return an error and emit an event if `value` is impossible; otherwise return None."""
        ignore = self._ignore_rules.get(name)
        if ignore is None or value is None:
            return None
        reason = ignore.reason(value)
        if not reason and ignore.counter and isinstance(value, int | float | Decimal):
            reason = self._check_counter(name, ignore, value)
        if not reason:
            return None
        error = ImpossibleValueError(name, object_type, address, value, reason)
        error.again = name in self._reported
        self._reported.add(name)
        if VALUE_IGNORED.handlers:
            metadata: Any = {"schema": self._schema, "mapping": name, "failure": error}
            metadata.update(self._event_metadata)
            VALUE_IGNORED.execute({}, metadata)
        return error

    def _check_counter(self, name: str, ignore: Ignore, value: Any) -> str:
        """Return why a counter reading is rejected, or "" if it fits or its new level persisted."""
        now, known = self._clock(), self._levels.get(name)
        reason = "" if known is None else ignore.jump(known.value, value, now - known.at)
        if known is not None and reason and not _is_dip(known.value, value):
            other = self._candidate_levels.get(name)
            is_stable = other is not None and not ignore.jump(other.value, value, now - other.at)
            readings = other.readings + 1 if other is not None and is_stable else 1
            self._candidate_levels[name] = _Level(value, now, readings)
            if readings >= _READINGS_TO_ACCEPT_LEVEL:
                reason = ""
        if not reason:
            self._levels[name] = _Level(value, now)
            self._candidate_levels.pop(name, None)
        return reason
