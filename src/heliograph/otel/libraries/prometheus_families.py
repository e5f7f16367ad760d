# SPDX-License-Identifier: Apache-2.0
"""The metrics of prometheus_client's global registry: read, written as text, and made points.

prometheus_client calls a metric with all its series a family. Its own encoder writes the text, so
`/metrics` has the names, types, labels and exemplars that a service had before it moved over.
"""

from __future__ import annotations

import logging
import os
import sys
import threading
from collections import deque
from functools import lru_cache
from importlib import import_module
from math import inf, isfinite, nan
from traceback import format_exception_only
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final

from heliograph.metrics.definitions import Definition, Scope
from heliograph.metrics.points import WORKER, Exemplar, HistogramPoint, MetricPoints, NumberPoint
from heliograph.metrics.series.values_without_events import VALUE, counted, scalars

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from heliograph.metrics.points import Point

_log: Final = logging.getLogger("heliograph.otel")
PROMETHEUS_CLIENT: Final = Scope("prometheus_client")
_OWN: Final = ("heliograph.", "opentelemetry.")
_PATIENCE: Final = 3.0
"""Seconds that a collector may take; our choice: Prometheus waits 10 seconds for a scrape."""
_SERIES: Final = 100_000
"""Most series of a metric that workers share. prometheus_client has no limit."""
_SHOWN: Final = {"counter": "_total", "info": "_info"}
"""What a sample's name has beyond that of its family."""


def registry() -> Any:
    """Return prometheus_client's global registry; None if the program has not imported it."""
    return getattr(sys.modules.get("prometheus_client"), "REGISTRY", None)


def collectors() -> list[Any]:
    """Return the collectors of the global registry, and of those that are registered there."""
    known = registry()
    # What exports OpenTelemetry's metrics to Prometheus would come round again.
    return [
        each
        for each in (() if known is None else _collectors_in(known))
        if not type(each).__module__.startswith(_OWN)
    ]


def _collectors_in(known: Any) -> Iterable[Any]:
    for each in list(known._collector_to_names):
        yield from _collectors_in(each) if is_registry(each) else (each,)


def is_registry(collector: object) -> bool:
    """Whether a collector is a registry of the program's own."""
    return hasattr(collector, "_collector_to_names")


# -- Reading ---------------------------------------------------------------------------------------


class CollectorReader:
    """Reads collectors, in a thread of its own: one that hangs or raises costs its metrics alone.

    What a slow collector says too late is part of the next reading.
    """

    def __init__(self) -> None:
        self._slow: dict[int, _Round] = {}

    def families(self, chosen: Iterable[Any]) -> list[Any]:
        """Return what the collectors say now."""
        found: list[Any] = []
        left_out = set(self._slow)
        for key, late in self._slow.copy().items():
            if not late.is_alive():
                found += late.found
                self._slow.pop(key, None)
        waiting = deque(each for each in chosen if id(each) not in left_out)
        while waiting:
            reading = _Round(waiting)
            found += reading.read()
            if reading.ended:
                self._slow[id(reading.collector)] = reading
        return found


class _Round(threading.Thread):
    """Reads one collector after the other, until one takes too long."""

    def __init__(self, waiting: deque[Any]) -> None:
        super().__init__(name="heliograph-prometheus-reader", daemon=True)
        self.found: list[Any] = []
        self.collector: Any = None
        self.ended: bool = False
        self._waiting = waiting
        self._read = 0

    def read(self) -> list[Any]:
        try:
            self.start()
        except RuntimeError:  # Python ends, and starts no thread any more
            self.run()
            return self.found
        before = -1
        while self.is_alive() and self._read != before:
            before = self._read
            self.join(_PATIENCE)
        self.ended = self.is_alive()
        if self.ended:
            report(_name(self.collector), f"it has not answered within {_PATIENCE:g} s")
        found, self.found = self.found, []
        return found

    def run(self) -> None:
        while self._waiting and not self.ended:
            self.collector = self._waiting.popleft()
            try:
                said = list(self.collector.collect())
                self.found.extend(said)
            except Exception as failure:  # noqa: BLE001 - the program's code
                report(_name(self.collector), failure)
            self._read += 1


def _name(collector: object) -> str:
    return f"{type(collector).__module__}.{type(collector).__qualname__}"


def report(name: str, problem: str | Exception) -> None:
    """Log why something of prometheus_client is left out."""
    if isinstance(problem, Exception):
        # `repr` would raise for an exception that holds an object whose `repr` raises.
        problem = "".join(format_exception_only(problem)).strip()
    _report_once(name, problem)


@lru_cache(maxsize=1024)  # so that the log has it once, and not with each scrape
def _report_once(name: str, problem: str) -> None:
    _log.warning("Metrics of prometheus_client's %s are left out: %s", name, problem)


# -- Text ------------------------------------------------------------------------------------------


def texts(families: Iterable[Any], *, openmetrics: bool) -> Iterable[str]:
    """Write each family as prometheus_client does."""
    form = "openmetrics.exposition" if openmetrics else "exposition"
    encode: Any = import_module(f"prometheus_client.{form}").generate_latest
    for family in families:
        try:
            text: str = encode(SimpleNamespace(collect=lambda one=family: [one])).decode()
            title = text.split(" ", 3)[2]
        except Exception as failure:  # noqa: BLE001 - a collector may say anything
            report(f"metric {getattr(family, 'name', family)}", failure)
        else:
            # With `_` for `:`, as prometheus_client 0.26 writes it in OpenMetrics to Prometheus 2,
            # a series would be called otherwise than in all other cases.
            text = text.replace("\n" + title.replace(":", "_"), f"\n{title}")
            yield text.removesuffix("# EOF\n")


