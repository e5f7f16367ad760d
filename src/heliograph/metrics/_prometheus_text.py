# SPDX-License-Identifier: Apache-2.0
"""Prometheus text exposition, and OpenMetrics, which adds exemplars.

See https://prometheus.io/docs/instrumenting/exposition_formats/ and
https://prometheus.io/docs/specs/om/open_metrics_spec/. The mapping follows "Prometheus and
OpenMetrics Compatibility" in the OpenTelemetry specification. Names come from
`heliograph.catalog._mapping.prometheus_names`, so that they match the generated dashboards and
alerts.

Distinct OpenTelemetry series can map to the same Prometheus name and labels. Such collisions are
resolved as follows:

*   Prometheus treats an empty label as missing. Series that differ only in this way are summed,
    except that the newer series wins for last values.
*   A histogram's tag `le` is renamed to `exported_le`, and any `job` or `instance` likewise.
*   A gauge that collides with a histogram's series, such as `wait.count` next to `wait`, gets the
    suffix `_value`.
*   A metric whose name is already taken is omitted, and a warning names both metrics.
"""

from __future__ import annotations

import logging
from bisect import bisect_left
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import lru_cache
from itertools import accumulate
from math import inf, ldexp
from typing import Any, Final

from heliograph.catalog._mapping.prometheus_names import (
    ENVIRONMENT_LABEL,
    find_environment,
    label_name,
    metric_name,
)
from heliograph.metrics._aggregate import instrument_of
from heliograph.metrics._definitions import Definition, Scope
from heliograph.metrics._points import (
    Exemplar,
    ExponentialPoint,
    HistogramPoint,
    MetricPoints,
    NumberPoint,
    Point,
    TagValue,
    omit_on_error,
)
from heliograph.metrics._series.values_without_events import scalars
from heliograph.metrics._shared.merged_versions import add_points
lazy from heliograph.catalog._mapping.exported import OtelInstrument

PROMETHEUS: Final = "text/plain; version=0.0.4; charset=utf-8"
"""The content type of Prometheus' text format."""
OPENMETRICS: Final = (
    "application/openmetrics-text; version=1.0.0; charset=utf-8; escaping=underscores"
)
"""The content type of OpenMetrics."""

_log: Final = logging.getLogger("heliograph.metrics")
_LABELS_PLACEHOLDER: Final = "\0"
"""A placeholder for the labels in cached line templates. It can't occur in a name or number."""
_PROMETHEUS_TYPES: Final[Mapping[OtelInstrument, str]] = {
    "counter": "counter",
    "updowncounter": "gauge",
    "gauge": "gauge",
    "histogram": "histogram",
}
_EXEMPLAR_ID_LABELS: Final = ("trace_id", "span_id")
_MAX_EXEMPLAR_LABELS_LENGTH: Final = 128 - len("trace_idspan_id") - 32 - 16
"""The number of characters that OpenMetrics allows for an exemplar's labels besides the IDs."""
_FIXED_POWERS: Final = {
    "s": (-10, 12),
    "ms": (0, 22),
    "us": (10, 32),
    "ns": (20, 42),
    "By": (0, 32),
}
"""The first and last power of two that an exponential histogram always serves as a bound, by unit.
They cover about a millisecond to an hour, and a byte to 4 GiB."""
_DEFAULT_FIXED_POWERS: Final = (-7, 24)
_TARGET_INFO: Final = "target_info"
"""The metric whose labels describe the process. Its OpenMetrics type is `info`."""


class _Family:
    """A metric family: all series that Prometheus stores under one name."""

    def __init__(
        self,
        kind: str,
        owner: str,
        header: Sequence[str],
        exemplars: bool,
        lines: Iterable[str] = (),
    ) -> None:
        self.kind = kind
        self.owner = owner
        """The metric that claimed the name first."""
        self.header = header
        """The TYPE, UNIT and HELP lines."""
        self.exemplars = exemplars
        self.series: dict[str, MetricPoints] = {}
        """The metric that owns each series, keyed by its labels."""
        self.lines = list(lines)


