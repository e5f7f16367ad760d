# SPDX-License-Identifier: Apache-2.0
"""Compile metric definitions for aggregation on the node, and decode the rows that it returns.

Metrics that share an event, tags and filters form a group. The node stores one row of integers for
each combination of a group's tag values.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from fractions import Fraction
from math import ceil, floor, log2
from typing import Any, Final, NamedTuple, cast

from heliograph.beam._values import ABSENT, matching_terms, unknown_exception
from heliograph.erlang import Atom, Term
from heliograph.metrics import Aggregate, Definition
from heliograph.metrics._aggregators import _Histogram
from heliograph.metrics._exponential_buckets import ExponentialBuckets
from heliograph.metrics._series.remote_counts import Feed
lazy from heliograph.beam._event_plan import Extractor, Field, Plan, Route, TapInstruction

# For use as a tag, a result is reduced to its outcome and an exception to its class.
_TAG_EXTRACTION_KINDS: Final = {"raw": "result", "reason": "class"}

# The node only adds integers, so measurements that may be fractional use fixed-point numbers.
_FRACTION_BITS: Final = 100
# The initial value of a histogram's minimum and of its negated maximum.
_UNSET_EXTREME: Final = 1 << 1200

# Tuple positions in Erlang are 1-based, and a row starts with its key and its modification time.
_FIRST_CELL_POSITION: Final = 3
# The indexes of a metric's cells.
_COUNT: Final = 0
_VALUE: Final = 1
_MINIMUM: Final = 2
_NEGATED_MAXIMUM: Final = 3
_BUCKETS: Final = 4

# Exponential histograms use fixed buckets on the node. They cover a fixed number of powers of two
# above the zero threshold, and larger values fall into the last bucket. At scale 3, adjacent
# bucket boundaries are 9% apart.
_EXPONENTIAL_SCALE: Final = 3
_EXPONENTIAL_POWERS_OF_TWO: Final = 44
_ZERO_THRESHOLD: Final = 1 / (1 << 24)

_ABSENT_FIELD: Final[Extractor] = (Atom("text"), ABSENT, [])
_RATIO_PROBE: Final = 10**18  # passed through a converter to find its conversion factor


class Groups:
    """All metrics that a node aggregates, in groups.

    Args:
        plan: The observed events.
        aggregates: The aggregates that collect metrics from those events.
        node: The node's name.

    Attributes:
        all: The groups. The node refers to them by index.
        terms: The groups of each event, in the format that the tap expects.
        locally_counted_events: The events of metrics that the node can't aggregate.
    """

    def __init__(self, plan: Plan, aggregates: Iterable[Aggregate], node: str) -> None:
        self.locally_counted_events: set[str] = set()
        self._plan = plan
        self._feeds: list[Feed] = []
        self._route_indexes: dict[str, list[int]] = {}
        for index, route in enumerate(plan.routes):
            for name in route.names:
                self._route_indexes.setdefault(name, []).append(index)
        # For each span, the metadata keys that its end events need from its start event.
        self._start_keys: dict[str, list[str]] = {}
        # The identities contain lists, so their reprs serve as keys.
        groups: dict[str, Group] = {}
        for aggregate in aggregates:
            for definition in aggregate.definitions:
                observed = [event for event in definition.events if event in self._route_indexes]
                # A span's stop event may be selected without its exception event.
                required = {name for name in definition.events if not name.endswith(".exception")}
                feed = None
                if observed and required.issubset(observed) and not definition.readings:
                    feed = aggregate.feed(definition, node)
                if feed is None:
                    self.locally_counted_events.update(definition.events)
                    continue
                self._feeds.append(feed)
                for event in observed:
                    for index in self._route_indexes[event]:
                        group = self._build_group(definition, event, index)
                        groups.setdefault(repr(group.identity), group).add(feed)
        self.all: list[Group] = list(groups.values())
        self.terms: list[Term] = self._build_terms()

    def begin(self, run_id: object, start: int) -> None:
        """Start or resume reading an aggregation run that began at the node's time `start`."""
        for feed in self._feeds:
            feed.begin(run_id, self._plan.native(start))

    @property
    def collected_at(self) -> int:
        """The time of the latest delta collection, or 0 if no exporter collects deltas."""
        return max((feed.table.state.since or 0 for feed in self._feeds), default=0)

    def _build_group(self, definition: Definition, event: str, route_index: int) -> Group:
        route = self._plan.routes[route_index]
        extractors = self._tag_extractors(route_index)
        wanted_keys = [tag.key for tag in definition.tags]
        wanted_keys += [key for key, _ in definition.errors.get(event, ())]
        wanted_keys += [key for key, _ in definition.statuses.get(event, ())]
        tag_keys = [key for key in dict.fromkeys(wanted_keys) if key in extractors]
        identity = _GroupIdentity(
            route_index=route_index,
            event=event,
            tags=[(extractors[key], self._position_in_start(route, key)) for key in tag_keys],
            filters=[
                (
                    extractors.get(condition.key, _ABSENT_FIELD),
                    self._position_in_start(route, condition.key),
                    matching_terms(condition.values),
                )
                for condition in definition.keep
            ],
            inverted=definition.inverted,
            cardinality_limit=definition.cardinality_limit,
        )
        fields = {field.key: field for field in route.metadata}
        tag_fields = [fields[key] for key in tag_keys]
        return Group(identity, route, tag_fields, self._plan.instructions[route_index])

    def _tag_extractors(self, route_index: int) -> Mapping[str, Extractor]:
        """Return the extractor for each metadata key of an event."""
        fields = self._plan.routes[route_index].metadata
        extractors = self._plan.instructions[route_index].metadata
        # A start event has one more extractor, for its headers.
        return {
            field.key: (Atom(_TAG_EXTRACTION_KINDS.get(kind, kind)), key, path)
            for field, (kind, key, path) in zip(fields, extractors, strict=False)
        }

    def _position_in_start(self, route: Route, key: str) -> int:
        """Return a key's 1-based position among the values saved at span start, or 0 if none."""
        if route.kind in {"start", "whole"}:
            return 0
        start_indexes = self._route_indexes.get(f"{route.span}.start", [])
        if not any(key in self._tag_extractors(index) for index in start_indexes):
            return 0
        start_keys = self._start_keys.setdefault(str(route.span), [])
        if key not in start_keys:
            start_keys.append(key)
        return start_keys.index(key) + 1

    def _build_terms(self) -> list[Term]:
        terms: list[tuple[list[Atom], Term]] = []
        watched = self._find_watched_spans()
        for name in watched:
            self._start_keys.setdefault(name, [])
        for instruction in self._plan.instructions:
            groups = [
                (group_id, *group.term)
                for group_id, group in enumerate(self.all)
                if group.identity.route_index == instruction.route_index
            ]
            step = self._span_step(instruction.route_index)
            span = self._plan.routes[instruction.route_index].span
            if span in watched:
                step = Atom("watched"), step, watched[span]
            if groups or step != ABSENT:
                terms.append((instruction.remote_name, (step, groups)))
        return self._plan.span_rules.add_to(terms, may_hold=False)

    def _find_watched_spans(self) -> dict[str, list[Atom]]:
        """Return the spans that count as failed if their process dies, and their exception events.

        These are whole requests, which have an `inner` span. Counting the others would report a
        client's disconnect as an exception in the application.
        """
        watched = {}
        for group in self.all:
            index = group.identity.route_index
            route = self._plan.routes[index]
            span = self._plan.spans.get(route.span or "")
            if route.kind == "exception" and span is not None and span.erlang.inner:
                watched[span.name] = self._plan.instructions[index].remote_name
        return watched

    def _span_step(self, route_index: int) -> Term:
        """Return whether the tap saves a span's tags at this event, restores them, or neither."""
        route = self._plan.routes[route_index]
        if route.span is None or route.span not in self._start_keys:
            return ABSENT
        if route.kind != "start":
            return Atom("stop"), route.span.encode()
        extractors = self._tag_extractors(route_index)
        saved = [extractors.get(key, _ABSENT_FIELD) for key in self._start_keys[route.span]]
        return Atom("start"), route.span.encode(), saved


