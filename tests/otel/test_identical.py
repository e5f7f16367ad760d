# SPDX-License-Identifier: Apache-2.0
"""The bridge exports the same data as the equivalent manual instrumentation.

By hand is the benchmarks' yardstick, so that they compare like with like. Ids, times and the order
of attributes aside; ids are compared as what they refer to.
"""

from __future__ import annotations

import contextvars
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from opentelemetry import trace
from opentelemetry.sdk.logs import LoggerProvider, ReadableLogRecord
from opentelemetry.sdk.logs.export import InMemoryLogRecordExporter, SimpleLogRecordProcessor
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader, MetricsData
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from benchmarks.otel import logs as log_benchmark
from benchmarks.otel import spans as span_benchmark
from benchmarks.otel import yardstick
from heliograph import Error, Ok, Telemetry
from heliograph.catalog import load
from heliograph.metrics import Aggregate, from_catalog
from heliograph.otel._conversion.logs import LogBridge, OwnLogging
from heliograph.otel._conversion.metrics import MeterBridge, sampled_span
from heliograph.otel._conversion.spans import OwnTracing, SpanBridge
from heliograph.otel._recording.recorded_span import OwnSpan, readable
from heliograph.testing import FrozenClock, frozen_clock
from tests.otel.snapshots import snapshot_log, snapshot_metrics, snapshot_spans
from tests.otel.suites.metric_conversion import to_metrics_data

RESOURCE = Resource({"service.name": "test"})

reads = st.builds(
    yardstick.Read,
    schema=st.sampled_from(["Thermostat", "Kühlung", "s" * 3_000]),
    names=st.lists(st.text(st.characters(codec="utf-8"), max_size=9), max_size=4),
    object_type=st.sampled_from(["holding_register", "coil"]),
    start=st.integers(0, 65_535),
    addresses=st.integers(0, 125),
    gaps=st.integers(0, 9),
    largest_gap=st.integers(0, 9),
    result=st.just(Ok([1]))
    | st.builds(Error, st.sampled_from(["timeout", ValueError("wrong")]))
    | st.sampled_from([KeyError("gone"), OSError(5, "broken")]),
)
answered = reads.filter(lambda read: not isinstance(read.result, BaseException))


@dataclass(frozen=True)
class Timed(yardstick.Read):
    """A read whose request takes 3 ms on a manual clock."""

    clock: FrozenClock = field(kw_only=True)

    def perform(self) -> object:
        self.clock.advance(0.003)
        return super().perform()


@dataclass
class Exported:
    """An instrumented read function, and access to its exported data."""

    read: Callable[[yardstick.Read], object]
    finished: Callable[[], Sequence[OwnSpan | ReadableSpan]]
    collect: Callable[[], MetricsData | None] = lambda: None
    close: list[Callable[[], object]] = field(default_factory=list)


def tracing() -> tuple[TracerProvider, InMemorySpanExporter]:
    exporter = InMemorySpanExporter()
    provider = TracerProvider(resource=RESOURCE, shutdown_on_exit=False)
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    return provider, exporter


def metering() -> tuple[MeterProvider, InMemoryMetricReader]:
    reader = InMemoryMetricReader()
    return MeterProvider([reader], resource=RESOURCE, shutdown_on_exit=False), reader


def by_hand() -> Exported:
    provider, exporter = tracing()
    read = yardstick.SpansByHand(provider.get_tracer(*yardstick.SCOPE)).read
    return Exported(read, exporter.get_finished_spans)


def by_hand_with_metrics(clock: FrozenClock) -> Exported:
    provider, exporter = tracing()
    meters, reader = metering()
    hand = yardstick.SpansAndMetricsByHand(
        provider.get_tracer(*yardstick.SCOPE),
        meters.get_meter(*yardstick.SCOPE),
        clock.monotonic_ns,
    )
    return Exported(hand.read, exporter.get_finished_spans, reader.get_metrics_data)


def ours(path: str, *, with_metrics: bool = False) -> Exported:
    catalog, telemetry = load("modboss"), Telemetry()
    spans: list[OwnSpan] = []
    provider, exporter = tracing()
    bridge = (
        SpanBridge(catalog, own=OwnTracing(RESOURCE, spans.append), telemetry=telemetry)
        if path == "own"
        else SpanBridge(catalog, tracer_provider=provider, telemetry=telemetry)
    )
    read = yardstick.Emitted(telemetry).read
    finished = (lambda: readable(spans)) if path == "own" else exporter.get_finished_spans
    exported = Exported(read, finished, close=[bridge.detach])
    if not with_metrics:
        bridge.attach()
        return exported
    numbers: Aggregate | MeterBridge
    if path == "own":
        own = Aggregate(from_catalog(catalog), telemetry=telemetry, exemplar=sampled_span())
        exported.collect = lambda: to_metrics_data(own.collect(), RESOURCE)
        numbers = own
    else:
        meters, reader = metering()
        numbers = MeterBridge(catalog, meters, telemetry)
        exported.collect = reader.get_metrics_data
    span_benchmark.attach(catalog, bridge, numbers)
    exported.close.append(numbers.detach)
    return exported


