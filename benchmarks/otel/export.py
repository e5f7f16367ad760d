# SPDX-License-Identifier: Apache-2.0
"""Measure the spans and metrics of one Modbus read, including their encoding and export.

Both sides use their default settings, and send OTLP over HTTP to a receiver on the loopback
interface. Each round ends with a flush, so it includes all of its spans and one export of metrics.
"""

from __future__ import annotations

from contextlib import closing, contextmanager
from functools import partial
from itertools import repeat
from typing import TYPE_CHECKING, Any

from opentelemetry.exporter.otlp.proto.http.metric_exporter import OTLPMetricExporter
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import PeriodicExportingMetricReader
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor

from benchmarks.harness import Baseline, Case
from benchmarks.otel.discarding_receiver import discarding_receiver
from benchmarks.otel.yardstick import SCOPE, Emitted, Read, SpansAndMetricsByHand
from heliograph import Ok, Telemetry, otel
from heliograph.catalog import load

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from opentelemetry.logs import Logger
    from opentelemetry.metrics import Meter
    from opentelemetry.sdk.trace.sampling import Sampler
    from opentelemetry.trace import Tracer

    from benchmarks.harness import Side

__all__ = ["SdkExport", "cases", "configured", "then_flush"]

MAX_RATIO = 0.35
FLUSH_TIMEOUT_S = 60


class SdkExport:
    """The SDK's tracer, meter and logger, with its OTLP exporters."""

    def __init__(self, endpoint: str) -> None:
        from opentelemetry.exporter.otlp.proto.http.log_exporter import OTLPLogExporter
        from opentelemetry.sdk.logs import LoggerProvider
        from opentelemetry.sdk.logs.export import BatchLogRecordProcessor

        spans = OTLPSpanExporter(f"{endpoint}/v1/traces")
        reader = PeriodicExportingMetricReader(OTLPMetricExporter(f"{endpoint}/v1/metrics"))
        logs = OTLPLogExporter(f"{endpoint}/v1/logs")
        tracers = TracerProvider(shutdown_on_exit=False)
        tracers.add_span_processor(BatchSpanProcessor(spans))
        meters = MeterProvider([reader], shutdown_on_exit=False)
        loggers = LoggerProvider(shutdown_on_exit=False)
        loggers.add_log_record_processor(BatchLogRecordProcessor(logs))
        self.providers: dict[str, Any] = {
            "tracer_provider": tracers,
            "meter_provider": meters,
            "logger_provider": loggers,
        }
        self.tracer: Tracer = tracers.get_tracer(*SCOPE)
        self.meter: Meter = meters.get_meter(*SCOPE)
        self.logger: Logger = loggers.get_logger(*SCOPE)

    def flush(self) -> None:
        """Export the queued spans and log records, and the metrics."""
        for provider in self.providers.values():
            provider.force_flush(FLUSH_TIMEOUT_S * 1000)

    def close(self) -> None:
        """Shut down the providers."""
        for provider in self.providers.values():
            provider.shutdown()


@contextmanager
def configured(
    endpoint: str, *, sampler: Sampler | None = None, telemetry: Telemetry | None = None
) -> Iterator[Callable[[], None]]:
    """Export the Modbus catalog with `otel.configure()`, and yield a function that flushes."""
    with otel.configure(
        endpoint,
        service_name="benchmark",
        catalogs=load("modboss"),
        sampler=sampler,
        telemetry=telemetry,
    ) as bridge:

        def flush() -> None:
            result = bridge.flush(FLUSH_TIMEOUT_S)
            assert result.status == "ok", result

        yield flush


def then_flush(side: Side, flush: Callable[[], None]) -> Side:
    """Return a side that ends each round with a flush."""

    def run(times: int) -> None:
        side(times)
        flush()

    return run


def cases() -> Iterator[Case]:
    """Yield the case, and shut down both sides once it has been measured."""
    read = Read(names=["outdoor_temp", "setpoint", "mode"], result=Ok([0] * 30))
    telemetry = Telemetry()

    def repeat_read(instrumented: Callable[[Read], object], times: int) -> None:
        for _ in repeat(None, times):
            instrumented(read)

    with (
        discarding_receiver() as endpoint,
        configured(endpoint, telemetry=telemetry) as flush,
        closing(SdkExport(endpoint)) as sdk,
    ):
        ours = partial(repeat_read, Emitted(telemetry).read)
        theirs = partial(repeat_read, SpansAndMetricsByHand(sdk.tracer, sdk.meter).read)
        baseline = Baseline(
            "hand-written SDK spans and metrics, exported", then_flush(theirs, sdk.flush), MAX_RATIO
        )
        name = "spans and metrics of a Modbus read, configure(), exported"
        yield Case(name, then_flush(ours, flush), [baseline], times=500)
