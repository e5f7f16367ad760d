# SPDX-License-Identifier: Apache-2.0
"""Translation of metric and attribute names to Prometheus names.

The rules come from "Prometheus and OpenMetrics Compatibility" in the OpenTelemetry specification:

*   Each run of characters other than letters, digits and colons becomes an underscore.
*   The unit is appended as a suffix unless the name already contains it: `s` becomes `seconds` and
    `By/s` becomes `bytes_per_second`. Annotations in braces are dropped.
*   A monotonic counter ends in `_total`, and a gauge with unit `1` ends in `_ratio`.

Backends disagree on how to translate units such as `[ppm]` and `kW.h`.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

from heliograph._util.lazy_patterns import lazy_pattern
lazy from heliograph.catalog._mapping.exported import OtelInstrument
lazy from heliograph.catalog._model import Alert, MetricSpec, SpanSpec

ENVIRONMENT: Final = "deployment.environment.name"
"""The resource attribute that also becomes a label of every series, namely `ENVIRONMENT_LABEL`."""
ENVIRONMENT_LABEL: Final = "deployment_environment_name"

RENAMED_LABELS: Final = frozendict({"job": "exported_job", "instance": "exported_instance"})
"""Prometheus sets these labels itself, and renames a scraped series' own in the same way."""

# The unit names used by Prometheus's OTLP translator. Other units are used unchanged.
_UNITS: Final = frozendict(
    {
        "d": "days",
        "h": "hours",
        "min": "minutes",
        "s": "seconds",
        "ms": "milliseconds",
        "us": "microseconds",
        "ns": "nanoseconds",
        "By": "bytes",
        "KiBy": "kibibytes",
        "MiBy": "mebibytes",
        "GiBy": "gibibytes",
        "TiBy": "tibibytes",
        "KBy": "kilobytes",
        "MBy": "megabytes",
        "GBy": "gigabytes",
        "TBy": "terabytes",
        "m": "meters",
        "V": "volts",
        "A": "amperes",
        "J": "joules",
        "W": "watts",
        "g": "grams",
        "Cel": "celsius",
        "Hz": "hertz",
        "1": "",
        "%": "percent",
    }
)
_DENOMINATORS: Final = frozendict(
    {
        "s": "second",
        "m": "minute",
        "h": "hour",
        "d": "day",
        "w": "week",
        "mo": "month",
        "y": "year",
    }
)
_ANNOTATION: Final = lazy_pattern(r"\{[^}]*\}")
_WORD: Final = lazy_pattern(r"[A-Za-z0-9:]+")


def metric_name(name: str, unit: str, instrument: OtelInstrument) -> str:
    """Return a metric's name on `/metrics` and in most backends."""
    numerator, denominator = _unit_words(unit)
    type_suffix = ""
    if instrument == "counter":
        type_suffix = "total"
    elif instrument == "gauge" and unit == "1":
        type_suffix = "ratio"
    return _add_suffixes(name, _sanitize(numerator), _sanitize(denominator), type_suffix)


def metric_names(name: str, unit: str, instrument: OtelInstrument) -> tuple[str, ...]:
    """Return every name that a backend may give a metric, starting with `metric_name`."""
    type_suffixes = ["total" if instrument == "counter" else ""]
    if unit == "1" and instrument in {"gauge", "updowncounter"}:
        # OpenTelemetry's Python exporter never adds this suffix, whereas recent versions of
        # VictoriaMetrics add it to both instruments.
        type_suffixes.append("ratio")
    names = [metric_name(name, unit, instrument)]
    for type_suffix in type_suffixes:
        names.append(_prometheus_3_name(name, unit, type_suffix))
        names.append(_victoriametrics_name(name, unit, type_suffix))
    # Of a unit such as `%{rh}`, OpenTelemetry's Python exporter drops only the annotation.
    numerator, denominator = map(_sanitize, _unit_words(_ANNOTATION.sub("", unit)))
    names.append(_add_suffixes(name, numerator, denominator, type_suffixes[0]))
    return tuple(dict.fromkeys(names))


def _prometheus_3_name(name: str, unit: str, type_suffix: str) -> str:
    """Return a metric's name in Prometheus 3.

    Prometheus 3 keeps the underscore that replaces a trailing bracket, and appends the denominator
    even if the name already contains it.
    """
    raw_numerator, raw_denominator = _unit_words(unit)
    numerator = re.sub(r"[^A-Za-z0-9:]+", "_", raw_numerator).removeprefix("_")
    denominator = _sanitize(raw_denominator)
    if denominator:
        numerator = numerator.removesuffix("_")
    return _add_suffixes(name, numerator, denominator, type_suffix, repeat_denominator=True)


def _victoriametrics_name(name: str, unit: str, type_suffix: str) -> str:
    """Return a metric's name in VictoriaMetrics, which keeps a unit's punctuation."""
    numerator, denominator = _unit_words(unit)
    return _add_suffixes(name, numerator, denominator, type_suffix)


def _sanitize(unit: str) -> str:
    return "_".join(_WORD.findall(unit))


def _add_suffixes(
    name: str,
    numerator: str,
    denominator: str,
    type_suffix: str,
    *,
    repeat_denominator: bool = False,
) -> str:
    """Append the unit and `type_suffix` to a name without duplicating words."""
    words = _WORD.findall(name)
    if numerator and numerator not in words:
        words.append(numerator)
    if denominator and (repeat_denominator or denominator not in words):
        words += ["per", denominator]
    if type_suffix:
        words = [word for word in words if word != type_suffix] + [type_suffix]
    joined = "_".join(words)
    return f"_{joined}" if not joined or joined[0].isdigit() else joined


def _unit_words(unit: str) -> tuple[str, str]:
    """Return the words for a unit's numerator and denominator. Annotations yield empty strings."""
    numerator, _, denominator = unit.partition("/")
    return _unit_word(numerator.strip(), _UNITS), _unit_word(denominator.strip(), _DENOMINATORS)


def _unit_word(code: str, words: Mapping[str, str]) -> str:
    is_annotation = "{" in code or "}" in code
    return "" if is_annotation else words.get(code, code)


def label_name(attribute: str) -> str:
    """Convert an attribute name to a Prometheus label name."""
    label = re.sub(r"[^A-Za-z0-9]+", "_", attribute)
    if not label or label[0].isdigit():
        return f"key_{label}"
    return RENAMED_LABELS.get(label, label)


def find_environment(resource: Mapping[str, Any]) -> str:
    """Return the environment in a resource's attributes, under its current or deprecated name."""
    return str(resource.get(ENVIRONMENT) or resource.get("deployment.environment") or "")


def label_value(value: str | float | bool) -> str:
    """Convert a tag's value to a Prometheus label value."""
    return str(value).lower() if isinstance(value, bool) else str(value)


def alert_name(metric: MetricSpec, alert: Alert) -> str:
    """Return an alert's name, such as `ModbossReadDurationHigh` or `ModbossReadFailing`."""
    name = re.sub(r"\.(duration|uptime)$", "", metric.name) if alert.when else metric.name
    return _camel_case(f"{name}.{alert.kind}")


def schedule_alert_name(span: SpanSpec) -> str:
    """Return the name of a scheduled span's alert, such as `MillBackupOverdue`."""
    return _camel_case(f"{span.name}.overdue")


def _camel_case(name: str) -> str:
    return "".join(word[:1].upper() + word[1:] for word in re.split(r"[._]+", name))
