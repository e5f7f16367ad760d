# SPDX-License-Identifier: Apache-2.0
"""Alarm limits: their validation, and the conversion of values to comparable numbers."""

from __future__ import annotations

import enum
import math
import struct
from collections.abc import Iterator
from dataclasses import dataclass
from decimal import Decimal
from typing import Any, Final, cast

from heliograph._util.files.problems import FileProblems
from heliograph._util.files.scalar_shapes import ValidatedMapping
from heliograph._util.scalars import digits
from heliograph.modboss.codecs._bits import Part
from heliograph.modboss.codecs._enums_and_flags import Choice, NamedFlags
lazy from heliograph.modboss import Mapping, Schema

# The built-in codecs for strings, addresses and timestamps, which can't be compared with a limit.
_WITHOUT_NUMBERS: Final = frozenset(
    {"ascii", "bytes", "date", "datetime", "ipv4", "ipv6", "mac", "timestamp", "utf8"}
)
_TIME_CODECS: Final = frozenset({"date", "datetime", "timestamp"})
TOLERATED_TEXTS: Final = frozenset({"eui48", "text", "utf16"})
"""String codecs on which a limit doesn't prevent a start, because version 0.1.0 accepted it."""


@dataclass(frozen=True, slots=True)
class AlarmLimits:
    """The thresholds at which a value raises an alarm.

    Attributes:
        hold: Seconds for which the value must stay beyond a limit to raise the alarm.
        hysteresis: How far the value must return inside the limit to clear the alarm.
    """

    below: float | None = None
    above: float | None = None
    hold: float = 0.0
    hysteresis: float = 0.0

    def __bool__(self) -> bool:
        """Return whether at least one limit is set."""
        return self.below is not None or self.above is not None


def to_finite_float(value: object) -> float | None:
    """Convert a value to a float, or return None if it is not a finite number."""
    if type(value) is float:  # fast path, since a gateway handles thousands per second
        return value if math.isfinite(value) else None
    if not isinstance(value, int | float | Decimal):
        return None
    number = float(value)
    return number if math.isfinite(number) else None


def is_non_numeric(mapping: Mapping) -> bool:
    """Return whether a mapping's values are strings, addresses or timestamps."""
    return mapping.codec_name.partition("[")[0] in _WITHOUT_NUMBERS


def is_string(mapping: Mapping) -> bool:
    """Return whether a mapping's values are exported as strings, unlike numbers and timestamps."""
    codec = mapping.codec_name.partition("[")[0]
    return codec in (_WITHOUT_NUMBERS | TOLERATED_TEXTS) - _TIME_CODECS


def labels(mapping: Mapping) -> tuple[str, ...]:
    """Return the names of all of a mapping's states or bits."""
    get_labels = getattr(mapping.codec, "labels", None)
    return () if get_labels is None else cast("tuple[str, ...]", get_labels())


def comparable_numbers(mapping: Mapping, value: Any) -> list[float]:
    """Return the numbers in a value that are compared with its limits, if any.

    Enums, flags and bit fields count as their raw integer, so flags are above 0 if any bit is set.
    Every element of a list is compared, and so is every number that shares a state's name, because
    the value doesn't show which one was read.
    """
    if (number := to_finite_float(value)) is not None:
        return [_round_float32(number) if mapping.codec_name.startswith("float32") else number]
    if isinstance(value, enum.Enum):
        return comparable_numbers(mapping, value.value)
    if isinstance(value, list | tuple):
        return [number for element in value for number in comparable_numbers(mapping, element)]
    to_number = getattr(mapping.codec, "to_number", None)
    if value is None or to_number is None or isinstance(value, float | Decimal):
        return []
    raw = to_number(value)
    if isinstance(mapping.codec, Part):  # a state in a bit range counts from the range's first bit
        [mask] = mapping.codec.numbers()
        raw //= mask & -mask
    shared = _shared_names(mapping)
    if isinstance(value, frozenset):  # flags, of whose bits with one name any may be set
        shared_bits = [shared[name] for name in value & shared.keys()]
        others = to_number(value - shared.keys())
        lowest = others + sum(1 << min(bits) for bits in shared_bits)
        highest = others + sum(1 << bit for bits in shared_bits for bit in bits)
        return [float(number) for number in sorted({lowest, highest})]
    if isinstance(value, str) and value in shared:
        return [float(number) for number in shared[value]]
    return [float(raw)]


def _shared_names(mapping: Mapping) -> dict[str, list[int]]:
    """Return the numbers of each name that several states or bits have."""
    codec = mapping.codec
    return codec.shared() if isinstance(codec, Choice | NamedFlags | Part) else {}


def ambiguous_names(mapping: Mapping, limits: AlarmLimits) -> Iterator[str]:
    """Yield the names of states or bits that have numbers on both sides of a limit."""
    for name in _shared_names(mapping):
        value = frozenset({name}) if isinstance(mapping.codec, NamedFlags) else name
        numbers = comparable_numbers(mapping, value)
        spans_above = limits.above is not None and min(numbers) <= limits.above < max(numbers)
        spans_below = limits.below is not None and min(numbers) < limits.below <= max(numbers)
        if spans_above or spans_below:
            yield name


def _round_float32(number: float) -> float:
    """Undo the widening of a float32, so that a reading of 1.1 doesn't exceed a limit of 1.1."""
    rounded = float(f"{number:.7g}")
    try:
        [widened] = struct.unpack("<f", struct.pack("<f", rounded))
    except OverflowError:  # a scale can take the number out of a float32's range
        return number
    return rounded if widened == number else number


# -- Loading limits from the gateway file ---------------------------------------------------------


def read_limits(
    schema: type[Schema], entry: ValidatedMapping, faults: FileProblems
) -> dict[str, AlarmLimits]:
    """Return a device's limits by mapping name, adding any errors to `faults`.

    Limits in the gateway file take precedence over those in the schema.
    """
    members = entry.entry("alarms").members
    limits_by_name = {}
    for name, mapping in schema.mappings.items():
        if not mapping.readable:
            continue
        override = members[name].value if name in members else None
        where = entry.where_of("schema") if override is None else members[name].where
        limits = _limits(mapping, override)
        if not limits:
            if override is not None:
                fix = "add above or below, here or to the device file"
                faults.add(f"{name} has no limit that could raise an alarm", where, fix)
            continue
        if (contradiction := _contradiction(limits)) is not None:
            text, fix = contradiction
            faults.add(f"{name}: {text}", where, fix)
        if is_non_numeric(mapping):
            text = (
                f"{schema.schema_name}: {name} has a limit, but its codec {mapping.codec_name} "
                "does not produce numbers"
            )
            faults.add(text, where, "remove its limits")
        limits_by_name[name] = limits
    return limits_by_name


def _limits(mapping: Mapping, override: ValidatedMapping | None) -> AlarmLimits:
    if override is None:
        return AlarmLimits(mapping.alarm_below, mapping.alarm_above)
    return AlarmLimits(
        override.get("below", mapping.alarm_below),
        override.get("above", mapping.alarm_above),
        override.get("for"),
        override.get("hysteresis"),
    )


def _contradiction(limits: AlarmLimits) -> tuple[str, str] | None:
    """Return an error and its fix if no value could ever clear both alarms."""
    if limits.below is None or limits.above is None:
        return None
    between = limits.above - limits.below
    if between < 0:
        text = f"no value is between {digits(limits.below)} and {digits(limits.above)}"
        return text, "swap the limits"
    if 2 * limits.hysteresis > between:
        text = f"with a hysteresis of {limits.hysteresis:g} no value clears both alarms"
        return text, f"reduce it to {between / 2:g} or less"
    return None