class _GroupIdentity(NamedTuple):
    """What the metrics of a group have in common."""

    route_index: int
    event: str
    tags: list[tuple[Extractor, int]]
    """Each tag's extractor, and its position among the values saved at span start."""
    filters: list[tuple[Extractor, int, list[Term]]]
    """The same for each filter, followed by the values that pass it."""
    inverted: bool
    cardinality_limit: int | None


@dataclass(frozen=True, slots=True)
class _GroupMetric:
    """One metric of a group.

    Its first cell counts the events. Unless it is a counter, the second is the sum or the last
    value. A histogram continues with the minimum, the negated maximum and the buckets.

    Attributes:
        feed: Receives the metric's values.
        offset: The position of the metric's first cell in a row.
        width: The number of cells.
        ratio: The factor that converts the node's measurements to the catalog's unit.
        fraction_bits: The number of fractional bits in the cells.
        bounds: A histogram's bucket boundaries, in the catalog's unit.
        first_bucket: The index of an exponential histogram's first positive bucket.
    """

    feed: Feed
    offset: int
    width: int
    ratio: Fraction
    fraction_bits: int
    bounds: tuple[float, ...]
    first_bucket: int

    def cells(self, row: Sequence[int]) -> tuple[int, ...]:
        """Return this metric's cells from a row."""
        return tuple(row[self.offset : self.offset + self.width])

    def delta(self, previous: tuple[int, ...], current: tuple[int, ...]) -> list[Any]:
        """Return the delta between two snapshots of the cells, or [] if no event was counted."""
        event_count = current[_COUNT] - previous[_COUNT]
        if not event_count:
            return []
        definition = self.feed.aggregator.definition
        if definition.instrument == "counter":
            return [event_count]
        if definition.instrument == "last_value":
            return [self._scale_value(current[_VALUE])]
        total = self._scale_value(current[_VALUE] - previous[_VALUE])
        if definition.instrument == "sum":
            return [total]
        counts = [
            after - before
            for after, before in zip(current[_BUCKETS:], previous[_BUCKETS:], strict=True)
        ]
        minimum = self._scale_value(current[_MINIMUM])
        maximum = self._scale_value(-current[_NEGATED_MAXIMUM])
        if definition.exponential:
            return [total, minimum, maximum, self._to_exponential_buckets(counts)]
        # The node's minimum and maximum are cumulative, so clamp them to this interval's buckets.
        filled = [index for index, count in enumerate(counts) if count]
        if filled[0] > 0:
            minimum = max(minimum, self.bounds[filled[0] - 1])
        if filled[-1] < len(self.bounds):
            maximum = min(maximum, self.bounds[filled[-1]])
        return [*counts, total, minimum, maximum]

    def _scale_value(self, cell: int) -> int | float:
        exact = Fraction(cell, 1 << self.fraction_bits) * self.ratio
        if self.feed.aggregator.definition.whole or exact.denominator == 1:
            return round(exact)
        return float(exact)

    def _to_exponential_buckets(self, counts: list[int]) -> ExponentialBuckets:
        buckets = ExponentialBuckets(max_scale=_EXPONENTIAL_SCALE)
        buckets.zeros, *positive_counts = counts
        buckets.counts = {
            index: count for index, count in enumerate(positive_counts, self.first_bucket) if count
        }
        buckets.low = min(buckets.counts, default=0)
        buckets.high = max(buckets.counts, default=0)
        return buckets


