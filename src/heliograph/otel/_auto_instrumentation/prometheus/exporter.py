# SPDX-License-Identifier: Apache-2.0
"""Export prometheus_client's global registry, directly or through multiprocess metrics.

A single process simply reads the registry at collection time, so it doesn't matter what a metric
had recorded before the bridge started.
"""

from __future__ import annotations

import threading
from dataclasses import replace
from typing import Any

from heliograph.metrics import Aggregate, MetricPoints
from heliograph.metrics._points import NumberPoint, Temporality
from heliograph.otel._auto_instrumentation.prometheus.collectors import (
    CollectorReader,
    collectors,
    registry,
)
from heliograph.otel._auto_instrumentation.prometheus.internals import children_of, has_plain_totals
from heliograph.otel._auto_instrumentation.prometheus.ledger import FORK_FEATURE, Baseline, ledger
from heliograph.otel._auto_instrumentation.prometheus.mirror import RegistryMirror
from heliograph.otel._auto_instrumentation.prometheus.write_through import (
    hooks,
    install_hooks,
    stores_values,
    watch_registry,
)
from heliograph.otel._conversion.metrics import sampled_span
from heliograph.otel._process.hooks import guarded


class RegistryExporter:
    """Exports the global registry. Only one instance may be started at a time.

    Args:
        temporality: The temporality of the points that `collect` returns.
        aggregate: If it is shared between workers, the metrics are stored in it instead.
        exemplars: Whether values that aren't shared get the current sampled span as an exemplar.
    """

    def __init__(
        self, temporality: Temporality, aggregate: Aggregate | None, *, exemplars: bool
    ) -> None:
        self._temporality: Temporality = temporality
        self._exemplars: bool = exemplars
        self._reader: CollectorReader = CollectorReader()
        self._lock: threading.RLock = threading.RLock()
        self._mirror: RegistryMirror | None = None
        if aggregate is not None and aggregate.workers is not None:
            self._mirror = RegistryMirror(aggregate)

    def start(self) -> None:
        """Hook the registry's current and future metrics, if sharing or exemplars require it."""
        if self._mirror is not None:
            hooks.on_metric = self._mirror.mirror
        elif self._exemplars:
            hooks.sampled_span = sampled_span()
            hooks.on_metric = install_hooks
        else:
            return
        watch_registry(registry())

    def stop(self) -> None:
        """Disconnect from the hooks, so that another instance can take over."""
        hooks.sampled_span = None
        hooks.on_metric = None
        if self._mirror is not None:
            with guarded("Continuing prometheus_client's totals after reconfiguration"):
                self._mirror.end()

    def move_to(self, aggregate: Aggregate | None) -> bool:
        """Continue in another aggregate if both are shared, and return whether they are."""
        if self._mirror is None or aggregate is None or aggregate.workers is None:
            return False
        with guarded("Continuing prometheus_client's totals after reconfiguration"):
            self._mirror.move_to(aggregate)
        return True

    def observe(self) -> None:
        """Add the custom collectors' increase since the last call to the multiprocess metrics."""
        if self._mirror is not None:
            with self._lock:
                polled = [collector for collector in collectors() if not stores_values(collector)]
                families = self._reader.families(polled)
                self._mirror.add(ledger.baseline("shared").advance(families))

    def families(self) -> list[Any]:
        """Collect this process's metric families, unless they are stored in the aggregate."""
        return self._reader.families(collectors()) if self._mirror is None else []

    def snapshot(self) -> list[MetricPoints]:
        """Return this process's current totals, unless they are stored in the aggregate."""
        return Baseline(ledger.baseline("cumulative").since_ns).increase(self.families())

    def collect(self) -> list[MetricPoints]:
        """Return the next export's points, with cumulative or delta temporality."""
        if self._mirror is not None:
            return []
        with self._lock:
            baseline = ledger.baseline(self._temporality)
            if self._temporality == "delta":
                metrics = [_as_delta(metric) for metric in baseline.advance(self.families())]
            else:
                metrics = baseline.increase(self.families())
        return [metric for metric in metrics if metric.points]

    def record_inherited(self) -> None:
        """Copy the values that a forked child has inherited, which only the parent reports.

        This runs in the child, so it must not run application code or take prometheus_client's
        locks, which a thread of the parent may have held. Everything else is left to the first
        export, because most children exit or call `exec` before that.
        """
        totals = []
        gauges = []
        with guarded(FORK_FEATURE):
            for metric in collectors():
                if self._mirror is not None and stores_values(metric):
                    # The other write-through metrics only ever add their increments.
                    if metric._type == "gauge":
                        gauges += children_of(metric)
                elif has_plain_totals(metric):
                    totals += children_of(metric)
            ledger.inherit(totals, gauges)

    def restart(self) -> None:
        """Reset the state in a forked child."""
        self._lock = threading.RLock()
        self._reader = CollectorReader()
        ledger.restart()


def _as_delta(metric: MetricPoints) -> MetricPoints:
    """Mark a metric as having delta temporality, and drop the series that did not change."""
    if metric.instrument == "last_value":
        return metric
    points = tuple([point for point in metric.points if _has_changed(point)])
    return replace(metric, temporality="delta", points=points)


def _has_changed(point: Any) -> bool:
    return bool(point.value if isinstance(point, NumberPoint) else point.count)
