# SPDX-License-Identifier: Apache-2.0
"""Export the metrics that an application records with prometheus_client.

A single process simply reads the global registry at collection time, so it doesn't matter when
prometheus_client was imported or what a metric had already recorded.

With multiprocess metrics, every change is written to the shared directory immediately, so nothing
is lost if a worker is killed. To do that, each metric's class is replaced with a write-through
subclass. The values of custom collectors are added before each report.
"""

from __future__ import annotations

import logging
import os
import sys
import threading
import time
import weakref
from contextlib import nullcontext, suppress
from copy import copy
from dataclasses import replace
from functools import wraps
from importlib.util import find_spec
from math import inf, isfinite
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Final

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

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, Sequence

    from heliograph.metrics import Aggregate, Definition, MetricPoints
    from heliograph.metrics.points import Temporality
    from heliograph.metrics.series.values_without_events import Record

    _Values = dict[object, float]
    """The value of each sample of the cumulative metrics."""

_log: Final = logging.getLogger("heliograph.otel")
_CUMULATIVE_TYPES: Final = frozenset({"counter", "histogram", "summary"})
_NO_BASELINE: Final[Mapping[object, float]] = MappingProxyType({})
_MAX_ABSENT_SAMPLES: Final = 100_000
"""The number of vanished samples whose exported total is remembered."""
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
        self._totals_at_fork: _Values = {}
        self._start = time.time_ns()

    def begin(self, aggregate: Aggregate | None) -> None:
        """Start exporting, unless another bridge already does.

        If the aggregate is shared between workers, the metrics are stored in it. Otherwise, values
        get the current sampled span as an exemplar.
        """
        if _active:
            return
        _active.append(self)
        if aggregate is not None and aggregate.workers is not None:
            self._shared = _RegistryMirror(aggregate)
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
                self._shared.end()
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
        self, families: Iterable[Any], before: Mapping[object, float] = _NO_BASELINE
    ) -> list[MetricPoints]:
        now = time.time_ns()
        found = []
        for each in families:
            try:
                points = points_of(_subtract_baseline(each, before), min(self._start, now), now)
            except Exception as failure:  # noqa: BLE001 - a collector can return anything
                report(f"metric {getattr(each, 'name', each)}", failure)
            else:
                found += [] if points is None else [points]
        return found

    # -- Forks ------------------------------------------------------------------------------------

    def before_fork(self) -> None:
        """Record the totals that a forked child will inherit, which only the parent exports."""
        # Only read metrics that store their own values, so that no application code runs here.
        own = [
            each
            for each in collectors()
            if _stores_values(each) and each._type in _CUMULATIVE_TYPES
        ]
        self._totals_at_fork = _values([family for each in own for family in each.collect()])

    def restart(self) -> None:
        """Reset the state in a forked child."""
        self._lock = threading.RLock()
        self._baseline.update(self._totals_at_fork)
        self._start = time.time_ns()


def _values(families: Iterable[Any]) -> _Values:
    return {
        _key(each): value
        for one in families
        if one.type in _CUMULATIVE_TYPES
        for each in one.samples
        if isfinite(value := value_of(each.value))
    }


def _key(sample: Any) -> object:
    return sample.name, repr(sorted(sample.labels.items()))


def _subtract_baseline(family: Any, before: Mapping[object, float]) -> Any:
    """Return a family with the baseline subtracted, except from series that were reset.

    A series was reset if one of its counts decreased. A sum can decrease at any time.
    """
    if family.type not in _CUMULATIVE_TYPES or not before:
        return family
    changes = [(each, value_of(each.value) - before.get(_key(each), 0)) for each in family.samples]
    reset_series = {
        series_of(family, each)
        for each, change in changes
        if change < 0 and each.name.removeprefix(family.name) in {"_total", "_on_record", "_bucket"}
    }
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


def _before_fork() -> None:
    for each in _active:
        each.before_fork()


if hasattr(os, "register_at_fork"):  # pragma: no branch - absent on Windows only
    os.register_at_fork(before=_before_fork)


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
_already_written: Final[dict[object, Sequence[float]]] = {}
"""The values that had already been written when the previous multiprocess bridge shut down."""


