# SPDX-License-Identifier: Apache-2.0
"""Export the metrics that an application records with prometheus_client.

A single process simply reads the global registry at collection time, so it doesn't matter when
prometheus_client was imported or what a metric had already recorded.

With multiprocess metrics, every change is written to the shared directory immediately, so nothing
is lost if a worker is killed. To do that, each metric's class is replaced with a write-through
subclass. The values of custom collectors are added before each report. The application's own
subclasses of metrics count as custom collectors, because their methods may record anything.
"""

from __future__ import annotations

import logging
import os
import sys
import threading
import time
import weakref
from contextlib import contextmanager, nullcontext, suppress
from copy import copy
from dataclasses import replace
from functools import cache, wraps
from importlib import import_module
from importlib.util import find_spec
from itertools import accumulate
from math import inf, isfinite
from operator import attrgetter
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, ClassVar, Final

from heliograph.metrics.definitions import DefinitionError
from heliograph.metrics.points import HistogramPoint, NumberPoint
from heliograph.otel.libraries.prometheus_families import (
    PROMETHEUS_CLIENT,
    CollectorReader,
    collectors,
    definition_of,
    family_of,
    is_registry,
    points_of,
    registry,
    report,
    series_of,
    texts,
    value_of,
)
from heliograph.otel.metrics import sampled_span
from heliograph.otel.process.hooks import guarded, hook, is_enabled

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterable, Mapping, Sequence

    from heliograph.metrics import Aggregate, Definition, MetricPoints
    from heliograph.metrics.points import Temporality
    from heliograph.metrics.series.values_without_events import Record

    _Key = tuple[str, str]
    _Values = dict[_Key, float]
    """The value of each sample of the cumulative metrics."""
    _Inherited = list[tuple[Any, list[float], float]]
    """For each series at the time of a fork: the child metric, its numbers and creation time."""

_log: Final = logging.getLogger("heliograph.otel")
_CUMULATIVE_TYPES: Final = frozenset({"counter", "histogram", "summary"})
_COUNT_SUFFIXES: Final = frozenset({"_total", "_count", "_bucket"})
_COLLECTING_METHODS: Final = ("collect", "_samples", "_multi_samples", "_child_samples")
_NO_BASELINE: Final[Mapping[_Key, float]] = MappingProxyType({})
_MAX_ABSENT_SAMPLES: Final = 100_000
"""The number of vanished samples whose exported total is remembered."""
_FORK_FEATURE: Final = "Excluding inherited prometheus_client totals in a forked child"
_GAUGE_MODES: Final[Mapping[str, str]] = {"all": "each", "mostrecent": "last"}
"""prometheus_client's multiprocess gauge modes that have another name in heliograph."""


