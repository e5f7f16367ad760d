# SPDX-License-Identifier: Apache-2.0
"""The global tracer, meter and logger providers, which export through the pipeline of `configure`.

OpenTelemetry allows each global provider to be set only once, and libraries keep the tracers and
loggers that they get from it. The providers are therefore created once per process. A bridge
connects to them when it starts, and a later bridge can replace it. In between, no spans are
recorded.

The providers subclass the SDK's, so processors and readers added by the application work as usual.
"""

from __future__ import annotations

import atexit
import logging
import threading
import time
from collections.abc import Callable, Collection, Generator, Iterable, Mapping
from contextlib import contextmanager
from functools import wraps
from inspect import signature
from random import getrandbits
from typing import TYPE_CHECKING, Any, Final

from opentelemetry import metrics, trace
from opentelemetry.context import Context
from opentelemetry.sdk.metrics import Counter, Histogram, ObservableCounter
from opentelemetry.sdk.metrics.export import (
    AggregationTemporality,
    Metric,
    MetricReader,
    MetricsData,
)
from opentelemetry.sdk.metrics.view import ExponentialBucketHistogramAggregation
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import (
    ReadableSpan,
    Span,
    SpanProcessor,
    SynchronousMultiSpanProcessor,
    Tracer,
    TracerProvider,
)
from opentelemetry.sdk.trace.id_generator import IdGenerator, RandomIdGenerator
from opentelemetry.sdk.trace.sampling import ALWAYS_OFF, Sampler
from opentelemetry.sdk.util.instrumentation import InstrumentationScope

from heliograph._core.context import ever_bound
from heliograph.catalog import Catalog
from heliograph.catalog.redaction import redacted_urls
from heliograph.metrics import Aggregate
from heliograph.metrics.exponential_buckets import MAX_SCALE
from heliograph.metrics.series.past_totals import are_totals_shown
from heliograph.otel.auto_instrumentation.added_processors import AddedProcessor
from heliograph.otel.auto_instrumentation.duplicate_exporters import (
    ENDPOINTS,
    is_duplicate_exporter,
)
from heliograph.otel.auto_instrumentation.logging_records import LoggingRecords, is_in_handlers
from heliograph.otel.auto_instrumentation.prometheus_metrics import PrometheusMetrics
from heliograph.otel.auto_instrumentation.request_outcomes import correct_outcome
from heliograph.otel.auto_instrumentation.shared_instruments import (
    SHUTDOWN_FLUSH_TIMEOUT_S,
    Meters,
    flush_nothing,
)
from heliograph.otel.auto_instrumentation.statement_spans import tracer_of
from heliograph.otel.auto_instrumentation.taken_over_providers import take_over
from heliograph.otel.auto_instrumentation.transport_spans import without_transport
from heliograph.otel.process.forks import PROCESS_INITIALIZED, restart_after_fork
from heliograph.otel.process.hooks import guarded
from heliograph.otel.process.resource import ProcessResource
from heliograph.otel.recording.attributes import coerce_name
from heliograph.otel.recording.bound_fields import BoundFields, fields_of_request, is_request
from heliograph.otel.recording.current_span import SAMPLED
from heliograph.otel.recording.handled_request import HandledRequest
from heliograph.otel.recording.sdk_names import (
    LogRecordProcessor,
    ReadableLogRecord,
    SdkLoggerProvider,
    SeverityNumber,
    limit_options,
    set_logger_provider,
)
from heliograph.otel.recording.tail_sampling import TailSampler
from heliograph.otel.settings.queueing import MAX_WAIT_S
from heliograph.otel.settings.variable_parsing import PROVIDER_KINDS, global_provider

if TYPE_CHECKING:
    from heliograph.otel.recording.sdk_names import ReadWriteLogRecord
    from heliograph.otel.settings.configuration import Settings, Signal

_log: Final = logging.getLogger("heliograph.otel")


def _drop(_item: object) -> None:
    """Discard an item while no bridge is connected."""


def _flush_both(
    flush_processors: Callable[[int], bool],
    flush_bridge: Callable[[float], object],
    timeout_millis: int,
) -> bool:
    """Flush the application's processors and the bridge, and return whether both succeeded.

    The bridge comes last, because it uses up the timeout while its collector is unreachable.
    """
    deadline = time.monotonic() + timeout_millis / 1000
    try:
        processors_flushed = flush_processors(timeout_millis)
    finally:
        bridge_flushed = flush_bridge(max(0, deadline - time.monotonic()))
    return processors_flushed and bool(bridge_flushed)


