# SPDX-License-Identifier: Apache-2.0
"""Cumulative totals for `/metrics` and the live page while the exporter collects deltas.

Collecting deltas resets a row. Without the totals accumulated here, a Prometheus counter would
drop with every export.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from heliograph.metrics._aggregators import Aggregator, Row
from heliograph.metrics._definitions import Tag
from heliograph.metrics._points import OVERFLOW, TagValue

_totals_required = False


def show_totals() -> None:
    """Start accumulating totals. Until this is called, collected deltas are discarded."""
    global _totals_required  # noqa: PLW0603 - a process-wide switch
    _totals_required = True


def are_totals_shown() -> bool:
    """Return whether any reader in this process needs cumulative totals."""
    return _totals_required


class AccumulatedDeltas:
    """The accumulated deltas of one table. The caller must hold the table's lock.

    Series beyond the cardinality limit are merged into an overflow series.
    """

    def __init__(
        self, aggregators: Sequence[Aggregator], limit: int, blank: Callable[[], list[Any]]
    ) -> None:
        self._aggregators = aggregators
        self._blank = blank
        self._limit = limit
        self._rows: dict[object, Row] = {}

    def add(self, rows: Iterable[Row], collected: Sequence[Aggregator]) -> None:
        """Accumulate the values that the aggregators in `collected` have in these rows."""
        self._merge(self._rows, rows, collected)

    def remove(self, tags: Sequence[Tag], values: list[TagValue | None]) -> None:
        """Remove the series in which these tags have these values."""
        for key, row in self._rows.copy().items():
            if [row.tags.get(tag.attribute) for tag in tags] == values:
                del self._rows[key]

    def overflowed_rows(self) -> list[Row]:
        """Return all rows if some series were merged into the overflow series, or else none."""
        return list(self._rows.values()) if len(self._rows) > self._limit else []

    def totals(self, rows: Iterable[Row]) -> list[Row]:
        """Return the current rows merged with the accumulated deltas."""
        total_rows: dict[object, Row] = {}
        self._merge(total_rows, self._rows.values(), self._aggregators)
        self._merge(total_rows, rows, self._aggregators)
        return list(total_rows.values())

    def _merge(
        self, total_rows: dict[object, Row], rows: Iterable[Row], aggregators: Sequence[Aggregator]
    ) -> None:
        for row in rows:
            tags: Mapping[str, TagValue] = row.tags
            key = _build_key(tags)
            if len(total_rows) >= self._limit and key not in total_rows:
                tags = {OVERFLOW: True}
                key = _build_key(tags)
            total_row = total_rows.get(key)
            if total_row is None:
                total_row = total_rows[key] = Row(tags, row.start, self._blank())
            total_row.start = min(total_row.start, row.start)
            if tags is row.tags:
                total_row.observed = row.observed or total_row.observed
                total_row.exemplars = row.exemplars or total_row.exemplars
            for aggregator in aggregators:
                later = row.numbers[aggregator.own]
                if aggregator.has_observations(later):
                    columns = zip(total_row.numbers[aggregator.own], later, strict=True)
                    total_row.numbers[aggregator.own] = aggregator.added(columns)


def _build_key(tags: Mapping[str, TagValue]) -> object:
    return frozenset([(name, tag.__class__, tag) for name, tag in tags.items()])
