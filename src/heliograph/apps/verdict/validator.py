# SPDX-License-Identifier: Apache-2.0
"""Validate received spans, metrics and log records against their declarations.

Most telemetry is valid, so the fast path is a few lookups per attribute. The slow paths are
`_check_attribute` and `_report_undeclared`.

Cumulative metrics are resent on every export, so series rather than points are validated and
counted. Series are tracked per process, because cardinality limits apply per process.
"""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Collection, Container, Iterable, Mapping
from functools import lru_cache, partial
from typing import Any, Final, get_args

from heliograph._util.files.problems import listing
from heliograph.apps.collect.model import (
    Batch,
    Log,
    Metric,
    NumberPoint,
    Point,
    Source,
    Span,
    Value,
)
from heliograph.apps.verdict.expected import (
    TYPES,
    Expectations,
    Expected,
    KnownAttribute,
    SignalKind,
    scoped,
)
from heliograph.apps.verdict.findings import MAX_FINDINGS, Findings, mask_numbers
from heliograph.apps.verdict.spelling import nearest
from heliograph.catalog import semconv
from heliograph.catalog.exported import ORPHAN, TRUNCATED
from heliograph.catalog.metric_defaults import CARDINALITY_LIMIT
from heliograph.catalog.model import Severity
from heliograph.catalog.patterns import compile_pattern
from heliograph.catalog.redaction import REDACTED, is_secret

# SDKs and agents add these attributes to spans and log events automatically.
_SDK_ATTRIBUTE_PREFIXES: Final = ("code.", "exception.", "log.", "otel.", "telemetry.", "thread.")
_IMPLICIT_ATTRIBUTES: Final = frozenset({"error.type", "event.name", TRUNCATED, ORPHAN})

_INSTRUMENTS: Final = {
    ("sum", True): "counter",
    ("sum", False): "updowncounter",
    ("gauge", None): "gauge",
    ("histogram", None): "histogram",
    ("exponential_histogram", None): "histogram",
    ("summary", None): "summary",
}
_SEVERITIES: Final = get_args(Severity)
# OTLP has four numbers for each severity, from TRACE to TRACE4 and so on.
_NUMBERS_PER_SEVERITY: Final = 4
_OVERFLOW: Final = "otel.metric.overflow"
"""The attribute that OpenTelemetry SDKs set when a metric exceeds its cardinality limit."""

# Applies across all metrics and processes. Further series are not validated.
_MAX_SERIES: Final = 500_000
_MAX_CHECKED_ITEMS: Final = 100
_MAX_TYPO_LOOKUPS: Final = 1000
# Names repeat, so lookups are cached. The size limit guards against generated names.
_CACHE_SIZE: Final = 10_000