def exposition(
    metrics: Iterable[MetricPoints],
    *,
    openmetrics: bool = False,
    scopes: bool = False,
    given: Iterable[str] = (),
) -> str:
    """Render cumulative metrics as the body of a scrape response.

    Args:
        metrics: The metrics to render. If they include a `target_info` with an environment, every
            series gets it as a label, so that the alert rules can tell environments apart.
        openmetrics: Whether to use OpenMetrics, which includes exemplars.
        scopes: Whether to add labels for the instrumentation scope. Two libraries may use the same
            name, such as `http.client.request.duration`.
        given: Other metrics, already rendered in the same format. Families with the same name are
            merged.
    """
    families: dict[str, _Family] = {}
    for text in given:
        with omit_on_error(text.removeprefix("# HELP ").partition(" ")[0]):
            for name, family in _parse_families(text, openmetrics):
                if name in families:
                    families[name].lines += family.lines
                else:
                    families[name] = family
    named = []
    for metric in metrics:
        with omit_on_error(metric.name):
            named.append((metric, *_type_and_name(metric)))
    targets = (metric.points for metric, _, name in named if name == _TARGET_INFO)
    environment = next((find_environment(points[0].attributes) for points in targets if points), "")
    kinds = [(name, family.kind) for name, family in families.items()]
    histogram_series = {
        name + part
        for name, kind in [*kinds, *[(name, kind) for _, kind, name in named]]
        if kind in {"histogram", "summary"}
        for part in ("_bucket", "_count", "_sum")
    }
    used = histogram_series.union(families, [name for _, kind, name in named if kind != "counter"])
    for metric, kind, base_name in named:
        name = (
            f"{base_name}_value" if kind == "gauge" and base_name in histogram_series else base_name
        )
        with omit_on_error(metric.name):
            if name not in families:
                title, type_ = (
                    _openmetrics_family(name, kind, used) if openmetrics else (name, kind)
                )
                header = _header_lines(metric, title, type_, openmetrics=openmetrics)
                exemplars = openmetrics and type_ != "unknown"
                families[name] = _Family(kind, _qualified_name(metric), [*header], exemplars)
            family = families[name]
            if family.kind == kind:
                scope = _scope_tags(metric) if scopes else ()
                _add_to_family(family, name, metric, scope, environment)
            else:  # Prometheus rejects the whole scrape if one name has two types
                _warn_collision(name, family.owner, _qualified_name(metric))
    lines = [line for family in families.values() for line in (*family.header, *family.lines)]
    return "\n".join([*lines, "# EOF", ""] if openmetrics else [*lines, ""])


def _add_to_family(
    family: _Family,
    name: str,
    metric: MetricPoints,
    scope: tuple[tuple[str, str], ...],
    environment: str,
) -> None:
    """Render a metric's series into a family. If that raises, no line is added."""
    indexed = _index_series(metric, family.kind, scope, environment)
    powers = _find_bounding_powers([point for _, point in indexed.values()], metric.unit)
    lines: list[str] = []
    for series, (labels, point) in indexed.items():
        owner = family.series.setdefault(series, metric)
        if owner is metric:
            lines += _render_samples(
                name, family.kind, point, labels, powers, exemplars=family.exemplars
            )
        elif _qualified_name(owner) != _qualified_name(metric):
            # Equal names are no collision: two aggregates have the same metric.
            _warn_collision(name, _qualified_name(owner), _qualified_name(metric))
    family.lines += lines


def target_info(attributes: Mapping[str, Any], description: str) -> MetricPoints:
    """Return the `target_info` metric, whose labels are the resource attributes."""
    definition = Definition(
        "target.info", "last_value", (), unit="", description=description, scope=Scope("")
    )
    return MetricPoints(definition, "cumulative", (NumberPoint(scalars(attributes), None, 0, 1),))


def _type_and_name(metric: MetricPoints) -> tuple[str, str]:
    instrument = instrument_of(metric.definition)
    return _PROMETHEUS_TYPES[instrument], metric_name(metric.name, metric.unit, instrument)


def _qualified_name(metric: MetricPoints) -> str:
    return f"{metric.name} of {metric.scope.name}"


@lru_cache(maxsize=1024)  # logs each collision once instead of on every scrape
def _warn_collision(name: str, exposed_name: str, other: str) -> None:
    _log.warning(
        "%s is omitted from /metrics because it collides with %s: both map to the Prometheus name "
        "%s. Rename one of them.",
        other,
        exposed_name,
        name,
    )


def _openmetrics_family(name: str, kind: str, used: Collection[str]) -> tuple[str, str]:
    """Return a family's OpenMetrics name and type, avoiding clashes with other families."""
    if name == _TARGET_INFO:
        return name.removesuffix("_info"), "info"
    family = name.removesuffix("_total") if kind == "counter" else name
    return (name, "unknown") if kind == "counter" and family in used else (family, kind)