class PrometheusMetrics:
    """Exports prometheus_client's global registry on behalf of a bridge."""

    def __init__(self, temporality: Temporality, *, exemplars: bool = True) -> None:
        self._temporality: Temporality = temporality
        self._exemplars = exemplars
        self._reader = CollectorReader()
        self._shared: _RegistryMirror | None = None
        self._lock = threading.RLock()
        self._baseline: _Values = {}
        """Values that this process, or its parent before a fork, has already exported."""
        self._inherited: _Inherited = []
        """The values at the last fork, until they are added to the baseline."""
        self._start = time.time_ns()

    def begin(self, aggregate: Aggregate | None) -> None:
        """Start exporting, unless another bridge already does.

        If the aggregate is shared between workers, the metrics are stored in it. Otherwise, values
        get the current sampled span as an exemplar.
        """
        if _active or not is_enabled("prometheus_client"):
            return
        _active.append(self)
        _register_fork_hook()
        if aggregate is not None and aggregate.workers is not None:
            self._shared = _RegistryMirror(aggregate)
            for each in filter(_builtin_class, collectors()):
                self._baseline.update(_already_polled.pop(each, {}))
        elif self._exemplars:
            _sampled_span_getters.append(sampled_span())
            _subscribe(_install_hooks)

    def end(self) -> None:
        """Stop exporting, so that another bridge can take over."""
        if self in _active:
            _active.remove(self)
            _sampled_span_getters.clear()
            _subscribers.clear()
            if self._shared is not None:
                with guarded("Continuing prometheus_client's totals after reconfiguration"):
                    self._shared.end(self._baseline)
                self._shared = None

    @property
    def _exports_directly(self) -> bool:
        """Whether this bridge exports the registry directly, not through multiprocess metrics."""
        return self in _active and self._shared is None

    def observe(self) -> None:
        """Add the custom collectors' increase since the last call to the multiprocess metrics."""
        if self._shared is not None:
            with self._lock:
                families = self._reader.families(
                    [each for each in collectors() if not _stores_values(each)]
                )
                self._shared.add(self._since_baseline(families, keep=True))

    def families(self) -> list[Any]:
        """Collect this process's metric families."""
        return self._reader.families(collectors())

    def snapshot(self) -> list[MetricPoints]:
        """Return this process's current totals, unless they are stored in the aggregate."""
        return self._points(self.families()) if self._exports_directly else []

    def collect(self) -> list[MetricPoints]:
        """Return the next export's points, with cumulative or delta temporality."""
        if not self._exports_directly:
            return []
        with self._lock:
            delta = self._temporality == "delta"
            found = self._since_baseline(self.families(), keep=delta)
        found = [_as_delta(each) for each in found] if delta else found
        return [each for each in found if each.points]

    def _since_baseline(self, families: Sequence[Any], *, keep: bool) -> list[MetricPoints]:
        """Return the points minus the baseline. With `keep`, they also become the new baseline."""
        inherited, self._inherited = self._inherited, []
        with guarded(_FORK_FEATURE):
            self._baseline.update(_inherited_values(inherited))
        points = self._points(families, self._baseline)
        if keep:
            present: _Values = {}
            for each in families:
                with suppress(Exception):  # `_points` has logged why it cannot be read
                    present.update(_values([each]))
            # Keep the baseline of missing samples, because a slow collector may return them later.
            absent = [item for item in self._baseline.items() if item[0] not in present]
            self._baseline = dict(absent[-_MAX_ABSENT_SAMPLES:]) | present
            self._start = time.time_ns()
        return points

    def _points(
        self, families: Iterable[Any], before: Mapping[_Key, float] = _NO_BASELINE
    ) -> list[MetricPoints]:
        now = time.time_ns()
        found = []
        for each in families:
            try:
                family = _subtract_baseline(each, before, self._start)
                points = points_of(family, min(self._start, now), now, since_start=bool(before))
            except Exception as failure:  # noqa: BLE001 - a collector can return anything
                report(f"metric {getattr(each, 'name', each)}", failure)
            else:
                found += [] if points is None else [points]
        return found

    # -- Forks ------------------------------------------------------------------------------------

    def record_inherited(self) -> None:
        """Copy the totals that a forked child has inherited, which only the parent exports.

        This runs in the child, so it must not run application code or take prometheus_client's
        locks, which a thread of the parent may have held. Everything else is left to the first
        export, because most children exit or call `exec` before that.
        """
        self._inherited = []
        with guarded(_FORK_FEATURE):
            for metric in collectors():
                # Write-through metrics need no baseline, because they never add a total twice.
                if _has_plain_totals(metric) and not (self._shared and _stores_values(metric)):
                    self._inherited += [
                        (each, [cell._value for cell in cells], each._created)
                        for each in _children(metric)
                        # In its own multiprocess mode, prometheus_client resets a child's values.
                        if not (cells := _cells(each))[0]._multiprocess
                    ]

    def restart(self) -> None:
        """Reset the state in a forked child."""
        self._lock = threading.RLock()
        self._start = time.time_ns()


def _has_plain_totals(collector: Any) -> bool:
    """Return whether a collector is a cumulative metric that reports its stored values as is."""
    base = _builtin_class(collector)
    return (
        base is not None
        and collector._type in _CUMULATIVE_TYPES
        and all(
            getattr(type(collector), name) is getattr(base, name) for name in _COLLECTING_METHODS
        )
    )


def _inherited_values(inherited: _Inherited) -> Iterable[tuple[_Key, float]]:
    """Yield the key and value of each sample that prometheus_client would have reported."""
    for child, numbers, created in inherited:
        name, labels = child._name, _labels(child)
        yield _key(f"{name}_created", labels), created
        if child._type == "counter":
            yield _key(f"{name}_total", labels), numbers[0]
            continue
        *counts, total = numbers
        yield _key(f"{name}_count", labels), sum(counts)
        yield _key(f"{name}_sum", labels), total if isfinite(total) else 0
        if child._type == "histogram":
            format_bound = import_module("prometheus_client.utils").floatToGoString
            for bound, count in zip(child._upper_bounds, accumulate(counts), strict=True):
                yield _key(f"{name}_bucket", {**labels, "le": format_bound(bound)}), count


