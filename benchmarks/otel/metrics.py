# SPDX-License-Identifier: Apache-2.0
"""Measure the cost of recording the metrics of one Modbus read, without any I/O.

A read emits four events: the start and stop of `modboss.read`, and of one nested
`modboss.read_callback`. They produce nine measurements, two of which go to histograms. The baseline
records the same nine by calling `add()`, `set()` and `record()` on SDK instruments. Both sides
reuse prebuilt dictionaries. Each case also runs inside a sampled span, which enables exemplars.

The cardinality case records one histogram value per event. It compares cycling through 100,000 tag
values, far above the default cardinality limit of 2,000, with cycling through 1,900.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import nullcontext
from itertools import repeat
from typing import TYPE_CHECKING, Any

from opentelemetry import trace
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import (
    MetricExporter,
    MetricExportResult,
    PeriodicExportingMetricReader,
)
from opentelemetry.trace import NonRecordingSpan, SpanContext, TraceFlags

from benchmarks.harness import Baseline, Case
from heliograph import Ok, Telemetry, metrics
from heliograph.catalog import load
from heliograph.metrics import Aggregate, from_catalog
from heliograph.otel._conversion.metrics import MeterBridge, sampled_span

if TYPE_CHECKING:
    from opentelemetry.metrics import Meter

    from benchmarks.harness import Side
    from heliograph.catalog import Catalog

Call = Callable[[], object]


class DiscardingMetrics(MetricExporter):
    """A metric exporter that discards all data."""

    def export(self, metrics_data: Any, timeout_millis: float = 0, **_: Any) -> MetricExportResult:
        return MetricExportResult.SUCCESS

    def force_flush(self, timeout_millis: float = 0) -> bool:
        return True

    def shutdown(self, timeout_millis: float = 0, **_: Any) -> None:
        pass


def provider() -> MeterProvider:
    """Create a typical `MeterProvider`, except that its exporter discards the data."""
    reader = PeriodicExportingMetricReader(DiscardingMetrics(), export_interval_millis=60_000)
    return MeterProvider([reader], shutdown_on_exit=False)


class ByHand:
    """Records the metrics of one read directly on SDK instruments."""

    def __init__(self, meter: Meter) -> None:
        bounds = [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.075]
        bounds += [0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10]
        options: dict[str, Any] = {"unit": "s", "explicit_bucket_boundaries_advisory": bounds}
        self.duration = meter.create_histogram("modboss.read.duration", **options)
        self.request = meter.create_histogram("modbus.client.operation.duration", **options)
        self.requests = meter.create_counter("modbus.client.requests", "{request}")
        self.batches = meter.create_counter("modboss.read.batches", "{batch}")
        self.attempts = meter.create_counter("modboss.read.attempts", "{attempt}")
        self.objects = meter.create_counter("modboss.read.objects", "{object}")
        self.addresses = meter.create_counter("modbus.client.addresses", "{address}")
        self.gaps = meter.create_counter("modbus.client.gap.addresses", "{address}")
        self.largest = meter.create_gauge("modboss.read.largest_gap", "{address}")
        self.schema = {"modboss.schema": "Thermostat"}
        self.kind = {"modboss.schema": "Thermostat", "modbus.object.type": "holding_register"}

    def read(self) -> None:
        """Record the nine measurements of one read."""
        self.requests.add(1, self.kind)
        self.request.record(3_100_000 / 1e9, self.kind)
        schema = self.schema
        self.duration.record(3_400_000 / 1e9, schema)
        self.batches.add(1, schema)
        self.attempts.add(1, schema)
        self.objects.add(24, schema)
        self.largest.set(4, schema)
        self.addresses.add(30, schema)
        self.gaps.add(6, schema)


class Emitted:
    """Emits the four events of one read, with prebuilt payloads."""

    def __init__(self, telemetry: Telemetry) -> None:
        base = {"schema": "Thermostat", "names": ["outdoor_temp", "setpoint"], "context": {}}
        request = {
            **base,
            "object_type": "holding_register",
            "starting_address": 40,
            "address_count": 30,
            "attempt": 1,
            "max_attempts": 3,
        }
        clocks = {"monotonic_time": 5_000_000_000, "system_time": 1_790_000_000_000_000_000}
        ends = {"monotonic_time": 5_003_000_000}
        counts = {"batches": 1, "total_attempts": 1, "objects_requested": 24}
        gaps = {"gap_addresses_read": 6, "largest_gap": 4}
        result = {"result": Ok([0] * 30)}
        events: list[tuple[str, dict[str, Any], dict[str, Any]]] = [
            ("modboss.read.start", clocks, base),
            ("modboss.read_callback.start", clocks, request),
            (
                "modboss.read_callback.stop",
                {**ends, "duration": 3_100_000, **gaps},
                {**request, **result},
            ),
            (
                "modboss.read.stop",
                {**ends, "duration": 3_400_000, **counts, "addresses_read": 30, **gaps},
                {**base, **result},
            ),
        ]
        (self.e0, self.m0, self.d0), (self.e1, self.m1, self.d1), *stops = [
            (telemetry.event(name), measurements, metadata)
            for name, measurements, metadata in events
        ]
        (self.e2, self.m2, self.d2), (self.e3, self.m3, self.d3) = stops

    def read(self) -> None:
        """Execute the events of one read."""
        self.e0.execute(self.m0, self.d0)
        self.e1.execute(self.m1, self.d1)
        self.e2.execute(self.m2, self.d2)
        self.e3.execute(self.m3, self.d3)


def own_pipeline(catalog: Catalog) -> Call:
    """Return a read whose metrics are aggregated by heliograph, as with `configure()`."""
    telemetry = Telemetry()
    Aggregate(from_catalog(catalog), telemetry=telemetry, exemplar=sampled_span()).attach()
    return Emitted(telemetry).read


def given_provider(catalog: Catalog) -> Call:
    """Return a read whose metrics go to an SDK `MeterProvider`, as with `instrument()`."""
    telemetry = Telemetry()
    MeterBridge(catalog, provider(), telemetry).attach()
    return Emitted(telemetry).read


def high_cardinality(tag_values: int) -> Call:
    """Return a function that records a histogram value, cycling through `tag_values` tags."""
    telemetry = Telemetry()
    definition = metrics.histogram(
        "shop.sizes", event="shop.order.placed", measurement="size", tags=["id"]
    )
    Aggregate([definition], telemetry=telemetry).attach()
    placed = telemetry.event("shop.order.placed")

    def order_ids() -> Iterator[str]:
        while True:
            for number in range(tag_values):
                yield f"order-{number}"

    next_order_id = order_ids().__next__

    def place() -> None:
        # Build the payload on every call, as real instrumentation does.
        placed.execute({"size": 7}, {"id": next_order_id()})

    for _ in range(tag_values):
        place()
    return place


def repeated(call: Call, *, sampled: bool = False) -> Side:
    """Return a loop that repeats `call`, optionally inside a sampled span."""
    span = NonRecordingSpan(SpanContext(1, 2, False, TraceFlags(1)))

    def side(times: int) -> None:
        with trace.use_span(span) if sampled else nullcontext():
            for _ in repeat(None, times):
                call()

    return side


def calls() -> tuple[Call, Call, Call]:
    """Return the read for `configure()`, for `instrument()` and for the hand-written baseline."""
    catalog = load("modboss")
    by_hand = ByHand(provider().get_meter("modboss", "0.3.0")).read
    return own_pipeline(catalog), given_provider(catalog), by_hand


def cases() -> Iterator[Case]:
    """Yield the Modbus read cases and the cardinality case."""
    own, given, by_hand = calls()
    for sampled, span in ((False, ""), (True, ", in a sampled span")):
        hand = repeated(by_hand, sampled=sampled)
        for call, name, threshold in (
            (own, "configure()", 0.10),
            (given, "instrument()", 0.47),
        ):
            yield Case(
                f"metrics of a Modbus read, {name}{span}",
                repeated(call, sampled=sampled),
                [Baseline("hand-written SDK metrics", hand, threshold)],
                times=200,
            )
    yield Case(
        "histogram with 100,000 tag values (over the cardinality limit), configure()",
        repeated(high_cardinality(100_000)),
        [Baseline("1,900 tag values (under the limit)", repeated(high_cardinality(1_900)), 1.60)],
        times=10_000,
    )
