# SPDX-License-Identifier: Apache-2.0
"""Export the metrics that an application records with prometheus_client.

Many applications don't use that library, so this module only waits for it to be imported. It then
loads the `prometheus` package, which does the work.
"""

from __future__ import annotations

import os
import sys
import threading
from collections.abc import Callable, Iterable
from functools import cache
from typing import Any, ClassVar, Final

from heliograph._util.import_hooks import ImportHook
from heliograph._util.preloading import preload
from heliograph.metrics import Aggregate, MetricPoints
from heliograph.metrics._points import Temporality, omit_on_error
from heliograph.otel._auto_instrumentation.prometheus.scope import PROMETHEUS_CLIENT
from heliograph.otel._process.hooks import guarded, is_enabled
lazy from heliograph.otel._auto_instrumentation.prometheus.exporter import RegistryExporter
lazy from heliograph.otel._auto_instrumentation.prometheus.families import family_of, texts


class PrometheusMetrics:
    """Exports prometheus_client's global registry on behalf of a bridge, once it is imported."""

    active: ClassVar[PrometheusMetrics | None] = None
    """The instance that currently exports the registry."""

    def __init__(self, temporality: Temporality, *, exemplars: bool = True) -> None:
        self._temporality: Temporality = temporality
        self._exemplars: bool = exemplars
        self._aggregate: Aggregate | None = None
        self._exporter: RegistryExporter | None = None
        self._lock: threading.RLock = threading.RLock()

    def begin(self, aggregate: Aggregate | None) -> None:
        """Start exporting, unless another bridge already does.

        If the aggregate is shared between workers, the metrics are stored in it. Otherwise, values
        get the current sampled span as an exemplar.
        """
        if PrometheusMetrics.active is not None or not is_enabled("prometheus_client"):
            return
        self._aggregate = aggregate
        PrometheusMetrics.active = self
        _register_fork_hook()
        if self.exporter() is None:
            _import_hook.install()

    def end(self) -> None:
        """Stop exporting, so that another bridge can take over."""
        if PrometheusMetrics.active is not self:
            return
        with self._lock:
            if self._exporter is not None:
                self._exporter.stop()
            PrometheusMetrics.active = None
            self._exporter = None
            self._aggregate = None
        _import_hook.uninstall()

    def hand_over(self, successor: PrometheusMetrics, aggregate: Aggregate | None) -> None:
        """Pass the running exporter to `successor`, if both store multiprocess metrics."""
        with self._lock:
            exporter = self._exporter
            if exporter and is_enabled("prometheus_client") and exporter.move_to(aggregate):
                successor._exporter = exporter
                self._exporter = None
                PrometheusMetrics.active = successor

    def exporter(self) -> RegistryExporter | None:
        """Return the exporter, or None unless this is active and prometheus_client is imported.

        Every read goes through this method, because another finder may preempt the import hook.
        """
        if PrometheusMetrics.active is not self:
            return None
        if self._exporter is None and hasattr(sys.modules.get("prometheus_client"), "REGISTRY"):
            with guarded("Exporting prometheus_client's metrics"):
                self._start_exporter()
        return self._exporter

    def _start_exporter(self) -> None:
        preload(family_of)  # for scrapes
        with self._lock:
            if self._exporter is None and PrometheusMetrics.active is self:
                self._exporter = RegistryExporter(
                    self._temporality, self._aggregate, exemplars=self._exemplars
                )
                self._exporter.start()

    def observe(self) -> None:
        """Add the custom collectors' increase since the last call to the multiprocess metrics."""
        if (exporter := self.exporter()) is not None:
            exporter.observe()

    def collect(self) -> list[MetricPoints]:
        """Return the next export's points, with cumulative or delta temporality."""
        exporter = self.exporter()
        return [] if exporter is None else exporter.collect()

    def after_fork(self) -> None:  # pragma: no cover - a child reports no coverage
        """Record the values that a forked child has inherited, before it can change them."""
        self._lock = threading.RLock()
        if self._exporter is not None:
            self._exporter.record_inherited()

    def restart(self) -> None:
        """Reset the state in a forked child."""
        self._lock = threading.RLock()
        if self._exporter is not None:
            self._exporter.restart()


def _active_exporter() -> RegistryExporter | None:
    active = PrometheusMetrics.active
    return None if active is None else active.exporter()


def prometheus_client_points() -> Iterable[MetricPoints]:
    """Return the current prometheus_client totals, except those aggregated across workers."""
    exporter = _active_exporter()
    return [] if exporter is None else exporter.snapshot()


def prometheus_client_texts(
    points: Iterable[MetricPoints], process_of: Callable[[Any], object], *, openmetrics: bool
) -> tuple[list[MetricPoints], list[str]]:
    """Return the points that are not from prometheus_client, and prometheus_client's text output.

    `points` only includes prometheus_client metrics in multiprocess mode. `process_of` is passed to
    `family_of`.
    """
    other_metrics = [metric for metric in points if metric.scope != PROMETHEUS_CLIENT]
    shared_metrics = [metric for metric in points if metric.scope == PROMETHEUS_CLIENT]
    exporter = _active_exporter()
    if exporter is None and not shared_metrics:
        return other_metrics, []

    families = []
    for metric in shared_metrics:
        with omit_on_error(metric.name):
            families.append(family_of(metric, process_of))
    if not families and exporter is not None:
        families = exporter.families()
    return other_metrics, list(texts(families, openmetrics=openmetrics)) if families else []


def _after_fork() -> None:  # pragma: no cover - a child reports no coverage
    if PrometheusMetrics.active is not None:
        PrometheusMetrics.active.after_fork()


@cache
def _register_fork_hook() -> None:
    if hasattr(os, "register_at_fork"):  # pragma: no branch - absent on Windows only
        os.register_at_fork(after_in_child=_after_fork)


def _start_after_import(_module: object) -> None:
    _import_hook.uninstall()
    _active_exporter()


_import_hook: Final = ImportHook({"prometheus_client": _start_after_import})