def _values(families: Iterable[Any]) -> _Values:
    return {
        _key(each.name, each.labels): value
        for one in families
        if one.type in _CUMULATIVE_TYPES
        for each in one.samples
        if isfinite(value := value_of(each.value))
    }


def _key(name: str, labels: Mapping[str, Any]) -> _Key:
    return name, repr(sorted(labels.items()))


def _subtract_baseline(family: Any, before: Mapping[_Key, float], since_ns: int) -> Any:
    """Return a family with the baseline subtracted, except from series that were reset.

    A series was reset if one of its counts decreased, or if it was recreated after the baseline was
    taken at `since_ns`. A sum can decrease at any time.
    """
    if family.type not in _CUMULATIVE_TYPES or not before:
        return family
    changes = []
    reset_series = set()
    for each in family.samples:
        value, known = value_of(each.value), before.get(_key(each.name, each.labels), 0)
        suffix = each.name.removeprefix(family.name)
        if suffix == "_created":
            # Require a recent time, because a collector may derive it from an imprecise uptime.
            is_reset = value != known and value * 1e9 >= since_ns
            changes.append((each, value))
        else:
            is_reset = value < known and suffix in _COUNT_SUFFIXES
            changes.append((each, value - known))
        if is_reset:
            reset_series.add(series_of(family, each))
    found = copy(family)
    found.samples = [
        each
        if reset_series and series_of(family, each) in reset_series
        else each._replace(value=change)
        for each, change in changes
    ]
    return found


def _as_delta(metric: MetricPoints) -> MetricPoints:
    """Mark a metric as having delta temporality, and drop the series that did not change."""
    if metric.instrument == "last_value":
        return metric
    points = tuple([each for each in metric.points if _has_changed(each)])
    return replace(metric, temporality="delta", points=points)


def _has_changed(point: Any) -> bool:
    return bool(point.value if isinstance(point, NumberPoint) else point.count)


_active: Final[list[PrometheusMetrics]] = []
"""The instance that currently exports the registry, if any."""


def prometheus_client_points() -> Iterable[MetricPoints]:
    """Return the current prometheus_client totals, except those aggregated across workers."""
    return [metric for each in list(_active) for metric in each.snapshot()]


def prometheus_client_texts(
    points: Iterable[MetricPoints], process_of: Callable[[Any], object], *, openmetrics: bool
) -> tuple[list[MetricPoints], list[str]]:
    """Return the points that are not from prometheus_client, and prometheus_client's text output.

    `points` only includes prometheus_client metrics in multiprocess mode. `process_of` is passed to
    `family_of`.
    """
    others = [each for each in points if each.scope != PROMETHEUS_CLIENT]
    found = [family_of(each, process_of) for each in points if each.scope == PROMETHEUS_CLIENT] or [
        family for each in list(_active) if each._exports_directly for family in each.families()
    ]
    return others, list(texts(found, openmetrics=openmetrics)) if found else []


def _record_inherited() -> None:  # pragma: no cover - a child reports no coverage
    for each in _active:
        each.record_inherited()


@cache
def _register_fork_hook() -> None:
    if hasattr(os, "register_at_fork"):  # pragma: no branch - absent on Windows only
        os.register_at_fork(after_in_child=_record_inherited)


# -- Multiprocess metrics --------------------------------------------------------------------------


class _SharedSeries:
    """A metric in the shared directory."""

    def __init__(self, aggregate: Aggregate, definition: Definition, record: Record) -> None:
        self.definition: Definition = definition
        self.record: Record = record
        self._aggregate = aggregate
        self.lock: Any = aggregate.lock_of(definition)

    def add(self, labels: Mapping[str, Any], numbers: Sequence[float]) -> None:
        """Add a count, or a distribution's buckets, sum, minimum and maximum."""
        self._aggregate.add(self.definition, labels, numbers)

    def set(self, labels: Mapping[str, Any], value: float) -> None:
        """Set a gauge's value. A non-finite value removes the series."""
        if isfinite(value):
            self.record(value, labels)
        else:
            self.end(labels)

    def begin(self, labels: Mapping[str, Any], value: float) -> None:
        """Initialize a gauge. Zero may just be the default, so any other value overrides it."""
        if value:
            self.set(labels, value)
        else:
            self._aggregate.begin_value(self.definition, labels, value)

    def end(self, labels: Mapping[str, Any]) -> None:
        self._aggregate.end(self.definition, labels)