class Group:
    """Metrics that share an event, tags and filters."""

    def __init__(
        self,
        identity: _GroupIdentity,
        route: Route,
        tag_fields: list[Field],
        instruction: TapInstruction,
    ) -> None:
        self.identity = identity
        self._tag_fields = tag_fields
        self._is_exception = route.kind == "exception"
        # For each measurement, its path on the node and its conversion factor.
        self._measurements = {
            field.key: ([key, *path], Fraction(field.convert(_RATIO_PROBE), _RATIO_PROBE))
            for field, (_, key, path) in zip(
                route.measurements, instruction.measurements, strict=True
            )
        }
        self._metrics: list[_GroupMetric] = []
        self._metric_terms: list[Term] = []
        self._initial_cells: list[int] = []

    @property
    def term(self) -> tuple[Term, ...]:
        """The group in the format that the tap expects."""
        identity = self.identity
        empty_row = ABSENT, 0, *self._initial_cells
        return (
            identity.tags,
            identity.filters,
            identity.inverted,
            self._metric_terms,
            empty_row,
            identity.cardinality_limit,
        )

    def add(self, feed: Feed) -> None:
        """Add a metric to the group."""
        definition = feed.aggregator.definition
        path, ratio = self._measurements.get(str(definition.measurement), ([], Fraction(1)))
        kind = _tap_metric_kind(definition)
        # An integer in the catalog's unit can be a fraction of the node's unit, if that is coarser.
        is_integer = definition.whole and ratio <= 1
        fraction_bits = 0 if is_integer or kind == "counter" else _FRACTION_BITS
        cell_bounds: list[int] = []
        first_bucket = 0
        cells = [0] if kind == "counter" else [0, 0]
        if kind == "histogram":
            if definition.exponential:
                first_bucket, cell_bounds = _exponential_bounds(definition, ratio, fraction_bits)
            else:
                cell_bounds = _explicit_bounds(feed, ratio, fraction_bits)
            cells += [_UNSET_EXTREME, _UNSET_EXTREME]
            cells += [0] * (len(cell_bounds) + 1)
        offset = len(self._initial_cells)
        position = _FIRST_CELL_POSITION + offset
        self._metric_terms.append((Atom(kind), position, path, fraction_bits, tuple(cell_bounds)))
        bounds = tuple(float(bound / definition.factor) for bound in definition.buckets)
        self._metrics.append(
            _GroupMetric(feed, offset, len(cells), ratio, fraction_bits, bounds, first_bucket)
        )
        self._initial_cells += cells

    def set_baseline(self, row_key: bytes, row: Sequence[int]) -> None:
        """Use the values that an earlier exporter has exported as the baseline for a row."""
        for metric in self._metrics:
            if not metric.feed.is_present:
                metric.feed.given.setdefault(row_key, metric.cells(row))

    def update(self, row_key: bytes, tags: list[Term] | None, row: Sequence[int]) -> None:
        """Pass the changes in a row to the metrics' feeds.

        Args:
            row_key: The row's encoded key.
            tags: The row's tag values, or None for the cardinality overflow row.
            row: The row's current cells.
        """
        changes = []
        for metric in self._metrics:
            previous = metric.feed.given.get(row_key) or metric.cells(self._initial_cells)
            current = metric.cells(row)
            if delta := metric.delta(previous, current):
                metric.feed.given[row_key] = current
                changes.append((metric.feed, delta))
        if not changes:
            return
        metadata = None if tags is None else self._convert_tags(tags)
        for feed, delta in changes:
            feed.add(self.identity.event, metadata, delta)

    def _convert_tags(self, tags: list[Term]) -> dict[str, Any]:
        metadata = {
            field.key: field.convert(value)
            for field, value in zip(self._tag_fields, tags, strict=True)
            if not (type(value) is Atom and value in field.absent)
        }
        if self._is_exception:  # a span only counts as failed if it has a reason
            metadata.setdefault("reason", unknown_exception())
        return metadata


