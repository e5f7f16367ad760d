# SPDX-License-Identifier: Apache-2.0
"""Read prometheus_client's global registry, and convert its metric families to text or points.

A metric family is a metric with all its series. The text is produced by prometheus_client's own
encoder, so `/metrics` keeps the names, types, labels and exemplars that a service had before.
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

from heliograph.catalog.prometheus_names import metric_name
from heliograph.metrics.definitions import Definition, Scope
from heliograph.metrics.points import WORKER, Exemplar, HistogramPoint, MetricPoints, NumberPoint
from heliograph.metrics.series.values_without_events import VALUE, as_number, scalars
from heliograph.otel.process.hooks import guarded

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from heliograph.metrics.points import Point

_log: Final = logging.getLogger("heliograph.otel")
PROMETHEUS_CLIENT: Final = Scope("prometheus_client")
_EXCLUDED_MODULE_PREFIXES: Final = ("heliograph.", "opentelemetry.")
_COLLECT_TIMEOUT_S: Final = 3.0
"""The time limit per collector. Prometheus's default scrape timeout is 10 seconds."""
_MAX_SERIES: Final = 100_000
"""The cardinality limit for multiprocess metrics. prometheus_client itself has none."""
_SAMPLE_SUFFIXES: Final = {"counter": "_total", "info": "_info"}
"""The suffix that a sample's name adds to the family name, by metric type."""
_UCUM_UNITS: Final = (
    {"ratio": "1"}
    | {
        metric_name("", unit, "histogram"): unit
        for units in (
            "d h min s ms us ns",
            "By KiBy MiBy GiBy TiBy MBy GBy TBy",
            "m V A J W g Cel Hz %",
        )
        for unit in units.split()
    }
    | {"kilobytes": "kBy"}
)
"""The OTLP unit for each Prometheus unit. Other units are exported unchanged."""


def registry() -> Any:
    """Return prometheus_client's global registry, or None if the library is not imported."""
    return getattr(sys.modules.get("prometheus_client"), "REGISTRY", None)


def collectors() -> list[Any]:
    """Return the collectors of the global registry, including those of nested registries."""
    known = registry()
    found = []
    with guarded("Exporting prometheus_client's metrics"):
        # Skip collectors that expose our own or OpenTelemetry's metrics, which would create a loop.
        found += [
            each
            for each in (() if known is None else _collectors_in(known))
            if not type(each).__module__.startswith(_EXCLUDED_MODULE_PREFIXES)
        ]
    return found


def _collectors_in(known: Any) -> Iterable[Any]:
    for each in list(known._collector_to_names):
        yield from _collectors_in(each) if is_registry(each) else (each,)


def is_registry(collector: object) -> bool:
    """Return whether a collector is itself a registry."""
    return hasattr(collector, "_collector_to_names")


# -- Reading ---------------------------------------------------------------------------------------


class CollectorReader:
    """Runs collectors in a separate thread, so that one that hangs or raises affects no others.

    The result of a collector that timed out is included in a later read.
    """

    def __init__(self) -> None:
        self._timed_out: dict[int, _CollectorThread] = {}

    def families(self, chosen: Iterable[Any]) -> list[Any]:
        """Collect and return the metric families of the given collectors."""
        found: list[Any] = []
        still_running = set(self._timed_out)
        for key, late in self._timed_out.copy().items():
            if not late.is_alive():
                found += late.found
                self._timed_out.pop(key, None)
        pending = deque(each for each in chosen if id(each) not in still_running)
        while pending:
            reading = _CollectorThread(pending)
            found += reading.read()
            if reading.timed_out:
                self._timed_out[id(reading.collector)] = reading
        return found


class _CollectorThread(threading.Thread):
    """Runs collectors one after another, until one of them times out."""

    def __init__(self, pending: deque[Any]) -> None:
        super().__init__(name="heliograph-prometheus-reader", daemon=True)
        self.found: list[Any] = []
        self.collector: Any = None
        self.timed_out: bool = False
        self._pending = pending
        self._completed = 0

    def read(self) -> list[Any]:
        try:
            self.start()
        except RuntimeError:  # threads can't be started during interpreter shutdown
            self.run()
            return self.found
        before = -1
        while self.is_alive() and self._completed != before:
            before = self._completed
            self.join(_COLLECT_TIMEOUT_S)
        self.timed_out = self.is_alive()
        if self.timed_out:
            report(_name(self.collector), f"timed out after {_COLLECT_TIMEOUT_S:g} s")
        found, self.found = self.found, []
        return found

    def run(self) -> None:
        while self._pending and not self.timed_out:
            self.collector = self._pending.popleft()
            try:
                collected = list(self.collector.collect())
                self.found.extend(collected)
            except Exception as failure:  # noqa: BLE001 - collectors are application code
                report(_name(self.collector), failure)
            self._completed += 1