_series: Final[dict[str, _SharedSeries]] = {}
"""The current multiprocess metrics, by name."""
_already_written: Final[weakref.WeakKeyDictionary[Any, Sequence[float]]] = (
    weakref.WeakKeyDictionary()
)
"""Each child's values that had been written when the previous multiprocess bridge shut down."""
_already_polled: Final[weakref.WeakKeyDictionary[Any, _Values]] = weakref.WeakKeyDictionary()
"""The same for each metric that is polled instead of written through."""


class _RegistryMirror:
    """Mirrors the metrics of the global registry into an aggregate."""

    def __init__(self, aggregate: Any) -> None:
        self._aggregate: Aggregate = aggregate
        self._gauges: dict[object, tuple[_SharedSeries, NumberPoint]] = {}
        _subscribe(self.take)

    def end(self, polled: _Values) -> None:
        """Remember the values written so far, so that the next bridge only adds the increase."""
        names = set(_series)
        _series.clear()
        for each in filter(_builtin_class, collectors()):
            if each._type == "gauge" or each._name not in names:
                continue
            if _stores_values(each):
                _already_written.update({one: _values_of_child(one) for one in _children(each)})
            else:
                _already_polled[each] = {
                    key: value
                    for key, value in polled.items()
                    if key[0].rpartition("_")[0] == each._name
                }

    def take(self, metric: Any) -> None:
        """Start mirroring a metric, including its existing values."""
        children = _install_hooks(metric)
        # A subclass of Gauge is polled, but its definition must still have the multiprocess mode.
        if children is None and not (_builtin_class(metric) and metric._type == "gauge"):
            return
        bounds = metric._upper_bounds[:-1] if metric._type == "histogram" else ()
        mode = metric._multiprocess_mode.removeprefix("live") if metric._type == "gauge" else "all"
        (family,) = metric.describe()
        definition = definition_of(family.name, family, tuple(bounds), _GAUGE_MODES.get(mode, mode))
        if self.series(definition) is not None:
            for each in children or ():
                _write_all(each)

    def series(self, definition: Definition) -> _SharedSeries | None:
        """Return a metric's storage, or None if its name differs from another only by case."""
        found = _series.get(definition.name)
        if found is None:
            try:
                record = self._aggregate.recorder(definition)
            except DefinitionError as failure:
                _log.warning("A metric of prometheus_client is not shared by workers: %s", failure)
                return None
            found = _series[definition.name] = _SharedSeries(self._aggregate, definition, record)
        return found

    def add(self, metrics: Iterable[MetricPoints]) -> None:
        """Add the counts of custom collectors, and set their gauges."""
        before, self._gauges = self._gauges, {}
        for metric in metrics:
            series = self.series(metric.definition)
            if series is not None:
                try:
                    self._add(series, metric, before)
                except Exception as failure:  # noqa: BLE001 - for example, changed buckets
                    report(f"metric {metric.name}", failure)
        for key in before.keys() - self._gauges.keys():
            ended, point = before[key]
            ended.end(point.attributes)

    def _add(
        self,
        series: _SharedSeries,
        metric: MetricPoints,
        before: Mapping[object, tuple[_SharedSeries, NumberPoint]],
    ) -> None:
        for point in metric.points:
            labels = point.attributes
            if isinstance(point, HistogramPoint):
                series.add(labels, [*point.counts, point.sum, inf, -inf])
            elif isinstance(point, NumberPoint) and point.start_time is not None:
                series.add(labels, [point.value])
            elif isinstance(point, NumberPoint):
                key = metric.name, frozenset(labels.items())
                self._gauges[key] = series, point
                if series.definition.workers != "last":
                    series.set(labels, point.value)
                elif key not in before:
                    series.begin(labels, point.value)
                elif before[key][1].value != point.value:  # keep another worker's newer value
                    series.set(labels, point.value)


def _builtin_class(collector: Any) -> type | None:
    """Return the Counter, Gauge, Histogram or Summary class that a collector is an instance of."""
    client: Any = sys.modules["prometheus_client"]
    kinds = client.Counter, client.Gauge, client.Histogram, client.Summary
    return next((kind for kind in kinds if isinstance(collector, kind)), None)


