# SPDX-License-Identifier: Apache-2.0
"""Matching of captured events against expectations, with descriptions of mismatches."""

from __future__ import annotations

import reprlib
import sys
from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache
from numbers import Number
from typing import Any, Final, Protocol

from heliograph._argument_checks import (
    SPAN_STAGES,
    NameOrHandle,
    check_name,
    is_handle,
    name_of,
    resolve_events,
)
from heliograph._core.spans import SPAN_CONTEXT
from heliograph.errors import EventNameError
from heliograph.stream import Snapshot, printable_values
lazy from heliograph._util.files.problems import did_you_mean
lazy from heliograph.catalog._patterns import compile_pattern

# About one screen. Values are truncated too, so that a large one doesn't bury the others.
LISTED_EVENTS: Final = 20
LISTED_NAMES: Final = 8

_short = reprlib.Repr()
_short.maxstring = _short.maxother = _short.maxlong = 120
_short.maxdict = _short.maxlist = _short.maxtuple = _short.maxset = 12

assertion_listeners: list[Callable[[str], None]] = []
"""Callbacks for each name or pattern that a test looks for. Strict mode registers one."""


class Matcher(Protocol):
    """A predicate for events. Without `metadata`, any event may be one of a span's."""

    def __call__(self, event: str, metadata: Mapping[str, Any] | None = None, /) -> bool: ...


def matcher(pattern: NameOrHandle) -> Matcher:
    """Return a predicate for events. `*` matches one segment, and `**` any number.

    A name also matches the events that a span of that name emits.
    """
    if is_handle(pattern):
        names = resolve_events(pattern)
        return lambda event, _metadata=None: event in names
    if not isinstance(pattern, str):
        raise TypeError(f"pattern {pattern!r} is not a string; use a value like 'shop.order.*'")
    return _compile_matcher(pattern)


def assertion_matcher(pattern: NameOrHandle) -> Matcher:
    """Return the `matcher` of a pattern that a test looks for, and notify the listeners."""
    matches = matcher(pattern)
    for listener in assertion_listeners:
        listener(name_of(pattern))
    return matches


@lru_cache(maxsize=256)
def _compile_matcher(pattern: str) -> Matcher:
    try:
        check_name(pattern.replace("*", "x"))  # validate everything except the wildcards
    except EventNameError:
        raise EventNameError(
            f"pattern {pattern!r} can match no event: it must be segments of a-z, 0-9, _ and *, "
            "joined by dots, such as 'shop.order.*'"
        ) from None
    if "*" not in pattern:
        span_events = [pattern + "." + stage for stage in SPAN_STAGES]

        def matches(event: str, metadata: Mapping[str, Any] | None = None) -> bool:
            if event in span_events:
                return metadata is None or SPAN_CONTEXT in metadata
            return event == pattern

        return matches
    fullmatch = compile_pattern(pattern).fullmatch
    # An f-string would format an enum member by its name instead of its value.
    return lambda event, _metadata=None: fullmatch(event + ".") is not None


