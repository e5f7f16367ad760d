# SPDX-License-Identifier: Apache-2.0
"""Metric values that are aggregated remotely, such as on an observed Erlang node.

Events may be dropped on their way here, so counting them locally would undercount.
`Aggregate.feed` returns a `Feed` that receives the exact values instead.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from heliograph._core import spans
from heliograph._core.policy import record as policy_record
from heliograph.metrics._aggregators import Aggregator
from heliograph.metrics._points import Exemplar, Point
from heliograph.metrics._series.redaction import find_redaction
from heliograph.metrics._series.series_table import Table

# Bounds memory if a source restarts repeatedly while nothing exports its metrics.
_MAX_PENDING_FINAL_TOTALS: Final = 16


class Feed:
    """Receives the remote values of one metric.

    `given` holds the last values that the source reported, by the source's own series key. `ended`
    holds the final totals from before each reset, until they are exported.
    """

    def __init__(self, source: str, table: Table) -> None:
        self.source: str = source
        self.table: Table = table
        (self.aggregator,) = table.aggregators
        self.given: dict[bytes, tuple[int, ...]] = {}
        self.ended: deque[tuple[Point, ...]] = deque(maxlen=_MAX_PENDING_FINAL_TOTALS)
        definition = self.aggregator.definition
        self.is_present: bool = definition.instrument == "last_value" or (
            definition.instrument == "sum" and not definition.monotonic
        )
        """Whether the values describe current state instead of an accumulated total."""
        self._count: object = None
        self._start = 0

    aggregator: Aggregator

    def begin(self, count: object, start: int) -> None:
        """Start accepting values that counted from zero at `start`, in nanoseconds since the epoch.

        `count` identifies the source's counting period; passing the current one has no effect.
        Cumulative totals are reset, but deltas that have not been collected yet are retained.
        """
        if count != self._count:
            self._count = count
            self._start = start
            self.given.clear()
            if self.table.state.since is None:
                if not self.is_present:
                    (points,) = self.table.collect([False], spans.now()[1])
                    self.ended.extend([points] if points else [])
                self.table.clear()

    def end(self) -> None:
        """Remove all series until the source reports them again."""
        self.given.clear()
        self.table.clear()

    def add(self, event: str, metadata: Mapping[str, Any] | None, counted: Sequence[Any]) -> None:
        """Add the increments since the previous report.

        If `metadata` is None, they belong to the overflow series.
        """
        table = self.table
        definition = self.aggregator.definition
        redaction = find_redaction(event, [definition], policy_record.policy)
        if redaction.hides_value_of(definition):
            return
        key, attributes, _ = table.resolve_tags(event, metadata or {}, redaction)
        with table.lock:
            row = table.get_overflow_row() if metadata is None else table.place(key, attributes)
            row.start = min(row.start, self._start)
            row.numbers[:] = self.aggregator.added(zip(row.numbers, counted, strict=True))


def with_exemplars(points: Iterable[Point], observed: Iterable[Point]) -> tuple[Point, ...]:
    """Attach the exemplars of locally observed events to remote points."""
    exemplars: dict[object, tuple[Exemplar, ...]] = {
        _build_key(point.attributes): point.exemplars for point in observed
    }
    remote_points = tuple(points)
    for point in remote_points:
        point.exemplars = exemplars.get(_build_key(point.attributes), ())
    return remote_points


def _build_key(attributes: Mapping[str, Any]) -> object:
    return frozenset(attributes.items())
