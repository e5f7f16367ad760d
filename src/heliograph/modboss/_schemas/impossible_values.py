# SPDX-License-Identifier: Apache-2.0
"""Outlier filtering: drops impossible values right after decoding, before anything uses them."""

from __future__ import annotations

import time
from collections.abc import Callable
from collections.abc import Mapping as MappingOf
from dataclasses import dataclass
from decimal import Decimal
from math import isfinite
from typing import Any, Final, NamedTuple

from heliograph import EMPTY
from heliograph._util.public_classes import set_module
from heliograph._util.records import FrozenRecord
from heliograph._util.scalars import digits
from heliograph.modboss.errors import ImpossibleValueError, shown
from heliograph.modboss.events import VALUE_IGNORED
lazy from heliograph.modboss._object_types import ObjectType

_READINGS_TO_ACCEPT_LEVEL: Final = 5
"""Consecutive consistent readings after which a counter's new level is accepted."""
_SECONDS_PER_HOUR: Final = 3600.0


@set_module("heliograph.modboss")
@dataclass(frozen=True, slots=True, repr=False, eq=False)
class Ignore(FrozenRecord):
    """Rules for dropping impossible readings of a value.

    An array is dropped as a whole, and values that are derived from a dropped reading are None.
    """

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
        elements = value if isinstance(value, list) else [value]
        # A single element of an array may stay at 0, such as the total of an unused tariff.
        if self.counter and elements and all(element == 0 for element in elements):
            return "a total of 0 usually means that the device is asleep"
        for element in elements:
            if isinstance(element, int | float | Decimal):
                if self.below is not None and element < _comparable(self.below, element):
                    return f"{shown(element)} is below {digits(self.below)}"
                if self.above is not None and element > _comparable(self.above, element):
                    return f"{shown(element)} is above {digits(self.above)}"
        return ""

    def jump(self, before: Any, value: Any, seconds: float) -> str:
        """Return why a counter cannot go from `before` to `value`, or "" if it can."""
        if isinstance(value, list):
            reasons = (self.jump(*pair, seconds) for pair in _pair_elements(before, value))
            return next(filter(None, reasons), "")
        if value < before:
            return f"it fell from {shown(before)} to {shown(value)}"
        # Always allow a full hour's increase, because devices may count in a few large steps.
        max_increase = self.counter * max(1.0, seconds / _SECONDS_PER_HOUR)
        if self.counter is True or value - before <= _comparable(max_increase, value):
            return ""
        return f"it jumped from {shown(before)} to {shown(value)}"


NOTHING: Final = Ignore()


def _comparable(limit: float, value: object) -> Any:
    """Return a limit as it was written if `value` is a `Decimal`: the float 2.3 is below 2.3."""
    return Decimal(str(limit)) if isinstance(value, Decimal) else limit


def _pair_elements(before: list[Any], value: list[Any]) -> list[tuple[Any, Any]]:
    """Pair the elements of two readings of an array, where both are finite numbers."""
    return [pair for pair in zip(before, value, strict=False) if all(map(_is_finite_number, pair))]


def _is_finite_number(value: Any) -> bool:
    return isinstance(value, int | float | Decimal) and isfinite(value)


def _fill_gaps(before: list[Any], value: list[Any]) -> list[Any]:
    """Return an array's reading with the previous element wherever it has no finite number."""
    filled = list(value)
    for index, (previous, element) in enumerate(zip(before, value, strict=False)):
        if not _is_finite_number(element):
            filled[index] = previous
    return filled


class _Level(NamedTuple):
    """A counter value, its timestamp, and the number of consecutive readings that support it."""

    value: Any
    timestamp: float
    readings: int = 1


type Levels = MappingOf[str, _Level]
"""The accepted level of each counter, by mapping name."""


def _is_dip(before: Any, value: Any) -> bool:
    """Return whether a counter fell by less than 10%, as inverters' do after a power loss.

    The counter will soon pass its old value. A database would treat the lower value as a counter
    reset and add all of it again. Home Assistant uses the same threshold.
    """
    if isinstance(value, list):
        return any(_is_dip(*pair) for pair in _pair_elements(before, value))
    return bool(9 * before < 10 * value < 10 * before)


def _was_overtaken(ignore: Ignore, initial: _Level | None, value: Any, current: _Level) -> bool:
    """Return whether a reading lies between the level at its read's start and the current one.

    Concurrent reads don't finish in the order of their responses, so such a reading is just older.
    """
    if initial is None:
        return not ignore.jump(value, current.value, 0.0)
    seconds = current.timestamp - initial.timestamp
    return not (
        ignore.jump(initial.value, value, seconds) or ignore.jump(value, current.value, seconds)
    )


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

    def copy_levels(self) -> Levels:
        """Return the current levels, which a read takes before its first request."""
        return self._levels.copy()

    def refuse(
        self,
        name: str,
        object_type: ObjectType,
        address: int,
        value: Any,
        initial_levels: Levels | None = None,
    ) -> ImpossibleValueError | None:
        """Return an error and emit an event if `value` is impossible; otherwise return None.

        `initial_levels` are the levels at the start of the read, if others may run concurrently.
        """
        ignore = self._ignore_rules.get(name)
        if ignore is None:
            return None
        # A candidate only survives if this reading supports it.
        candidate = self._candidate_levels.pop(name, None)
        if value is None:
            return None
        reason = ignore.reason(value)
        if not reason and ignore.counter and isinstance(value, int | float | Decimal | list):
            reason = self._check_counter(name, ignore, value, candidate, initial_levels)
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

    def _check_counter(
        self,
        name: str,
        ignore: Ignore,
        value: Any,
        candidate: _Level | None,
        initial_levels: Levels | None,
    ) -> str:
        """Return why a counter reading is rejected, or "" if it fits or its new level persisted."""
        now = self._clock()
        accepted = self._levels.get(name)
        reason = ""
        if accepted is not None:
            reason = ignore.jump(accepted.value, value, now - accepted.timestamp)
            if (
                reason
                and initial_levels is not None
                and _was_overtaken(ignore, initial_levels.get(name), value, accepted)
            ):
                return ""
            may_be_new_level = bool(reason) and not _is_dip(accepted.value, value)
            if may_be_new_level and self._confirm_level(name, ignore, candidate, value, now):
                reason = ""
        # NaN, infinity and None never become the level, because nothing can be compared with them.
        if not reason and (isinstance(value, list) or _is_finite_number(value)):
            if accepted is not None and isinstance(value, list):
                value = _fill_gaps(accepted.value, value)
            self._levels[name] = _Level(value, now)
        return reason

    def _confirm_level(
        self, name: str, ignore: Ignore, previous: _Level | None, value: Any, now: float
    ) -> bool:
        """Count a reading toward a new level, and return whether that level has persisted."""
        readings = 1
        if previous and not ignore.jump(previous.value, value, now - previous.timestamp):
            readings += previous.readings
        if readings >= _READINGS_TO_ACCEPT_LEVEL:
            return True
        self._candidate_levels[name] = _Level(value, now, readings)
        return False