class Validator:
    """A thread-safe validator that collects findings from batches.

    `unidentified` counts spans that could not be matched to a span whose name is only described.
    """

    expected: Expectations
    findings: Findings
    received: Counter[str]
    validated_count: int
    unidentified: int

    def __init__(
        self,
        expected: Expectations,
        *,
        only: Collection[str] = (),
        libraries: Container[str] = (),
    ) -> None:
        """Create a validator for the names that match `only`, or for all names if it is empty.

        `libraries` lists third-party scopes, whose undeclared telemetry is not reported.
        """
        self.expected = expected
        self.findings = Findings()
        self.received = Counter()
        self.validated_count = 0
        self.unidentified = 0
        self._only = tuple(compile_pattern(pattern) for pattern in only)
        self._libraries = libraries
        self._lock = threading.Lock()
        self._source: Source | None = None
        self._service = ""
        self._process = ""
        self._is_from_library = False
        self._is_typo_cached = lru_cache(_MAX_TYPO_LOOKUPS)(self._is_typo)
        self._candidates_cached = lru_cache(_CACHE_SIZE)(self._candidates)
        self._is_misspelling = lru_cache(_CACHE_SIZE)(
            lambda name, intended: nearest(name, [intended]) is not None
        )
        self._first_name_by_shape: dict[tuple[SignalKind, str], str] = {}
        self._series: dict[tuple[object, ...], set[int]] = {}
        self._series_count = 0
        self._is_secret_cached = lru_cache(_CACHE_SIZE)(self._is_secret)
        expected.keep_only(self._is_selected)
        spans = expected.spans.values()
        self._prose_spans = tuple(declared for declared in spans if declared.prose)
        self._templated = tuple(
            (declared, declared.pattern) for declared in spans if declared.pattern is not None
        )

    def add(self, batch: Batch) -> None:
        """Validate one batch."""
        with self._lock:
            self._source = None
            for span in batch.spans:
                self._check_span(span)
            for metric in batch.metrics:
                self._check_metric(metric)
            for log in batch.logs:
                self._check_log(log)
            self.received["spans"] += len(batch.spans)
            self.received["points"] += sum(len(metric.points) for metric in batch.metrics)
            self.received["logs"] += len(batch.logs)

    def _set_source(self, source: Source) -> None:
        self._source = source
        self._service = source.service
        self._process = f"{source.service} {source.resource.get('service.instance.id')!r}"
        scope = source.scope.name
        self._is_from_library = "opentelemetry" in scope.casefold() or scope in self._libraries

    def _is_selected(self, name: str) -> bool:
        return not self._only or any(pattern.fullmatch(f"{name}.") for pattern in self._only)

    # -- Signals ----------------------------------------------------------------------------------

    def _check_span(self, span: Span) -> None:
        if span.source is not self._source:
            self._set_source(span.source)
        expected = self._identify_span(span)
        if expected is not None:
            self._record_received(expected, span.trace_id)
            self._check_kind(expected, span)
            self._check_attributes(expected, span.attributes, span.trace_id)
        # Applications often add their events to the current span, which may be a library's.
        for event in span.events:
            declared = self.expected.events.get(event.name)
            if declared is not None:
                self._record_received(declared, span.trace_id)
                self._check_attributes(declared, event.attributes, span.trace_id)
            else:
                self._check_secrets(
                    expected or ("span", span.name), event.attributes, span.trace_id
                )

    def _identify_span(self, span: Span) -> Expected | None:
        """Return a span's declaration, or else report it as undeclared or unidentified."""
        expected = self.expected.spans.get(span.name)
        if expected is None or expected.pattern is not None:
            expected = self._match_template(span) or expected
        if expected is None and self._prose_spans and not self._is_in_catalog_namespace(span.name):
            candidates = self._candidates_cached(span.kind, frozenset(span.attributes))
            if len(candidates) == 1:
                expected = candidates[0]
            elif candidates or self._may_be_prose_span(span.name):
                self._check_secrets(("span", span.name), span.attributes, span.trace_id)
                self.unidentified += 1
                return None
        if expected is None:
            self._report_undeclared("span", span.name, span.attributes, span.trace_id)
        return expected

    def _check_kind(self, expected: Expected, span: Span) -> None:
        # OTLP allows receivers to treat an unspecified kind as internal.
        kind = "internal" if span.kind == "unspecified" else span.kind
        if expected.kind not in {kind, ""}:
            self._report(
                expected,
                "span_kind",
                f"is of kind {kind}, not {expected.kind}",
                f"start it with the kind {expected.kind}",
                span.trace_id,
            )

    def _may_be_prose_span(self, name: str) -> bool:
        """Return whether an unknown name is acceptable, because only registries are in use."""
        return not self.expected.namespaces and not self._is_typo_cached(name)

    def _is_in_catalog_namespace(self, name: str) -> bool:
        """Return whether the name's namespace belongs to a heliograph catalog."""
        namespace, dot, _ = name.partition(".")
        return bool(dot) and namespace in self.expected.namespaces

    def _match_template(self, span: Span) -> Expected | None:
        """Return the declared span whose name template best matches this span."""
        best: Expected | None = None
        best_rank: tuple[int, ...] = ()
        scope = span.source.scope
        for expected, pattern in self._templated:
            exact = pattern.renders_to(span.name, span.attributes)
            complete = expected.required <= span.attributes.keys()
            # heliograph only exports declared spans in this scope, so the application renamed it.
            renamed = complete and expected.scope == (scope.name, scope.version)
            if not (exact or renamed or pattern.matches_name(span.name)):
                continue
            if self._is_from_library and not complete:
                continue  # many libraries name spans `GET /`
            undeclared = span.attributes.keys() - expected.attributes.keys()
            absent = expected.required - span.attributes.keys()
            mismatch_count = len(undeclared) + len(absent)
            rank = (exact, expected.kind == span.kind, pattern.length, -mismatch_count)
            if rank > best_rank:
                best = expected
                best_rank = rank
        return best

    def _candidates(self, kind: str, attributes: frozenset[str]) -> tuple[Expected, ...]:
        """Return the best candidates for a span, based on its kind and required attributes."""
        candidates = [
            span
            for span in self._prose_spans
            if span.required and span.kind == kind and span.required <= attributes
        ]
        best_rank = max((len(span.required) for span in candidates), default=0)
        return tuple(span for span in candidates if len(span.required) == best_rank)

    def _check_log(self, log: Log) -> None:
        if log.source is not self._source:
            self._set_source(log.source)
        # Older SDKs send the name as an attribute.
        name_attribute = log.attributes.get("event.name")
        name = log.event_name or (name_attribute if isinstance(name_attribute, str) else "")
        expected = self.expected.events.get(name)
        if expected is not None:
            self._record_received(expected, log.trace_id)
            self._check_severity(expected, log)
            self._check_attributes(expected, log.attributes, log.trace_id)
        elif name:
            self._report_undeclared("event", name, log.attributes, log.trace_id)
        else:  # a plain log line, which catalogs don't declare
            self._check_secrets(("event", "log record"), log.attributes, log.trace_id)

    def _check_severity(self, expected: Expected, log: Log) -> None:
        # An exception's severity depends on how the application handles it.
        if expected.rare or not (expected.severity and log.severity):
            return
        index = (log.severity - 1) // _NUMBERS_PER_SEVERITY
        severity = _SEVERITIES[min(index, len(_SEVERITIES) - 1)]
        if severity != expected.severity:
            self._report(
                expected,
                "severity",
                f"has the severity {severity}, not {expected.severity}",
                f"emit it with the severity {expected.severity}",
                log.trace_id,
            )

    def _check_metric(self, metric: Metric) -> None:
        if metric.source is not self._source:
            self._set_source(metric.source)
        key = scoped(metric.name, metric.source.scope.name)
        if key not in self.expected.metrics:
            key = metric.name
        expected = self.expected.metrics.get(key)
        limit = expected.limit if expected is not None else CARDINALITY_LIMIT
        # A process may create several instruments with one name, and each has to be validated.
        stream = (self._process, key, metric.unit, metric.kind, metric.monotonic)
        seen = self._series.setdefault(stream, set())
        for point in metric.points:
            if expected is not None and expected.is_integer:
                self._check_integer(expected, point)
            series = _series(point.attributes)
            if series in seen or len(seen) > limit or self._series_count >= _MAX_SERIES:
                continue
            seen.add(series)
            self._series_count += 1
            if expected is None:
                self._report_undeclared("metric", metric.name, point.attributes, None)
                continue
            self._record_received(expected, None)
            overflowed = _OVERFLOW in point.attributes  # such a point has no other attributes
            if not overflowed:
                self._check_attributes(expected, point.attributes, None)
            self._check_instrument(expected, metric)
            if overflowed or len(seen) > limit:
                self._report(
                    expected,
                    "too_varied",
                    f"has more than {limit:,} series",
                    f"remove {_highest_cardinality(metric.points)}, which has the most values",
                )

    def _check_instrument(self, expected: Expected, metric: Metric) -> None:
        if metric.unit != expected.unit:
            self._report(
                expected,
                "unit_mismatch",
                f"has the unit `{metric.unit}`, not `{expected.unit}`"
                if metric.unit
                else f"lacks the unit `{expected.unit}`",
                "change it where the metric is created",
            )
        instrument = _INSTRUMENTS.get((metric.kind, metric.monotonic), metric.kind)
        if instrument != expected.instrument:
            self._report(
                expected,
                "unexpected_instrument",
                f"is of type {instrument}, not {expected.instrument}",
                f"create a {expected.instrument}",
            )

    def _check_integer(self, expected: Expected, point: Point) -> None:
        value = point.value if isinstance(point, NumberPoint) else None
        # JavaScript's SDK sends the count 3 as 3.0.
        if type(value) is float and not value.is_integer():
            self._report(
                expected,
                "type_mismatch",
                "has fractions, but is declared as int",
                "send integers",
            )

    # -- Findings ---------------------------------------------------------------------------------

    def _record_received(self, expected: Expected, trace: str | None) -> None:
        if not expected.is_selected:
            return
        expected.count += 1
        self.validated_count += 1
        if expected.deprecated is not None and not self._exported_by_catalog(expected):
            self._report(expected, "deprecated", "is deprecated", expected.deprecated, trace)

    def _exported_by_catalog(self, expected: Expected) -> bool:
        """Return whether heliograph derived the metric from its catalog."""
        scope = self._source.scope if self._source is not None else None
        return expected.signal == "metric" and (
            scope is not None and (scope.name, scope.version) == expected.scope
        )

    def _report(
        self,
        expected: Expected,
        rule: str,
        problem: str,
        fix: str,
        trace: str | None = None,
        detail: str = "",
    ) -> None:
        if not expected.is_selected:
            return
        self.findings.add(
            rule,
            expected.signal,
            expected.received_as,
            detail,
            lambda: (problem, fix),
            service=self._service,
            trace=trace,
            declared=declaration_location(expected),
        )

    def _check_attributes(
        self, expected: Expected, attributes: Mapping[str, Value], trace: str | None
    ) -> None:
        known = expected.attributes
        for name, value in attributes.items():
            declared = known.get(name)
            if (
                declared is None
                or not (declared.plain and type(value) in declared.python)
                or name in expected.withheld
            ):
                self._check_attribute(expected, declared, name, value, trace)
        if not expected.required <= attributes.keys():
            unknown = [
                name
                for name in attributes.keys() - known.keys()
                if not _is_added_by_sdk(name)
                and name not in self.expected.fixes
                and expected.find_template(name) is None
            ]
            for name in sorted(expected.required - attributes.keys()):
                if any(self._is_misspelling(unknown_name, name) for unknown_name in unknown):
                    continue  # already reported as a misspelling
                fix = "set it, or mark it with `?` in the catalog"
                problem = f"attribute `{name}` is absent"
                self._report(expected, "required_attribute_not_present", problem, fix, trace, name)

    def _check_attribute(
        self,
        expected: Expected,
        declared: KnownAttribute | None,
        name: str,
        value: Value,
        trace: str | None,
    ) -> None:
        """Validate an attribute that did not pass the fast path."""
        if name in expected.withheld or (declared is None and self._is_secret_cached(name)):
            self._check_secrets(expected, {name: value}, trace)
            return
        declared = declared or expected.find_template(name)
        if declared is None:
            if name in self.expected.fixes:
                self._report_deprecated(expected, name, self.expected.fixes[name], trace)
            elif not _is_added_by_sdk(name):
                self._report_unknown_attribute(expected, name, trace)
        elif not _has_declared_type(declared, value):
            problem = f"attribute `{name}` is {_type_name(value)}, not {declared.type}"
            fix = "convert it"
            self._report(expected, "type_mismatch", problem, fix, trace, name)
        elif declared.values and not declared.values.issuperset(_items(value)):
            values = listing(sorted(f"`{allowed}`" for allowed in declared.values))
            problem = f"attribute `{name}` has a value that is not declared"
            fix = f"send one of {values}"
            self._report(expected, "undefined_enum_variant", problem, fix, trace, name)
        if declared is not None and declared.deprecated is not None:
            self._report_deprecated(expected, name, declared.deprecated, trace)

    def _report_deprecated(
        self, expected: Expected, name: str, fix: str, trace: str | None
    ) -> None:
        problem = f"attribute `{name}` is deprecated"
        self._report(expected, "deprecated", problem, fix, trace, name)

    def _report_unknown_attribute(self, expected: Expected, name: str, trace: str | None) -> None:
        """Report an attribute that its span, metric or log event does not declare."""
        if not expected.is_selected:
            return

        def describe() -> tuple[str, str]:
            if name in expected.high_cardinality:
                return f"attribute `{name}` has high cardinality", "remove it from the metric"
            suggestion = nearest(name, expected.attributes)
            fix = f"did you mean `{suggestion}`?" if suggestion else "declare it, or remove it"
            return f"attribute `{name}` is not declared", fix

        self.findings.add(
            "missing_attribute",
            expected.signal,
            expected.received_as,
            name,
            describe,
            service=self._service,
            trace=trace,
            declared=declaration_location(expected),
        )

    def _report_undeclared(
        self, signal: SignalKind, name: str, attributes: Mapping[str, Value], trace: str | None
    ) -> None:
        self._check_secrets((signal, name), attributes, trace)
        if self._is_from_library or not self._is_selected(name):
            return
        self.validated_count += 1
        first_name = self._group_name(signal, name)

        def describe() -> tuple[str, str]:
            suggestion = nearest(name, self.expected.of(signal))
            fix = (
                f"did you mean `{suggestion}`?"
                if suggestion
                else "declare it, or exclude it with --only"
            )
            return "is not declared", fix

        finding = self.findings.add(
            f"missing_{signal}",
            signal,
            first_name,
            "",
            describe,
            service=self._service,
            trace=trace,
        )
        if finding is not None and first_name != name:
            finding.fix = "put the number in its name into an attribute"

    def _group_name(self, signal: SignalKind, name: str) -> str:
        """Return the first undeclared name that only differs from `name` in its numbers or IDs."""
        shape = mask_numbers(name)
        first_name = self._first_name_by_shape.get((signal, shape), name)
        if len(self._first_name_by_shape) < MAX_FINDINGS:
            self._first_name_by_shape[signal, shape] = first_name
        return first_name

    def _is_typo(self, name: str) -> bool:
        """Return whether an unknown span name is probably a misspelling of a declared one."""
        if self._is_typo_cached.cache_info().misses > _MAX_TYPO_LOOKUPS:
            return False
        return nearest(name, self.expected.spans) is not None

    def _check_secrets(
        self,
        owner: Expected | tuple[SignalKind, str],
        attributes: Mapping[str, Value],
        trace: str | None,
    ) -> None:
        """Report attributes that are sensitive by the catalog or by their name.

        `owner` is the declaration of the signal, or its kind and name if it has none.
        """
        withheld = frozenset() if isinstance(owner, tuple) else owner.withheld
        for key, value in attributes.items():
            is_sensitive = self._is_secret_cached(key) or key in withheld
            if not is_sensitive or _is_redacted(value):
                continue
            if isinstance(owner, tuple):
                signal = owner[0]
                name = self._group_name(*owner)
                location = ""
            else:
                signal = owner.signal
                name = owner.received_as
                location = declaration_location(owner)
            self.findings.add(
                "sensitive",
                signal,
                name,
                key,
                partial(_describe_sensitive, key),
                service=self._service,
                trace=trace,
                declared=location,
            )

    def _is_secret(self, name: str) -> bool:
        if name in self.expected.sensitive:
            return True
        # The semantic conventions define a few such attributes for export, such as `session.id`.
        return is_secret(name) and name not in semconv.load().attributes