def _stores_values(collector: Any) -> bool:
    """Return whether a collector is a built-in metric that doesn't use `set_function`."""
    kind = _builtin_class(collector)
    if kind is None or kind in _unsupported or type(collector) not in {kind, _classes.get(kind)}:
        return False
    stores = False
    with _using_internals(collector):
        stores = not any("_child_samples" in vars(each) for each in _children(collector))
    return stores  # noqa: RET504 - the block's exceptions are suppressed


_unsupported: Final[set[type | None]] = set()
"""The metric classes whose private attributes have changed, which are polled instead."""


@contextmanager
def _using_internals(metric: Any) -> Generator[None]:
    """Stop hooking a metric's class if a private attribute that the block uses is missing."""
    with guarded("Recording prometheus_client's exemplars and multiprocess metrics immediately"):
        try:
            yield
        except AttributeError:
            _unsupported.add(_builtin_class(metric))
            raise


def _children(metric: Any) -> list[Any]:
    """Return a metric's children, one per label combination, or the metric itself if unlabeled."""
    if metric._labelnames and not metric._labelvalues:
        return list(metric._metrics.copy().values())
    return [metric]


def _cells(child: Any) -> list[Any]:
    """Return the objects that hold a cumulative child's value, or its counts and its sum."""
    if child._type == "counter":
        return [child._value]
    return [*([child._count] if child._type == "summary" else child._buckets), child._sum]


def _values_of_child(child: Any) -> Sequence[float]:
    """Return a child's values in the format of `_SharedSeries.add`."""
    values = [each.get() for each in _cells(child)]
    return values if child._type == "counter" else [*values, inf, -inf]


def _write_all(child: Any) -> None:
    """Write a child's values, minus what a previous bridge has already written."""
    if (series := _series.get(child._name)) is None:
        return
    if child._type == "gauge":
        series.begin(_labels(child), child._value.get())
        return
    numbers = _values_of_child(child)
    known = _already_written.pop(child, [0.0] * len(numbers))
    new = [a - b if isfinite(a) else a for a, b in zip(numbers, known, strict=True)]
    series.add(_labels(child), new)


def _labels(child: Any) -> dict[str, str]:
    return dict(zip(child._labelnames, child._labelvalues, strict=True))


# Each hook below calls a prometheus_client method, and then writes the change through.


def _on_init(child: Any, method: Any) -> None:
    method(child)
    with _using_internals(child):
        _check_values(child)
        _write_all(child)


def _on_record(child: Any, method: Any, amount: float = 1, exemplar: Any = None) -> None:
    if exemplar is None and _sampled_span_getters and child._type != "summary":
        exemplar = _current_exemplar()
    if exemplar is None:
        method(child, amount)
    else:
        method(child, amount, exemplar)
    if (series := _series.get(child._name)) is not None:
        series.record(amount, _labels(child))


def _current_exemplar() -> dict[str, str] | None:
    """Return exemplar labels for the current span, or None if it is not sampled."""
    for sampled in _sampled_span_getters:
        if (ids := sampled()) is not None:
            return {"trace_id": f"{ids[0]:032x}", "span_id": f"{ids[1]:016x}"}
    return None


def _on_reset(child: Any, method: Any) -> None:
    before = child._value.get()
    method(child)
    if (series := _series.get(child._name)) is not None:
        series.add(_labels(child), [-before])


def _on_set(child: Any, method: Any, *args: Any, **options: Any) -> None:
    series = _series.get(child._name)
    # Without the lock, a thread could overwrite a newer value from another thread.
    with nullcontext() if series is None else series.lock:
        method(child, *args, **options)
        if series is not None:
            series.set(_labels(child), child._value.get())


def _on_set_function(child: Any, method: Any, function: Any) -> None:
    method(child, function)
    # The function is evaluated along with the custom collectors. Until then, there is no value.
    if (series := _series.get(child._name)) is not None:
        series.end(_labels(child))


_HOOKS: Final[Mapping[str, Mapping[str, Any]]] = {
    "counter": {"_metric_init": _on_init, "inc": _on_record, "reset": _on_reset},
    "gauge": {
        "_metric_init": _on_init,
        "inc": _on_set,
        "dec": _on_set,
        "set": _on_set,
        "set_function": _on_set_function,
    },
    "histogram": {"_metric_init": _on_init, "observe": _on_record},
    "summary": {"_metric_init": _on_init, "observe": _on_record},
}
_classes: Final[dict[type, type]] = {}
"""prometheus_client class -> its write-through subclass."""


