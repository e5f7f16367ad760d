# SPDX-License-Identifier: Apache-2.0
"""Lint rules for the names, units, events and tags of metrics."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from heliograph._tools.checks.alert_lint import lint_alert
from heliograph._tools.checks.lint_common import (
    VALID_NAME,
    RawFinding,
    describe_invalid_name,
    is_more_stable,
)
from heliograph.catalog._mapping import semconv
from heliograph.catalog._mapping.exported import otel_instrument
from heliograph.catalog._mapping.prometheus_names import metric_name
from heliograph.catalog._model import Document, MetricSpec
from heliograph.catalog._units import conversion, is_count, singular

_MAX_METRIC_NAME_LENGTH: Final = 255  # OpenTelemetry API, instrument name syntax

_UNIT_WORDS: Final = frozendict(
    {
        word: unit
        for unit, words in {
            "s": "ns us ms sec secs second seconds minute minutes hour hours day days millis "
            "millisecond milliseconds micros microsecond microseconds nanos nanosecond nanoseconds",
            "By": "byte bytes kb kib mb mib gb gib kilobytes megabytes gigabytes",
            "bit": "bit bits",
            "%": "percent percentage",
            "Hz": "hertz hz",
            "Cel": "celsius",
            "K": "kelvin",
            "V": "volt volts",
            "A": "ampere amperes",
            "W": "watt watts",
            "J": "joule joules",
            "m": "meter meters metre metres",
            "g": "gram grams",
        }.items()
        for word in words.split()
    }
)
"""Maps the words that name a unit to a unit of the same dimension."""

_BASE_UNITS: Final = frozendict(
    {
        **dict.fromkeys(("ns", "us", "ms", "min", "h", "d", "wk", "mo", "a"), "s"),
        **dict.fromkeys(("kBy", "MBy", "GBy", "TBy", "KiBy", "MiBy", "GiBy", "TiBy"), "By"),
        **dict.fromkeys(("B", "b", "byte", "bytes"), "By"),
        **dict.fromkeys(("sec", "seconds"), "s"),
        **dict.fromkeys(("%", "percent"), "1"),
        **dict.fromkeys(("celsius", "degC"), "Cel"),
        **dict.fromkeys(("mV", "kV"), "V"),
        **dict.fromkeys(("mA", "kA"), "A"),
        **dict.fromkeys(("mW", "kW"), "W"),
    }
)
"""Maps units to the base unit in which they should be exported."""


def find_metric_collisions(metrics: Iterable[MetricSpec]) -> Iterator[RawFinding]:
    """Find different metrics that have the same name in Prometheus."""
    by_name: dict[str, MetricSpec] = {}
    by_series: dict[str, MetricSpec] = {}
    for metric in metrics:
        for series in _series_names(metric):
            other = by_series.setdefault(series, metric)
            if other.name != metric.name:
                message = (
                    f"metrics {other.name!r} and {metric.name!r} have the same name in "
                    f"Prometheus, {series}; rename one"
                )
                yield "metric-collision", metric.name, message, metric.where
                break
        other = by_name.setdefault(metric.name, metric)
        if (other.instrument, other.unit) != (metric.instrument, metric.unit):
            message = (
                f"metric {metric.name!r} is a {metric.instrument} in {metric.unit!r}, but a "
                f"{other.instrument} in {other.unit!r} in the catalog {other.catalog}; rename one"
            )
            yield "metric-collision", metric.name, message, metric.where


def _series_names(metric: MetricSpec) -> list[str]:
    """Return the names that a metric occupies in Prometheus."""
    name = metric_name(metric.name, metric.unit, otel_instrument(metric))
    if metric.instrument in {"histogram", "summary"}:
        return [name, f"{name}_bucket", f"{name}_count", f"{name}_sum"]
    return [name]


def lint_metrics(document: Document) -> Iterator[RawFinding]:
    """Yield the findings about a catalog's metrics and their alerts."""
    yield from find_metric_collisions(document.metrics.values())
    for metric in document.declared_metrics.values():
        yield from _lint_metric_name(document, metric)
        yield from _lint_metric_unit(metric)
        yield from _lint_metric_parts(document, metric)
        yield from _lint_missed_exceptions(document, metric)


def _lint_missed_exceptions(document: Document, metric: MetricSpec) -> Iterator[RawFinding]:
    if not metric.error_type:
        return
    for event in map(document.find_event, metric.events):
        if event.kind == "stop" and f"{event.span}.exception" not in metric.events:
            message = (
                f"metric {metric.name!r} is tagged with error.type, but misses the operations "
                f"that raise; replace {event.name} with {event.span}"
            )
            yield "metric-exceptions", metric.name, message, metric.where


