# SPDX-License-Identifier: Apache-2.0
"""Export event metrics as OpenTelemetry metrics, through the built-in pipeline or a provider.

In the built-in pipeline, `Aggregate` holds all values.

If the application has its own `MeterProvider`, `MeterBridge` feeds it. Histogram values are
recorded individually, because OpenTelemetry has no observable histogram. Counters, sums and last
values are observable instruments that read the aggregate at collection time. That adds no cost per
event, and the SDK derives each reader's totals or deltas. As a consequence, a delta reader gets 0
for an unchanged series, and only the first reader to collect gets these instruments' exemplars.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Iterator, Mapping
from threading import RLock
from typing import Any, Final, NamedTuple
from weakref import WeakSet, finalize

from opentelemetry import trace
from opentelemetry.context import Context
from opentelemetry.metrics import (
    CallbackOptions,
    Meter,
    MeterProvider,
    Observation,
    get_meter_provider,
)
from opentelemetry.metrics import Histogram as HistogramInstrument
from opentelemetry.trace import (
    INVALID_SPAN,
    NonRecordingSpan,
    SpanContext,
    TraceFlags,
    set_span_in_context,
)

from heliograph import Telemetry
from heliograph._argument_checks import NameOrHandle
from heliograph._util.files.problems import listing
from heliograph._util.forks.locks import hold_during_fork
from heliograph._util.public_classes import set_module
from heliograph.catalog import Catalog
from heliograph.catalog._metric_defaults import SECONDS
from heliograph.metrics import Aggregate, Definition, Scope, from_catalog
from heliograph.metrics._aggregate import instrument_of
from heliograph.metrics._points import OVERFLOW, Exemplar, TagValue
from heliograph.metrics._series.event_functions import PRECHECK_ATTRIBUTE
from heliograph.metrics._series.in_flight import InFlightSpans
from heliograph.metrics._series.series_table import NumberRead
from heliograph.otel._process.forks import PROCESS_INITIALIZED, restart_after_fork
from heliograph.otel._recording.current_span import CURRENT_CONTEXT, CURRENT_SPAN, SAMPLED, SpanIds

type _RetainedTotals = dict[object, tuple[Mapping[str, TagValue], int | float]]

__all__ = [
    "FALLBACK_BUCKETS",
    "MeterBridge",
    "forget",
    "never_sampled",
    "sampled_span",
]

FALLBACK_BUCKETS: Final = SECONDS
"""Bucket boundaries, in seconds, that replace an exponential histogram on an application's
provider. Exponential buckets would require the application to configure a view."""

_log: Final = logging.getLogger("heliograph.otel")
_NO_SPAN: Final = set_span_in_context(INVALID_SPAN)
"""A context without a span. The SDK would replace an empty context with the collector thread's."""
_SAMPLED: Final = TraceFlags(TraceFlags.SAMPLED)


def sampled_span() -> Callable[..., tuple[int, int] | None]:
    """Return the exemplar source for `Aggregate`: the current span's IDs, if it is sampled.

    This implements `trace_based`, OpenTelemetry's default exemplar filter. The returned function
    optionally takes the context in which to look for the span.
    """
    current = CURRENT_CONTEXT.get
    is_initialized = PROCESS_INITIALIZED
    # Other spans are slow to query, so cache the result for the last context, which is immutable.
    cache: tuple[object, tuple[int, int] | None] = (None, None)

    def sampled(context: Context | None = None) -> tuple[int, int] | None:
        nonlocal cache
        if not is_initialized[0]:
            restart_after_fork()
        if context is None:
            context = current()
        if not context:
            return None
        span: object = context.get(CURRENT_SPAN)  # faster than `in` for a subclass of dict
        if span is None:
            return None
        if isinstance(span, SpanIds) and not span.left_behind:
            # Read the slots directly, to avoid creating a `SpanContext`.
            return (span.trace_id, span.span_id) if span.bits & SAMPLED else None
        cached_context, ids = cache
        if cached_context is not context:
            span_context = trace.get_current_span(context).get_span_context()
            ids = (
                (span_context.trace_id, span_context.span_id)
                if span_context.trace_flags.sampled
                else None
            )
            cache = (context, ids)
        return ids

    vars(sampled)[PRECHECK_ATTRIBUTE] = current, is_initialized
    return sampled


def never_sampled(_context: Context | None = None) -> None:
    """Return None. This is the exemplar source for `Aggregate` if exemplars are disabled."""
    if not PROCESS_INITIALIZED[0]:
        restart_after_fork()


vars(never_sampled)[PRECHECK_ATTRIBUTE] = None, PROCESS_INITIALIZED


# -- The application's provider --------------------------------------------------------------------