class _RegistryMirror:
    """Mirrors the metrics of the global registry into an aggregate."""

    def __init__(self, aggregate: Any) -> None:
        self._aggregate: Aggregate = aggregate
        self._gauges: dict[object, tuple[_SharedSeries, Mapping[str, Any]]] = {}
        _subscribe(self.take)

    def end(self) -> None:
        """Remember the values written so far, so that the next bridge only adds the increase."""
        for each in collectors():
            if _stores_values(each) and each._type != "gauge" and each._name in _series:
                _already_written.update(
                    ((each._name, one._labelvalues), _values_of_child(one))
                    for one in _children(each)
                )
        _series.clear()

    def take(self, metric: Any) -> None:
        """Start mirroring a metric, including its existing values."""
        children = _install_hooks(metric)
        if children is None:
            return
        bounds = tuple([each for each in getattr(metric, "_upper_bounds", ()) if each < inf])
        mode = getattr(metric, "_multiprocess_mode", "all").removeprefix("live")
        definition = definition_of(
            metric._name, metric._type, metric._documentation, bounds, _GAUGE_MODES.get(mode, mode)
        )
        if self.series(definition) is not None:
            for each in children:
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
                    self._add(series, metric)
                except Exception as failure:  # noqa: BLE001 - for example, changed buckets
                    report(f"metric {metric.name}", failure)
        for key in before.keys() - self._gauges.keys():
            ended, labels = before[key]
            ended.end(labels)

    def _add(self, series: _SharedSeries, metric: MetricPoints) -> None:
        for point in metric.points:
            labels = point.attributes
            if isinstance(point, HistogramPoint):
                series.add(labels, [*point.counts, point.sum, inf, -inf])
            elif isinstance(point, NumberPoint) and point.start_time is not None:
                series.add(labels, [point.value])
            elif isinstance(point, NumberPoint):
                series.set(labels, point.value)
                self._gauges[metric.name, frozenset(labels.items())] = series, labels


def _stores_values(collector: Any) -> bool:
    """Return whether a collector is a metric that stores values, rather than calling a function."""
    client: Any = sys.modules["prometheus_client.metrics"]
    if not isinstance(collector, client.MetricWrapperBase) or collector._type not in _HOOKS:
        return False
    return not any("_child_samples" in vars(each) for each in _children(collector))


def _children(metric: Any) -> list[Any]:
    """Return a metric's children, one per label combination, or the metric itself if unlabeled."""
    if metric._labelnames and not metric._labelvalues:
        return list(metric._metrics.copy().values())
    return [metric]


def _values_of_child(child: Any) -> Sequence[float]:
    """Return a child's values in the format of `_SharedSeries.add`."""
    if child._type == "counter":
        return [child._value.get()]
    counts = [child._on_record] if child._type == "summary" else child._buckets
    return [*[each.get() for each in counts], child._sum.get(), inf, -inf]


def _write_all(child: Any) -> None:
    """Write a child's values, minus what a previous bridge has already written."""
    if (series := _series.get(child._name)) is None:
        return
    if child._type == "gauge":
        series.begin(_labels(child), child._value.get())
        return
    numbers = _values_of_child(child)
    known = _already_written.pop((child._name, child._labelvalues), [0.0] * len(numbers))
    new = [a - b if isfinite(a) else a for a, b in zip(numbers, known, strict=True)]
    series.add(_labels(child), new)


def _labels(child: Any) -> dict[str, str]:
    return dict(zip(child._labelnames, child._labelvalues, strict=True))


# Each hook below calls a prometheus_client method, and then writes the change through.


def _on_init(child: Any, method: Any) -> None:
    method(child)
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
    for each in (metric, *children):  # `labels` creates future children with the metric's class
        each.__class__ = _write_through_class(type(each))
    return children


def _write_through_class(kind: Any) -> type:
    """Return the cached write-through subclass of a metric class."""
    if kind in _classes.values():
        return kind  # type: ignore[no-any-return] # a class
    if kind not in _classes:
        methods = {
            name: _hooked_method(getattr(kind, name), change)
            for name, change in _HOOKS[kind._type].items()
            if hasattr(kind, name)
        }
        _classes[kind] = type(kind.__name__, (kind,), {"__module__": kind.__module__, **methods})
    return _classes[kind]


def _hooked_method(method: Any, change: Any) -> Any:
    @wraps(method)
    def call_hook(self: Any, *args: Any, **options: Any) -> None:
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
        try:
            take(metric)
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

    @classmethod
    def find_spec(cls, name: str, _path: object = None, _target: object = None) -> Any:
        if name != "prometheus_client":
            return None
        sys.meta_path.remove(cls)
        spec = find_spec(name)
        if spec is not None and spec.loader is not None:
            execute = spec.loader.exec_module

            def execute_and_notify(module: Any) -> None:
                execute(module)
                cls.task()

            spec.loader.exec_module = execute_and_notify  # type: ignore[method-assign]  # of this loader
        return spec
