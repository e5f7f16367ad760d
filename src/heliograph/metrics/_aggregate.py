# SPDX-License-Identifier: Apache-2.0
"""Metric aggregation: update series as events are emitted, and collect their data points."""

from __future__ import annotations

import weakref
from _thread import RLock
from collections import Counter, deque
from collections.abc import Callable, Container, Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from itertools import count
from typing import Any, Final, NamedTuple, Self

import heliograph
from heliograph._argument_checks import (
    EventHandle,
    NameOrHandle,
    check_name,
    resolve_event,
    resolve_events,
)
from heliograph._core import spans
from heliograph._core.context import with_bound
from heliograph._core.handlers import METRICS_ID_PREFIX, Specialize
from heliograph._core.protocols import Handler
from heliograph._util.forks.locks import hold_during_fork
from heliograph._util.public_classes import set_module
from heliograph.metrics._aggregators import Aggregator
from heliograph.metrics._child_processes import ChildProcesses
from heliograph.metrics._definition_warnings import DefinitionWarnings
from heliograph.metrics._definitions import Definition
from heliograph.metrics._points import (
    OVERFLOW,
    TIMESTAMP_RESOLUTION_NS,
    WORKER,
    WORKER_SLOT,
    MetricPoints,
    Point,
    Temporality,
)
from heliograph.metrics._series.event_functions import source_of, supports_fast_path
from heliograph.metrics._series.event_handlers import chain, create_handler
from heliograph.metrics._series.event_shortcuts import ShortcutFactory
from heliograph.metrics._series.forwarded_values import Record, SinkFactory
from heliograph.metrics._series.in_flight import InFlightSpans
from heliograph.metrics._series.inheritance import can_continue, find_inherited
from heliograph.metrics._series.remote_counts import Feed, with_exemplars
from heliograph.metrics._series.series_table import NumberRead, Table, signature_of
from heliograph.metrics._series.values_without_events import Record as Recorder
from heliograph.metrics._series.values_without_events import recorder
from heliograph.metrics._unrecorded import unrecorded
from heliograph.metrics.errors import DefinitionError
lazy from heliograph.catalog._mapping.exported import OtelInstrument
lazy from heliograph.metrics._shared.export_stream import ExportStream
lazy from heliograph.metrics._shared.workers import Workers

type Temporalities = "Temporality | Mapping[OtelInstrument, Temporality]"

# With OpenTelemetry's "delta" temporality preference, up-down counters remain cumulative.
_PREFERENCES: Final[Mapping[Temporality, Mapping[OtelInstrument, Temporality]]] = {
    "cumulative": {},
    "delta": {"counter": "delta", "histogram": "delta"},
}

_aggregate_ids: Final = count(1)
_SDK_SCOPE: Final = "opentelemetry-sdk"
"""The scope of the SDK's self-monitoring, which every child process records."""
_INSTRUMENTATION_SCOPE_PREFIX: Final = "opentelemetry.instrumentation."
_SELF_MONITORING_SCOPE: Final = "heliograph"
# One entry per metric and `expired_by` event between two exports. The oldest are discarded.
_MAX_FINAL_TOTALS: Final = 10_000
_aggregates: Final[weakref.WeakSet[Aggregate]] = weakref.WeakSet()
_registry_lock: Final = RLock()


class Scrape(NamedTuple):
    """The cumulative metrics of an aggregate, and what is known about those that are absent."""

    metrics: tuple[MetricPoints, ...]
    withheld: Container[tuple[str, str]] | None
    """The scope and name of the absent metrics that may have totals, or None if any may."""