def _install_hooks(metric: Any) -> Sequence[Any] | None:
    """Install the hooks on a metric and return its children, or None if it is unsupported."""
    if not _stores_values(metric):
        return None
    children = _children(metric)
    # Read every private attribute that the hooks use, so that a missing one raises here instead.
    attrgetter("_name", "_labelnames", "_labelvalues", "_metric_init")(metric)
    for each in children[:1]:
        _check_values(each)
    for each in (metric, *children):  # `labels` creates future children with the metric's class
        each.__class__ = _write_through_class(type(each))
    return children


def _check_values(child: Any) -> None:
    """Raise `AttributeError` unless a child stores its values where the hooks expect them."""
    for each in [child._value] if child._type == "gauge" else _cells(child):
        each.get()


def _write_through_class(kind: Any) -> type:
    """Return the cached write-through subclass of a metric class."""
    if kind in _classes.values():
        return kind  # type: ignore[no-any-return] # a class
    if kind not in _classes:
        methods = {
            name: _hooked_method(kind, getattr(kind, name), change)
            for name, change in _HOOKS[kind._type].items()
            if hasattr(kind, name)
        }
        _classes[kind] = type(kind.__name__, (kind,), {"__module__": kind.__module__, **methods})
    return _classes[kind]


def _hooked_method(kind: type, method: Any, change: Any) -> Any:
    @wraps(method)
    def call_hook(self: Any, *args: Any, **options: Any) -> None:
        if kind in _unsupported:
            method(self, *args, **options)
        else:
            change(self, method, *args, **options)

    return call_hook


# -- Metrics that are registered later -------------------------------------------------------------

_subscribers: Final[list[Callable[[Any], object]]] = []
"""Callbacks that receive every current and future metric of the global registry."""
_sampled_span_getters: Final[list[Callable[[], tuple[int, int] | None]]] = []
"""The function that returns the current sampled span, if exemplars are enabled."""
_patched_registries: Final[weakref.WeakSet[Any]] = weakref.WeakSet()


def _subscribe(take: Callable[[Any], object]) -> None:
    """Call `take` for every current and future metric of the registry."""
    _subscribers[:] = [take]
    _when_imported(_watch_registry)


@hook("prometheus_client")
def _watch_registry(known: Any = None) -> None:
    known = known or registry()
    for each in list(known._collector_to_names):
        _notify_subscribers(each)
    if known in _patched_registries:
        return
    _patched_registries.add(known)
    register = known.register

    @wraps(register)
    def register_and_notify(collector: Any) -> None:
        register(collector)
        _notify_subscribers(collector)

    known.register = register_and_notify


def _notify_subscribers(metric: Any) -> None:
    if is_registry(metric):
        _watch_registry(metric)
        return
    for take in _subscribers:
        with _using_internals(metric):
            try:
                take(metric)
            except AttributeError:
                raise
            except Exception as failure:  # noqa: BLE001 - must not break registration or startup
                report(f"metric {metric!r}", failure)


def _when_imported(task: Callable[[], None]) -> None:
    """Call `task` once prometheus_client is imported, or immediately if it already is."""
    _ImportHook.task = staticmethod(task)
    if registry() is not None:
        task()
    elif _ImportHook not in sys.meta_path:
        sys.meta_path.insert(0, _ImportHook)


class _ImportHook:
    """A `sys.meta_path` finder that runs a task after prometheus_client is imported."""

    task: Callable[[], None]
    _searching_threads: ClassVar[set[int]] = set()

    @classmethod
    def find_spec(cls, name: str, _path: object = None, _target: object = None) -> Any:
        thread = threading.get_ident()
        if name != "prometheus_client" or thread in cls._searching_threads:
            return None
        cls._searching_threads.add(thread)
        try:
            spec = find_spec(name)
        finally:
            cls._searching_threads.discard(thread)
        if spec is not None and spec.loader is not None:
            execute = spec.loader.exec_module

            def execute_and_notify(module: Any) -> None:
                execute(module)
                # The finder stays until now, because `find_spec` may only have been a probe.
                if module.__name__ == name and cls in sys.meta_path:
                    sys.meta_path.remove(cls)
                    cls.task()

            spec.loader.exec_module = execute_and_notify  # type: ignore[method-assign]  # of this loader
        return spec
