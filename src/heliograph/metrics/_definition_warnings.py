# SPDX-License-Identifier: Apache-2.0
"""Warnings about metrics whose definitions don't fit their events.

They quote neither an event's keys nor an exception's message, because both can be personal data.
"""

from __future__ import annotations

from collections.abc import Container
from typing import Final

from heliograph._util.loss_logger import LossLogger
from heliograph.metrics._aggregators import FAILED, MISSING, Aggregator
from heliograph.metrics._definitions import NO_SCOPE, Definition, is_built_in
from heliograph.metrics._series.event_functions import supports_fast_path
from heliograph.metrics._series.series_table import Table

_log: Final = LossLogger("heliograph.metrics")


class DefinitionWarnings:
    """Logs at most one warning for each metric."""

    def __init__(self) -> None:
        self._warned: set[str] = set()

    def check(self, table: Table, skipped: Container[tuple[str, str]]) -> None:
        """Check a table's metrics, given the names and reasons of the skipped observations."""
        for aggregator in table.aggregators:
            definition = aggregator.definition
            if definition.name in self._warned:
                continue
            if definition.scope == NO_SCOPE:
                problem = _find_problem_in_code(table, aggregator, skipped)
            else:
                problem = _find_problem_in_catalog(table, definition)
            if problem is not None:
                self._warned.add(definition.name)
                _log.warning("The metric %s %s.", definition.name, problem)


def _find_problem_in_code(
    table: Table, aggregator: Aggregator, skipped: Container[tuple[str, str]]
) -> str | None:
    definition = aggregator.definition
    name = definition.name
    key = definition.measurement
    if (name, FAILED) in skipped and not supports_fast_path(table):
        return (
            "skips events, because a function of its definition raised an exception. "
            "Check its measurement, tags, tag_values, keep and drop"
        )
    # A counter's measurement is a filter, and so is a function that returns None.
    is_required = isinstance(key, str) and definition.instrument != "counter"
    if is_required and (name, MISSING) in skipped and not table.has_measured(aggregator):
        return (
            "has recorded nothing in this process, because no event has had the "
            f"measurement {key!r}. Pass measurement= with a key of the event's measurements, "
            'such as a span\'s "duration"'
        )
    if table.ignored_bound_field:
        return (
            f"lacks the tag {table.ignored_bound_field!r}, because a metric in code "
            "ignores bound fields. Pass it in the event's metadata, or declare the metric "
            "in a catalog"
        )
    return None


def _find_problem_in_catalog(table: Table, definition: Definition) -> str | None:
    tag = table.ignored_bound_field
    if tag is None or tag in definition.bound:
        return None
    # Users can change neither a built-in catalog nor another library's instrument.
    if is_built_in(definition.scope) or not definition.events:
        return None
    return (
        f"lacks the tag {tag!r}, because it is only bound. Declare that field "
        "with `context: local`, or pass it in the event's metadata"
    )