class _SharedResource(ProcessResource):
    """A resource that each bridge updates in place, because tracers keep the first one they get."""

    def update_from(self, other: ProcessResource) -> None:
        ProcessResource.__init__(self, other, other.fixed)

    def merge(self, other: Resource) -> Resource:  # noqa: ARG002 - the base class's signature
        """Ignore the merge, with which the SDK would replace the resource in a forked child."""
        return self


_shared_resource: _SharedResource | None = None


def with_shared_resource(settings: Settings) -> Settings:
    """Return the settings with their resource replaced by that of the global providers.

    If a running bridge uses that resource, it keeps its attributes, and so does the new bridge.
    """
    global _shared_resource  # noqa: PLW0603 - one per process, like the providers
    connected = list(_connected_bridges.values())
    if any(bridge._settings.resource is _shared_resource for bridge in connected):
        return settings
    resource = settings.resource
    if _shared_resource is None:
        _shared_resource = _SharedResource(resource, resource.fixed)
    _shared_resource.update_from(resource)
    return settings._replace(resource=_shared_resource)


# -- Spans -----------------------------------------------------------------------------------------


class _Ids(RandomIdGenerator):
    """Generates random IDs, and restarts the pipeline on first use in a forked child."""

    def generate_span_id(self) -> int:
        if not PROCESS_INITIALIZED[0]:
            restart_after_fork()
        return getrandbits(64) or super().generate_span_id()

    def generate_trace_id(self) -> int:
        if not PROCESS_INITIALIZED[0]:
            restart_after_fork()
        return getrandbits(128) or super().generate_trace_id()


@contextmanager
def _reopened(span: Any) -> Generator[None]:
    """Make an ending span writable, because the SDK freezes it before it calls `_on_ending`."""
    end_time = span._end_time
    attributes = span._attributes
    was_immutable = attributes._immutable
    span._end_time = None
    attributes._immutable = False
    try:
        yield
    finally:
        span._end_time = end_time
        attributes._immutable = was_immutable


def _update_bound_attributes(span: Any, bound: Mapping[str, Any]) -> None:
    """Set the attributes of bound fields on an SDK span, unless its library has set them."""
    added_at_start = getattr(span, "bound_attributes", {})
    for name, value in bound.items():
        if span.attributes.get(name) == added_at_start.get(name):
            span.set_attribute(name, value)


class _QueueingSpanProcessor(SynchronousMultiSpanProcessor):
    """Queues finished spans for export, then calls the application's span processors."""

    put: Callable[[Any], None] = staticmethod(_drop)
    flush: Callable[[float], object] = staticmethod(flush_nothing)
    has_user_processors: bool = False
    transport_spans: bool = True
    bound: BoundFields = BoundFields(Catalog([]))

    def __init__(self) -> None:
        super().__init__()  # type: ignore[no-untyped-call] # the SDK's
        self._added: list[SpanProcessor] = []

    def publish_processors(self, processors: list[SpanProcessor]) -> None:
        """Fill a bridge's list with the application's processors, including those added later."""
        processors[:] = self._added
        self._added = processors

    def take(self, span: Any) -> None:
        """Queue one of heliograph's lightweight spans."""
        if ever_bound:
            self.bound.complete(span)
        if self._added:  # they were added while the span was open
            for processor in self._added:
                processor.on_end(span)
        self.put(span)

    def add_span_processor(self, span_processor: SpanProcessor) -> None:
        if is_duplicate_exporter(span_processor, "traces"):
            return
        super().add_span_processor(span_processor)
        self._added.append(AddedProcessor(span_processor))
        self.has_user_processors = True

    def on_start(self, span: Span, parent_context: Context | None = None) -> None:
        if is_request(span.kind, span.parent, span.attributes):
            span.request = HandledRequest()  # type: ignore[attr-defined] # SDK spans have no slots
        if ever_bound:
            added = self.bound.add({}, span.attributes or {})
            span.set_attributes(added)
            span.bound_attributes = added  # type: ignore[attr-defined] # as above
        if self.has_user_processors:
            super().on_start(span, parent_context)

    def _on_ending(self, span: Span) -> None:
        request: HandledRequest | None = getattr(span, "request", None)
        if request is not None:
            with guarded("Completing the SDK spans of requests"), _reopened(span):
                correct_outcome(span)
                if fields := fields_of_request(span):
                    _update_bound_attributes(span, self.bound.add({}, of_request=fields))
            request.end()
        if self.has_user_processors:
            super()._on_ending(span)

    def on_end(self, span: ReadableSpan) -> None:
        if ever_bound:
            self.bound.complete(span)
        if span.context.trace_flags & SAMPLED:
            self.put(span)
        if self.has_user_processors:
            super().on_end(span)

    def force_flush(self, timeout_millis: int = 30000) -> bool:
        return _flush_both(super().force_flush, self.flush, timeout_millis)


