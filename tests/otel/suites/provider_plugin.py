# SPDX-License-Identifier: Apache-2.0
"""A pytest plugin that replaces the SDK's tracer and meter providers with heliograph's.

`python -m tests.otel.suites` runs the tests of OpenTelemetry's instrumentations with it, so they
assert on what heliograph exports. It also checks that each span is encoded as the SDK would do it.
"""

from __future__ import annotations

import ipaddress
import sys
from typing import Any, Final

import opentelemetry.sdk.metrics as sdk_metrics
import opentelemetry.sdk.trace as sdk_trace
from metric_conversion import to_metrics_data
from opentelemetry.exporter.otlp.proto.common.trace_encoder import encode_spans as sdk_encode_spans
from opentelemetry.sdk.metrics.export import InMemoryMetricReader, MetricsData
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import ReadableSpan
from opentelemetry.sdk.trace.export import SimpleSpanProcessor, SpanExporter
from opentelemetry.sdk.trace.sampling import DEFAULT_ON
from opentelemetry.test import test_base

from heliograph.metrics import Aggregate
from heliograph.otel._auto_instrumentation import shared_instruments
from heliograph.otel._auto_instrumentation.providers import LibraryMetrics, _Tracers
from heliograph.otel._auto_instrumentation.shared_instruments import Meters
from heliograph.otel._conversion.metrics import sampled_span
from heliograph.otel._delivery.otlp_messages import REQUESTS
from heliograph.otel._delivery.protobuf import encode_spans
from heliograph.otel._recording.ids import RandomIds
from heliograph.otel._recording.recorded_span import OwnSpan, readable
from heliograph.otel._recording.sdk_metrics import scoped_metrics_data
from heliograph.otel._settings.configuration import Options, resolve_settings

SETTINGS: Final = resolve_settings(Options(), {})


FINISHED_SPANS: Final[list[tuple[Any, ReadableSpan]]] = []
"""The current test's spans. They are encoded afterward, because some tests measure durations."""


def pytest_runtest_teardown() -> None:
    spans = FINISHED_SPANS.copy()
    FINISHED_SPANS.clear()
    for span, exported in spans:
        sent = REQUESTS["traces"].FromString(encode_spans(readable([span])))
        expected = sdk_encode_spans(readable([exported]))  # `readable` redacts URLs
        assert sent == expected, "heliograph encodes the span differently from the SDK"


class SubstituteTracerProvider(_Tracers):
    """heliograph's tracer provider, with the constructor of the SDK's."""

    def __init__(
        self,
        sampler: Any = None,
        resource: Any = None,
        shutdown_on_exit: bool = True,
        active_span_processor: Any = None,
        id_generator: Any = None,
        **_: Any,
    ) -> None:
        super().__init__(resource or Resource.create({}), SETTINGS)
        self.exporters: list[SpanExporter] = []
        self.spans.put = self.export
        self.set_sampling(sampler or DEFAULT_ON, id_generator or RandomIds())
        if active_span_processor is not None:
            self.add_span_processor(active_span_processor)

    def add_span_processor(self, span_processor: Any) -> None:
        if type(span_processor) is SimpleSpanProcessor:
            # Adding the processor would make the tracers fall back to the SDK's spans.
            self.exporters.append(span_processor.span_exporter)
        else:
            super().add_span_processor(span_processor)

    def export(self, span: Any) -> None:
        exported = span.readable() if isinstance(span, OwnSpan) else span
        FINISHED_SPANS.append((span, exported))
        for exporter in self.exporters:
            exporter.export([exported])


class SubstituteMeterProvider(Meters):
    """heliograph's meter provider, with the SDK's constructor. In-memory readers get its export."""

    def __init__(self, metric_readers: Any = (), resource: Any = None, **_: Any) -> None:
        self.resource = resource or Resource.create({})
        super().__init__(self.resource)
        self.library_metrics = LibraryMetrics(SETTINGS)
        self.library_metrics.aggregate = self._test_aggregate = Aggregate(
            [], exemplar=sampled_span()
        )
        self.library_metrics.record_from(self)
        self.library_metrics.collect_from(self)
        for reader in metric_readers:
            if isinstance(reader, InMemoryMetricReader):
                reader.get_metrics_data = self.collect
            else:
                self.add_metric_reader(reader)

    def collect(self) -> MetricsData | None:
        resources = [
            *to_metrics_data(self._test_aggregate.collect(), self.resource).resource_metrics,
            *scoped_metrics_data(self.library_metrics.collect(), self.resource).resource_metrics,
        ]
        resources = [resource for resource in resources if resource.scope_metrics]
        return MetricsData(resource_metrics=resources) if resources else None


def block_external_network(event: str, arguments: tuple[Any, ...]) -> None:
    """Audit hook that rejects connections and DNS lookups other than for localhost."""
    if event == "socket.connect" and isinstance(arguments[1], tuple):
        host = str(arguments[1][0])
        if host != "localhost" and not ipaddress.ip_address(host.partition("%")[0]).is_loopback:
            raise ConnectionRefusedError(f"{host} is not localhost")
    elif event == "socket.getaddrinfo" and arguments[0] not in {"localhost", "127.0.0.1", "::1"}:
        raise ConnectionRefusedError(f"{arguments[0]!r} is not localhost")


def pytest_addoption(parser: Any) -> None:
    parser.addoption("--sdk", action="store_true", help="leave the SDK's providers in place")


def pytest_configure(config: Any) -> None:
    sys.addaudithook(block_external_network)
    if not config.getoption("--sdk"):
        for module in (sdk_trace, test_base):
            module.TracerProvider = SubstituteTracerProvider
        for module in (sdk_metrics, test_base):
            module.MeterProvider = SubstituteMeterProvider
        # The suites expect the host labels that heliograph deliberately drops from server metrics.
        # test_shared_instruments.py covers their removal.
        shared_instruments._HOST_LABELS = frozenset()