@set_module("heliograph.otel.metrics")
class MeterBridge:
    """Feeds a catalog's metrics, or definitions of your own, to a `MeterProvider`.

    Attributes:
        aggregate: Holds the values, except those of histograms, which the provider aggregates.
    """

    aggregate: Aggregate

    def __init__(
        self,
        metrics: Catalog | Iterable[Definition],
        meter_provider: MeterProvider,
        telemetry: Telemetry | None = None,
    ) -> None:
        """Create the histogram instruments. Call `attach` to start recording.

        Args:
            metrics: A catalog, or metric definitions.
            meter_provider: Any provider, including the API's proxy and `NoOpMeterProvider`.
            telemetry: The dispatcher. Defaults to the global one.

        Raises:
            DefinitionError: Two metrics have the same name and scope.
        """
        definitions = tuple(metrics) if isinstance(metrics, Iterable) else from_catalog(metrics)
        self._provider = meter_provider
        self._is_from_code = isinstance(metrics, Iterable)
        self.aggregate = Aggregate(
            definitions,
            telemetry=telemetry,
            records=self._records_of(definitions),
            exemplar=sampled_span(),
            # The SDK keeps its totals in a forked child, so the aggregate must keep them too.
            # heliograph's own provider calls `restart_totals` instead.
            restart_in_child=False,
        )
        # The SDK would continue a series that returns, with its old start time and total.
        self.aggregate.never_expire_totals()
        self._sources: dict[Definition, tuple[_Observable, _Source]] = {}

    def _records_of(self, definitions: Iterable[Definition]) -> Mapping[Definition, Any]:
        return {
            definition: _create_histogram(self._provider, definition).record
            for definition in definitions
            if instrument_of(definition) == "histogram"
        }

    def extend(self, definitions: Iterable[Definition]) -> None:
        """Add metric definitions, like `Aggregate.extend`."""
        more = tuple(definitions)
        self.aggregate.extend(more, self._records_of(more))
        self._register_observables(more)

    def recorder(self, definition: Definition) -> Callable[..., None]:
        """Create a histogram that is not tied to an event, and return its `record` function."""
        return _create_histogram(self._provider, definition).record

    def attach(self, events: Iterable[NameOrHandle] | None = None) -> None:
        """Start feeding the provider. Calling this again has no further effect.

        Args:
            events: Which events to attach to, as for `Aggregate.attach`.
        """
        self._register_observables(self.aggregate.definitions)
        if self._is_from_code and _is_placeholder(self._provider):
            _without_provider.update([definition.name for definition in self.aggregate.definitions])
        self.aggregate.attach(events)

    def _register_observables(self, definitions: Iterable[Definition]) -> None:
        for definition in definitions:
            if definition not in self._sources and instrument_of(definition) != "histogram":
                source = _Source(self.aggregate, definition)
                observable = _observable(self._provider, definition)
                observable.add(source)
                self._sources[definition] = (observable, source)

    def detach(self) -> None:
        """Stop feeding the provider.

        The SDK can't remove instruments, so they keep reporting their last totals, and continue
        from there if the bridge is attached again.
        """
        self.aggregate.detach()
        for definition, (observable, source) in self._sources.items():
            # A span that is in flight now would never be subtracted from a retained total.
            counts_spans = isinstance(definition.measurement, InFlightSpans)
            observable.remove(source, retain_totals=not counts_spans)
        self._sources.clear()
        self.aggregate.clear()


class _Source(NamedTuple):
    """One bridge's values of a metric."""

    aggregate: Aggregate
    definition: Definition

    def read(self) -> Iterable[NumberRead]:
        return self.aggregate.numbers(self.definition)


_without_provider: Final[set[str]] = set()
"""Metrics that were defined in code while no global provider was set, and not yet reported."""


def _is_placeholder(provider: MeterProvider) -> bool:
    """Return whether this is the API's proxy for a global provider that is not set yet."""
    return type(provider).__name__ == "_ProxyMeterProvider"


def warn_without_provider() -> None:
    """Log the metrics that are discarded because the global provider is still not set."""
    if _without_provider and _is_placeholder(get_meter_provider()):
        names = sorted(_without_provider)
        _without_provider.difference_update(names)
        _log.warning(
            "These metrics are not exported, because no global MeterProvider is set: %s. Pass "
            "them to otel.configure(metrics=...) instead of a MeterBridge.",
            listing(names),
        )


