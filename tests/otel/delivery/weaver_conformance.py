# SPDX-License-Identifier: Apache-2.0
"""Emits everything that a catalog declares, and checks the export against its Weaver registry."""

from __future__ import annotations

import itertools
import traceback
from collections.abc import Iterable, Mapping
from typing import Any

import yaml

from heliograph import Error, Event, Ok, Telemetry
from heliograph._core.spans import SPAN_CONTEXT
from heliograph._tools.generators import weaver
from heliograph.apps.collect import Log, Metric, NumberPoint, Span
from heliograph.catalog._model import Document, EventSpec, FieldSpec, Use

_span_numbers = itertools.count(1)

# Each event is emitted in several variants. The first two have all fields, with different values.
_REQUIRED_ONLY_VARIANT = 2
_LONG_STRING_VARIANT = 3
_MIN_VARIANTS = 4


def execute_everything(document: Document, telemetry: Telemetry, handles: object = None) -> None:
    """Emit each event with and without its optional fields, and each span with every outcome.

    A span's outcomes are a stop event, an exception event, and never being finished.

    Args:
        document: The catalog.
        telemetry: The dispatcher.
        handles: A generated module whose handles are used for the events that it has.
    """
    handles_by_name: dict[str, Any] = {}
    for value in vars(handles).values() if handles is not None else ():
        span_events = [getattr(value, name, None) for name in ("start", "stop", "exception")]
        for handle in (value, *span_events):
            if isinstance(handle, Event):
                handles_by_name[handle.name] = handle

    def execute(event: EventSpec, variant: int, context: object = None) -> None:
        handle = handles_by_name.get(event.name) or telemetry.event(event.name)
        metadata = _sample_fields(event.metadata, variant)
        if context is not None:
            metadata[SPAN_CONTEXT] = context
        handle.execute(_sample_fields(event.measurements, variant), metadata)

    # Use enough variants to emit each value of the longest enumeration.
    variants = max(_MIN_VARIANTS, *(len(field.values) for field in document.fields.values()))
    # The events that end a series come first, so that every gauge has a value afterward.
    endings = {name for metric in document.metrics.values() for name in metric.removed_by}
    for event in sorted(document.events.values(), key=lambda event: event.name not in endings):
        if event.kind == "point" and event.alias_of is None:
            for variant in range(variants):
                execute(event, variant)
    for span in document.spans.values():
        if span.deprecated is not None and span.deprecated.renamed_to in document.spans:
            continue
        ends = (span.stop, span.exception, span.stop, span.stop)
        for variant in range(variants + 1):
            end = ends[variant % len(ends)] if variant < variants else None
            context = f"context-{next(_span_numbers)}"
            execute(span.start, variant, context)
            if end is not None:
                execute(end, variant, context)


def _sample_fields(uses: Iterable[Use], variant: int) -> dict[str, Any]:
    """Return the measurements or the metadata for one variant of an event."""
    return {
        use.key: _sample_value(use.field, variant)
        for use in uses
        if (use.required or variant != _REQUIRED_ONLY_VARIANT) and use.key != SPAN_CONTEXT
    }


def _sample_value(field: FieldSpec, variant: int) -> Any:
    if field.name in {"system_time", "monotonic_time"}:
        return 1_700_000_000_000_000_000
    kind = field.type.removesuffix("[]")
    value: Any = next(iter(field.examples), None)
    if field.values:
        value = field.values[variant % len(field.values)]
    elif type(value) is int:
        value += variant % 2
    elif kind == "string" and variant == _LONG_STRING_VARIANT:
        value = "long " * 4000
    if isinstance(value, tuple):
        return list(value)
    if value is None:
        value = _samples_by_type(variant)[kind]
    return [value] if field.type.endswith("[]") else value


def _samples_by_type(variant: int) -> dict[str, Any]:
    error = ValueError("something is wrong")
    return {
        "string": "a string",
        "int": 3,
        "float": 0.5,
        "number": 3 if variant else 0.25,
        "bool": True,
        "bytes": b"\x00\xff",
        "map": {"key": [1, "two", None]},
        "any": [1, {"deep": 2.5}],
        "result": Error("timeout") if variant % 2 else Ok({"rows": 3}),
        "exception": error,
        "stacktrace": traceback.extract_stack(),
    }


