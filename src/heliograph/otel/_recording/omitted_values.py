# SPDX-License-Identifier: Apache-2.0
"""Warn, once per field, about values that were omitted from the export.

A value is omitted if it doesn't match its catalog declaration, if its event's catalog lacks it, or
if it is undeclared and its name suggests a secret. Without a warning, the attribute or metric would
silently be missing from the collector. Warnings are deferred until `report`, so that exporting a
`logging` record never logs.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from math import isfinite
from typing import Any, Final

from heliograph._secret_patterns.scanner import redact_text
from heliograph._util.files.problems import shorten, single_line
from heliograph._util.scalars import number_of, unwrapped

_log: Final = logging.getLogger("heliograph.otel")
_MAX_NAMES_PER_WARNING: Final = 10
# The catalogs already limit the number of names, so this only matters for very large catalogs.
_MAX_TRACKED_NAMES: Final = 1000
_MAX_LOCATION_LENGTH: Final = 120
# The keys of a logged dictionary can be data, so their number and length are unbounded.
_MAX_SECRET_NAMES: Final = 100
_MAX_SECRET_NAME_LENGTH: Final = 256
# The aggregate itself warns of missing measurements and of functions that raise.
_METRIC_PROBLEMS: Final[Mapping[str, str]] = {
    "not_a_number": "not a number",
    "not_finite": "not a finite number",
    "negative": (
        "negative, but the metric can only grow (for a sum, set 'monotonic: false'; for a "
        "histogram, add a negative bucket boundary)"
    ),
    "unfit_tag": "a tag is not a string or a number",
}


class OmittedValues:
    """Tracks omitted values and which of them have been logged."""

    def __init__(self) -> None:
        self._problems: dict[str, str] = {}
        self._reported_count = 0
        self._secret_names: dict[str, None] = {}
        self._reported_secret_count = 0
        self._undeclared: dict[str, str] = {}
        self._reported_undeclared_count = 0

    def __contains__(self, name: str) -> bool:
        return name in self._problems

    def note(self, name: str, problem: str) -> None:
        """Record an omitted value. Only the first problem for each name is kept."""
        if len(self._problems) < _MAX_TRACKED_NAMES:
            self._problems.setdefault(name, problem)

    def note_undeclared(self, location: str, identity: str = "") -> bool:
        """Record a field that no catalog declares, and return False if there are too many.

        Args:
            location: The field's event, part and key.
            identity: What the locations that are only reported once have in common.
        """
        if len(self._undeclared) >= _MAX_TRACKED_NAMES:
            return False
        self._undeclared.setdefault(
            shorten(identity or location, _MAX_LOCATION_LENGTH),
            shorten(location, _MAX_LOCATION_LENGTH),
        )
        return True

    def note_secret(self, name: str) -> None:
        """Record a field that was omitted because of its name."""
        if len(self._secret_names) < _MAX_SECRET_NAMES:
            self._secret_names[name[:_MAX_SECRET_NAME_LENGTH]] = None

    def note_skipped(self, skipped: Mapping[tuple[str, str], int]) -> None:
        """Record the values that metrics skipped, given counts by (metric name, reason)."""
        for metric, reason in skipped:
            if reason in _METRIC_PROBLEMS:
                self.note(f"metric {metric}", _METRIC_PROBLEMS[reason])

    def report(self) -> None:
        """Log the omissions recorded since the last report."""
        self.report_undeclared()
        self._report_problems()
        self._report_secret_names()

    def report_undeclared(self) -> None:
        """Log only the undeclared fields that were recorded since the last report."""
        if len(self._undeclared) == self._reported_undeclared_count:
            return
        new = list(self._undeclared.copy().values())[self._reported_undeclared_count :]
        self._reported_undeclared_count += len(new)
        _log.warning(
            "No catalog declares these values, so they are not exported: %s. Declare them with "
            "their event, or correct their names. An event without a catalog only exports scalars.",
            format_names(new),
        )

    def _report_secret_names(self) -> None:
        new = list(self._secret_names.copy())[self._reported_secret_count :]
        if not new:
            return
        self._reported_secret_count += len(new)
        is_full = self._reported_secret_count >= _MAX_SECRET_NAMES
        _log.warning(
            "These fields are not exported, because their names suggest a secret: %s. If one is "
            "harmless, add its name to HELIOGRAPH_ALLOW_NAMES.%s",
            ", ".join(single_line(shorten(redact_text(name), 100)) for name in new),
            " Further names are not logged." if is_full else "",
        )

    def _report_problems(self) -> None:
        new = list(self._problems.copy().items())[self._reported_count :]
        if not new:
            return
        self._reported_count += len(new)
        more = (
            f"; and {len(new) - _MAX_NAMES_PER_WARNING} more"
            if len(new) > _MAX_NAMES_PER_WARNING
            else ""
        )
        _log.warning(
            "Some values do not fit their catalog or metric, so they are not exported: %s%s. "
            "Correct the code that emits them, or the catalog.",
            "; ".join(f"{name}: {problem}" for name, problem in new[:_MAX_NAMES_PER_WARNING]),
            more,
        )


def format_names(names: Sequence[str]) -> str:
    """List some names for a warning, and count the rest."""
    excess = len(names) - _MAX_NAMES_PER_WARNING
    more = f" and {excess} more" if excess > 0 else ""
    return ", ".join(sorted(names)[:_MAX_NAMES_PER_WARNING]) + more


def problem_of(value: Any, expected: str) -> str:
    """Describe why a value can't be exported as type `expected`, without revealing the value."""
    actual = type(value).__name__
    try:
        if isinstance(value, (list, tuple, set, frozenset)) and expected.endswith("[]"):
            actual += f" of {', '.join(sorted({type(item).__name__ for item in value}))}"[:80]
        number = number_of(unwrapped(value))
        finite = number is None or isfinite(number)
    except OverflowError:
        finite = False  # the integer is too large for a float
    except Exception:  # noqa: BLE001 - the value's methods can raise anything
        finite = True
    return f"expected {expected}, got {actual}" if finite else "not a finite number"
