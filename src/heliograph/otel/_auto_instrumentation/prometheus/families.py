# SPDX-License-Identifier: Apache-2.0
"""Convert between prometheus_client's metric families, exposition text and data points.

A metric family is a metric with all its series. The text is produced by prometheus_client's own
encoder, so `/metrics` keeps the names, types, labels and exemplars that a service had before.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Mapping
from copy import copy
from importlib import import_module
from math import inf, isfinite, nan
from types import SimpleNamespace
from typing import Any, Final

from heliograph.catalog._mapping.prometheus_names import metric_name
from heliograph.catalog._standard_names import Instrument
from heliograph.metrics._definitions import Definition
from heliograph.metrics._points import (
    WORKER,
    WORKER_SLOT,
    Exemplar,
    HistogramPoint,
    MetricPoints,
    NumberPoint,
    Point,
)
from heliograph.metrics._series.values_without_events import VALUE, as_number, scalars
from heliograph.otel._auto_instrumentation.prometheus.collectors import report
from heliograph.otel._auto_instrumentation.prometheus.scope import PROMETHEUS_CLIENT

_MAX_SERIES: Final = 100_000
"""The cardinality limit for multiprocess metrics. prometheus_client itself has none."""
_INSTRUMENTS: Final[Mapping[str, Instrument]] = {
    "counter": "sum",
    "histogram": "histogram",
    "summary": "summary",
}
"""The instrument for each cumulative metric type."""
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
            if metric.lasting:
                labels["pid"] = process_of(
                    labels.pop(WORKER_SLOT if WORKER_SLOT in labels else WORKER)
                )
            else:  # a worker that can't use the shared directory reports its points without a slot
                labels["pid"] = os.getpid()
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
    kind = family.type
    unit = getattr(family, "unit", "")
    return Definition(
        name,
        _INSTRUMENTS.get(kind, "last_value"),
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


def with_standard_names(family: Any) -> Any:
    """Return a family in which a counter's samples, but not the counter, end in `_total`.

    A collector that builds a `Metric` by hand may give the counter and its samples the same name.
    """
    if family.type != "counter" or all(sample.name != family.name for sample in family.samples):
        return family
    renamed = copy(family)
    renamed.name = family.name.removesuffix("_total")
    renamed.samples = [
        sample._replace(name=f"{renamed.name}_total") if sample.name == family.name else sample
        for sample in family.samples
    ]
    return renamed


def points_of(family: Any, start: int, now: int, *, since_start: bool) -> MetricPoints | None:
    """Convert a family to data points. Return None if it is empty or OTLP lacks its type.

    A series starts at its `_created` time, or at `start` if it has none. `since_start` means that
    what was recorded before `start` has been subtracted, so that no series starts earlier.
    """
    created = {
        series_of(family, sample): int(seconds * 1e9)
        for sample in family.samples
        if sample.name == f"{family.name}_created" and 0 < (seconds := value_of(sample.value)) < inf
    }

    def interval(sample: Any) -> tuple[int, int]:
        end = _time_of(sample, now)
        begin = created.get(series_of(family, sample), start) if created else start
        return min(max(begin, start) if since_start else begin, end), end

    points: list[Point]
    name: str = family.name
    bounds: tuple[float, ...] = ()
    if family.type in {"histogram", "summary"}:
        distributions = _distributions(family, interval, now)
        points = list(distributions)
        if distributions:
            bounds = distributions[0].bounds
    elif family.type == "gaugehistogram":
        report(f"metric {name}", "OpenTelemetry has no gauge histograms")
        return None
    else:
        sample_name = name + _SAMPLE_SUFFIXES.get(family.type, "")
        for other in {sample.name for sample in family.samples} - {sample_name, f"{name}_created"}:
            report(f"sample {other}", f"the samples of this metric must be named {sample_name}")
        name = name if family.type == "counter" else sample_name
        points = [
            NumberPoint(dict(sample.labels), *interval(sample), value, _exemplars([sample], now))
            for sample in family.samples
            if sample.name == sample_name and isfinite(value := value_of(sample.value))
        ]
        if family.type != "counter":
            for point in points:
                point.start_time = None
    definition = definition_of(name, family, bounds)
    return MetricPoints(definition, "cumulative", tuple(points)) if points else None


def _time_of(sample: Any, now: int) -> int:
    """Return a sample's or exemplar's timestamp in nanoseconds, or `now` if it has no valid one.

    A timestamp in the future is invalid, because Prometheus would reject all of the process's
    metrics as out of order until then.
    """
    nanoseconds = nan if sample.timestamp is None else float(sample.timestamp) * 1e9
    return int(nanoseconds) if 0 < nanoseconds < now else now


def _distributions(
    family: Any, interval: Callable[[Any], tuple[int, int]], now: int
) -> list[HistogramPoint]:
    series: dict[tuple[tuple[str, Any], ...], list[Any]] = {}
    for sample in family.samples:
        if sample.name == family.name:
            report(f"quantiles of {family.name}", "only counts and sums can be aggregated")
        else:
            series.setdefault(series_of(family, sample), []).append(sample)
    points = []
    for labels, samples in series.items():
        collected = {
            sample.name.removeprefix(family.name): value_of(sample.value) for sample in samples
        }
        buckets = [sample for sample in samples if sample.name == f"{family.name}_bucket"]
        cumulative = sorted(
            [(float(sample.labels["le"]), int(value_of(sample.value))) for sample in buckets]
        )
        totals = [total for _, total in cumulative] or [int(collected.get("_count", 0))]
        counts = [total - before for total, before in zip(totals, [0, *totals], strict=False)]
        points.append(
            HistogramPoint(
                dict(labels),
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
    return points


def series_of(family: Any, sample: Any) -> tuple[tuple[str, Any], ...]:
    """Return the labels that identify a sample's series, which excludes a bucket's `le`."""
    bound = "le" if family.type == "histogram" else None
    return tuple(sorted([(name, value) for name, value in sample.labels.items() if name != bound]))


def value_of(value: Any) -> float:
    """Return a sample's value as a number. prometheus_client also accepts numeric strings."""
    number = as_number(float(value) if isinstance(value, str) else value)
    return nan if number is None else number


def _exemplars(samples: Iterable[Any], now: int) -> tuple[Exemplar, ...]:
    """Return the exemplars that refer to a span."""
    exemplars = []
    for exemplar in [sample.exemplar for sample in samples if sample.exemplar]:
        labels: Mapping[str, str] = exemplar.labels
        try:
            trace_id = int(labels["trace_id"], 16)
            span_id = int(labels["span_id"], 16)
        except KeyError, TypeError, ValueError:
            continue
        if not (0 < trace_id < 2**128 and 0 < span_id < 2**64):  # for example, decimal IDs
            continue
        recorded_at = _time_of(exemplar, now)
        rest = {name: text for name, text in labels.items() if name not in {"trace_id", "span_id"}}
        exemplars.append(Exemplar(exemplar.value, recorded_at, trace_id, span_id, rest))
    return tuple(exemplars)