class Expectation:
    """An expected event: a name pattern and required values. A class matches its instances.

    If the pattern is a span's name or handle, the expected event is its `stop`. Each of `fields`
    may be a measurement or metadata.
    """

    def __init__(
        self,
        pattern: NameOrHandle,
        measurements: Mapping[str, Any] | None = None,
        metadata: Mapping[str, Any] | None = None,
        fields: Mapping[str, Any] | None = None,
    ) -> None:
        self.pattern: str = name_of(pattern)
        self._matches = assertion_matcher(pattern)
        self._parts = {"measurements": measurements or {}, "metadata": metadata or {}}
        self._fields = fields or {}

    def is_met_by(self, snapshot: Snapshot) -> bool:
        return self._is_candidate(snapshot) and not self._list_differences(snapshot)

    def _is_candidate(self, snapshot: Snapshot) -> bool:
        is_start = snapshot.event == self.pattern + ".start"
        return self._matches(snapshot.event, snapshot.metadata) and not is_start

    def _list_differences(self, snapshot: Snapshot) -> list[str]:
        printable = dict(zip(self._parts, printable_values(snapshot), strict=True))
        differences = []
        if snapshot.event == self.pattern + ".exception":
            differences.append("the span ended with an exception")
        parts = {part: [*expected.items()] for part, expected in self._parts.items()}
        for key, value in self._fields.items():
            part = "measurements" if key in snapshot.measurements else "metadata"
            parts[part].append((key, value))
        for part, other in (("measurements", "metadata"), ("metadata", "measurements")):
            actual: Mapping[str, Any] = getattr(snapshot, part)
            for key, expected in parts[part]:
                if key in actual and _values_match(expected, actual[key]):
                    continue
                expectation = f"{part}.{key}: expected {_format_expected(expected)}"
                if key in printable[part]:
                    differences.append(f"{expectation}, got {_short.repr(printable[part][key])}")
                elif key in actual:
                    differences.append(f"{part}.{key}: differs; its value is redacted")
                elif key in getattr(snapshot, other):
                    differences.append(f"{expectation}; it is in the {other}")
                else:
                    keys = [*snapshot.measurements, *actual] if key in self._fields else actual
                    actual_keys = ", ".join(map(str, keys)) or "nothing"
                    differences.append(f"{expectation}; it has {actual_keys}")
        return differences

    def describe_unmet(self, snapshots: Sequence[Snapshot], within: str = "") -> str:
        """Describe the unmet expectation, the nearest match and all captured events.

        `within` describes the timeout, such as ` within 5 s`.
        """
        differences = {
            index: self._list_differences(snapshot)
            for index, snapshot in enumerate(snapshots)
            if self._is_candidate(snapshot)
        }
        if not differences:
            lines = [f"no {self.pattern!r} was captured{within}{_suggest(self.pattern, snapshots)}"]
        else:
            # The nearest match has the fewest differences. Ties go to the latest event.
            nearest = min(reversed(differences), key=lambda index: len(differences[index]))
            lines = [
                f"no {self.pattern!r} with the expected values was captured{within}",
                f"the nearest is {nearest}, {snapshots[nearest].event}:",
                *[f"  {difference}" for difference in differences[nearest]],
            ]
        return "\n".join([*lines, listing(snapshots)])


def listing(snapshots: Sequence[Snapshot]) -> str:
    """List events with their index and contents, or only the latest ones if there are many."""
    if not snapshots:
        return "captured: nothing"
    total = len(snapshots)
    first = max(0, total - LISTED_EVENTS)
    lines = [f"captured: {total} event{'s' * (total != 1)}"]
    if first:
        lines[0] += f", the last {LISTED_EVENTS} of them"
    for number, snapshot in enumerate(snapshots[first:], first):
        measurements, metadata = map(_short.repr, printable_values(snapshot))
        lines.append(f"  {number}  {snapshot.event}  {measurements}  {metadata}")
    return "\n".join(lines)


def _values_match(expected: Any, actual: Any) -> bool:
    if isinstance(expected, type) and isinstance(actual, expected):
        return True
    numpy = sys.modules.get("numpy")
    if numpy is not None and any(isinstance(value, numpy.ndarray) for value in (expected, actual)):
        # For an array, == returns an array. Only a matcher such as `pytest.approx` returns True.
        may_be_matcher = not isinstance(expected, type | numpy.ndarray | numpy.generic)
        if may_be_matcher and expected.__eq__(actual) is True:
            return True
        return bool(numpy.array_equal(expected, actual))
    return bool(expected == actual) or (_is_nan(expected) and _is_nan(actual))


def _is_nan(value: object) -> bool:
    # Other objects, such as matchers, may raise when they are compared with themselves.
    return isinstance(value, Number) and value != value  # noqa: PLR0124 - only NaN differs from itself


def _format_expected(expected: Any) -> str:
    if isinstance(expected, type):
        return f"an instance of {expected.__qualname__}"
    return _short.repr(expected)


def _suggest(pattern: str, snapshots: Sequence[Snapshot]) -> str:
    """Suggest a captured name that resembles the expected one."""
    near = did_you_mean(pattern, dict.fromkeys(snapshot.event for snapshot in snapshots))
    return f"; {near}" if near else ""