@set_module("heliograph.metrics")
class Aggregate:
    """Aggregates metrics exactly and in bounded memory.

        orders = metrics.counter("shop.orders", event="shop.order.placed", tags=["country"])
        with metrics.Aggregate([orders]) as aggregate:
            sell()
            for metric in aggregate.collect():
                print(metric.name, metric.points)

    Values are aggregated in the thread that emits the event. Memory use depends on the number of
    series, not on the number of observations. Recording never raises: invalid values are skipped
    and counted in `skipped`.

    A forked child starts from zero, because the parent reports the earlier values.

    Attributes:
        definitions: The metrics, in the order given.
        handlers: The handler that `attach` registers for each event.

    Raises:
        DefinitionError: Two metrics have the same name and scope.
        TypeError: An item of `definitions` is not a `Definition`.
    """

    definitions: tuple[Definition, ...]
    handlers: Mapping[str, Handler]

    def __init__(
        self,
        definitions: Iterable[Definition],
        *,
        telemetry: heliograph.Telemetry | None = None,
        exemplar: Callable[..., tuple[int, int] | None] | None = None,
        records: Mapping[Definition, Record] | None = None,
        readings: SinkFactory | None = None,
        restart_in_child: bool = True,
        workers: Workers | None = None,
        continues: Sequence[Aggregate] = (),
    ) -> None:
        """Create the aggregate. It records nothing until `attach` is called.

        Args:
            definitions: The metrics to aggregate.
            telemetry: The event dispatcher, or None for the default one.
            exemplar: Returns the trace ID and span ID of the current sampled span, or None. If
                given, data points carry exemplars. A function returned by `recorder` may pass it
                a context in which to look up the span.
            records: For histograms that another library aggregates, the function to call with each
                value and its attributes. `collect` omits these histograms.
            readings: For definitions that export every value. It is called with the definition and
                the attributes of each new series, and returns a function that receives a timestamp
                and a value. Only `collect(looking=True)` includes these metrics. If None, they are
                ordinary last values.
            restart_in_child: Whether a forked child starts from zero.
            workers: Enables multiprocess metrics, so that `collect` returns the totals of all the
                service's processes.
            continues: The aggregates that this one replaces. It shares the series of each metric
                that it defines in the same way, even if that metric is added later.
        """
        self.definitions = tuple(definitions)
        self._telemetry = heliograph.default() if telemetry is None else telemetry
        self._restart_in_child = restart_in_child
        self._records = dict(records or {})
        self.workers: Workers | None = workers
        self._forwarded: set[tuple[str, str]] = set()
        self._readings = readings
        self._id = next(_aggregate_ids)
        self.children: ChildProcesses = ChildProcesses(*[old.children for old in continues])
        """Detects child processes that record the application's metrics without sharing them.

        :meta private:
        """
        self._previous_tables = [old._tables for old in continues]
        self._inherited: set[Definition] = set()
        self._has_pushed_own_totals = False
        self._first_timestamp = 0
        self._latest_timestamp = 0
        self._skipped: Counter[tuple[str, str]] = Counter()
        self._skipped_lock = RLock()
        self._warnings = DefinitionWarnings()
        self._attached: dict[Hashable, Hashable] = {}
        self._specializers: dict[Handler, Specialize] = {}
        self._is_started = False  # even without events, it may hold other libraries' metrics
        self._exemplar = exemplar
        self._identities: set[tuple[str, str]] = set()
        self._counted_from_zero: set[tuple[str, str]] = set()
        # Both lists only grow, so other threads can iterate over them without a lock.
        self._tables: list[Table] = []
        self._recorded: list[Definition] = []
        self._locations: dict[Definition, tuple[Table, Aggregator]] = {}
        self._tags: dict[tuple[str, str], frozenset[str]] = {}
        """The attribute names that each metric allows, unless a function computes its tags."""
        self._removed_tags: dict[tuple[str, str], frozenset[str]] = {}
        self._feeds: dict[Definition, Feed | None] = {}  # None: count the events locally
        self._expires_totals = True
        self._final_totals: deque[tuple[Definition, tuple[Point, ...]]] = deque(maxlen=0)
        self.handlers = self._add_definitions(self.definitions)
        with _registry_lock:
            _aggregates.add(self)

    def _add_definitions(self, definitions: Sequence[Definition]) -> Mapping[str, Handler]:
        """Create the tables for new metrics, and return the handlers of their events."""
        identities = _validate(definitions, self._identities)
        unrecorded.note_recorded(definitions)
        locations = self._inherit_tables(definitions)
        for table in self._create_tables([new for new in definitions if new not in locations]):
            for aggregator in table.aggregators:
                locations[aggregator.definition] = table, aggregator
        tables = list(dict.fromkeys(table for table, _ in locations.values()))
        if self._readings is not None:
            self._forwarded.update(
                (definition.scope.name, definition.name)
                for definition in definitions
                if definition.readings
            )
        self._identities |= identities
        self._tables += tables
        self._locations.update(locations)
        for definition, (table, _) in locations.items():
            self._counted_from_zero.add((definition.scope.name, definition.name))
            if definition.scope.name != _SELF_MONITORING_SCOPE:
                table.on_unshared_row = self.children.notify_ancestors
            if definition.tagging is None:
                attributes = [OVERFLOW, WORKER, WORKER_SLOT, *(tag.attribute for tag in table.tags)]
                self._tags[definition.scope.name, definition.name] = frozenset(attributes)
        handlers = {
            event: self._create_handler(event, event_tables)
            for event, event_tables in _by_event(tables).items()
        }
        for event, removals in _removals_by_event(locations).items():
            remove = partial(self._remove_series, removals)
            handlers[event] = chain(remove, handlers[event]) if event in handlers else remove
        return handlers

    def _inherit_tables(
        self, definitions: Sequence[Definition]
    ) -> dict[Definition, tuple[Table, Aggregator]]:
        """Return the places of the metrics that continue in a replaced aggregate's tables."""
        if not self._previous_tables:
            return {}
        # Two continuations of one table would reset each other's deltas.
        continued = {table.state for table in self._tables}
        candidates = [
            table
            for tables in self._previous_tables
            for table in tables
            if table.state not in continued
        ]
        locations = {}
        for previous, unchanged in find_inherited(candidates, definitions):
            table = previous.continue_with(unchanged, self._skip)
            for aggregator in table.aggregators:
                locations[aggregator.definition] = table, aggregator
        self._inherited.update(locations)
        return locations

    def take_over(self, previous: Aggregate) -> None:
        """Continue the gauges and up-down counters whose series this aggregate hasn't inherited.

        Unlike totals, they would stay wrong after a restart. Call this once no more events reach
        `previous`.

        :meta private:
        """
        successors = {(new.scope, new.name): new for new in self._locations.copy()}
        # Otherwise, two slots of the shared directory would have the value.
        is_moved = self.workers is not None and previous.workers is not None
        for old, (old_table, old_aggregator) in previous._locations.copy().items():
            new = successors.get((old.scope, old.name))
            if new is None or new in self._inherited or not previous._has_current_values(old):
                continue
            if can_continue(old_aggregator, new) and (
                values := old_table.hand_over(old_aggregator, is_moved=is_moved)
            ):
                table, aggregator = self._locations[new]
                table.take_over(aggregator, values)

    def _has_current_values(self, definition: Definition) -> bool:
        """Return whether a metric is a gauge or an up-down counter that no source restores."""
        return (
            instrument_of(definition) in {"gauge", "updowncounter"}
            and (definition.scope.name, definition.name) in self._counted_from_zero
            and self._feeds.get(definition) is None
            # The successor doesn't know these spans, so it would never subtract them.
            and not isinstance(definition.measurement, InFlightSpans)
            and definition.scope.name != _SELF_MONITORING_SCOPE
        )

    def _create_handler(self, event: str, tables: Sequence[Table]) -> Handler:
        """Create an event's handler, with a function for each lock, since some may be inherited."""
        if others := [table for table in tables if table.lock is not tables[0].lock]:
            first = [table for table in tables if table not in others]
            return chain(create_handler(event, first), self._create_handler(event, others))
        handler = create_handler(event, tables)
        self._specializers[handler] = ShortcutFactory(event, tables)
        return handler

    def _remove_series(
        self,
        removals: Sequence[tuple[Table, Aggregator]],
        _event: str,
        _measurements: Mapping[str, Any],
        metadata: Mapping[str, Any],
        _config: Any,
    ) -> None:
        for table, aggregator in removals:
            definition = aggregator.definition
            fields = with_bound(metadata, table.definition.bound.__contains__)
            # A remote source keeps counting, and the local series only provide its exemplars.
            is_local = self._feeds.get(definition) is None
            if definition.instrument == "last_value":
                table.end(aggregator, fields)
            elif self._expires_totals and is_local and (points := table.expire(aggregator, fields)):
                self._final_totals.append((definition, points))

    def _create_tables(self, definitions: Sequence[Definition]) -> tuple[Table, ...]:
        groups: dict[object, list[Definition]] = {}
        for definition in definitions:
            groups.setdefault(signature_of(definition), []).append(definition)
        locks = _create_locks([group[0].events for group in groups.values()])
        return tuple(
            Table(
                group,
                locks[group[0].events[0]],
                self._skip,
                self._exemplar,
                self._records,
                self._readings,
                self.workers,
            )
            for group in groups.values()
        )

    def __repr__(self) -> str:
        state = "attached" if self._attached else "detached"
        return f"<aggregate of {len(self.definitions)} metrics, {state}>"

    # -- Events -----------------------------------------------------------------------------------

    def attach(self, events: Iterable[NameOrHandle] | None = None) -> None:
        """Start recording events. Calling this again has no effect.

        Args:
            events: The events whose handlers to attach, or None for all. Handlers run in the order
                of attachment, so attaching in steps lets other handlers run in between.

        Raises:
            KeyError: No metric uses one of the events.
        """
        with _registry_lock:
            self._is_started = True
            for event in self.handlers if events is None else self._select_used(events):
                handler = self.handlers[event]
                if event not in self._attached:
                    handler_id = (METRICS_ID_PREFIX, self._id, event)
                    specialize = self._specializers.get(handler)
                    self._telemetry._attach_export(
                        handler_id, check_name(event), handler, specialize=specialize
                    )
                    self._attached[event] = handler_id

    def _select_used(self, events: Iterable[NameOrHandle]) -> Iterable[str]:
        """Yield the events' names. It is enough that metrics use some of a span's events."""
        for names in map(resolve_events, events):
            yield from [name for name in names if name in self.handlers] or names

    def detach(self) -> None:
        """Stop recording, but retain the aggregated values. Calling this again has no effect."""
        with _registry_lock:
            self._is_started = False
            self._previous_tables = []  # or each replacement would keep all earlier ones alive
            while self._attached:
                _, handler_id = self._attached.popitem()
                try:
                    self._telemetry.detach(handler_id)
                except heliograph.HandlerNotFoundError:
                    continue  # the application has already detached it by its ID

    def __enter__(self) -> Self:
        self.attach()
        return self

    def __exit__(self, *exc: object) -> None:
        self.detach()

    def extend(
        self,
        definitions: Iterable[Definition],
        records: Mapping[Definition, Record] | None = None,
    ) -> None:
        """Add metrics. Call `attach` to start recording the events that aren't attached yet.

        Args:
            definitions: The metrics to add.
            records: As in the constructor.

        Raises:
            DefinitionError: Another metric has the same name and scope.
        """
        new_definitions = tuple(definitions)
        with _registry_lock:
            self._records.update(records or {})
            handlers = dict(self.handlers)
            for event, handler in self._add_definitions(new_definitions).items():
                if event in self._attached:  # replacing its handler would miss concurrent events
                    handler_id = (METRICS_ID_PREFIX, self._id, event, len(self.definitions))
                    self._telemetry.attach(handler_id, event, handler, on_failure="keep")
                    self._attached[handler_id] = handler_id
                handlers[event] = chain(handlers[event], handler) if event in handlers else handler
            self.handlers = handlers
            self.definitions = (*self.definitions, *new_definitions)

    def recorder(self, definition: Definition, *, is_observed: bool = False) -> Recorder:
        """Add a metric whose values are recorded directly instead of through events.

        Args:
            definition: The metric. Its measurement must be `values_without_events.VALUE`.
            is_observed: Whether it copies a total that is kept elsewhere, such as a meter's
                reading. Its first value may be old, so the export doesn't start it with a zero.

        Returns:
            A function that records a value with the attributes of its series.

        Raises:
            DefinitionError: Another metric has the same name and scope.
        """
        with _registry_lock:
            identities = _validate([definition], self._identities)
            table, _ = self._inherit_tables([definition]).get(definition, (None, None))
            table = table or Table(
                [definition], RLock(), self._skip, self._exemplar, {}, None, self.workers
            )
            record = recorder(table)
            if definition.scope.name.startswith(_INSTRUMENTATION_SCOPE_PREFIX):
                table.on_unshared_row = self.children.notify_of_instrumentation
            elif definition.scope.name != _SDK_SCOPE:
                table.on_unshared_row = self.children.notify_ancestors
            if definition.removed_tags:
                self._removed_tags[definition.scope.name, definition.name] = definition.removed_tags
            if not is_observed:
                self._counted_from_zero.add((definition.scope.name, definition.name))
            self._locations[definition] = table, table.aggregators[0]
            self._identities |= identities
            self._tables.append(table)
            self._recorded.append(definition)
        return record

    def end(self, definition: Definition, attributes: Mapping[str, Any]) -> None:
        """Remove one series of a directly recorded last value. The next value recreates it.

        Args:
            definition: A metric that was passed to `recorder`.
            attributes: The attributes of the series.
        """
        table, aggregator = self._locations[definition]
        table.end_one(aggregator, attributes)

    def end_present(self) -> None:
        """Remove all series that describe current state, because the event source has disconnected.

        These are last values, and non-monotonic sums that are aggregated remotely.

        :meta private:
        """
        # Iterate over copies, because other threads may add metrics concurrently.
        for table, aggregator in list(self._locations.values()):
            if aggregator.definition.instrument == "last_value":
                table.end_all(aggregator)
        for feed in list(self._feeds.values()):
            if feed is not None and feed.is_present:
                feed.end()

    def add(
        self, definition: Definition, attributes: Mapping[str, Any], numbers: Sequence[float]
    ) -> None:
        """Merge externally aggregated values into a series of a directly recorded metric.

        :meta private:

        Args:
            definition: A sum, a summary, or a histogram with explicit bounds.
            attributes: The attributes of the series.
            numbers: For a sum, its value. Otherwise the bucket counts, sum, minimum and maximum.
        """
        table, aggregator = self._locations[definition]
        table.add(aggregator, attributes, numbers)

    def begin_value(
        self, definition: Definition, attributes: Mapping[str, Any], number: float
    ) -> None:
        """Set the initial value of a multiprocess last value, used until a worker sets one.

        :meta private:

        Args:
            definition: A metric that was passed to `recorder`.
            attributes: The attributes of the series.
            number: The initial value.
        """
        table, aggregator = self._locations[definition]
        table.begin_value(aggregator, attributes, number)

    def lock_of(self, definition: Definition) -> Any:
        """Return the lock that guards a metric's values.

        :meta private:
        """
        return self._locations[definition][0].lock

    def feed(self, definition: Definition, source: str) -> Feed | None:
        """Take a metric's values from a remote source that aggregates its events.

        The locally aggregated values are no longer reported, but they still provide exemplars.

        :meta private:

        Args:
            definition: The metric.
            source: The name of the remote source.

        Returns:
            The feed that receives the values. None if the metric is not aggregated here, if it
            depends on functions, or if a second source also emits its events. In those cases, the
            events that arrive are counted locally.
        """
        with _registry_lock:
            if definition not in self._feeds:
                table, aggregator = self._locations[definition]
                if (
                    aggregator.forwards_values
                    or (definition.ended_by and definition.instrument == "last_value")
                    or not supports_fast_path(table)
                ):
                    return None
                table = Table([definition], RLock(), self._skip, None, {}, None, None)
                self._feeds[definition] = Feed(source, table)
            feed = self._feeds[definition]
            if feed is not None and feed.source != source:
                feed = self._feeds[definition] = None
            return feed

    @property
    def _remote_tables(self) -> Mapping[Definition, Table]:
        return {
            definition: feed.table
            for definition, feed in self._feeds.copy().items()
            if feed is not None
        }

    def is_fed(self, metric: MetricPoints) -> bool:
        """Return whether a metric's values come from a remote source.

        :meta private:
        """
        return self._feeds.get(metric.definition) is not None

    def is_counted_from_zero(self, metric: MetricPoints) -> bool:
        """Return whether a metric's totals only contain what this service has recorded.

        :meta private:
        """
        is_counted = (metric.scope.name, metric.name) in self._counted_from_zero
        return is_counted and not self.is_fed(metric)

    def is_inherited(self, metric: MetricPoints) -> bool:
        """Return whether a metric continues the series of a replaced aggregate.

        :meta private:
        """
        return metric.definition in self._inherited

    @property
    def outlives(self) -> bool:
        """Whether the values survive this process, even if it is killed."""
        shared = self.workers is not None and self.workers.problem is None
        return shared or bool(self._remote_tables)

    def source(self, event: str | EventHandle) -> str:
        """Return the source of the function that was generated for an event, for debugging.

        Raises:
            LookupError: No metric uses that event.
        """
        event = resolve_event(event)
        return source_of(event, _by_event(self._tables)[event])

    # -- Collection -------------------------------------------------------------------------------

    def collect(
        self,
        temporality: Temporalities = "cumulative",
        *,
        now: int | None = None,
        looking: bool = False,
    ) -> tuple[MetricPoints, ...]:
        """Return the metrics that have data points, in the order of their definitions.

        Args:
            temporality: `"cumulative"` reports totals since the first observation. `"delta"`
                reports the change since the last collection for counters, monotonic sums,
                histograms and summaries; other instruments stay cumulative. A mapping selects the
                temporality for each of `counter`, `updowncounter`, `gauge` and `histogram`.
                Collecting deltas resets them, so only one reader should request them.
            now: The timestamp of the points in nanoseconds since the epoch, or None for the
                current time.
            looking: Whether to peek, as a scrape does. The result then includes readings that are
                exported individually, and exemplars are retained for the next collection.

        Raises:
            ValueError: The temporality is invalid.
        """
        time = self._next_timestamp() if now is None else now
        return self._collect(_resolve_temporality(temporality), time, looking=looking).metrics

    def scrape(self) -> Scrape:
        """Collect the metrics for `/metrics`.

        :meta private:
        """
        return self._collect({}, self._next_timestamp(), looking=True)

    def collect_stream(self, stream: ExportStream) -> tuple[MetricPoints, ...]:
        """Collect multiprocess metrics for the export.

        :meta private:
        """
        return self._collect({}, self._next_timestamp(), looking=False, stream=stream).metrics

    def _collect(
        self,
        preferred: Mapping[OtelInstrument, Temporality],
        time: int,
        *,
        looking: bool,
        stream: ExportStream | None = None,
    ) -> Scrape:
        for table in (*self._tables, *self._remote_tables.values()):
            table.warn_of_overflow()  # its lock also waits for a row that started before `time`
        self.warn_of_skipped_events()
        withheld: Container[tuple[str, str]] | None = ()
        if self.workers is not None:
            with self.workers.lock:
                shared = self.workers.collect(time, None if stream is None else stream.collect)
                withheld = self.workers.withheld
            self.workers.log_warnings()
            if shared is not None:
                selected = self.select_shared(shared, looking=looking)
                return Scrape(self._merge_remote(selected, {}, time, looking=looking), withheld)
            if stream is not None:
                if self.workers.has_opened:
                    return Scrape((), None)  # this worker's share has been pushed with the totals
                self._has_pushed_own_totals |= self.workers.problem is not None
            preferred = {}  # multiprocess metrics stay cumulative even while sharing fails
        local_metrics = self._collect_local(preferred, time, looking=looking)
        return Scrape(self._merge_remote(local_metrics, preferred, time, looking=looking), withheld)

    def select_shared(
        self, metrics: Iterable[MetricPoints], *, looking: bool = False
    ) -> list[MetricPoints]:
        """Return the part of the workers' metrics that this process may report.

        :meta private:
        """
        return [
            self._drop_stale_tags(metric)
            for metric in metrics
            if looking or (metric.scope.name, metric.name) not in self._forwarded
        ]

    def _collect_local(
        self, preferred: Mapping[OtelInstrument, Temporality], time: int, *, looking: bool
    ) -> list[MetricPoints]:
        """Return this process's metrics that have points, in the order of their definitions."""
        metrics: dict[Aggregator, MetricPoints] = {}
        for table in self._tables:
            # Most tables stay empty. With deltas, even those have to start their next interval.
            if not (preferred or table.rows or table.state.overflow or table.state.past):
                continue
            definitions = [aggregator.definition for aggregator in table.aggregators]
            temporalities: list[Temporality] = [
                preferred.get(instrument_of(definition), "cumulative") for definition in definitions
            ]
            deltas = [temporality == "delta" for temporality in temporalities]
            collected = table.collect(deltas, time, looking=looking)
            for aggregator, temporality, points in zip(
                table.aggregators, temporalities, collected, strict=True
            ):
                if points:
                    metrics[aggregator] = MetricPoints(aggregator.definition, temporality, points)
        in_order = [self._locations[definition][1] for definition in self._all_definitions()]
        return [metrics[aggregator] for aggregator in in_order if aggregator in metrics]

    def _drop_stale_tags(self, metric: MetricPoints) -> MetricPoints:
        """Drop series in which workers of an earlier version used a tag that has been removed.

        The tag may have been removed because its values are sensitive.
        """
        identity = metric.scope.name, metric.name
        if (tags := self._tags.get(identity)) is not None:
            valid = [point for point in metric.points if tags.issuperset(point.attributes)]
        elif (removed := self._removed_tags.get(identity)) is not None:
            valid = [point for point in metric.points if removed.isdisjoint(point.attributes)]
        else:
            return metric
        return metric if len(valid) == len(metric.points) else replace(metric, points=tuple(valid))

    def _merge_remote(
        self,
        local_metrics: Iterable[MetricPoints],
        preferred: Mapping[OtelInstrument, Temporality],
        time: int,
        *,
        looking: bool,
    ) -> tuple[MetricPoints, ...]:
        """Replace locally aggregated values with those of remote feeds."""
        metrics = {(metric.scope.name, metric.name): metric for metric in local_metrics}
        for definition, table in self._remote_tables.items():
            selected = preferred.get(instrument_of(definition), "cumulative")
            (points,) = table.collect([selected == "delta"], time, looking=looking)
            identity = definition.scope.name, definition.name
            observed = metrics[identity].points if identity in metrics else ()
            points = with_exemplars(points, observed)
            metrics[identity] = MetricPoints(definition, selected, points, lasting=True)
        return tuple([metric for metric in metrics.values() if metric.points])

    def never_expire_totals(self) -> None:
        """Only remove the series of last values, for a reader that can't restart a total.

        :meta private:
        """
        self._expires_totals = False

    def retain_final_totals(self) -> None:
        """Retain the final totals of expired series until `ended` is called.

        :meta private:
        """
        self._final_totals = deque(maxlen=_MAX_FINAL_TOTALS)

    def ended(self, temporality: Temporalities = "cumulative") -> tuple[MetricPoints, ...]:
        """Return the final totals that have expired, or were reset remotely, since the last call.

        :meta private:

        Args:
            temporality: As for `collect`.
        """
        preferred = _resolve_temporality(temporality)
        final_totals = []
        while self._final_totals:
            definition, points = self._final_totals.popleft()
            selected = preferred.get(instrument_of(definition), "cumulative")
            final_totals.append(MetricPoints(definition, selected, points))
        for definition, feed in self._feeds.copy().items():
            while feed is not None and feed.ended:
                selected = preferred.get(instrument_of(definition), "cumulative")
                final_totals.append(
                    MetricPoints(definition, selected, feed.ended.popleft(), lasting=True)
                )
        return tuple(final_totals)

    def _next_timestamp(self) -> int:
        """Return the timestamp for new points, avoiding any range that already has points.

        After the clock is set back, overlapping points would make a counter appear to reset with
        every sample, and Prometheus would reject the newer ones as out of order.
        """
        time = spans.now()[1]
        if self._first_timestamp < time < self._latest_timestamp:
            time = self._latest_timestamp + TIMESTAMP_RESOLUTION_NS
        elif time < self._latest_timestamp:
            self._first_timestamp = time  # the clock was set back to before the first point
        self._first_timestamp = self._first_timestamp or time
        self._latest_timestamp = time
        return time

    def _all_definitions(self) -> Iterable[Definition]:
        return (*self.definitions, *self._recorded)

    def numbers(self, definition: Definition) -> list[NumberRead]:
        """Return the current value of each series of a counter, a sum or a last value.

        Each item holds the attributes, the value, and an exemplar since the last call or None.

        Raises:
            LookupError: The definition does not belong to this aggregate.
        """
        table, aggregator = self._locations[definition]
        if definition in self._remote_tables:
            table = self._remote_tables[definition]
            (aggregator,) = table.aggregators
        return table.numbers(aggregator)

    def clear(self) -> None:
        """Discard all series and start from zero."""
        self._final_totals.clear()
        self._previous_tables = []
        for table in (*self._tables, *self._remote_tables.values()):
            table.clear()

    def share_again(self) -> None:
        """Retry sharing series that didn't fit in the shared directory. Call it regularly."""
        if self.workers is not None:
            is_slot_lost = self.workers.retry()
            restarts = self._has_pushed_own_totals and self.workers.join()
            for table in self._tables:
                table.share_again(is_slot_lost=is_slot_lost, restarts_unshared=restarts)
                table.warn_of_overflow()  # this worker may never be the one that collects
            if restarts:
                self._has_pushed_own_totals = False
                self.workers.queue_warning(
                    "This worker now shares its metrics in %s. Its events since its last export "
                    "are lost.",
                    self.workers.directory,
                )
            self.workers.log_warnings()

    @property
    def series(self) -> int:
        """The number of series, which determines memory use."""
        return sum(len(table.rows) + (table.state.overflow is not None) for table in self._tables)

    @property
    def skipped(self) -> Mapping[tuple[str, str], int]:
        """The number of skipped observations, by metric name and reason.

        The reasons are `missing`, `not_a_number`, `not_finite` (including values too large to
        export), `negative` and `failed` (a function in the definition raised an exception).
        `unfit_tag` counts observations that were recorded without a tag whose value was invalid.
        """
        with self._skipped_lock:
            return dict(self._skipped)

    def warn_of_skipped_events(self) -> None:
        """Log once for each metric whose definition doesn't fit its events.

        :meta private:
        """
        skipped = self.skipped
        for table in self._tables:
            if skipped or table.ignored_bound_field:
                self._warnings.check(table, skipped)

    def _skip(self, metric: str, reason: str) -> None:
        with self._skipped_lock:
            self._skipped[metric, reason] += 1

    @property
    def busy(self) -> bool:
        """Whether this thread is in the middle of an update, as a signal handler may find it."""
        return any(lock._is_owned() for lock in self._collect_locks())

    # -- Forks ------------------------------------------------------------------------------------

    def _collect_locks(self) -> list[Any]:
        table_locks = {
            id(table.lock): table.lock for table in (*self._tables, *self._remote_tables.values())
        }
        # The workers' lock comes last, because it is acquired while the others are held.
        shared = [] if self.workers is None else [self.workers.lock]
        return [self._skipped_lock, *table_locks.values(), *shared]

    def _restart(self) -> None:  # pragma: no cover - runs in a child, which reports no coverage
        if self._restart_in_child:
            if self.workers is not None:
                self.workers.restart()
            self.clear()
            self._skipped.clear()
            self.children.restart()
            self._has_pushed_own_totals = False


