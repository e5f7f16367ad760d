# SPDX-License-Identifier: Apache-2.0
"""Intercept the changes to prometheus_client's metrics, to share them or to add exemplars.

Each metric's class is replaced with a subclass whose methods also write to `hooks.series`. The
application's subclasses of metrics are left alone and polled like custom collectors, because their
methods may record anything.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass, field
from functools import wraps
from math import inf, isfinite
from operator import attrgetter
from typing import Any, Final

from heliograph.metrics import Aggregate, Definition
from heliograph.metrics._series.values_without_events import Record
from heliograph.otel._auto_instrumentation.prometheus.collectors import is_registry, report
from heliograph.otel._auto_instrumentation.prometheus.internals import (
    builtin_class,
    check_values,
    children_of,
    labels_of,
)
from heliograph.otel._auto_instrumentation.prometheus.ledger import Totals, ledger
from heliograph.otel._process.hooks import guarded, hook


class SharedSeries:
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


@dataclass(slots=True)
class _HookState:
    """The state of the hooks, which stay installed while bridges come and go."""

    series: dict[str, SharedSeries] = field(default_factory=dict)
    """The current multiprocess metrics, by name."""
    sampled_span: Callable[[], tuple[int, int] | None] | None = None
    """Returns the IDs of the current sampled span. None unless exemplars are enabled."""
    on_metric: Callable[[Any], object] | None = None
    """Receives every metric that is registered."""
    subclasses: dict[type, type] = field(default_factory=dict)
    """The write-through subclass of each prometheus_client class."""
    unsupported: set[type | None] = field(default_factory=set)
    """The metric classes whose private attributes have changed, which are polled instead."""
    patched_registries: weakref.WeakSet[Any] = field(default_factory=weakref.WeakSet)


hooks: Final = _HookState()


def stores_values(collector: Any) -> bool:
    """Return whether a collector is a built-in metric that doesn't use `set_function`."""
    kind = builtin_class(collector)
    if (
        kind is None
        or kind in hooks.unsupported
        or type(collector) not in {kind, hooks.subclasses.get(kind)}
    ):
        return False
    stores = False
    with using_internals(collector):
        stores = not any("_child_samples" in vars(child) for child in children_of(collector))
    return stores  # noqa: RET504 - the block's exceptions are suppressed


@contextmanager
def using_internals(metric: Any) -> Generator[None]:
    """Stop hooking a metric's class if a private attribute that the block uses is missing."""
    with guarded("Recording prometheus_client's exemplars and multiprocess metrics immediately"):
        try:
            yield
        except AttributeError:
            hooks.unsupported.add(builtin_class(metric))
            raise


def write_all(child: Any) -> None:
    """Write a child's values, minus what has already been counted."""
    if (series := hooks.series.get(child._name)) is None:
        return
    if child._type == "gauge":
        series.begin(labels_of(child), ledger.gauge_value(child))
        return
    numbers = ledger.baseline("shared").uncounted(Totals.of(child))
    series.add(labels_of(child), numbers if child._type == "counter" else [*numbers, inf, -inf])


# -- Hooks, which call a prometheus_client method and then write the change through ----------------


def _on_init(child: Any, method: Any) -> None:
    method(child)
    with using_internals(child):
        check_values(child)
        write_all(child)


def _on_record(child: Any, method: Any, amount: float = 1, exemplar: Any = None) -> None:
    if exemplar is None and hooks.sampled_span is not None and child._type != "summary":
        exemplar = _current_exemplar()
    if exemplar is None:
        method(child, amount)
    else:
        method(child, amount, exemplar)
    if (series := hooks.series.get(child._name)) is not None:
        series.record(amount, labels_of(child))


def _current_exemplar() -> dict[str, str] | None:
    """Return exemplar labels for the current span, or None if it is not sampled."""
    sampled_span = hooks.sampled_span  # another thread may be shutting down the bridge
    if sampled_span is None or (ids := sampled_span()) is None:
        return None
    trace_id, span_id = ids
    return {"trace_id": f"{trace_id:032x}", "span_id": f"{span_id:016x}"}