def _parse_families(text: str, openmetrics: bool) -> Iterable[tuple[str, _Family]]:
    """Parse rendered metrics, and yield each family with the name of its series."""
    for part in f"\n{text}".split("\n# HELP ")[1:]:
        lines = f"# HELP {part}".strip("\n").split("\n")
        header = [line for line in lines if line.startswith("# ")]
        # Format integers as heliograph does, without the trailing ".0".
        samples = [line.removesuffix(".0") for line in lines[len(header) :]]
        _, _, title, kind = header[1].split(" ")
        suffix = {"counter": "_total", "info": "_info"}.get(kind, "") if openmetrics else ""
        owner = f"{title} of prometheus_client"
        yield f"{title}{suffix}", _Family(kind, owner, header, openmetrics, lines=samples)


def _header_lines(
    metric: MetricPoints, title: str, kind: str, *, openmetrics: bool
) -> Iterable[str]:
    yield f"# TYPE {title} {kind}"
    unit = metric_name("", metric.unit, "histogram")
    # The OpenTelemetry Collector would append a unit of several words to the name again.
    if openmetrics and title.endswith(f"_{unit}") and "_" not in unit:
        yield f"# UNIT {title} {unit}"
    yield f"# HELP {title} {_escape_help(metric.description, openmetrics)}"


def _scope_tags(metric: MetricPoints) -> tuple[tuple[str, str], ...]:
    scope = metric.scope
    name = ("otel.scope.name", scope.name)
    if metric.lasting:  # with a version label, each new series would start at the old total
        return (name,)
    return (
        name,
        ("otel.scope.version", scope.version or ""),
        ("otel.scope.schema_url", scope.schema_url or ""),
    )


def _index_series(
    metric: MetricPoints, kind: str, scope: tuple[tuple[str, str], ...], environment: str
) -> Mapping[str, tuple[str, Point]]:
    """Map each series' sorted labels to its rendered labels and its point, merging collisions."""
    indexed: dict[str, tuple[str, Point]] = {}
    for point in metric.points:
        tags = point.attributes
        types = (*map(type, tags.values()),)
        series, text = _render_labels((*tags.items(), *scope), types, kind, environment)
        duplicate = indexed.get(series)
        if duplicate is None or metric.instrument == "last_value":
            indexed[series] = text, point
        else:
            indexed[series] = text, add_points(duplicate[1], point)
    return indexed


def _render_samples(
    name: str, kind: str, point: Point, labels: str, powers: range, *, exemplars: bool
) -> Iterable[str]:
    if isinstance(point, NumberPoint):
        inside = f"{{{labels}}}" if labels else ""
        line = f"{name}{inside} {point.value}"
        if exemplars and kind == "counter" and point.exemplars:
            line += _render_exemplar(point.exemplars[-1])
        return (line,)
    bounds, counts = _extract_buckets(point, powers)
    template = _histogram_template(name, bounds, labeled=bool(labels))
    total = (point.sum, point.count) if _has_sum(bounds) else ()
    text = (template % (*accumulate(counts), *total)).replace(_LABELS_PLACEHOLDER, labels)
    if not (exemplars and point.exemplars):
        return (text,)
    lines = text.split("\n")
    # Each bucket shows its latest exemplar.
    latest = {bisect_left(bounds, exemplar.value): exemplar for exemplar in point.exemplars}
    for bucket, exemplar in latest.items():
        lines[bucket] += _render_exemplar(exemplar)
    return lines