class _Tracers(TracerProvider):
    def __init__(self, resource: Resource, settings: Settings) -> None:
        self.issued_tracers: set[Tracer] = set()
        self.spans = _QueueingSpanProcessor()
        super().__init__(
            ALWAYS_OFF,
            resource,
            shutdown_on_exit=False,
            active_span_processor=self.spans,
            span_limits=settings.span_limits,
        )
        # Skip our `shutdown` at exit, whose flush would add delay. The bridge flushes then anyway.
        self._atexit_handler: Any = atexit.register(super().shutdown)

    def shutdown(self) -> None:
        """Flush queued spans, and shut down the application's processors."""
        self.spans.flush(SHUTDOWN_FLUSH_TIMEOUT_S)
        super().shutdown()

    @wraps(TracerProvider.get_tracer)
    def get_tracer(  # type: ignore[override] # `wraps` keeps the signature
        self, *args: Any, **options: Any
    ) -> trace.Tracer:
        tracer: Any = super().get_tracer(*args, **options)
        if type(tracer) is Tracer:
            with guarded("The faster tracer for other libraries"):
                scope, _ = tracer._instrumentation_scope, tracer._span_limits  # both must exist
                tracer.__class__ = tracer_of(scope.name)
        self.issued_tracers.add(tracer)
        return tracer  # type: ignore[no-any-return] # an SDK tracer or a no-op one

    def set_sampling(self, sampler: Sampler, ids: IdGenerator) -> None:
        """Set the sampler and ID generator, including on tracers that were already handed out."""
        self.sampler: Sampler = sampler
        self.id_generator: Any = ids
        for tracer in list(self.issued_tracers):
            tracer.sampler = sampler
            tracer.id_generator = ids


# -- Log records -----------------------------------------------------------------------------------

# FastAPI logs this event for an unhandled exception. Other frameworks record it on the span.
_REQUEST_EXCEPTION_EVENT: Final = "http.server.request.exception"
_SEVERITIES: Final = {severity.value: severity for severity in SeverityNumber}


def _coerce_fields(record: Any) -> None:
    """Convert fields of the wrong type, which the API accepts but which can't be encoded."""
    severity = record.severity_number
    if severity is not None and type(severity) is not SeverityNumber:
        record.severity_number = _SEVERITIES.get(severity) if isinstance(severity, int) else None
    for field in ("severity_text", "event_name"):
        if not isinstance(text := getattr(record, field), str | None):
            setattr(record, field, coerce_name(text))
    if not all(isinstance(key, str) for key in record.attributes or ()):  # older SDKs keep these
        record.attributes = {coerce_name(key): value for key, value in record.attributes.items()}


class _QueueingLogProcessor(LogRecordProcessor):
    put: Callable[[Any], None] = staticmethod(_drop)
    flush: Callable[[float], object] = staticmethod(flush_nothing)
    bound: BoundFields = BoundFields(Catalog([]))

    def on_emit(self, log_record: ReadWriteLogRecord) -> None:
        if is_in_handlers():
            return
        record = log_record.log_record
        if record.event_name == _REQUEST_EXCEPTION_EVENT and record.exception is not None:
            span = trace.get_current_span(record.context)
            if span.is_recording():
                span.record_exception(record.exception)
                return
        _coerce_fields(record)
        if urls := redacted_urls(record.attributes or {}):
            record.attributes = {**(record.attributes or {}), **urls}
        if ever_bound:
            record.attributes = self.bound.add(dict(record.attributes or {}))
        if not PROCESS_INITIALIZED[0]:
            restart_after_fork()
        self.put(
            ReadableLogRecord(
                log_record.log_record,
                log_record.resource,  # type: ignore[arg-type] # the provider's own
                log_record.instrumentation_scope,
                log_record.limits,
            )
        )

    def shutdown(self, **_: Any) -> None:  # newer SDK versions pass a timeout
        """Do nothing, because the bridge shuts down separately."""

    def force_flush(self, timeout_millis: int = 30000) -> bool:  # noqa: ARG002 - the base class's
        """Do nothing, because the provider flushes the bridge after all processors."""
        return True