def _lint_metric_name(document: Document, metric: MetricSpec) -> Iterator[RawFinding]:
    conventions = semconv.load()
    name, where = metric.name, metric.where
    if not VALID_NAME.fullmatch(name):
        yield "metric-name", name, describe_invalid_name("metric", name), where
        return
    if len(name) > _MAX_METRIC_NAME_LENGTH:
        message = (
            f"a metric name may have at most {_MAX_METRIC_NAME_LENGTH} characters, got {len(name)}"
        )
        yield "metric-name", name, message, where
    if name in conventions.metrics:
        replacement = conventions.deprecated_metrics.get(name)
        if replacement is not None:
            fix = f"use {replacement}" if replacement else "check them for a replacement"
            message = f"the semantic conventions deprecated the metric {name!r}; {fix}"
            yield "metric-deprecated", name, message, where
        # A name defined by the semantic conventions is exempt from the remaining rules.
        return
    namespace = name.split(".", 1)[0]
    if namespace in conventions.namespaces and namespace != document.name:
        message = (
            f"metric {name!r} extends the namespace {namespace}.* of the semantic conventions, "
            f"which do not define it; start its name with '{document.name}.'"
        )
        yield "metric-namespace", name, message, where
    words = re.split(r"[._]", name.removeprefix(f"{document.name}."))
    if "total" in words:
        message = f"metric {name!r} contains 'total', which exporters add; remove it"
        yield "metric-total", name, message, where
    repeated = _find_unit_words(words if namespace == document.name else words[1:], metric.unit)
    if repeated:
        message = (
            f"metric {name!r} has a unit in its name ({', '.join(repeated)}); "
            f"the unit is {metric.unit!r} and belongs only in 'unit'"
        )
        yield "metric-unit-in-name", name, message, where
    if metric.instrument == "sum" and not metric.monotonic and singular(name) != name:
        message = (
            f"metric {name!r} is an up-down counter, so its name should not be plural; "
            f"try '{singular(name)}.count'"
        )
        yield "metric-plural", name, message, where


def _find_unit_words(words: Sequence[str], unit: str) -> list[str]:
    """Return the words of a metric's name that state its unit, unlike `meter` in `meter.reads`."""
    unit_words = {
        word for word in words if word in _UNIT_WORDS and conversion(_UNIT_WORDS[word], unit)
    }
    if is_count(unit):  # a name such as `wait_ms` may stand in for a missing unit
        unit_words.update(word for word in words[-1:] if word in _UNIT_WORDS)
    return sorted(unit_words)


def _lint_metric_unit(metric: MetricSpec) -> Iterator[RawFinding]:
    name, unit, where = metric.name, metric.unit, metric.where
    base = _BASE_UNITS.get(unit)
    if name.endswith(".duration") and (metric.instrument != "histogram" or unit != "s"):
        message = (
            f"metric {name!r} is a {metric.instrument} in {unit!r}; durations should be "
            "histograms in "
            f"seconds: 'instrument: histogram', {_unit_hint(metric, 's')}"
        )
        yield "metric-duration", name, message, where
    elif base is not None:
        fix = f"{_unit_hint(metric, base)}, which backends expect"
        message = f"metric {name!r} is exported in {unit!r}; use {fix}"
        yield "metric-unit", name, message, where
    if unit == "%" and metric.measurement is not None and metric.measurement.unit is None:
        message = (
            f"metric {name!r} multiplies {metric.measurement.name!r} by 100, because that field "
            "has no unit; give it 'unit: \"%\"' for a percentage, or 'unit: \"1\"' for a ratio"
        )
        yield "metric-unit", name, message, where
    annotation = re.fullmatch(r"\{([^{}]+)\}", unit)
    if annotation is not None and (noun := singular(annotation[1])) != annotation[1]:
        message = f"metric {name!r}: units in braces should be singular; use 'unit: \"{{{noun}}}\"'"
        yield "metric-unit", name, message, where


def _unit_hint(metric: MetricSpec, unit: str) -> str:
    """Suggest setting `unit` on the metric if the measurement converts, or else on the field."""
    measured = metric.measurement.unit if metric.measurement is not None else None
    if conversion(measured or "1", unit) is None:
        return f"'unit: {unit}' on the measurement's field"
    return f"'unit: \"{unit}\"'" if unit.isdigit() else f"'unit: {unit}'"


def _lint_metric_parts(document: Document, metric: MetricSpec) -> Iterator[RawFinding]:
    name, where = metric.name, metric.where
    if metric.instrument == "counter" and metric.measurement is not None:
        measured_unit = metric.measurement.unit or "1"
        unit = (
            ""
            if conversion(measured_unit, metric.unit) or metric.unit == "{event}"
            else " without 'unit'"
        )
        message = (
            f"metric {name!r} counts events and does not sum {metric.measurement.name!r}; "
            f"use 'instrument: sum'{unit} to sum it, or remove 'measurement'"
        )
        yield "metric-counter", name, message, where
    for alert in metric.alerts:
        for rule, message in lint_alert(metric, alert):
            yield rule, name, message, where
    for tag in metric.tags:
        if tag.attribute is None:
            message = (
                f"metric {name!r}: tag {tag.name!r} has no attribute, so it is ignored; "
                "use error.type to tell exceptions apart"
            )
            yield "metric-tag", name, message, where
        if tag.type in {"float", "number"} and not tag.values:
            message = (
                f"metric {name!r}: tag {tag.name!r} is of type {tag.type}, which creates a "
                "series for "
                f"each of its values; list its values, or use a coarser tag"
            )
            yield "metric-tag", name, message, where
    if metric.deprecated is None:
        for event_name in metric.events:
            if document.find_event(event_name).deprecated is not None:
                message = f"metric {name!r} uses the event {event_name!r}, which is deprecated"
                yield "metric-deprecated", name, message, where
    parts = (*metric.tags, *((metric.measurement,) if metric.measurement is not None else ()))
    for part in parts:
        if is_more_stable(metric.stability, part):
            message = (
                f"metric {name!r} is {metric.stability}, but its field {part.name!r} is "
                f"{part.stability}; raise the field's stability or lower the metric's"
            )
            yield "stability", name, message, where
