# SPDX-License-Identifier: Apache-2.0
"""The metrics of an application, from which both its catalog and its definitions in code derive."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final

import heliograph
from heliograph import metrics

LOADED: Final = "quarry.loaded"
CLOSED: Final = "quarry.closed"
FLOODED: Final = "quarry.flooded"
"""The workload never emits this event."""
CRUSH: Final = "quarry.crush"
"""The only span."""

ROCKS: Final = ("granite", "slate", "marble")
"""The declared values of `rock`. The workload never uses the last one."""
FIELDS: Final[Mapping[str, Mapping[str, Any]]] = {
    "blocks": {"type": "int", "unit": "{block}"},
    "mass": {"type": "float", "unit": "g"},
    "level": {"type": "number"},
    "pit": {"type": "string", "attribute": "pit"},
    "belt": {"type": "int", "attribute": "belt"},
    "wet": {"type": "bool", "attribute": "wet"},
    "rock": {"type": "string", "attribute": "rock", "values": ROCKS},
    "result": {"type": "result"},
}


@dataclass(frozen=True)
class Metric:
    """A metric. Its name lacks the prefix `quarry.`, and `suffix` follows it in Prometheus."""

    name: str
    suffix: str
    instrument: str
    event: str
    measurement: str | None = None
    tags: tuple[str, ...] = ()
    options: Mapping[str, Any] = field(default_factory=dict)

    @property
    def prometheus_name(self) -> str:
        return f"quarry_{self.name.replace('.', '_')}{self.suffix}"

    @property
    def is_total(self) -> bool:
        """Whether it accumulates, as opposed to describing the current state."""
        is_state = self.instrument == "last_value" or self.measurement == "under_way"
        return not is_state and self.options.get("monotonic", True)

    @property
    def needs_catalog(self) -> bool:
        return "workers" in self.options or self.measurement == "under_way"


def _metric(
    name: str,
    suffix: str,
    instrument: str,
    event: str,
    measurement: str | None = None,
    *,
    tags: str = "",
    **options: Any,
) -> Metric:
    return Metric(name, suffix, instrument, event, measurement, tuple(tags.split()), options)


METRICS: Final = (
    _metric("loads", "_total", "counter", LOADED, tags="pit belt"),
    _metric("outcomes", "_total", "counter", LOADED, tags="wet error.type"),
    _metric("kept", "_total", "counter", LOADED, tags="pit", keep={"belt": [0, 1]}),
    _metric("dry", "_total", "counter", LOADED, tags="pit", drop={"wet": True}),
    _metric("capped", "_total", "counter", LOADED, tags="pit wet", cardinality_limit=4),
    _metric("cut", "_total", "sum", LOADED, "blocks", tags="pit belt"),
    _metric("hauled", "_kg_total", "sum", LOADED, "mass", tags="belt", unit="kg"),
    _metric("stock", "", "sum", LOADED, "blocks", tags="pit", monotonic=False),
    _metric("fill", "_ratio", "last_value", LOADED, "level", tags="pit", ended_by=CLOSED),
    _metric("peak", "", "last_value", LOADED, "blocks", tags="pit", workers="max"),
    _metric(
        "cargo", "_grams", "last_value", LOADED, "mass", tags="pit", workers="sum", ended_by=CLOSED
    ),
    _metric("scale", "_grams", "last_value", LOADED, "mass", tags="wet", readings=True),
    _metric("batch", "", "histogram", LOADED, "blocks", tags="rock", buckets=[0, 2, 10]),
    _metric("tilt", "", "histogram", LOADED, "level", tags="rock", buckets=[-2, 0, 2.5]),
    _metric("spread", "_grams", "histogram", LOADED, "mass", buckets="exponential"),
    _metric("portion", "_grams", "summary", LOADED, "mass", tags="pit"),
    # Durations vary, but they only fit this bucket if they have been converted to seconds.
    _metric(
        "crush.duration",
        "_seconds",
        "histogram",
        CRUSH,
        "duration",
        tags="error.type",
        unit="s",
        buckets=[300],
    ),
    _metric("crushed", "_total", "sum", CRUSH, "blocks"),
    _metric("crushing", "", "sum", CRUSH, "under_way", tags="pit"),
    _metric("crushes", "_total", "counter", CRUSH, tags="rock error.type"),
    _metric("closures", "_total", "counter", CLOSED),
    _metric("floods", "_total", "counter", FLOODED),
    _metric("washout", "_grams", "summary", FLOODED, "mass"),
    _metric("water", "_ratio", "last_value", FLOODED, "level"),
)


def catalog_text() -> str:
    """Return the catalog as JSON, which is also YAML."""
    metadata = ["rock", "pit?", "belt?", "wet?"]
    measurements = ["blocks?", "mass?", "level?"]
    events = {
        LOADED: {"measurements": measurements, "metadata": [*metadata, "result?"], "log": False},
        CLOSED: {"metadata": ["pit"]},
        FLOODED: {"measurements": measurements},
    }
    span = {
        "metadata": metadata,
        "expected": ["KeyError"],
        "stop": {"measurements": ["blocks?"], "metadata": ["result?"]},
        "exception": {"measurements": ["blocks?"]},
    }
    sections = {
        "fields": FIELDS,
        "events": events,
        "spans": {CRUSH: span},
        "metrics": {f"quarry.{metric.name}": _declare(metric) for metric in METRICS},
    }
    catalog: dict[str, Any] = {"catalog": "quarry", "version": "1.0.0", "brief": "A quarry"}
    for section, entries in sections.items():
        catalog[section] = {name: {"brief": name, **entry} for name, entry in entries.items()}
    return json.dumps(catalog)


def _declare(metric: Metric) -> dict[str, Any]:
    entry = {"instrument": metric.instrument, "event": metric.event, "tags": metric.tags}
    if metric.measurement:
        entry["measurement"] = metric.measurement
    return {**entry, **metric.options}


def definitions() -> list[metrics.Definition]:
    """Return the same metrics for `metrics=`, as far as code can express them."""
    return [_define(metric) for metric in METRICS if not metric.needs_catalog]


def _define(metric: Metric) -> metrics.Definition:
    options = dict(metric.options)
    if metric.measurement:
        options["measurement"] = metric.measurement
    if metric.measurement in FIELDS:
        options["measurement_unit"] = FIELDS[metric.measurement].get("unit")
    event = heliograph.Span(CRUSH) if metric.event == CRUSH else metric.event
    define = getattr(metrics, metric.instrument)
    return define(f"quarry.{metric.name}", event=event, tags=metric.tags, **options)