def _name(collector: object) -> str:
    return f"{type(collector).__module__}.{type(collector).__qualname__}"


def report(name: str, problem: str | Exception) -> None:
    """Log why a prometheus_client metric or collector is skipped."""
    if isinstance(problem, Exception):
        # `repr` would raise for an exception that holds an object whose `repr` raises.
        problem = "".join(format_exception_only(problem)).strip()
    _report_once(name, problem)


@lru_cache(maxsize=1024)  # log once instead of on every scrape
def _report_once(name: str, problem: str) -> None:
    _log.warning("Skipping prometheus_client's %s: %s", name, problem)


# -- Text ------------------------------------------------------------------------------------------


def texts(families: Iterable[Any], *, openmetrics: bool) -> Iterable[str]:
    """Yield each family in the exposition format, as encoded by prometheus_client."""
    module = "openmetrics.exposition" if openmetrics else "exposition"
    encode: Any = import_module(f"prometheus_client.{module}").generate_latest
    for family in families:
        try:
            text: str = encode(SimpleNamespace(collect=lambda one=family: [one])).decode()
            title = text.split(" ", 3)[2]
        except Exception as failure:  # noqa: BLE001 - a collector can return anything
            report(f"metric {getattr(family, 'name', family)}", failure)
        else:
            # In OpenMetrics output for Prometheus 2, prometheus_client 0.26 replaces `:` with `_`
            # in sample names. Undo that, so that a series has the same name in every format.
            text = text.replace("\n" + title.replace(":", "_"), f"\n{title}")
            yield text.removesuffix("# EOF\n")


def family_of(metric: MetricPoints, process_of: Callable[[Any], object]) -> Any:
    """Convert a multiprocess metric to a prometheus_client family.

    `process_of` maps a worker slot to its process ID, which prometheus_client uses to label gauges.
    """
    client: Any = import_module("prometheus_client")
    kind = {"sum": "counter", "last_value": "gauge"}.get(metric.instrument, metric.instrument)
    family = client.Metric(metric.name, metric.description, kind)
    by_process = kind == "gauge" and metric.definition.workers == "each"
    for point in metric.points:
        labels: dict[str, Any] = dict(point.attributes)
        if by_process:
            # A worker that can't use the shared directory only has its own points, without a slot.
            slot = labels.pop(WORKER, None)
            labels["pid"] = os.getpid() if slot is None else process_of(slot)
        labels = {name: str(value) for name, value in labels.items()}
        for name, extra_labels, value in _samples(metric, point):
            family.add_sample(f"{metric.name}{name}", {**labels, **extra_labels}, value)
    return family


def _samples(metric: MetricPoints, point: Any) -> Iterable[tuple[str, dict[str, str], float]]:
    if isinstance(point, NumberPoint):
        yield "_total" if metric.instrument == "sum" else "", {}, point.value
        return
    if metric.instrument == "histogram":
        format_bound: Any = import_module("prometheus_client.utils").floatToGoString
        total = 0
        for bound, count in zip((*point.bounds, inf), point.counts, strict=True):
            total += count
            yield "_bucket", {"le": format_bound(bound)}, total
    yield "_count", {}, point.count
    yield "_sum", {}, point.sum


# -- Points ----------------------------------------------------------------------------------------


def definition_of(
    name: str, family: Any, bounds: tuple[float, ...] = (), workers: Any = "each"
) -> Definition:
    """Return the definition of a counter, gauge, histogram or summary."""
    kind, unit = family.type, getattr(family, "unit", "")
    return Definition(
        name,
        {"counter": "sum", "histogram": "histogram", "summary": "summary"}.get(kind, "last_value"),  # type: ignore[arg-type] # the four instruments
        (),
        VALUE,
        unit=_UCUM_UNITS.get(unit, unit),
        description=family.documentation,
        tagging=scalars,
        buckets=bounds,
        # prometheus_client's histograms accept negative values.
        monotonic=kind == "counter",
        cardinality_limit=_MAX_SERIES,
        scope=PROMETHEUS_CLIENT,
        workers=workers,
    )


