# SPDX-License-Identifier: Apache-2.0
"""Warnings about metrics in code whose definitions don't fit their events.

They quote neither an event's keys nor an exception's message, because both can be personal data.
"""

from __future__ import annotations

from collections.abc import Container
from typing import Final

from heliograph._util.loss_logger import LossLogger
from heliograph.metrics._aggregators import FAILED, MISSING
from heliograph.metrics._definitions import NO_SCOPE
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
            name = definition.name
            if definition.scope != NO_SCOPE or name in self._warned:
                continue
            key = definition.measurement
            # A counter's measurement is a filter, and so is a function that returns None.
            is_required = isinstance(key, str) and definition.instrument != "counter"
            if (name, FAILED) in skipped and not supports_fast_path(table):
                problem = (
                    "skips events, because a function of its definition raised an exception. "
                    "Check its measurement, tags, tag_values, keep and drop"
                )
            elif is_required and (name, MISSING) in skipped and not table.has_measured(aggregator):
                problem = (
                    "has recorded nothing in this process, because no event has had the "
                    f"measurement {key!r}. Pass measurement= with a key of the event's measurements"
                )
            elif table.ignored_bound_field:
                problem = (
                    f"lacks the tag {table.ignored_bound_field!r}, because a metric in code "
                    "ignores bound fields. Pass it in the event's metadata, or declare the metric "
                    "in a catalog"
                )
            else:
                continue
            self._warned.add(name)
            _log.warning("The metric %s %s.", name, problem)