def family_of(metric: MetricPoints, process_of: Callable[[Any], object]) -> Any:
    """Return the family of a metric that workers share.

    `process_of` returns the process that has a slot: prometheus_client tells gauges apart by it.
    """
    client: Any = import_module("prometheus_client")
    kind = {"sum": "counter", "last_value": "gauge"}.get(metric.instrument, metric.instrument)
    family = client.Metric(metric.name, metric.description, kind)
    by_process = kind == "gauge" and metric.definition.workers == "each"
    for point in metric.points:
        labels: dict[str, Any] = dict(point.attributes)
        if by_process:
            # A worker that can't use the folder has only its own.
            slot = labels.pop(WORKER, None)
            labels["pid"] = os.getpid() if slot is None else process_of(slot)
        labels = {name: str(value) for name, value in labels.items()}
        for name, more, value in _samples(metric, point):
            family.add_sample(f"{metric.name}{name}", {**labels, **more}, value)
    return family


def _samples(metric: MetricPoints, point: Any) -> Iterable[tuple[str, dict[str, str], float]]:
    if isinstance(point, NumberPoint):
        yield "_total" if metric.instrument == "sum" else "", {}, point.value
        return
    if metric.instrument == "histogram":
        go: Any = import_module("prometheus_client.utils").floatToGoString
        total = 0
        for bound, count in zip((*point.bounds, inf), point.counts, strict=True):
            total += count
            yield "_bucket", {"le": go(bound)}, total
    yield "_count", {}, point.count
    yield "_sum", {}, point.sum


# -- Points ----------------------------------------------------------------------------------------


def definition_of(
    name: str, kind: str, about: str, bounds: tuple[float, ...] = (), workers: Any = "each"
) -> Definition:
    """Return the definition of a counter, gauge, histogram or summary."""
    return Definition(
        name,
        {"counter": "sum", "histogram": "histogram", "summary": "summary"}.get(kind, "last_value"),  # type: ignore[arg-type] # the four instruments
        (),
        VALUE,
        unit="",  # names have it
        description=about,
        tagging=scalars,
        buckets=bounds,
        # Histograms of prometheus_client also take what is below 0.
        monotonic=kind == "counter",
        cardinality_limit=_SERIES,
        scope=PROMETHEUS_CLIENT,
        workers=workers,
    )


def points_of(family: Any, start: int, now: int) -> MetricPoints | None:
    """Return the points of a family; None for a kind that OTLP lacks, or if there are none."""
    points: list[Point]
    name: str = family.name
    bounds: tuple[float, ...] = ()
    if family.type in {"histogram", "summary"}:
        found = _distributions(family, start, now)
        points, bounds = [*found], found[0].bounds if found else ()
    elif family.type == "gaugehistogram":
        report(f"metric {name}", "OpenTelemetry has no gauge histograms")
        return None
    else:
        shown = name + _SHOWN.get(family.type, "")
        name = name if family.type == "counter" else shown
        points = [
            NumberPoint(dict(each.labels), start, now, value, _exemplars([each], now))
            for each in family.samples
            if each.name == shown and isfinite(value := value_of(each.value))
        ]
        if family.type != "counter":
            for point in points:
                point.start_time = None
    definition = definition_of(name, family.type, family.documentation, bounds)
    return MetricPoints(definition, "cumulative", tuple(points)) if points else None


def _distributions(family: Any, start: int, now: int) -> list[HistogramPoint]:
    series: dict[object, list[Any]] = {}
    for each in family.samples:
        if each.name == family.name:
            report(f"quantiles of {family.name}", "only counts and sums can be added up")
        else:
            labels = series_of(family, each)
            series.setdefault(labels, [dict(labels)]).append(each)
    found = []
    for labels, *samples in series.values():
        said = {each.name.removeprefix(family.name): value_of(each.value) for each in samples}
        buckets = [each for each in samples if each.name == f"{family.name}_bucket"]
        reached = sorted(
            [(float(each.labels["le"]), int(value_of(each.value))) for each in buckets]
        )
        totals = [total for _, total in reached] or [int(said.get("_count", 0))]
        counts = [total - before for total, before in zip(totals, [0, *totals], strict=False)]
        found.append(
            HistogramPoint(
                labels,
                start,
                now,
                totals[-1],
                said.get("_sum", 0.0),
                nan,  # prometheus_client does not keep the least and the greatest value
                nan,
                tuple([bound for bound, _ in reached if bound < inf]),
                tuple(counts),
                _exemplars(buckets, now),
            )
        )
    return found


def series_of(family: Any, sample: Any) -> tuple[tuple[str, Any], ...]:
    """Return the labels that a sample has in common with the other samples of its series."""
    bound = "le" if family.type == "histogram" else None
    return tuple(sorted([each for each in sample.labels.items() if each[0] != bound]))


def value_of(value: Any) -> float:
    """Return the value of a sample; prometheus_client also takes a number as text."""
    number = counted(float(value) if isinstance(value, str) else value)
    return nan if number is None else number


def _exemplars(samples: Iterable[Any], now: int) -> tuple[Exemplar, ...]:
    """Return the exemplars that name a span."""
    found = []
    for exemplar in [each.exemplar for each in samples if each.exemplar]:
        labels: Mapping[str, str] = exemplar.labels
        try:
            ids = [int(labels[name], 16) for name in ("trace_id", "span_id")]
        except (KeyError, ValueError):
            continue
        time = now if exemplar.timestamp is None else int(float(exemplar.timestamp) * 1e9)
        rest = {name: text for name, text in labels.items() if name not in {"trace_id", "span_id"}}
        found.append(Exemplar(exemplar.value, time, ids[0], ids[1], rest))
    return tuple(found)