class _LoggerProvider(SdkLoggerProvider):
    def __init__(self, resource: Resource, settings: Settings) -> None:
        super().__init__(resource, shutdown_on_exit=False, **limit_options(settings.log_limits))
        self.records = _QueueingLogProcessor()
        self.add_log_record_processor(self.records)
        self._at_exit_handler: Any = atexit.register(super().shutdown)  # as for spans

    def force_flush(self, timeout_millis: int = 30000) -> bool:
        """Flush the application's processors and the queued log records."""
        return _flush_both(super().force_flush, self.records.flush, timeout_millis)

    def shutdown(self, timeout_millis: float = 30_000) -> None:
        """Flush queued log records, and shut down the application's processors."""
        self.records.flush(min(timeout_millis / 1000, SHUTDOWN_FLUSH_TIMEOUT_S))
        shut_down: Callable[..., None] = super().shutdown
        if "timeout_millis" in signature(shut_down).parameters:  # since SDK 1.46
            shut_down(timeout_millis)
        else:
            shut_down()

    def add_log_record_processor(self, log_record_processor: Any) -> None:
        if not is_duplicate_exporter(log_record_processor, "logs"):
            super().add_log_record_processor(log_record_processor)


# -- Metrics ---------------------------------------------------------------------------------------


class _OwnMetricReader(MetricReader):
    def __init__(self, settings: Settings) -> None:
        kinds: list[type] = [Counter, Histogram] if settings.temporality == "delta" else []
        if kinds and not settings.observed_totals:
            kinds.append(ObservableCounter)
        exponential = ExponentialBucketHistogramAggregation(max_scale=MAX_SCALE)
        super().__init__(
            dict.fromkeys(kinds, AggregationTemporality.DELTA),
            {Histogram: exponential} if settings.exponential_histograms else None,
        )
        self._latest: MetricsData | None = None
        self._collect_lock = threading.Lock()

    def take(self) -> MetricsData | None:
        with self._collect_lock:  # both the exporter and the live page collect
            self._latest = None
            # The SDK's deadline doesn't interrupt a slow callback. It only fails the collection
            # afterward, which would lose every other metric.
            self.collect(timeout_millis=MAX_WAIT_S * 1000)
            return self._latest

    def _receive_metrics(
        self,
        metrics_data: MetricsData,
        timeout_millis: float = 10_000,  # noqa: ARG002 - the base class's signature
        **_: Any,
    ) -> None:
        self._latest = metrics_data

    def force_flush(self, timeout_millis: float = 10_000) -> bool:  # noqa: ARG002 - the base class's
        """Do nothing, because the pipeline triggers collection."""
        return True

    def shutdown(self, timeout_millis: float = 30_000, **_: Any) -> None:
        """Do nothing, because the reader holds no resources."""


_CALLBACK_TIMEOUT_S: Final = 1.0
"""How long a bridge's shutdown waits for the application's metric callbacks."""


