# SPDX-License-Identifier: Apache-2.0
"""Export what a program counts with prometheus_client.

A process alone reads the global registry whenever its numbers are wanted. It need not know when
prometheus_client was imported, nor what a metric had before.

Workers that share their metrics keep them in the shared folder, as each changes, so nothing is lost
when a worker is killed. The metrics of the registry get a class for that, whose methods also write
there. What other collectors say is added to it before each report.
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
    """What was read: the value of each sample of a metric that adds up."""

_log: Final = logging.getLogger("heliograph.otel")
_TOTALS: Final = frozenset({"counter", "histogram", "summary"})
_NOTHING: Final[Mapping[object, float]] = MappingProxyType({})
_MOST_ABSENT: Final = 100_000
"""Of so many samples that are no longer there, the exported total is kept."""
_MODES: Final[Mapping[str, str]] = {"all": "each", "mostrecent": "last"}
"""Modes of gauges that are called otherwise in heliograph."""


class PrometheusMetrics:
    """What a bridge exports of the global registry."""

    def __init__(self, temporality: Temporality, *, exemplars: bool = True) -> None:
        self._temporality: Temporality = temporality
        self._exemplars = exemplars
        self._reader = CollectorReader()
        self._shared: _Shared | None = None
        self._lock = threading.RLock()
        self._before: _Values = {}
        """What is exported already, or by the process that has forked this one."""
        self._noted: _Values = {}
        self._start = time.time_ns()

    def begin(self, aggregate: Aggregate | None) -> None:
        """Export them from now on, unless another bridge does.

        If workers share the folder of the aggregate, the metrics are kept there. Otherwise values
        name the sampled span that they are of.
        """
        if _present:
            return
        _present.append(self)
        if aggregate is not None and aggregate.workers is not None:
            self._shared = _Shared(aggregate)
        elif self._exemplars:
            _sampled.append(sampled_span())
            _follow(_written)

    def end(self) -> None:
        """Let another bridge export them."""
        if self in _present:
            _present.remove(self)
            _sampled.clear()
            _followers.clear()
            if self._shared is not None:
                self._shared.end()
                self._shared = None

    @property
    def _is_alone(self) -> bool:
        """Whether this bridge exports them, and not by the folder of all workers."""
        return self in _present and self._shared is None

    def observe(self) -> None:
        """Add to the shared metrics what collectors have counted since the last time."""
        if self._shared is not None:
            with self._lock:
                families = self._reader.families(
                    [each for each in collectors() if not _writes(each)]
                )
                self._shared.add(self._since_before(families, keep=True))

    def families(self) -> list[Any]:
        """Return the metrics of this process as they are."""
        return self._reader.families(collectors())

    def look(self) -> list[MetricPoints]:
        """Return the present totals of this process, unless they are in the aggregate."""
        return self._points(self.families()) if self._is_alone else []

    def collect(self) -> list[MetricPoints]:
        """Return what to export next: totals, or what was added since the last time."""
        if not self._is_alone:
            return []
        with self._lock:
            delta = self._temporality == "delta"
            found = self._since_before(self.families(), keep=delta)
        found = [_as_delta(each) for each in found] if delta else found
        return [each for each in found if each.points]

    def _since_before(self, families: Sequence[Any], *, keep: bool) -> list[MetricPoints]:
        """Return points without what was exported before; with `keep`, all of it is from now on."""
        points = self._points(families, self._before)
        if keep:
            present: _Values = {}
            for each in families:
                with suppress(Exception):  # `_points` has logged why it cannot be read
                    present.update(_values([each]))
            # A collector that is slow this time says it the next time.
            absent = [item for item in self._before.items() if item[0] not in present]
            self._before = dict(absent[-_MOST_ABSENT:]) | present
            self._start = time.time_ns()
        return points

    def _points(
        self, families: Iterable[Any], before: Mapping[object, float] = _NOTHING
    ) -> list[MetricPoints]:
        now = time.time_ns()
        found = []
        for each in families:
            try:
                points = points_of(_less(each, before), min(self._start, now), now)
            except Exception as failure:  # noqa: BLE001 - a collector may say anything
                report(f"metric {getattr(each, 'name', each)}", failure)
            else:
                found += [] if points is None else [points]
        return found

    # -- Forks ------------------------------------------------------------------------------------

    def note(self) -> None:
        """Note what a child that is about to be forked inherits: the parent exports it."""
        # Metrics that count by themselves: no function of the program is called here.
        own = [each for each in collectors() if _writes(each) and each._type in _TOTALS]
        self._noted = _values([family for each in own for family in each.collect()])

    def restart(self) -> None:
        """Begin anew in the child of a fork."""
        self._lock = threading.RLock()
        self._before.update(self._noted)
        self._start = time.time_ns()


def _values(families: Iterable[Any]) -> _Values:
    return {
        _key(each): value
        for one in families
        if one.type in _TOTALS
        for each in one.samples
        if isfinite(value := value_of(each.value))
    }


def _key(sample: Any) -> object:
    return sample.name, repr(sorted(sample.labels.items()))


def _less(family: Any, before: Mapping[object, float]) -> Any:
    """Return a family without the values of before.

    A series has begun anew if one of its counts has fallen. Its sum may fall at any time.
    """
    if family.type not in _TOTALS or not before:
        return family
    changes = [(each, value_of(each.value) - before.get(_key(each), 0)) for each in family.samples]
    anew = {
        series_of(family, each)
        for each, change in changes
        if change < 0 and each.name.removeprefix(family.name) in {"_total", "_count", "_bucket"}
    }
    found = copy(family)
    found.samples = [
        each if anew and series_of(family, each) in anew else each._replace(value=change)
        for each, change in changes
    ]
    return found


def _as_delta(metric: MetricPoints) -> MetricPoints:
    """Return a metric whose points are differences, without those of series that stood still."""
    if metric.instrument == "last_value":
        return metric
    points = tuple([each for each in metric.points if _is_more(each)])
    return replace(metric, temporality="delta", points=points)


def _is_more(point: Any) -> bool:
    return bool(point.value if isinstance(point, NumberPoint) else point.count)


_present: Final[list[PrometheusMetrics]] = []
"""What exports them now, if anything does."""


def program_points() -> Iterable[MetricPoints]:
    """The present totals of this process, unless workers share them."""
    return [metric for each in list(_present) for metric in each.look()]


def program_texts(
    points: Iterable[MetricPoints], process_of: Callable[[Any], object], *, openmetrics: bool
) -> tuple[list[MetricPoints], list[str]]:
    """Return points without those of prometheus_client, and the text of what that has counted.

    Only processes that share their metrics have such points. `process_of` is for `family_of`.
    """
    others = [each for each in points if each.scope != PROMETHEUS_CLIENT]
    found = [family_of(each, process_of) for each in points if each.scope == PROMETHEUS_CLIENT] or [
        family for each in list(_present) if each._is_alone for family in each.families()
    ]
    return others, list(texts(found, openmetrics=openmetrics)) if found else []


def _note() -> None:
    for each in _present:
        each.note()


if hasattr(os, "register_at_fork"):  # pragma: no branch - absent on Windows only
    os.register_at_fork(before=_note)


# -- Workers that share their metrics --------------------------------------------------------------


class _SharedSeries:
    """A metric in the shared folder."""

    def __init__(self, aggregate: Aggregate, definition: Definition, record: Record) -> None:
        self.definition: Definition = definition
        self.record: Record = record
        self._aggregate = aggregate
        self.lock: Any = aggregate.lock_of(definition)

    def add(self, labels: Mapping[str, Any], numbers: Sequence[float]) -> None:
        """Add a count, or the buckets, sum, least and greatest value of a distribution."""
        self._aggregate.add(self.definition, labels, numbers)

    def set(self, labels: Mapping[str, Any], value: float) -> None:
        """Let a gauge have a value; what is no finite number is none."""
        if isfinite(value):
            self.record(value, labels)
        else:
            self.end(labels)

    def begin(self, labels: Mapping[str, Any], value: float) -> None:
        """Let a new gauge have its value; 0 may be what nothing has set, so any other is newer."""
        if value:
            self.set(labels, value)
        else:
            self._aggregate.begin_value(self.definition, labels, value)

    def end(self, labels: Mapping[str, Any]) -> None:
        self._aggregate.end(self.definition, labels)


_series: Final[dict[str, _SharedSeries]] = {}
"""The metrics that workers share now, by name."""
_given: Final[dict[object, Sequence[float]]] = {}
"""What the metrics had when the last bridge that shared them ended."""


class _Shared:
    """Keeps the metrics of the global registry in an aggregate."""

    def __init__(self, aggregate: Any) -> None:
        self._aggregate: Aggregate = aggregate
        self._gauges: dict[object, tuple[_SharedSeries, Mapping[str, Any]]] = {}
        _follow(self.take)

    def end(self) -> None:
        """Note what is shared, so that the next bridge adds only what comes after."""
        for each in collectors():
            if _writes(each) and each._type != "gauge" and each._name in _series:
                _given.update(
                    ((each._name, one._labelvalues), _counted(one)) for one in _parts(each)
                )
        _series.clear()

    def take(self, metric: Any) -> None:
        """Keep a metric of the registry here from now on, with all that it has."""
        parts = _written(metric)
        if parts is None:
            return
        bounds = tuple([each for each in getattr(metric, "_upper_bounds", ()) if each < inf])
        mode = getattr(metric, "_multiprocess_mode", "all").removeprefix("live")
        definition = definition_of(
            metric._name, metric._type, metric._documentation, bounds, _MODES.get(mode, mode)
        )
        if self.series(definition) is not None:
            for each in parts:
                _write_all(each)

    def series(self, definition: Definition) -> _SharedSeries | None:
        """Return where a metric is kept; None if two differ by the case of letters alone."""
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
        """Add what other collectors have counted, and let their gauges be as they say."""
        before, self._gauges = self._gauges, {}
        for metric in metrics:
            series = self.series(metric.definition)
            if series is not None:
                try:
                    self._add(series, metric)
                except Exception as failure:  # noqa: BLE001 - such as buckets that have changed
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


def _writes(collector: Any) -> bool:
    """Whether a collector is a metric that changes by its methods, and not by a function."""
    client: Any = sys.modules["prometheus_client.metrics"]
    if not isinstance(collector, client.MetricWrapperBase) or collector._type not in _CHANGES:
        return False
    return not any("_child_samples" in vars(each) for each in _parts(collector))


def _parts(metric: Any) -> list[Any]:
    """Return what has the values of a metric: itself, or one for each combination of labels."""
    if metric._labelnames and not metric._labelvalues:
        return list(metric._metrics.copy().values())
    return [metric]


def _counted(part: Any) -> Sequence[float]:
    """Return what a part of a metric has, as `_SharedSeries.add` takes it."""
    if part._type == "counter":
        return [part._value.get()]
    counts = [part._count] if part._type == "summary" else part._buckets
    return [*[each.get() for each in counts], part._sum.get(), inf, -inf]


def _write_all(part: Any) -> None:
    """Write what a part of a metric has, but for what a bridge before this one has written."""
    if (series := _series.get(part._name)) is None:
        return
    if part._type == "gauge":
        series.begin(_labels(part), part._value.get())
        return
    numbers = _counted(part)
    known = _given.pop((part._name, part._labelvalues), [0.0] * len(numbers))
    new = [a - b if isfinite(a) else a for a, b in zip(numbers, known, strict=True)]
    series.add(_labels(part), new)


def _labels(part: Any) -> dict[str, str]:
    return dict(zip(part._labelnames, part._labelvalues, strict=True))


# Each of these calls a method of prometheus_client, then writes what has changed.


def _begin(part: Any, method: Any) -> None:
    method(part)
    _write_all(part)


def _count(part: Any, method: Any, amount: float = 1, exemplar: Any = None) -> None:
    if exemplar is None and _sampled and part._type != "summary":
        exemplar = _span()
    if exemplar is None:
        method(part, amount)
    else:
        method(part, amount, exemplar)
    if (series := _series.get(part._name)) is not None:
        series.record(amount, _labels(part))


def _span() -> dict[str, str] | None:
    """Return the exemplar of a value that is counted now: the current span, if it is sampled."""
    for sampled in _sampled:
        if (ids := sampled()) is not None:
            return {"trace_id": f"{ids[0]:032x}", "span_id": f"{ids[1]:016x}"}
    return None


def _reset(part: Any, method: Any) -> None:
    before = part._value.get()
    method(part)
    if (series := _series.get(part._name)) is not None:
        series.add(_labels(part), [-before])


def _set(part: Any, method: Any, *args: Any, **options: Any) -> None:
    series = _series.get(part._name)
    # Else a thread could write its value after another thread has written a later one.
    with nullcontext() if series is None else series.lock:
        method(part, *args, **options)
        if series is not None:
            series.set(_labels(part), part._value.get())


def _ask(part: Any, method: Any, function: Any) -> None:
    method(part, function)
    # A function's value is read with the collectors. Until then, there is none.
    if (series := _series.get(part._name)) is not None:
        series.end(_labels(part))


_CHANGES: Final[Mapping[str, Mapping[str, Any]]] = {
    "counter": {"_metric_init": _begin, "inc": _count, "reset": _reset},
    "gauge": {"_metric_init": _begin, "inc": _set, "dec": _set, "set": _set, "set_function": _ask},
    "histogram": {"_metric_init": _begin, "observe": _count},
    "summary": {"_metric_init": _begin, "observe": _count},
}
_classes: Final[dict[type, type]] = {}
"""The classes that write to the shared folder, by those of prometheus_client."""


def _written(metric: Any) -> Sequence[Any] | None:
    """Let a metric call the functions above; return its parts, or None if it is of another kind."""
    if not _writes(metric):
        return None
    parts = _parts(metric)
    for each in (metric, *parts):  # `labels` makes further parts of the same class
        each.__class__ = _writing(type(each))
    return parts


def _writing(kind: Any) -> type:
    """Return the class that a metric of this one becomes; it is made of each class once."""
    if kind in _classes.values():
        return kind  # type: ignore[no-any-return] # a class
    if kind not in _classes:
        methods = {
            name: _changed(getattr(kind, name), change)
            for name, change in _CHANGES[kind._type].items()
            if hasattr(kind, name)
        }
        _classes[kind] = type(kind.__name__, (kind,), {"__module__": kind.__module__, **methods})
    return _classes[kind]


def _changed(method: Any, change: Any) -> Any:
    @wraps(method)
    def change_too(self: Any, *args: Any, **options: Any) -> None:
        change(self, method, *args, **options)

    return change_too


# -- Metrics that come later -----------------------------------------------------------------------

_followers: Final[list[Callable[[Any], object]]] = []
"""What gets each metric of the global registry, now and later."""
_sampled: Final[list[Callable[[], tuple[int, int] | None]]] = []
"""What returns the current sampled span, if values name it."""
_followed: Final[weakref.WeakSet[Any]] = weakref.WeakSet()


def _follow(take: Callable[[Any], object]) -> None:
    """Hand over each metric of the registry, and each that it gets from now on."""
    _followers[:] = [take]
    _when_imported(_hand_over)


def _hand_over(known: Any = None) -> None:
    known = known or registry()
    for each in list(known._collector_to_names):
        _take(each)
    if known in _followed:
        return
    _followed.add(known)
    register = known.register

    @wraps(register)
    def register_too(collector: Any) -> None:
        register(collector)
        _take(collector)

    known.register = register_too


def _take(metric: Any) -> None:
    if is_registry(metric):
        _hand_over(metric)
        return
    for take in _followers:
        try:
            take(metric)
        except Exception as failure:  # noqa: BLE001 - the program is making a metric, or starts
            report(f"metric {metric!r}", failure)


def _when_imported(task: Callable[[], None]) -> None:
    """Call a task as soon as the program has imported prometheus_client, maybe at once."""
    _Import.task = staticmethod(task)
    if registry() is not None:
        task()
    elif _Import not in sys.meta_path:
        sys.meta_path.insert(0, _Import)


class _Import:
    """Waits for the import, as one of the finders of modules."""

    task: Callable[[], None]

    @classmethod
    def find_spec(cls, name: str, _path: object = None, _target: object = None) -> Any:
        if name != "prometheus_client":
            return None
        sys.meta_path.remove(cls)
        spec = find_spec(name)
        if spec is not None and spec.loader is not None:
            execute = spec.loader.exec_module

            def execute_too(module: Any) -> None:
                execute(module)
                cls.task()

            spec.loader.exec_module = execute_too  # type: ignore[method-assign]  # of this loader
        return spec