def attached() -> list[Aggregate]:
    """Return the attached aggregates that restart in a forked child, oldest first."""
    with _registry_lock:
        aggregates = [
            aggregate
            for aggregate in _aggregates
            if aggregate._is_started and aggregate._restart_in_child
        ]
    return sorted(aggregates, key=lambda aggregate: aggregate._id)


def attached_to(telemetry: heliograph.Telemetry) -> list[Aggregate]:
    """Return the aggregates that are attached to a dispatcher, oldest first."""
    with _registry_lock:
        aggregates = [
            aggregate
            for aggregate in _aggregates
            if aggregate._attached and aggregate._telemetry is telemetry
        ]
    return sorted(aggregates, key=lambda aggregate: aggregate._id)


def _by_event(tables: Iterable[Table]) -> Mapping[str, Sequence[Table]]:
    tables_by_event: dict[str, list[Table]] = {}
    for table in tables:
        for event in table.definition.events:
            tables_by_event.setdefault(event, []).append(table)
    return tables_by_event


def _removals_by_event(
    locations: Mapping[Definition, tuple[Table, Aggregator]],
) -> Mapping[str, Sequence[tuple[Table, Aggregator]]]:
    removals: dict[str, list[tuple[Table, Aggregator]]] = {}
    for definition, location in locations.items():
        for event in definition.ended_by:
            removals.setdefault(event, []).append(location)
    return removals