def _tap_metric_kind(definition: Definition) -> str:
    """Return the tap's name for an instrument. A `total` is a sum that ignores negative values."""
    match definition.instrument:
        case "last_value":
            return "last"
        case "sum" if definition.monotonic:
            return "total"
        case "summary":
            return "histogram"
        case instrument:
            return instrument


def _explicit_bounds(feed: Feed, ratio: Fraction, fraction_bits: int) -> list[int]:
    """Return, for each bucket boundary, the largest value of a cell that doesn't exceed it."""
    definition = feed.aggregator.definition
    cells_per_unit = (1 << fraction_bits) / ratio
    if definition.whole:
        integer_bounds = cast("_Histogram", feed.aggregator).integer_bounds
        return [ceil((floor(bound) + 1) * cells_per_unit) - 1 for bound in integer_bounds]
    return [
        floor(Fraction(bound) / definition.factor * cells_per_unit) for bound in definition.buckets
    ]


def _exponential_bounds(
    definition: Definition, ratio: Fraction, fraction_bits: int
) -> tuple[int, list[int]]:
    """Return the index of the first positive bucket, and the boundaries starting with 0."""
    factor = float(definition.factor * ratio)
    first_bucket = floor(
        log2((1 if definition.whole else _ZERO_THRESHOLD) * factor) * (1 << _EXPONENTIAL_SCALE)
    )
    edges = [
        Fraction(2 ** ((first_bucket + index) / (1 << _EXPONENTIAL_SCALE)) / factor)
        for index in range(1, _EXPONENTIAL_POWERS_OF_TWO << _EXPONENTIAL_SCALE)
    ]
    return first_bucket, [0, *[floor(edge * (1 << fraction_bits)) for edge in edges]]
