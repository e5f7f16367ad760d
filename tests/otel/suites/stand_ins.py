# SPDX-License-Identifier: Apache-2.0
"""A plugin of pytest: tests that make OpenTelemetry's providers get heliograph's instead.

`python -m tests.otel.suites` runs the tests of OpenTelemetry's instrumentations with it. What they
read is what heliograph exports: each span has to be encoded as OpenTelemetry's own encoder does it.
"""

from __future__ import annotations

import ipaddress
import sys
from typing import Any, Final

import opentelemetry.sdk.metrics as sdk_metrics
import opentelemetry.sdk.trace as sdk_trace
from opentelemetry.exporter.otlp.proto.common.trace_encoder import encode_spans as encode_as_the_sdk
from opentelemetry.sdk.metrics.export import InMemoryMetricReader, MetricsData
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import ReadableSpan
from opentelemetry.sdk.trace.export import SimpleSpanProcessor, SpanExporter
from opentelemetry.sdk.trace.sampling import DEFAULT_ON
from opentelemetry.test import test_base

from heliograph.metrics import Aggregate
from heliograph.otel.delivery.protobuf import REQUESTS, encode_spans
from heliograph.otel.libraries.providers import LibraryMetrics, _Ids, _Tracers
from heliograph.otel.libraries.shared_instruments import Meters
from heliograph.otel.metrics import sampled_span, to_metrics_data
from heliograph.otel.recording.recorded_span import OwnSpan, readable
from heliograph.otel.recording.sdk_metrics import scoped_metrics_data
from heliograph.otel.settings.configuration import Options, resolve_settings

SETTINGS: Final = resolve_settings(Options(), {})


ENDED: Final[list[tuple[Any, ReadableSpan]]] = []
"""The spans of a test. They are encoded after it, since tests compare times."""


def pytest_runtest_teardown() -> None:
    spans, ENDED[:] = ENDED.copy(), []
    for span, exported in spans:
        sent = REQUESTS["traces"].FromString(encode_spans(readable([span])))
        expected = encode_as_the_sdk(readable([exported]))  # `readable` redacts URLs
        assert sent == expected, "heliograph encodes the span otherwise"


class Tracers(_Tracers):
    """heliograph's provider, made as the SDK's is."""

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
        self.set_sampling(sampler or DEFAULT_ON, id_generator or _Ids())
        if active_span_processor is not None:
            self.add_span_processor(active_span_processor)

    def add_span_processor(self, span_processor: Any) -> None:
        if type(span_processor) is SimpleSpanProcessor:
            # With a processor of the application, tracers would make the SDK's own spans.
            self.exporters.append(span_processor.span_exporter)
        else:
            super().add_span_processor(span_processor)

    def export(self, span: Any) -> None:
        exported = span.readable() if isinstance(span, OwnSpan) else span
        ENDED.append((span, exported))
        for exporter in self.exporters:
            exporter.export([exported])


class SharedMeters(Meters):
    """heliograph's provider, made as the SDK's is. Readers in memory get what it exports."""

    def __init__(self, metric_readers: Any = (), resource: Any = None, **_: Any) -> None:
        self.resource = resource or Resource.create({})
        super().__init__(self.resource)
        self.others = LibraryMetrics(SETTINGS)
        self.others.aggregate = self.numbers = Aggregate([], exemplar=sampled_span())
        self.others.connect(self)
        for reader in metric_readers:
            if isinstance(reader, InMemoryMetricReader):
                reader.get_metrics_data = self.collect
            else:
                self.add_metric_reader(reader)

    def collect(self) -> MetricsData | None:
        found = [
            *to_metrics_data(self.numbers.collect(), self.resource).resource_metrics,
            *scoped_metrics_data(self.others.collect(), self.resource).resource_metrics,
        ]
        found = [each for each in found if each.scope_metrics]
        return MetricsData(resource_metrics=found) if found else None


def refuse_the_network(event: str, arguments: tuple[Any, ...]) -> None:
    """Let the tests speak to this machine alone."""
    if event == "socket.connect" and isinstance(arguments[1], tuple):
        host = str(arguments[1][0])
        if host != "localhost" and not ipaddress.ip_address(host.partition("%")[0]).is_loopback:
            raise ConnectionRefusedError(f"{host} is not this machine")
    elif event == "socket.getaddrinfo" and arguments[0] not in {"localhost", "127.0.0.1", "::1"}:
        raise ConnectionRefusedError(f"{arguments[0]!r} is not this machine")


def pytest_addoption(parser: Any) -> None:
    parser.addoption("--sdk", action="store_true", help="leave the SDK's providers in place")


def pytest_configure(config: Any) -> None:
    sys.addaudithook(refuse_the_network)
    if not config.getoption("--sdk"):
        for module in (sdk_trace, test_base):
            module.TracerProvider = Tracers
        for module in (sdk_metrics, test_base):
            module.MeterProvider = SharedMeters