def _resolve_temporality(temporality: Temporalities) -> Mapping[OtelInstrument, Temporality]:
    if isinstance(temporality, Mapping):
        instruments = {"counter", "updowncounter", "gauge", "histogram"}
        if set(temporality) <= instruments and set(temporality.values()) <= set(_PREFERENCES):
            return temporality
    elif temporality in _PREFERENCES:
        return _PREFERENCES[temporality]
    raise ValueError(
        f"invalid temporality {temporality!r}: expected 'cumulative', 'delta', or a mapping from "
        "counter, updowncounter, gauge and histogram to one of those"
    )


def instrument_of(definition: Definition) -> OtelInstrument:
    """Return the OpenTelemetry instrument that corresponds to a definition."""
    if definition.instrument == "counter":
        return "counter"
    if definition.instrument == "sum":
        return "counter" if definition.monotonic else "updowncounter"
    return "gauge" if definition.instrument == "last_value" else "histogram"


def _validate(
    definitions: Sequence[Definition], existing: set[tuple[str, str]]
) -> set[tuple[str, str]]:
    """Return the scope and name of each new metric, which must not be among `existing`."""
    seen: set[tuple[str, str]] = set()
    for definition in definitions:
        if not isinstance(definition, Definition):
            raise TypeError(
                f"expected a metric definition, got {definition!r}; create one with "
                "metrics.counter, metrics.sum or a similar function"
            )
        # OpenTelemetry's instrument names are case-insensitive.
        identity = (definition.scope.name, definition.name.lower())
        if identity in seen or identity in existing:
            raise DefinitionError(
                f"duplicate metric name {definition.name}; rename one of the metrics"
            )
        seen.add(identity)
    return seen


