# SPDX-License-Identifier: Apache-2.0
"""Instruments of OpenTelemetry's API whose numbers are kept with those of events.

The instruments are the SDK's own. While a bridge exports metrics, the method that records a value
is replaced on each of them. The value then goes to the `Aggregate` that also has the metrics of
events, which takes a fifth of the time and adds up the values of all workers of a service. The SDK
gets it only if the application has added a reader.

Callbacks are left to the SDK, unless workers share a folder. Then they are called in each worker,
before each of its reports:

*   What a gauge observes is reported for each worker.
*   Totals are kept as what was added since the last call, so they survive their worker.
*   Totals of the whole machine are the same in each worker. Adding them up would be wrong, so each
    worker exports its own, through the SDK.
"""

from __future__ import annotations

import atexit
import logging
import os
import threading
import weakref
from contextlib import contextmanager
from functools import lru_cache, wraps
from math import isfinite
from typing import TYPE_CHECKING, Any, Final

from opentelemetry.metrics import CallbackOptions, Observation
from opentelemetry.sdk.metrics import (
    Counter,
    Histogram,
    Meter,
    MeterProvider,
    ObservableCounter,
    ObservableGauge,
    ObservableUpDownCounter,
    TraceBasedExemplarFilter,
    UpDownCounter,
)

from heliograph.catalog.metric_defaults import DEFAULT_BUCKETS
from heliograph.catalog.units import same_family
from heliograph.metrics.aggregate import instrument_of
from heliograph.metrics.definitions import Definition, DefinitionError, Scope
from heliograph.metrics.series.values_without_events import VALUE, counted, scalars
from heliograph.otel.libraries.own_pages import METRICS, without_own_pages
from heliograph.otel.libraries.second_exporters import is_second

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

    from heliograph.metrics import Aggregate
    from heliograph.metrics.series.values_without_events import Record

    _Values = dict[object, tuple[Mapping[str, Any], float]]
    """What was observed: attributes and a value for each series."""

_log: Final = logging.getLogger("heliograph.otel")
AT_SHUTDOWN: Final = 10.0
"""Seconds that `shutdown` of a provider waits for a collector that hangs."""
_MACHINE: Final = ("system.", "container.", "k8s.", "hw.")
"""Namespaces of OpenTelemetry's conventions that describe more than a process."""
_TOTALS: Final = (ObservableCounter, ObservableUpDownCounter)
_OBSERVED: Final = (*_TOTALS, ObservableGauge)


def flush_nothing(_timeout: float) -> object:
    """What flushes while no bridge is on."""
    return True