class LibraryMetrics:
    """Collects the library metrics that the OpenTelemetry SDK aggregates.

    The remaining library metrics are stored in `aggregate`; see `SharedInstruments`.
    """

    aggregate: Aggregate | None = None

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._reader = _OwnMetricReader(settings)
        self._totals: _OwnMetricReader | None = None
        self._totals_lock = threading.Lock()
        self._provider: Meters | None = None
        self._saved_exemplars: dict[object, Any] = {}
        self.prometheus: PrometheusMetrics = PrometheusMetrics(
            settings.temporality, exemplars=settings.exemplars
        )
        """The application's prometheus_client metrics."""

    def connect(self, provider: Meters) -> None:
        provider.add_own_reader(self._reader)
        exponential = self._settings.exponential_histograms
        provider.instruments.share(self.aggregate, exponential=exponential)
        self._provider = provider
        if are_totals_shown():
            self.keep_totals()

    def disconnect(self) -> None:
        provider, self._provider = self._provider, None
        if provider is not None:
            # A hung callback holds the SDK's lock, in which case the reader stays registered.
            with provider.lock_for(_CALLBACK_TIMEOUT_S) as acquired:
                if acquired:
                    provider.remove_metric_reader(self._reader)
                    self._remove_totals_reader(provider)
            provider.instruments.share(None)

    def observe(self) -> None:
        """Poll the callbacks and collectors of multiprocess metrics."""
        if self._provider is not None:
            self._provider.instruments.observe()
        self.prometheus.observe()

    def restart(self) -> None:
        """Reset the state in a forked child, because the recorded values belong to the parent."""
        self.prometheus.restart()
        provider = self._provider
        if provider is None:
            return
        provider.renew_lock()
        provider.restart()
        self._totals_lock = threading.Lock()
        self._remove_totals_reader(provider)
        provider.remove_metric_reader(self._reader)
        self._reader = _OwnMetricReader(self._settings)
        provider.add_own_reader(self._reader)

    def collect(self) -> Iterable[tuple[InstrumentationScope, Metric]]:
        """Yield the metrics to export, in the configured temporality."""
        if self._provider is None:
            return
        saved, self._saved_exemplars = self._saved_exemplars, {}
        for scope, metric in self._read_metrics(self._reader):
            for point in metric.data.data_points if saved else ():
                exemplars: Any = point.exemplars
                if not exemplars:
                    exemplars.extend(saved.get(_series_key(scope, metric, point), ()))
            yield scope, metric

    def snapshot(self) -> Iterable[tuple[InstrumentationScope, Metric]]:
        """Return the current totals, saving for export the exemplars that reading clears."""
        totals = self.keep_totals()
        if totals is not None:
            return self._read_metrics(totals)
        collected = list(self.collect())
        self._saved_exemplars = {
            _series_key(scope, metric, point): point.exemplars
            for scope, metric in collected
            for point in metric.data.data_points
            if point.exemplars
        }
        return collected

    def keep_totals(self) -> _OwnMetricReader | None:
        """Return a cumulative reader, created on first use, or None unless deltas are exported.

        The exporter's delta reader can't be shared, because reading from it consumes the deltas.
        """
        with self._totals_lock:
            provider = self._provider
            if provider is None or self._settings.temporality != "delta":
                return None
            if self._totals is None:
                self._totals = _OwnMetricReader(self._settings._replace(temporality="cumulative"))
                provider.add_own_reader(self._totals)
            return self._totals

    def _read_metrics(
        self, reader: _OwnMetricReader
    ) -> Iterable[tuple[InstrumentationScope, Metric]]:
        provider = self._provider
        data = reader.take()
        if provider is None or data is None:
            return
        is_duplicate = provider.instruments.is_duplicate
        for resource in data.resource_metrics:
            for scope in resource.scope_metrics:
                for metric in scope.metrics:
                    if not is_duplicate(scope.scope.name, metric):
                        yield scope.scope, metric

    def _remove_totals_reader(self, provider: Meters) -> None:
        totals, self._totals = self._totals, None
        if totals is not None:
            provider.remove_metric_reader(totals)


def _series_key(scope: InstrumentationScope, metric: Metric, point: Any) -> object:
    return scope.name, metric.name, metric.unit, repr(point.attributes)


# -- Connecting a bridge ---------------------------------------------------------------------------

_providers: Final[dict[Signal, Any]] = {}
_connected_bridges: Final[dict[Signal, GlobalProviders]] = {}


def is_bridge_provider(provider: object) -> bool:
    """Return whether a provider was created or taken over by `configure`."""
    return any(provider is installed for installed in list(_providers.values()))


def library_metrics() -> Iterable[tuple[InstrumentationScope, Metric]]:
    """Return the current totals of the metrics that libraries record through the API."""
    bridge = _connected_bridges.get("metrics")
    return () if bridge is None else bridge._library_metrics.snapshot()


def observe_libraries() -> None:
    """Poll the callbacks and collectors of multiprocess metrics."""
    bridge = _connected_bridges.get("metrics")
    if bridge is not None:
        bridge._library_metrics.observe()


def keep_library_totals() -> None:
    """Start tracking totals for `library_metrics`, if deltas are exported."""
    bridge = _connected_bridges.get("metrics")
    if bridge is not None:
        bridge._library_metrics.keep_totals()