class _Observable:
    """The callback of one observable instrument, shared by all bridges that ever feed it.

    An instrument can't be removed from its meter or created twice, and its totals must not
    decrease. The totals of detached bridges are therefore retained.
    """

    def __init__(self, *, is_cumulative: bool, limit: int) -> None:
        self._is_cumulative = is_cumulative
        self._limit = limit
        # Copy-on-write, so that readers take no lock that a forked child could inherit.
        self._state: tuple[tuple[_Source, ...], _RetainedTotals] = ((), {})

    def add(self, source: _Source) -> None:
        with _instruments_lock:
            sources, retained = self._state
            self._state = ((*sources, source), retained)

    def remove(self, source: _Source, *, retain_totals: bool) -> None:
        with _instruments_lock:
            sources, retained = self._state
            if self._is_cumulative and retain_totals:
                retained = retained.copy()
                for attributes, value, _ in source.read():
                    self._retain(retained, attributes, value)
            self._state = (tuple(other for other in sources if other is not source), retained)

    def clear(self) -> None:
        self._state = ((), {})

    def restart(self) -> None:
        sources, _ = self._state
        self._state = (sources, {})
        for source in sources:
            source.aggregate.clear()

    def _retain(
        self, retained: _RetainedTotals, attributes: Mapping[str, TagValue], value: float
    ) -> None:
        key = frozenset((name, type(tag), tag) for name, tag in attributes.items())
        if key not in retained and len(retained) > self._limit:
            attributes = {OVERFLOW: True}
            key = frozenset({(OVERFLOW, bool, True)})
        _, before = retained.get(key, (attributes, 0))
        retained[key] = (attributes, before + value)

    def __call__(self, _options: CallbackOptions) -> Iterable[Observation]:
        sources, retained = self._state
        observations = [
            Observation(value, attributes, _NO_SPAN) for attributes, value in retained.values()
        ]
        for source in sources:
            for attributes, value, exemplar in source.read():
                observations += self._observations(attributes, value, exemplar)
        return observations

    def _observations(
        self, attributes: Mapping[str, TagValue], value: float, exemplar: Exemplar | None
    ) -> Iterator[Observation]:
        """Yield observations from which the SDK derives both the value and the exemplar.

        The SDK takes an exemplar from an observation made in a sampled span. For observations with
        the same attributes, counters use the sum and gauges use the last one.
        """
        if exemplar is not None:
            rest = value - exemplar.value if self._is_cumulative else value
            if not self._is_cumulative or rest + exemplar.value == value:
                context = SpanContext(exemplar.trace_id, exemplar.span_id, False, _SAMPLED)
                yield Observation(
                    exemplar.value, attributes, set_span_in_context(NonRecordingSpan(context))
                )
                value = rest
        yield Observation(value, attributes, _NO_SPAN)


# Keyed by `id`, because a provider may be unhashable, such as a dataclass.
_observables: Final[dict[int, dict[object, _Observable]]] = {}
_pinned_providers: Final[list[MeterProvider]] = []
_proxies: Final[WeakSet[MeterProvider]] = WeakSet()
_instruments_lock: Final = RLock()
hold_during_fork("instruments", lambda: (_instruments_lock,))


def forget(provider: MeterProvider) -> None:
    """Stop a provider from reporting the totals retained from detached bridges."""
    with _instruments_lock:
        for observable in _observables.pop(id(provider), {}).values():
            observable.clear()


def restart_totals(provider: MeterProvider) -> None:
    """Restart a provider's metrics at zero, for a reader that doesn't know what was reported."""
    with _instruments_lock:
        for observable in _observables_of(provider).values():
            observable.restart()


def _delegate_of(proxy: MeterProvider) -> MeterProvider | None:
    """Return the provider to which the API's proxy forwards, or None if none is set yet."""
    return getattr(proxy, "_real_meter_provider", None)


def _observables_of(provider: MeterProvider) -> dict[object, _Observable]:
    """Return a provider's callbacks, including those that it received through the API's proxy.

    The SDK ignores the callback of a duplicate instrument, so the first one must be reused.
    """
    if _is_placeholder(provider):
        _proxies.add(provider)
        provider = _delegate_of(provider) or provider
    observables = _observables.get(id(provider))
    if observables is None:
        observables = _observables[id(provider)] = {}
        try:
            finalize(provider, _observables.pop, id(provider), None).atexit = False
        except TypeError:
            # The provider doesn't support weak references. Pin it, so that its ID is not reused.
            _pinned_providers.append(provider)
    for proxy in _proxies:
        if _delegate_of(proxy) is provider:
            for identity, observable in _observables.pop(id(proxy), {}).items():
                observables.setdefault(identity, observable)
    return observables


def _observable(provider: MeterProvider, definition: Definition) -> _Observable:
    """Return the shared callback of a provider's instrument, creating both if necessary."""
    kind = instrument_of(definition)
    identity = (definition.scope, definition.name.lower(), kind, definition.unit)
    with _instruments_lock:
        observables = _observables_of(provider)
        observable = observables.get(identity)
        if observable is None:
            observable = _Observable(
                is_cumulative=kind != "gauge", limit=definition.cardinality_limit
            )
            meter = _meter(provider, definition.scope)
            creators: dict[str, Callable[..., object]] = {
                "counter": meter.create_observable_counter,
                "updowncounter": meter.create_observable_up_down_counter,
                "gauge": meter.create_observable_gauge,
            }
            creators[kind](definition.name, [observable], definition.unit, definition.description)
            observables[identity] = observable
    return observable


def _meter(provider: MeterProvider, scope: Scope) -> Meter:
    return provider.get_meter(scope.name, scope.version, scope.schema_url)


def _create_histogram(provider: MeterProvider, definition: Definition) -> HistogramInstrument:
    bounds = definition.buckets
    if definition.exponential and definition.unit == "s":
        bounds = FALLBACK_BUCKETS
    with _instruments_lock:  # blocks forks, which could leave the SDK's lock held in the child
        return _meter(provider, definition.scope).create_histogram(
            definition.name,
            definition.unit,
            definition.description,
            explicit_bucket_boundaries_advisory=list(bounds),
        )