def points_of(family: Any, start: int, now: int, *, since_start: bool) -> MetricPoints | None:
    """Convert a family to data points. Return None if it is empty or OTLP lacks its type.

    A series starts at its `_created` time, or at `start` if it has none. `since_start` means that
    what was recorded before `start` has been subtracted, so that no series starts earlier.
    """
    created = {
        series_of(family, each): int(seconds * 1e9)
        for each in family.samples
        if each.name == f"{family.name}_created" and 0 < (seconds := value_of(each.value)) < inf
    }

    def interval(sample: Any) -> tuple[int, int]:
        end = _time_of(sample, now)
        begin = created.get(series_of(family, sample), start) if created else start
        return min(max(begin, start) if since_start else begin, end), end

    points: list[Point]
    name: str = family.name
    bounds: tuple[float, ...] = ()
    if family.type in {"histogram", "summary"}:
        found = _distributions(family, interval, now)
        points, bounds = [*found], found[0].bounds if found else ()
    elif family.type == "gaugehistogram":
        report(f"metric {name}", "OpenTelemetry has no gauge histograms")
        return None
    else:
        sample_name = name + _SAMPLE_SUFFIXES.get(family.type, "")
        name = name if family.type == "counter" else sample_name
        points = [
            NumberPoint(dict(each.labels), *interval(each), value, _exemplars([each], now))
            for each in family.samples
            if each.name == sample_name and isfinite(value := value_of(each.value))
        ]
        if family.type != "counter":
            for point in points:
                point.start_time = None
    definition = definition_of(name, family, bounds)
    return MetricPoints(definition, "cumulative", tuple(points)) if points else None


def _time_of(sample: Any, now: int) -> int:
    """Return a sample's or exemplar's timestamp in nanoseconds, or `now` if it has no valid one."""
    nanoseconds = nan if sample.timestamp is None else float(sample.timestamp) * 1e9
    return int(nanoseconds) if 0 < nanoseconds < 2**63 else now


def _distributions(
    family: Any, interval: Callable[[Any], tuple[int, int]], now: int
) -> list[HistogramPoint]:
    series: dict[object, list[Any]] = {}
    for each in family.samples:
        if each.name == family.name:
            report(f"quantiles of {family.name}", "only counts and sums can be aggregated")
        else:
            labels = series_of(family, each)
            series.setdefault(labels, [dict(labels)]).append(each)
    found = []
    for labels, *samples in series.values():
        collected = {each.name.removeprefix(family.name): value_of(each.value) for each in samples}
        buckets = [each for each in samples if each.name == f"{family.name}_bucket"]
        cumulative = sorted(
            [(float(each.labels["le"]), int(value_of(each.value))) for each in buckets]
        )
        totals = [total for _, total in cumulative] or [int(collected.get("_count", 0))]
        counts = [total - before for total, before in zip(totals, [0, *totals], strict=False)]
        found.append(
            HistogramPoint(
                labels,
                *interval(samples[0]),
                totals[-1],
                collected.get("_sum", 0.0),
                nan,  # prometheus_client does not track the minimum and maximum
                nan,
                tuple([bound for bound, _ in cumulative if bound < inf]),
                tuple(counts),
                _exemplars(buckets, now),
            )
        )
    return found


def series_of(family: Any, sample: Any) -> tuple[tuple[str, Any], ...]:
    """Return the labels that identify a sample's series, which excludes a bucket's `le`."""
    bound = "le" if family.type == "histogram" else None
    return tuple(sorted([each for each in sample.labels.items() if each[0] != bound]))


def value_of(value: Any) -> float:
    """Return a sample's value as a number. prometheus_client also accepts numeric strings."""
    number = as_number(float(value) if isinstance(value, str) else value)
    return nan if number is None else number


def _exemplars(samples: Iterable[Any], now: int) -> tuple[Exemplar, ...]:
    """Return the exemplars that refer to a span."""
    found = []
    for exemplar in [each.exemplar for each in samples if each.exemplar]:
        labels: Mapping[str, str] = exemplar.labels
        try:
            ids = [int(labels[name], 16) for name in ("trace_id", "span_id")]
        except (KeyError, ValueError):
            continue
        time = _time_of(exemplar, now)
        rest = {name: text for name, text in labels.items() if name not in {"trace_id", "span_id"}}
        found.append(Exemplar(exemplar.value, time, ids[0], ids[1], rest))
    return tuple(found)