class Meters(MeterProvider):
    """The global meter provider: the SDK's, whose instruments can be shared."""

    instruments: SharedInstruments
    flush: Callable[[float], object] = staticmethod(flush_nothing)

    def __init__(self, resource: Any) -> None:
        self.instruments = SharedInstruments()
        given: dict[str, Any] = {"resource": resource, "shutdown_on_exit": False}
        try:
            super().__init__(**given)
        except ValueError:  # for OTEL_METRICS_EXEMPLAR_FILTER, which the log has named
            super().__init__(exemplar_filter=TraceBasedExemplarFilter(), **given)
        self.renew_lock()
        # What `shutdown` adds would delay the exit: the bridge exports there by itself.
        self._atexit_handler: Any = atexit.register(super().shutdown)

    def renew_lock(self) -> None:
        """Replace the lock that the SDK holds while it calls callbacks.

        A callback that makes an instrument would wait for itself for ever. And the child of a fork
        inherits a lock that the parent may have held.
        """
        consumer: Any = getattr(self, "_measurement_consumer", None)
        if hasattr(consumer, "_lock"):
            consumer._lock = threading.RLock()

    @contextmanager
    def lock_for(self, seconds: float) -> Iterator[bool]:
        """Hold that lock, if it is free within so many seconds; say whether it was."""
        lock = getattr(getattr(self, "_measurement_consumer", None), "_lock", None)
        free = lock is None or lock.acquire(timeout=seconds)
        try:
            yield free
        finally:
            if free and lock is not None:
                lock.release()

    def force_flush(self, timeout_millis: float = 10_000) -> bool:
        """Export what waits; return whether that was possible in time."""
        flushed = bool(self.flush(timeout_millis / 1000))
        return super().force_flush(timeout_millis) and flushed

    def shutdown(self, timeout_millis: float = 30_000) -> None:
        """Export what waits, and end the readers that the application has added."""
        self.flush(min(timeout_millis / 1000, AT_SHUTDOWN))
        super().shutdown(timeout_millis)

    def add_metric_reader(self, metric_reader: Any) -> None:
        """Add a reader, unless it would export everything a second time."""
        if is_second(metric_reader, "metrics"):
            # It would log at each export that it belongs nowhere.
            metric_reader._set_collect_callback(lambda *_, **__: None)
        else:
            super().add_metric_reader(metric_reader)
            self.instruments.tell_sdk()

    def add_own_reader(self, metric_reader: Any) -> None:
        """Add a reader of what the SDK alone keeps."""
        super().add_metric_reader(metric_reader)

    @wraps(MeterProvider.get_meter)  # so the next line only looks as if it were another
    def get_meter(self, *args: Any, **options: Any) -> Any:  # type: ignore[override]
        """A meter of the SDK whose instruments can be shared."""
        meter: Any = super().get_meter(*args, **options)
        if isinstance(meter, Meter):  # one that does nothing is none
            meter.__class__ = _Meter
            vars(meter)["made"] = self.instruments.add
        return meter

    def restart(self) -> None:
        """Go on in the child of a fork: a thread of the parent may have held any of the locks."""
        self.instruments.restart()
        for meter in self._meters.values():
            meter._instrument_registration_lock = threading.Lock()
            meter._instrument_ids_lock = threading.Lock()
            # The SDK would never make an instrument that the parent was about to make.
            for each in meter._instrument_ids.keys() - meter._instrument_id_instrument.keys():
                del meter._instrument_ids[each]


def _shared(name: str) -> Any:
    """A method of the SDK's meters whose instruments can be shared."""
    create = getattr(Meter, name)

    @wraps(create)
    def create_shared(self: Any, *args: Any, **options: Any) -> Any:
        bounds = options.get("explicit_bucket_boundaries_advisory")
        instrument = create(self, *args, **options)
        if isinstance(instrument, _OBSERVED):
            callbacks = instrument._callbacks
            callbacks[:] = [_numbers_of(instrument.name, each) for each in callbacks]
        return self.made(instrument, bounds)

    return create_shared


def _numbers_of(name: str, callback: Any) -> Any:
    """Let a callback say integers and floats alone: a scrape with `True` in it is refused."""

    def observe(options: CallbackOptions) -> Iterable[Any]:
        for each in callback(options):
            value = counted(each.value)
            if value is None:
                _report(name, type(each.value).__name__)
            else:
                same = value is each.value
                yield each if same else Observation(value, each.attributes, each.context)

    return observe


@lru_cache(maxsize=1024)  # so that the log has it once, and not with each export
def _report(name: str, kind: str) -> None:
    _log.warning(
        "A callback of the metric %s returned a value of type %s, which is no number, so it is "
        "left out. Correct the callback.",
        name,
        kind,
    )


class _Meter(Meter):
    made: Any

    create_counter = _shared("create_counter")
    create_up_down_counter = _shared("create_up_down_counter")
    create_gauge = _shared("create_gauge")
    create_histogram = _shared("create_histogram")
    create_observable_counter = _shared("create_observable_counter")
    create_observable_up_down_counter = _shared("create_observable_up_down_counter")
    create_observable_gauge = _shared("create_observable_gauge")