def _create_locks(groups: Sequence[tuple[str, ...]]) -> Mapping[str, Any]:
    """Return a lock for each event. Events that update a common table share one.

    The locks are reentrant, because a finalizer or a signal handler may emit an event while its
    thread holds one. Like all locks that an event takes, they come from `_thread`: under gevent,
    `threading.RLock` is written in Python, so Ctrl+C can leave it held. Other greenlets can enter a
    native lock, so code that holds one must not wait.
    """
    parents: dict[str, str] = {}

    def root(event: str) -> str:
        while (parent := parents.setdefault(event, event)) != event:
            event = parent
        return event

    for events in groups:
        for event in events[1:]:
            parents[root(event)] = root(events[0])
    locks: dict[str, Any] = {}
    return {event: locks.setdefault(root(event), RLock()) for events in groups for event in events}


def _all_locks() -> Iterator[Any]:
    """Yield the locks that a fork must acquire, so that no update is in progress."""
    yield _registry_lock  # acquired first, so that no aggregate or lock is added concurrently
    for aggregate in list(_aggregates):
        yield from aggregate._collect_locks()


def _reset_after_fork() -> None:
    """Reset the aggregates in a forked child, because the parent reports the earlier values."""
    for aggregate in list(_aggregates):
        aggregate._restart()


hold_during_fork("metrics", _all_locks, _reset_after_fork)