@pytest.mark.parametrize("path", ["own", "given"])
@given(several=st.lists(reads, max_size=4))
@settings(max_examples=40)
@pytest.mark.thorough
def test_spans_match_manual_instrumentation(path: str, several: list[yardstick.Read]) -> None:
    def run() -> None:
        mine, theirs = ours(path), by_hand()
        for read in several:
            for item in (mine, theirs):
                with suppress(KeyError, OSError):
                    item.read(read)
        for close in mine.close:
            close()
        assert snapshot_spans(mine.finished()) == snapshot_spans(theirs.finished())
        assert len(mine.finished()) == 2 * len(several)

    contextvars.Context().run(run)


@pytest.fixture
def clock() -> Iterator[FrozenClock]:
    """The clock that both the core and the yardstick read."""
    with frozen_clock() as clock:
        yield clock


def snapshot_points(exported: Exported) -> list[Any]:
    """Return all metric data, with each exemplar's span identified independently of its ID."""
    names = {
        (span.context.trace_id, span.context.span_id): (number, span.name)
        for number, span in enumerate(exported.finished())
        if span.context is not None
    }
    data = exported.collect()
    assert data is not None
    found = snapshot_metrics(data, exemplars=False)
    sampled = sorted(
        (
            metric.name,
            [*(point.attributes or {}).items()],
            exemplar.value,
            exemplar.filtered_attributes,
            names[exemplar.trace_id or 0, exemplar.span_id or 0],
        )
        for resource in data.resource_metrics
        for scope in resource.scope_metrics
        for metric in scope.metrics
        for point in metric.data.data_points
        for exemplar in point.exemplars
    )
    return [found, sampled]


@pytest.mark.thorough
@pytest.mark.parametrize("path", ["own", "given"])
@pytest.mark.parametrize("result", [Ok([1]), Error("timeout"), Error(ValueError("wrong"))])
def test_metrics_and_exemplars_match_manual_instrumentation(
    path: str, result: object, clock: FrozenClock
) -> None:
    # Read only once, because the exemplar is chosen at random among several observations.
    mine, theirs = ours(path, with_metrics=True), by_hand_with_metrics(clock)
    read = Timed(result=result, clock=clock)

    mine.read(read)
    theirs.read(read)

    assert snapshot_spans(mine.finished()) == snapshot_spans(theirs.finished())
    snapshots = [snapshot_points(item) for item in (mine, theirs)]
    assert snapshots[0] == snapshots[1]
    assert len(snapshots[0][1]) == 9
    for close in mine.close:
        close()


@pytest.mark.thorough
@pytest.mark.parametrize("path", ["own", "given"])
@pytest.mark.parametrize("in_span", [True, False])
def test_log_records_match_manual_instrumentation(path: str, *, in_span: bool) -> None:
    scope = (document := load("partisan").documents[0]).name, document.version, document.schema_url
    telemetry = Telemetry()

    def logging() -> tuple[LoggerProvider, InMemoryLogRecordExporter]:
        exporter = InMemoryLogRecordExporter()  # type: ignore[no-untyped-call]  # the SDK's
        provider = LoggerProvider(RESOURCE, shutdown_on_exit=False)
        provider.add_log_record_processor(SimpleLogRecordProcessor(exporter))
        return provider, exporter

    records: list[ReadableLogRecord] = []
    provider, exporter = logging()
    bridge = (
        LogBridge(load("partisan"), own=OwnLogging(RESOURCE, records.append), telemetry=telemetry)
        if path == "own"
        else LogBridge(load("partisan"), logger_provider=provider, telemetry=telemetry)
    )
    bridge.attach()
    hand_provider, hand_exporter = logging()
    hand = log_benchmark.LogByHand(hand_provider.get_logger(*scope))
    span = trace.NonRecordingSpan(
        trace.SpanContext(3, 4, is_remote=False, trace_flags=trace.TraceFlags(1))
    )

    with trace.use_span(span if in_span else trace.INVALID_SPAN):
        for addresses in (["127.0.0.1:1"], [], ["[::1]:2", "ü:3"]):
            log_benchmark.Emitted(telemetry).join("n1", "n2", addresses)
            hand.join("n1", "n2", addresses)
    bridge.detach()

    mine = records if path == "own" else exporter.get_finished_logs()
    theirs = hand_exporter.get_finished_logs()
    assert [snapshot_log(item) for item in mine] == [snapshot_log(item) for item in theirs]
    assert len(mine) == 3