def _is_added_by_sdk(attribute: str) -> bool:
    return attribute in _IMPLICIT_ATTRIBUTES or attribute.startswith(_SDK_ATTRIBUTE_PREFIXES)


def _is_redacted(value: Value) -> bool:
    if isinstance(value, list):
        return all(map(_is_redacted, value))
    return value == REDACTED or "REDACTED" in str(value)


def _describe_sensitive(name: str) -> tuple[str, str]:
    return f"attribute `{name}` is sensitive", "remove it: it must not be exported"


def declaration_location(expected: Expected) -> str:
    """Return where a signal is declared, such as `shop.yaml:12`, or an empty string."""
    where = expected.where
    return f"{where.file}:{where.line}" if where is not None else ""


def _highest_cardinality(points: Iterable[Point]) -> str:
    """Return the attribute with the highest cardinality among the points."""
    values: dict[str, set[str]] = {}
    for point in points:
        for name, value in point.attributes.items():
            values.setdefault(name, set()).add(repr(value))
    widest = max(values, key=lambda name: len(values[name]), default=None)
    return "an attribute" if widest is None else f"`{widest}`"


def _series(attributes: Mapping[str, Value]) -> int:
    try:
        # The types distinguish values that compare equal, such as True, 1 and 1.0.
        return hash(frozenset((name, type(value), value) for name, value in attributes.items()))
    except TypeError:  # a list
        return hash(repr(sorted(attributes.items())))


def _items(value: Value) -> Iterable[Any]:
    return value[:_MAX_CHECKED_ITEMS] if isinstance(value, list) else (value,)


def _has_declared_type(declared: KnownAttribute, value: Value) -> bool:
    if not declared.python:
        return True
    if type(value) not in declared.python:
        return False
    if not isinstance(value, list):
        return True
    types = TYPES.get(declared.type.removesuffix("[]"), frozenset())
    return all(type(item) in types for item in value[:_MAX_CHECKED_ITEMS])


def _type_name(value: Value) -> str:
    """Return the OpenTelemetry name of a value's type."""
    if isinstance(value, list):
        return f"{_type_name(value[0])}[]" if value else "an empty array"
    if value is None:
        return "empty"
    names = {str: "string", bool: "boolean", int: "int", float: "double", bytes: "bytes"}
    return names.get(type(value), "map")