class SharedInstruments:
    """The instruments of a provider, and where their values go."""

    def __init__(self) -> None:
        _living[id(self)] = self
        self.restart()
        # By identity: two instruments may be equal.
        self._made: dict[int, tuple[Any, Sequence[float] | None]] = {}
        self._sdk_is_read = False
        self._begin(None, exponential=False)

    def restart(self) -> None:
        """Go on in the child of a fork: a thread of the parent may hold the lock."""
        self._lock: Any = threading.RLock()

    def _begin(self, aggregate: Aggregate | None, *, exponential: bool) -> None:
        self._aggregate = aggregate
        self._exponential = exponential
        self._records: dict[tuple[str, ...], tuple[Definition, Record]] = {}
        self._observed: list[_Observed] = []

    def add(self, instrument: Any, bounds: Sequence[float] | None = None) -> Any:
        """Take in an instrument that was made, maybe not for the first time; return it."""
        with self._lock:
            if id(instrument) not in self._made:
                self._made[id(instrument)] = instrument, bounds
                self._connect(instrument, bounds)
        return instrument

    def share(self, aggregate: Aggregate | None, *, exponential: bool = False) -> None:
        """Let all instruments write to an aggregate from now on; to the SDK if None."""
        with self._lock:
            self._begin(aggregate, exponential=exponential)
            for instrument, bounds in self._made.values():
                self._connect(instrument, bounds)

    def tell_sdk(self) -> None:
        """Let the SDK have each value as well from now on, for readers of the application."""
        with self._lock:
            self._sdk_is_read = True
            for instrument, bounds in self._made.values():
                if not isinstance(instrument, _OBSERVED):
                    self._connect(instrument, bounds)

    def is_twice(self, scope: str, metric: Any) -> bool:
        """Whether what the SDK says of a metric is in the aggregate as well."""
        known = scope, metric.name, metric.unit
        # A copy: other threads may make instruments meanwhile.
        return self._sdk_is_read and any(each[:3] == known for each in [*self._records])

    def observe(self) -> None:
        """Call the callbacks, and keep what they say."""
        for each in list(self._observed):
            each.observe()

    def note(self) -> None:
        """Note which totals the child of a fork inherits."""
        for each in list(self._observed):
            each.note()

    def _connect(self, instrument: Any, bounds: Sequence[float] | None) -> None:
        how = _method(instrument)
        vars(instrument).pop(how, None)
        if self._aggregate is None or _is_for_sdk(instrument, self._aggregate.workers is not None):
            return
        definition = _definition(instrument, bounds, exponential=self._exponential)
        # The SDK has reported already if one name is used for several things.
        key = (definition.scope.name, definition.name, definition.unit, instrument_of(definition))
        if key not in self._records:
            try:
                self._records[key] = definition, self._aggregate.recorder(definition)
            except DefinitionError:  # the SDK keeps it
                if self._aggregate.workers is not None:
                    _log.warning(
                        "%s of %s is the name of another metric as well. Each worker exports it "
                        "alone, and /metrics does not show it. Rename one of them.",
                        definition.name,
                        definition.scope.name,
                    )
                return
        definition, record = self._records[key]
        if not isinstance(instrument, _OBSERVED):
            sdk = getattr(instrument, how)
            record = _both(record, sdk) if self._sdk_is_read else record
            if definition.name.startswith(METRICS):
                record = without_own_pages(definition.name, record)
            setattr(instrument, how, record)
            return
        self._observed.append(_Observed(instrument, self._aggregate, definition, record))
        setattr(instrument, how, _nothing)