def _find_bounding_powers(points: Iterable[Point], unit: str) -> range:
    """Return the powers of two that bound the exponential buckets of all series of a metric.

    The text formats have no exponential buckets. Powers of two are bounds at every non-negative
    scale, so they stay stable when a histogram is downscaled. The lowest bound lies below all
    values; otherwise, Prometheus would interpolate from 0. All series use the same bounds, because
    queries aggregate buckets by bound.

    Queries also aggregate replicas, so every process serves its unit's fixed range, whatever it has
    recorded. Values outside that range add bounds, which only affects quantiles outside it.
    """
    lowest, end = _FIXED_POWERS.get(unit, _DEFAULT_FIXED_POWERS)
    highest = end - 1  # the lower bound of the last bucket
    step = 1
    for point in points:
        if isinstance(point, ExponentialPoint) and point.counts:
            last_index = point.offset + len(point.counts) - 1
            step = max(step, _get_min_power_step(point))
            lowest = min(lowest, _get_floor_power(point.offset, point.scale))
            highest = max(highest, _get_floor_power(last_index, point.scale))
    return range(lowest // step * step, highest // step * step + step + 1, step)


def _get_min_power_step(point: ExponentialPoint) -> int:
    """Return the minimum number of powers of two that a bucket spans."""
    return 1 << max(0, -point.scale)


def _get_floor_power(index: int, scale: int) -> int:
    """Return the exponent of the largest power of two at or below a bucket's lower bound."""
    return index >> scale if scale > 0 else index << -scale


def _extract_buckets(
    point: HistogramPoint | ExponentialPoint, powers: range
) -> tuple[Sequence[float], Sequence[int]]:
    """Return bounds and counts. Exponential buckets are merged into powers of two."""
    if isinstance(point, HistogramPoint):
        return point.bounds, point.counts
    coarse = {0.0: 0, **{_power_of_two(power): 0 for power in powers}}
    coarse[0.0] = point.zero_count
    for index, count in enumerate(point.counts, start=point.offset):
        power = _get_floor_power(index, point.scale) // powers.step * powers.step + powers.step
        coarse[_power_of_two(power)] += count
    last = coarse.pop(inf, 0)
    return tuple(coarse), (*coarse.values(), last)


def _power_of_two(power: int) -> float:
    return inf if power > 1023 else ldexp(1.0, power)


@lru_cache(maxsize=1024)  # one entry per distinct name and bounds
def _histogram_template(name: str, bounds: Sequence[float], *, labeled: bool) -> str:
    """Return a histogram's lines as a template, with placeholders for its labels and values."""
    before = f"{_LABELS_PLACEHOLDER}," if labeled else ""
    inside = f"{{{_LABELS_PLACEHOLDER}}}" if labeled else ""
    texts = (*map(_format_bound, bounds), "+Inf")
    lines = [f'{name}_bucket{{{before}le="{text}"}} %s' for text in texts]
    if _has_sum(bounds):
        lines += [f"{name}_sum{inside} %s", f"{name}_count{inside} %s"]
    return "\n".join(lines)


def _has_sum(bounds: Sequence[float]) -> bool:
    """Return whether to expose the sum. A sum that can decrease would look like a counter reset."""
    return not bounds or bounds[0] >= 0


def _format_bound(bound: float) -> str:
    """Format a bound as Go does, because Prometheus compares `le` labels as strings."""
    if bound < 0:
        return f"-{_format_bound(-bound)}"
    text = repr(float(bound))
    integer_part, _, rest = text.partition(".")
    if len(integer_part) <= 6 or "e" in text:
        return text
    return (
        f"{integer_part[0]}.{integer_part[1:]}{rest}".rstrip("0").rstrip(".")
        + f"e+{len(integer_part) - 1:02}"
    )


@lru_cache(maxsize=65_536)  # enough for a large service, at about 700 bytes per series
def _render_labels(
    attributes: tuple[tuple[str, TagValue], ...],
    _types: tuple[type, ...],  # part of the cache key, because True == 1 == 1.0
    kind: str,
    environment: str = "",
) -> tuple[str, str]:
    """Render labels twice: sorted, as the series' identity, and in their original order."""
    values_by_label: dict[str, list[tuple[str, str]]] = {}
    for name, value in attributes:
        text = str(value).lower() if isinstance(value, bool) else str(value)
        if text:  # Prometheus treats an empty label as missing
            label = label_name(name)
            renamed = kind == "histogram" and label == "le"
            values_by_label.setdefault("exported_le" if renamed else label, []).append((name, text))
    # If two attributes map to one label, the specification joins their values with semicolons.
    joined = {
        label: ";".join(text for _, text in sorted(values))
        for label, values in values_by_label.items()
    }
    if environment:
        joined.setdefault(ENVIRONMENT_LABEL, environment)
    labels = [f'{label}="{_escape_label_value(text)}"' for label, text in joined.items()]
    return ",".join(sorted(labels)), ",".join(labels)


def _escape_label_value(text: str) -> str:
    return text.replace("\\", r"\\").replace("\n", r"\n").replace('"', r"\"")


def _escape_help(text: str, openmetrics: bool) -> str:
    return (
        _escape_label_value(text) if openmetrics else text.replace("\\", r"\\").replace("\n", r"\n")
    )


def _render_exemplar(exemplar: Exemplar) -> str:
    labels = f'trace_id="{exemplar.trace_id:032x}",span_id="{exemplar.span_id:016x}"'
    attributes = {
        name: value
        for name, value in exemplar.attributes.items()
        if label_name(name) not in _EXEMPLAR_ID_LABELS
    }
    _, others = _render_labels(
        (*attributes.items(),), (*map(type, attributes.values()),), "exemplar"
    )
    if 0 < len(others) <= _MAX_EXEMPLAR_LABELS_LENGTH:
        labels += f",{others}"
    return f" # {{{labels}}} {exemplar.value} {exemplar.time / 1e9:.3f}"