def _on_change(child: Any, method: Any, *args: Any, **options: Any) -> None:
    series = hooks.series.get(child._name)
    # Without the lock, a thread could overwrite a newer value from another thread.
    with nullcontext() if series is None else series.lock:
        method(child, *args, **options)
        if method.__name__ == "set":
            ledger.forget_inherited(child)
        if series is not None:
            series.set(labels_of(child), ledger.gauge_value(child))


def _on_set_function(child: Any, method: Any, function: Any) -> None:
    method(child, function)
    # The function is evaluated along with the custom collectors. Until then, there is no value.
    if (series := hooks.series.get(child._name)) is not None:
        series.end(labels_of(child))


def _on_remove(metric: Any, method: Any, *args: Any, **options: Any) -> None:
    if (series := hooks.series.get(metric._name)) is None:
        method(metric, *args, **options)
        return
    before = children_of(metric)
    method(metric, *args, **options)
    with series.lock:
        # By labels, because another thread may have created the series again.
        remaining = {child._labelvalues for child in children_of(metric)}
        for child in before:
            if child._labelvalues not in remaining:
                series.end(labels_of(child))


_HOOKS: Final[Mapping[str, Mapping[str, Any]]] = {
    # `reset` has no hook, because Prometheus takes the rest of a lowered total for an increase.
    "counter": {"_metric_init": _on_init, "inc": _on_record},
    "gauge": {
        "_metric_init": _on_init,
        "inc": _on_change,
        "dec": _on_change,
        "set": _on_change,
        "set_function": _on_set_function,
        # A total can't be removed, because it includes the counts of other workers.
        "remove": _on_remove,
        "remove_by_labels": _on_remove,
        "clear": _on_remove,
    },
    "histogram": {"_metric_init": _on_init, "observe": _on_record},
    "summary": {"_metric_init": _on_init, "observe": _on_record},
}


def install_hooks(metric: Any) -> Sequence[Any] | None:
    """Install the hooks on a metric and return its children, or None if it is unsupported."""
    if not stores_values(metric):
        return None
    children = children_of(metric)
    # Read every private attribute that the hooks use, so that a missing one raises here instead.
    attrgetter("_name", "_labelnames", "_labelvalues", "_metric_init")(metric)
    if children:
        check_values(children[0])
    for instance in (metric, *children):  # `labels` creates future children with the metric's class
        instance.__class__ = _write_through_class(type(instance))
    return children


def _write_through_class(kind: Any) -> type:
    """Return the cached write-through subclass of a metric class."""
    if kind in hooks.subclasses.values():
        return kind  # type: ignore[no-any-return] # a class
    if kind not in hooks.subclasses:
        methods = {
            name: _hooked_method(kind, getattr(kind, name), handler)
            for name, handler in _HOOKS[kind._type].items()
            if hasattr(kind, name)
        }
        hooks.subclasses[kind] = type(
            kind.__name__, (kind,), {"__module__": kind.__module__, **methods}
        )
    return hooks.subclasses[kind]


def _hooked_method(kind: type, method: Any, handler: Any) -> Any:
    @wraps(method)
    def call_hook(self: Any, *args: Any, **options: Any) -> None:
        if kind in hooks.unsupported:
            method(self, *args, **options)
        else:
            handler(self, method, *args, **options)

    return call_hook


# -- Metrics that are registered later -------------------------------------------------------------


@hook("prometheus_client")
def watch_registry(registry: Any) -> None:
    """Call `hooks.on_metric` for every current and future metric of a registry."""
    for collector in list(registry._collector_to_names):
        _on_registered(collector)
    if registry in hooks.patched_registries:
        return
    hooks.patched_registries.add(registry)
    register = registry.register

    @wraps(register)
    def register_and_notify(collector: Any) -> None:
        register(collector)
        _on_registered(collector)

    registry.register = register_and_notify


def _on_registered(collector: Any) -> None:
    if is_registry(collector):
        watch_registry(collector)
    elif (on_metric := hooks.on_metric) is not None:
        with using_internals(collector):
            try:
                on_metric(collector)
            except AttributeError:
                raise
            except Exception as failure:  # noqa: BLE001 - must not break registration or startup
                report(f"metric {collector!r}", failure)