class _Observed:
    def __init__(
        self, instrument: Any, aggregate: Aggregate, definition: Definition, record: Record
    ) -> None:
        self._call = instrument.callback
        self._aggregate = aggregate
        self._definition = definition
        self._record = record
        self._totals = isinstance(instrument, _TOTALS)
        self._lock = threading.Lock()
        self._process = os.getpid()
        self._before: _Values = {}
        self._inherited: _Values = {}

    def note(self) -> None:
        """Note what a child that is about to be forked inherits: it is not the child's."""
        # Only if no thread is at it, such as this one: a callback may fork.
        if self._definition.monotonic and self._lock.acquire(blocking=False):
            try:
                self._inherited = self._read()
            finally:
                self._lock.release()

    def observe(self) -> None:
        if self._process != os.getpid():  # pragma: no cover - a child reports no coverage
            self._process = os.getpid()
            self._lock = threading.Lock()
            self._before = self._inherited
        with self._lock:
            before, self._before = self._before, self._read()
            for key, (attributes, value) in self._before.items():
                _, known = before.pop(key, (None, 0))
                # A total that is less than before has begun anew.
                is_step = self._totals and not (self._definition.monotonic and value < known)
                self._record(value - known if is_step else value, attributes)
            for key, (attributes, known) in before.items():  # these are not observed any more
                if not self._totals:
                    self._aggregate.end(self._definition, attributes)
                elif not self._definition.monotonic:
                    self._record(-known, attributes)
                elif len(self._before) < self._definition.cardinality_limit:
                    # Its callback may have failed once. All of the total would then be new again.
                    self._before[key] = attributes, known

    def _read(self) -> _Values:
        """Ask the callbacks. What they say twice is added up, unless it is a gauge."""
        found: _Values = {}
        for each in self._call(CallbackOptions()):
            attributes = scalars(each.attributes or {})
            key = frozenset((name, type(value), value) for name, value in attributes.items())
            _, more = found.get(key, (None, 0)) if self._totals else (None, 0)
            found[key] = attributes, each.value + more
        return found


def _note() -> None:
    for reference in _living.valuerefs():  # a list: other threads may make some meanwhile
        instruments = reference()
        if instruments is not None:
            instruments.note()


_living: Final[weakref.WeakValueDictionary[int, SharedInstruments]] = weakref.WeakValueDictionary()
if hasattr(os, "register_at_fork"):  # pragma: no branch - absent on Windows only
    os.register_at_fork(before=_note)


def _nothing(_options: CallbackOptions) -> Iterable[Any]:
    """What the SDK gets of an instrument that is shared."""
    return ()


def _is_for_sdk(instrument: Any, workers: bool) -> bool:
    """Whether the SDK keeps the values. It alone tells scopes apart by their attributes."""
    if workers:
        return isinstance(instrument, _TOTALS) and instrument.name.startswith(_MACHINE)
    return isinstance(instrument, _OBSERVED) or bool(instrument.instrumentation_scope.attributes)


def _both(record: Record, sdk: Record) -> Record:
    def record_twice(amount: float, attributes: Any = None, context: Any = None) -> None:
        record(amount, attributes, context)
        sdk(amount, attributes, context)

    return record_twice


def _method(instrument: Any) -> str:
    """The name of what brings an instrument's values."""
    if isinstance(instrument, _OBSERVED):
        return "callback"
    if isinstance(instrument, Counter | UpDownCounter):
        return "add"
    return "record" if isinstance(instrument, Histogram) else "set"


def _definition(
    instrument: Any, bounds: Sequence[float] | None, *, exponential: bool
) -> Definition:
    scope = instrument.instrumentation_scope
    common: dict[str, Any] = {
        "events": (),
        "measurement": VALUE,
        "unit": instrument.unit,
        "description": instrument.description,
        "tagging": scalars,
        "scope": Scope(scope.name, scope.version, scope.schema_url),
    }
    if isinstance(instrument, Histogram):
        if bounds is not None:
            bounds = sorted({bound for bound in bounds if isfinite(bound)})
        return Definition(
            instrument.name,
            "histogram",
            buckets=DEFAULT_BUCKETS if bounds is None else tuple(bounds),
            exponential=exponential,
            double=True,
            **common,
        )
    # Whole totals of seconds must not be integers now and then.
    common["double"] = instrument.unit in same_family("s")
    if isinstance(instrument, (Counter, UpDownCounter, *_TOTALS)):
        monotonic = isinstance(instrument, Counter | ObservableCounter)
        return Definition(instrument.name, "sum", monotonic=monotonic, **common)
    # Any other combination could be wrong: the API does not say what a gauge is about.
    return Definition(instrument.name, "last_value", monotonic=False, workers="each", **common)