class GlobalProviders:
    """Connects a bridge to OpenTelemetry's global providers.

    `launched` are providers created by `opentelemetry-instrument`, which this bridge takes over.
    `span_processors` is filled with the processors that the spans of events have to be passed to.
    """

    def __init__(
        self,
        settings: Settings,
        put: Callable[[Signal], Callable[[Any], None]],
        library_metrics: LibraryMetrics,
        records: LoggingRecords | None,
        ids: IdGenerator | None,
        flush: Callable[[float], object],
        launched: Collection[object] = (),
        *,
        bound: BoundFields,
        span_processors: list[SpanProcessor] | None = None,
    ) -> None:
        self._span_processors = [] if span_processors is None else span_processors
        self._bound = bound
        self._launched = launched
        self._unfinished_takeovers: list[Callable[[], None]] = []
        self._settings = settings
        self._put = put
        self._library_metrics = library_metrics
        self._records = records
        self._ids = ids or _Ids()
        self._flush = flush

    def attach(self) -> None:
        """Connect to the providers, creating them if necessary."""
        ENDPOINTS.update(
            (signal, destination.endpoint)
            for signal, destination in self._settings.destinations.items()
            if signal not in _connected_bridges
        )
        signals = dict.fromkeys(self._settings.destinations)
        if self._library_metrics.aggregate is not None:
            signals["metrics"] = None  # /metrics shows them even if they are not exported
        if "metrics" in signals:
            self._library_metrics.prometheus.begin(self._library_metrics.aggregate)
        for signal in signals:
            provider = self._provider(signal)
            if provider is None:
                continue
            _connected_bridges[signal] = self
            if signal == "traces":
                put = self._put(signal)
                settings = self._settings
                # Tail sampling must see the end of every span that it saw start.
                keeps_all = settings.transport_spans or isinstance(settings.sampler, TailSampler)
                provider.spans.put = put if keeps_all else without_transport(put)
                provider.spans.transport_spans = settings.transport_spans
                provider.spans.flush = self._flush
                provider.spans.bound = self._bound
                provider.spans.publish_processors(self._span_processors)
                provider.set_sampling(self._settings.sampler, self._ids)
            elif signal == "logs":
                provider.records.put = self._put(signal)
                provider.records.flush = self._flush
                provider.records.bound = self._bound
                if self._records is not None:
                    self._records.attach()
            else:
                provider.flush = self._flush
                self._library_metrics.connect(provider)
        while self._unfinished_takeovers:
            self._unfinished_takeovers.pop()()

    def signals_of(self, providers: Mapping[Signal, object]) -> list[Signal]:
        """Return the signals whose entry in `providers` is a global provider that we connect to."""
        return [
            signal
            for signal, provider in providers.items()
            if _connected_bridges.get(signal) is self and _providers[signal] is provider
        ]

    def detach(self) -> None:
        """Stop accepting spans and log records. Metrics stay connected for a final collection."""
        if _connected_bridges.get("traces") is self:
            _providers["traces"].set_sampling(ALWAYS_OFF, self._ids)
            _providers["traces"].spans.put = _drop
            _providers["traces"].spans.flush = flush_nothing
        if _connected_bridges.get("logs") is self:
            if self._records is not None:
                self._records.detach()
            _providers["logs"].records.put = _drop
            _providers["logs"].records.flush = flush_nothing
        if _connected_bridges.get("metrics") is self:
            _providers["metrics"].flush = flush_nothing
        for signal, bridge in _connected_bridges.copy().items():
            if bridge is self:
                del _connected_bridges[signal]
                ENDPOINTS.pop(signal, None)

    def close(self) -> None:
        """Stop collecting metrics."""
        self._library_metrics.prometheus.end()
        self._library_metrics.disconnect()

    def _provider(self, signal: Signal) -> Any:
        if signal in _connected_bridges:
            _log.warning(
                "Another bridge already exports the %s of other libraries, and continues to", signal
            )
            return None
        if signal not in _providers:
            existing = global_provider(signal)
            created = _create_provider(signal, self._settings)
            # Until a provider is set, the API returns a proxy, whose class differs per signal.
            if existing is None or "Proxy" in type(existing).__name__:
                _PROVIDER_SETTERS[signal](created)
                _providers[signal] = created
            elif any(existing is provider for provider in self._launched) and (
                finish := take_over(signal, existing, created)
            ):
                self._unfinished_takeovers.append(finish)
                _providers[signal] = existing
            else:
                _log.warning(
                    "The application has already set its own %s provider, %s.%s, which receives "
                    "the %s of other libraries. To export them through heliograph, remove that "
                    "setup, or call configure(auto_instrument=True) before it",
                    PROVIDER_KINDS[signal],
                    type(existing).__module__,
                    type(existing).__qualname__,
                    signal,
                )
                return None
        return _providers[signal]


def _create_provider(signal: Signal, settings: Settings) -> Any:
    resource = _shared_resource or settings.resource
    if signal == "metrics":
        return Meters(resource)
    return (_Tracers if signal == "traces" else _LoggerProvider)(resource, settings)


_PROVIDER_SETTERS: Final[Mapping[Signal, Callable[[Any], None]]] = {
    "traces": trace.set_tracer_provider,
    "metrics": metrics.set_meter_provider,
    "logs": set_logger_provider,
}
