# SPDX-License-Identifier: Apache-2.0
"""Store prometheus_client's metrics in the multiprocess directory.

Built-in metrics write every change through immediately, so nothing is lost if a worker is killed.
The values of custom collectors are added before each report.
"""

from __future__ import annotations

import logging
import weakref
from collections.abc import Iterable, Mapping
from math import inf
from typing import Any, Final

from heliograph.metrics import Aggregate, Definition, MetricPoints
from heliograph.metrics._points import HistogramPoint, NumberPoint
from heliograph.metrics.errors import DefinitionError
from heliograph.otel._auto_instrumentation.prometheus.collectors import collectors, report
from heliograph.otel._auto_instrumentation.prometheus.families import definition_of
from heliograph.otel._auto_instrumentation.prometheus.internals import builtin_class, children_of
from heliograph.otel._auto_instrumentation.prometheus.ledger import Totals, ledger
from heliograph.otel._auto_instrumentation.prometheus.write_through import (
    SharedSeries,
    hooks,
    install_hooks,
    stores_values,
    write_all,
)
from heliograph.otel._process.grace_period import wait_until_unused

_log: Final = logging.getLogger("heliograph.otel")
_GAUGE_MODES: Final[Mapping[str, str]] = {
    "all": "each",
    "liveall": "each",
    "livesum": "sum",
    "livemax": "max",
    "livemin": "min",
    "mostrecent": "last",
    "livemostrecent": "live_last",
}
"""prometheus_client's multiprocess gauge modes that have another name in heliograph."""


class RegistryMirror:
    """Mirrors the metrics of the global registry into an aggregate."""

    def __init__(self, aggregate: Aggregate) -> None:
        self._aggregate: Aggregate = aggregate
        self._gauges: dict[object, tuple[SharedSeries, NumberPoint]] = {}
        self._mirrored: weakref.WeakSet[Any] = weakref.WeakSet()

    def end(self) -> None:
        """Stop writing through, and mark the values written so far as counted."""
        names = set(hooks.series)
        hooks.series.clear()
        for metric in filter(stores_values, collectors()):
            if metric._type != "gauge" and metric._name in names:
                ledger.baseline("shared").mark_counted(map(Totals.of, children_of(metric)))

    def move_to(self, aggregate: Aggregate) -> None:
        """Continue in another aggregate. Unlike a restart, this misses no concurrent change."""
        self._aggregate = aggregate
        self._gauges = {}
        replaced = list(hooks.series.values())
        for definition in [series.definition for series in replaced]:
            record = aggregate.recorder(definition, is_observed=True)
            hooks.series[definition.name] = SharedSeries(aggregate, definition, record)
        wait_until_unused(replaced)
        for metric in filter(stores_values, collectors()):
            if metric._type == "gauge":
                for child in children_of(metric):
                    write_all(child)

    def mirror(self, metric: Any) -> None:
        """Start mirroring a metric, including its existing values."""
        # A subclass of Gauge is polled, but its definition must still have the multiprocess mode.
        if not stores_values(metric) and not (builtin_class(metric) and metric._type == "gauge"):
            return
        if metric in self._mirrored:  # it has kept writing through while it was unregistered
            return
        bounds = metric._upper_bounds[:-1] if metric._type == "histogram" else ()
        mode = metric._multiprocess_mode if metric._type == "gauge" else "all"
        (family,) = metric.describe()
        definition = definition_of(family.name, family, tuple(bounds), _GAUGE_MODES.get(mode, mode))
        series = self.series(definition)
        if series is None:
            return
        stored = series.definition
        if (stored.instrument, stored.buckets) != (definition.instrument, definition.buckets):
            _log.warning(
                "prometheus_client's metric %s is not shared by workers, because an earlier metric "
                "with that name had another type or other buckets. Rename it.",
                definition.name,
            )
            return
        for child in install_hooks(metric) or ():
            write_all(child)
        self._mirrored.add(metric)

    def series(self, definition: Definition) -> SharedSeries | None:
        """Return a metric's storage, or None if its name differs from another only by case."""
        series = hooks.series.get(definition.name)
        if series is None:
            try:
                record = self._aggregate.recorder(definition, is_observed=True)
            except DefinitionError as failure:
                _log.warning("A metric of prometheus_client is not shared by workers: %s", failure)
                return None
            series = hooks.series[definition.name] = SharedSeries(
                self._aggregate, definition, record
            )
        return series

    def add(self, metrics: Iterable[MetricPoints]) -> None:
        """Add the counts of custom collectors, and set their gauges."""
        before, self._gauges = self._gauges, {}
        for metric in metrics:
            try:
                if (series := self.series(metric.definition)) is not None:
                    self._add(series, metric, before)
            except Exception as failure:  # noqa: BLE001 - for example, changed buckets
                report(f"metric {metric.name}", failure)
        for key in before.keys() - self._gauges.keys():
            ended, point = before[key]
            ended.end(point.attributes)

    def _add(
        self,
        series: SharedSeries,
        metric: MetricPoints,
        before: Mapping[object, tuple[SharedSeries, NumberPoint]],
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
                if series.definition.workers not in {"last", "live_last"}:
                    series.set(labels, point.value)
                elif key not in before:
                    series.begin(labels, point.value)
                elif before[key][1].value != point.value:  # keep another worker's newer value
                    series.set(labels, point.value)