class RegistryChecker:
    """Compares exported telemetry with the Weaver registry that is generated for a catalog."""

    def __init__(self, document: Document) -> None:
        files = {name: yaml.safe_load(text) for name, text in weaver.render(document).items()}
        self._document = document
        self._schema_url = files[weaver.MANIFEST]["schema_url"]
        self._attribute_types: dict[str, Any] = {
            entry["key"]: entry["type"]
            for entry in files.get("attributes.yaml", {}).get("attributes", ())
        }
        # Defined by OpenTelemetry's semantic conventions, which the registry refers to.
        self._semconv_types = {
            "client.address": "string",
            "error.type": "string",
            "exception.type": "string",
            "exception.message": "string",
            "exception.stacktrace": "string",
            "http.response.status_code": "int",
            "server.address": "string",
            "server.port": "int",
            "network.transport": "string",
            "network.protocol.name": "string",
        }
        self.spans: dict[str, Any] = {
            entry["name"]["note"]: entry
            for entry in files.get("spans.yaml", {}).get("spans", ())
            if "deprecated" not in entry
        }
        self.events: dict[str, Any] = {
            entry["name"]: entry
            for entry in files.get("events.yaml", {}).get("events", ())
            if "deprecated" not in entry
        }
        self.metrics: dict[str, Any] = {
            entry["name"]: entry
            for entry in files.get("metrics.yaml", {}).get("metrics", ())
            if "deprecated" not in entry
        }
        self.differences: list[str] = []

    def _compare(self, subject: str, expected: object, actual: object) -> None:
        if expected != actual:
            self.differences.append(
                f"{subject}: the registry has {expected!r}, received {actual!r}"
            )

    def check(
        self, spans: Iterable[Span], metrics: Iterable[Metric], logs: Iterable[Log]
    ) -> list[str]:
        """Return all differences, including registry entries that were never received."""
        seen: set[tuple[str, str]] = set()
        for span in spans:
            entry = self.spans.get(span.name)
            seen.add(("span", span.name))
            self._check_item(f"span {span.name}", entry, span.source, span.attributes)
            if entry is not None:
                self._compare(f"kind of {span.name}", entry["kind"], span.kind)
        for log in logs:
            entry = self.events.get(log.event_name)
            seen.add(("event", log.event_name))
            self._check_item(f"event {log.event_name}", entry, log.source, log.attributes)
            if entry is not None:
                severity = entry["annotations"]["heliograph"]["severity"]
                self._compare(f"severity of {log.event_name}", severity.upper(), log.severity_text)
        for metric in metrics:
            seen.add(("metric", metric.name))
            self._check_metric(metric, self.metrics.get(metric.name))
        for kind, entries in (
            ("span", self.spans),
            ("event", self.events),
            ("metric", self.metrics),
        ):
            for name in entries:
                if (kind, name) not in seen:
                    self.differences.append(f"{kind} {name}: never received")
        return sorted(set(self.differences))

    def _check_metric(self, metric: Metric, entry: Any) -> None:
        for point in metric.points:
            self._check_item(f"metric {metric.name}", entry, metric.source, point.attributes)
        if entry is None:
            return
        kind = {
            "sum": "counter" if metric.monotonic else "updowncounter",
            "exponential_histogram": "histogram",
        }.get(metric.kind, metric.kind)
        self._compare(f"instrument of {metric.name}", entry["instrument"], kind)
        self._compare(f"unit of {metric.name}", entry["unit"], metric.unit)
        self._compare(f"brief of {metric.name}", entry["brief"], metric.description)
        annotations = entry["annotations"]["heliograph"]
        for point in metric.points:
            if isinstance(point, NumberPoint):
                actual = "int" if isinstance(point.value, int) else "double"
                self._compare(f"value type of {metric.name}", annotations["value_type"], actual)
            elif hasattr(point, "bounds") and annotations.get("buckets"):
                self._compare(
                    f"buckets of {metric.name}", annotations["buckets"], list(point.bounds)
                )

    def _check_item(
        self, subject: str, entry: Any, source: Any, attributes: Mapping[str, object]
    ) -> None:
        scope = (source.scope.name, source.scope.version)
        self._compare(f"scope of {subject}", (self._document.name, self._document.version), scope)
        if self._document.schema_url is not None:
            self._compare(f"schema of {subject}", self._schema_url, source.scope.schema_url)
        if entry is None:
            self.differences.append(f"{subject}: not in the registry")
            return
        listed = {reference["ref"]: reference for reference in entry.get("attributes", ())}
        for name, value in attributes.items():
            if name not in listed:
                self.differences.append(f"{subject}: {name} is not listed")
                continue
            kind = self._attribute_types.get(name) or self._semconv_types[name]
            if isinstance(kind, dict):
                members = [member["value"] for member in kind["members"]]
                if value not in members:
                    self.differences.append(f"{subject}: {name} is {value!r}, not a member")
            elif not _has_type(value, kind):
                self.differences.append(f"{subject}: {name} is {value!r}, not a valid {kind}")
        if subject.startswith("span") and "heliograph.orphan" in attributes:
            return  # an unfinished span lacks the attributes of its stop event
        for name, reference in listed.items():
            if reference["requirement_level"] == "required" and name not in attributes:
                self.differences.append(f"{subject}: {name} is required but missing")


def _has_type(value: object, kind: str) -> bool:
    if kind.endswith("[]"):
        return isinstance(value, list) and all(
            _has_type(item, kind.removesuffix("[]")) for item in value
        )
    types: dict[str, Any] = {"string": str, "int": int, "double": float, "boolean": bool}
    return type(value) is types[kind]
