# SPDX-License-Identifier: Apache-2.0
"""Validate received spans, metrics and log records against their declarations.

Each item is first matched to its declaration, an `Expected`. The `_check_*` methods then compare
the two, and the `_report*` methods record the differences as findings. Items without a declaration
are still checked for sensitive attributes.

Most telemetry is valid, so the fast path in `_check_attributes` is a few lookups per attribute.

Cumulative metrics are resent on every export, so series rather than points are validated and
counted. Series are tracked per process, because cardinality limits apply per process.
"""

from __future__ import annotations

import threading
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Container, Iterable, Mapping
from functools import lru_cache, partial
from typing import Any, Final, NamedTuple, get_args

from heliograph._secret_patterns.scanner import is_secret_field
from heliograph._secret_patterns.urls import REDACTED, is_secret
from heliograph._util.files.problems import listing
from heliograph.apps.collect._conformance.expected import (
    TYPES,
    Expectations,
    Expected,
    KnownAttribute,
    SignalKind,
    scoped,
)
from heliograph.apps.collect._conformance.findings import MAX_FINDINGS, Findings, mask_numbers
from heliograph.apps.collect._conformance.span_matching import NoMatch, SpanMatcher
from heliograph.apps.collect._conformance.spelling import nearest
from heliograph.apps.collect._model import (
    Batch,
    Log,
    Metric,
    NumberPoint,
    Point,
    Source,
    Span,
    Value,
)
from heliograph.catalog._mapping import semconv
from heliograph.catalog._mapping.exported import ORPHAN, TRUNCATED
from heliograph.catalog._metric_defaults import CARDINALITY_LIMIT
from heliograph.catalog._model import Severity
from heliograph.catalog._patterns import compile_pattern
from heliograph.metrics._definitions import NO_SCOPE

# SDKs and agents add these attributes to spans and log events automatically.
_SDK_ATTRIBUTE_PREFIXES: Final = ("code.", "exception.", "log.", "otel.", "telemetry.", "thread.")
_IMPLICIT_ATTRIBUTES: Final = frozenset({"error.type", "event.name", TRUNCATED, ORPHAN})

# The instrument that produces each kind of metric. The second key is whether it is monotonic.
_INSTRUMENTS: Final = {
    ("sum", True): "counter",
    ("sum", False): "updowncounter",
    ("gauge", None): "gauge",
    ("histogram", None): "histogram",
    ("exponential_histogram", None): "histogram",
    ("summary", None): "summary",
}
_TYPE_NAMES: Final = {str: "string", bool: "boolean", int: "int", float: "double", bytes: "bytes"}
_SEVERITIES: Final = get_args(Severity)
# OTLP has four numbers for each severity, from TRACE to TRACE4 and so on.
_NUMBERS_PER_SEVERITY: Final = 4
_OVERFLOW_ATTRIBUTE: Final = "otel.metric.overflow"
"""The attribute that OpenTelemetry SDKs set when a metric exceeds its cardinality limit."""

# Applies across all metrics and processes. Further series are not validated.
_MAX_SERIES: Final = 500_000
_MAX_CHECKED_ARRAY_ITEMS: Final = 100
# Names repeat, so lookups are cached. The size limit guards against generated names.
_CACHE_SIZE: Final = 10_000


class _Origin(NamedTuple):
    """Where a received item comes from."""

    source: Source | None = None
    service: str = ""
    process: str = ""
    scope: tuple[str, str] | None = None
    """The instrumentation scope's name and version."""
    is_library: bool = False
    """Whether the scope is that of a third party, whose undeclared telemetry is not reported."""


class _Undeclared(NamedTuple):
    """Stands in for the declaration of a span, metric or log event that has none."""

    signal: SignalKind
    name: str


class _Stream(NamedTuple):
    """One instrument in one process. A process may create several instruments with one name."""

    process: str
    name: str
    unit: str
    kind: str
    monotonic: bool | None


class Validator:
    """A thread-safe validator that collects findings from batches.

    Attributes:
        expected: The declarations, each of which counts how often it was received.
        findings: The violations so far.
        received: The numbers of `spans`, metric `points` and `logs` in all batches.
        validated_count: The number of selected spans, events and series that were validated.
    """

    expected: Expectations
    findings: Findings
    received: Counter[str]
    validated_count: int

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
        self._only = tuple(compile_pattern(pattern) for pattern in only)
        self._libraries = libraries
        self._lock = threading.Lock()
        self._origin = _Origin()  # of the item that is being validated
        self._series_by_stream: defaultdict[_Stream, set[int]] = defaultdict(set)
        self._series_count = 0
        self._first_name_by_masked_name: dict[tuple[SignalKind, str], str] = {}
        self._is_secret_cached = lru_cache(_CACHE_SIZE)(self._is_secret)
        self._is_misspelling_cached = lru_cache(_CACHE_SIZE)(_is_misspelling)
        expected.keep_only(self._is_selected)
        self._span_matcher = SpanMatcher(expected)

    def add(self, batch: Batch) -> None:
        """Validate one batch."""
        with self._lock:
            self._origin = _Origin()
            for span in batch.spans:
                self._set_origin(span.source)
                self._check_span(span)
            for metric in batch.metrics:
                self._set_origin(metric.source)
                self._check_metric(metric)
            for log in batch.logs:
                self._set_origin(log.source)
                self._check_log(log)
            self.received["spans"] += len(batch.spans)
            self.received["points"] += sum(len(metric.points) for metric in batch.metrics)
            self.received["logs"] += len(batch.logs)

    def _set_origin(self, source: Source) -> None:
        if source is self._origin.source:
            return  # consecutive items usually share their source
        scope = source.scope
        self._origin = _Origin(
            source=source,
            service=source.service,
            process=f"{source.service} {source.resource.get('service.instance.id')!r}",
            scope=(scope.name, scope.version),
            is_library="opentelemetry" in scope.name.casefold() or scope.name in self._libraries,
        )

    def _is_selected(self, name: str) -> bool:
        if not self._only:
            return True
        return any(pattern.fullmatch(f"{name}.") for pattern in self._only)

    def _record_received(self, expected: Expected, trace: str | None) -> None:
        """Count a declared item, and report it if its declaration is deprecated."""
        if not expected.is_selected:
            return
        expected.count += 1
        self.validated_count += 1
        if expected.deprecated is None:
            return
        is_derived_by_catalog = expected.signal == "metric" and expected.scope == self._origin.scope
        if not is_derived_by_catalog:
            self._report(expected, "deprecated", "is deprecated", expected.deprecated, trace)

    # -- Spans -------------------------------------------------------------------------------------

    def _check_span(self, span: Span) -> None:
        match = self._span_matcher.match(span, is_from_library=self._origin.is_library)
        if isinstance(match, Expected):
            self._record_received(match, span.trace_id)
            self._check_kind(match, span)
            self._check_attributes(match, span.attributes, span.trace_id)
            self._check_span_events(match, span)
            return
        undeclared = _Undeclared("span", span.name)
        if match is NoMatch.UNIDENTIFIED:
            self._check_secrets(undeclared, span.attributes, span.trace_id)
        else:
            self._check_undeclared(undeclared, span.attributes, span.trace_id)
        # Applications often add their events to the current span, which may be a library's.
        self._check_span_events(undeclared, span)

    def _check_span_events(self, owner: Expected | _Undeclared, span: Span) -> None:
        """Validate a span's events. Secrets in undeclared ones are attributed to `owner`."""
        for event in span.events:
            expected = self.expected.events.get(event.name)
            if expected is None:
                self._check_secrets(owner, event.attributes, span.trace_id)
            else:
                self._record_received(expected, span.trace_id)
                self._check_attributes(expected, event.attributes, span.trace_id)

    def _check_kind(self, expected: Expected, span: Span) -> None:
        # OTLP allows receivers to treat an unspecified kind as internal.
        kind = "internal" if span.kind == "unspecified" else span.kind
        if expected.kind and kind != expected.kind:
            self._report(
                expected,
                "span_kind",
                f"is of kind {kind}, not {expected.kind}",
                f"start it with the kind {expected.kind}",
                span.trace_id,
            )

    # -- Log records -------------------------------------------------------------------------------

    def _check_log(self, log: Log) -> None:
        # Older SDKs send the name as an attribute.
        name_attribute = log.attributes.get("event.name")
        name = log.event_name or (name_attribute if isinstance(name_attribute, str) else "")
        expected = self.expected.events.get(name)
        if expected is not None:
            self._record_received(expected, log.trace_id)
            self._check_severity(expected, log)
            self._check_attributes(expected, log.attributes, log.trace_id)
        elif name:
            self._check_undeclared(_Undeclared("event", name), log.attributes, log.trace_id)
        else:  # a plain log line, which catalogs don't declare
            self._check_secrets(_Undeclared("event", "log record"), log.attributes, log.trace_id)

    def _check_severity(self, expected: Expected, log: Log) -> None:
        if expected.rare:
            return  # an exception's severity depends on how the application handles it
        if not expected.severity or not log.severity:
            return
        severity = _severity_name(log.severity)
        if severity != expected.severity:
            self._report(
                expected,
                "severity",
                f"has the severity {severity}, not {expected.severity}",
                f"emit it with the severity {expected.severity}",
                log.trace_id,
            )

    # -- Metrics -----------------------------------------------------------------------------------

    def _check_metric(self, metric: Metric) -> None:
        name = scoped(metric.name, metric.source.scope.name)
        if name not in self.expected.metrics:
            name = metric.name
        expected = self.expected.metrics.get(name)
        limit = CARDINALITY_LIMIT if expected is None else expected.limit
        stream = _Stream(self._origin.process, name, metric.unit, metric.kind, metric.monotonic)
        known_series = self._series_by_stream[stream]

        for point in metric.points:
            if expected is not None and expected.is_integer:
                self._check_integer(expected, point)  # values change, so check every point
            if not self._add_series(known_series, point, limit):
                continue
            if expected is not None:
                self._check_series(expected, metric, point, series_count=len(known_series))
            elif metric.source.scope.name == NO_SCOPE.name:  # its definition in code declares it
                self._check_secrets(_Undeclared("metric", metric.name), point.attributes, None)
            else:
                self._check_undeclared(_Undeclared("metric", metric.name), point.attributes, None)

    def _add_series(self, known_series: set[int], point: Point, limit: int) -> bool:
        """Add a point's series if it is new and there is capacity, and return whether it was added.

        One series beyond the metric's `limit` is added, so that the excess is reported once.
        """
        if len(known_series) > limit or self._series_count >= _MAX_SERIES:
            return False
        series = _hash_series(point.attributes)
        if series in known_series:
            return False
        known_series.add(series)
        self._series_count += 1
        return True

    def _check_series(
        self, expected: Expected, metric: Metric, point: Point, *, series_count: int
    ) -> None:
        """Validate the first point of a series. `series_count` includes this series."""
        self._record_received(expected, None)
        is_overflow = _OVERFLOW_ATTRIBUTE in point.attributes
        if not is_overflow:  # an overflow point has no other attributes
            self._check_attributes(expected, point.attributes, None)
        self._check_unit(expected, metric)
        self._check_instrument(expected, metric)
        if is_overflow or series_count > expected.limit:
            self._report(
                expected,
                "too_varied",
                f"has more than {expected.limit:,} series",
                f"remove {_describe_highest_cardinality(metric.points)}, which has the most values",
            )

    def _check_unit(self, expected: Expected, metric: Metric) -> None:
        if metric.unit == expected.unit:
            return
        if metric.unit:
            problem = f"has the unit `{metric.unit}`, not `{expected.unit}`"
        else:
            problem = f"lacks the unit `{expected.unit}`"
        self._report(expected, "unit_mismatch", problem, "change it where the metric is created")

    def _check_instrument(self, expected: Expected, metric: Metric) -> None:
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

    # -- Attributes --------------------------------------------------------------------------------

    def _check_attributes(
        self, expected: Expected, attributes: Mapping[str, Value], trace: str | None
    ) -> None:
        for name, value in attributes.items():
            declared = expected.attributes.get(name)
            passes_fast_path = (
                declared is not None
                and declared.plain
                and type(value) in declared.python
                and name not in expected.withheld
            )
            if not passes_fast_path:
                self._check_attribute(expected, name, value, trace)
        if not expected.required <= attributes.keys():
            self._report_missing_attributes(expected, attributes, trace)

    def _check_attribute(
        self, expected: Expected, name: str, value: Value, trace: str | None
    ) -> None:
        """Validate an attribute that did not pass the fast path."""
        declared = expected.attributes.get(name)
        if name in expected.withheld or (declared is None and self._holds_secret(name, value)):
            self._check_secrets(expected, {name: value}, trace)
            return

        declared = declared or expected.find_template(name)
        if declared is not None:
            self._check_value(expected, declared, name, value, trace)
            if declared.deprecated is not None:
                self._report_deprecated_attribute(expected, name, declared.deprecated, trace)
        elif name in self.expected.fixes:
            self._report_deprecated_attribute(expected, name, self.expected.fixes[name], trace)
        elif not _is_added_by_sdk(name):
            self._report_unknown_attribute(expected, name, trace)

    def _check_value(
        self,
        expected: Expected,
        declared: KnownAttribute,
        name: str,
        value: Value,
        trace: str | None,
    ) -> None:
        if not _has_declared_type(declared, value):
            problem = f"attribute `{name}` is {_type_name(value)}, not {declared.type}"
            self._report(expected, "type_mismatch", problem, "convert it", trace, name)
        elif declared.values and not declared.values.issuperset(_items_to_check(value)):
            values = listing(sorted(f"`{allowed}`" for allowed in declared.values))
            problem = f"attribute `{name}` has a value that is not declared"
            fix = f"send one of {values}"
            self._report(expected, "undefined_enum_variant", problem, fix, trace, name)

    def _report_missing_attributes(
        self, expected: Expected, attributes: Mapping[str, Value], trace: str | None
    ) -> None:
        unknown_names = [name for name in attributes if self._is_unknown_attribute(expected, name)]
        for name in sorted(expected.required - attributes.keys()):
            if any(self._is_misspelling_cached(unknown, name) for unknown in unknown_names):
                continue  # already reported as a misspelling
            problem = f"attribute `{name}` is absent"
            fix = "set it, or mark it with `?` in the catalog"
            self._report(expected, "required_attribute_not_present", problem, fix, trace, name)

    def _is_unknown_attribute(self, expected: Expected, name: str) -> bool:
        """Return whether an attribute is neither declared, nor a former name, nor the SDK's."""
        return (
            name not in expected.attributes
            and expected.find_template(name) is None
            and name not in self.expected.fixes
            and not _is_added_by_sdk(name)
        )

    def _report_deprecated_attribute(
        self, expected: Expected, name: str, fix: str, trace: str | None
    ) -> None:
        self._report(expected, "deprecated", f"attribute `{name}` is deprecated", fix, trace, name)

    def _report_unknown_attribute(self, expected: Expected, name: str, trace: str | None) -> None:
        if expected.is_selected:
            describe = partial(_describe_unknown_attribute, expected, name)
            self._add_finding(expected, "missing_attribute", name, describe, trace)

    # -- Undeclared and sensitive telemetry --------------------------------------------------------

    def _check_undeclared(
        self, undeclared: _Undeclared, attributes: Mapping[str, Value], trace: str | None
    ) -> None:
        """Check an undeclared item for secrets, and report it if it is the application's own."""
        self._check_secrets(undeclared, attributes, trace)
        if self._origin.is_library or not self._is_selected(undeclared.name):
            return
        self.validated_count += 1
        group_name = self._group_name(undeclared)
        finding = self.findings.add(
            f"missing_{undeclared.signal}",
            undeclared.signal,
            group_name,
            detail="",
            describe=partial(_describe_undeclared, undeclared, self.expected),
            service=self._origin.service,
            trace=trace,
        )
        if finding is not None and group_name != undeclared.name:
            finding.fix = "put the number in its name into an attribute"

    def _group_name(self, undeclared: _Undeclared) -> str:
        """Return the first undeclared name that only differs from this one in numbers or IDs."""
        key = (undeclared.signal, mask_numbers(undeclared.name))
        first_name = self._first_name_by_masked_name.get(key, undeclared.name)
        if len(self._first_name_by_masked_name) < MAX_FINDINGS:
            self._first_name_by_masked_name[key] = first_name
        return first_name

    def _check_secrets(
        self, owner: Expected | _Undeclared, attributes: Mapping[str, Value], trace: str | None
    ) -> None:
        """Report attributes that are sensitive by the catalog or by their name.

        Unlike the other checks, this also applies to telemetry that `only` doesn't select.
        """
        withheld = owner.withheld if isinstance(owner, Expected) else frozenset()
        for name, value in attributes.items():
            is_sensitive = self._holds_secret(name, value) or name in withheld
            if is_sensitive and not _is_redacted(value):
                describe = partial(_describe_sensitive_attribute, name)
                self._add_finding(owner, "sensitive", name, describe, trace)

    def _holds_secret(self, name: str, value: Value) -> bool:
        if not self._is_secret_cached(name):
            return False
        return name in self.expected.sensitive or is_secret_field(name, value)

    def _is_secret(self, name: str) -> bool:
        if name in self.expected.sensitive:
            return True
        # The semantic conventions define a few such attributes for export, such as `session.id`.
        return is_secret(name) and name not in semconv.load().attributes

    # -- Findings ----------------------------------------------------------------------------------

    def _report(
        self,
        expected: Expected,
        rule: str,
        problem: str,
        fix: str,
        trace: str | None = None,
        attribute: str = "",
    ) -> None:
        """Record that an item violates its declaration, unless `only` doesn't select it."""
        if expected.is_selected:
            self._add_finding(expected, rule, attribute, lambda: (problem, fix), trace)

    def _add_finding(
        self,
        owner: Expected | _Undeclared,
        rule: str,
        attribute: str,
        describe: Callable[[], tuple[str, str]],
        trace: str | None,
    ) -> None:
        """Count a violation. `describe` returns the problem and its fix, for the first one only."""
        if isinstance(owner, Expected):
            name = owner.received_as
            location = declaration_location(owner)
        else:
            name = self._group_name(owner)
            location = ""
        self.findings.add(
            rule,
            owner.signal,
            name,
            attribute,
            describe,
            service=self._origin.service,
            trace=trace,
            declared=location,
        )


def declaration_location(expected: Expected) -> str:
    """Return where a signal is declared, such as `shop.yaml:12`, or an empty string."""
    where = expected.where
    return f"{where.file}:{where.line}" if where is not None else ""


def _is_added_by_sdk(attribute: str) -> bool:
    return attribute in _IMPLICIT_ATTRIBUTES or attribute.startswith(_SDK_ATTRIBUTE_PREFIXES)


def _is_redacted(value: Value) -> bool:
    if isinstance(value, list):
        return all(map(_is_redacted, value))
    return value == REDACTED or "REDACTED" in str(value)


def _is_misspelling(name: str, intended: str) -> bool:
    return nearest(name, [intended]) is not None


def _severity_name(number: int) -> str:
    """Return the name of an OTLP severity number, which counts from 1."""
    index = (number - 1) // _NUMBERS_PER_SEVERITY
    name: str = _SEVERITIES[min(index, len(_SEVERITIES) - 1)]
    return name


def _hash_series(attributes: Mapping[str, Value]) -> int:
    """Return a number that identifies a series and takes less memory than its attributes."""
    try:
        # The types distinguish values that compare equal, such as True, 1 and 1.0.
        return hash(frozenset((name, type(value), value) for name, value in attributes.items()))
    except TypeError:  # a value is an array or a map
        return hash(repr(sorted(attributes.items())))


def _items_to_check(value: Value) -> Iterable[Any]:
    """Return the first items of an array, or any other value as the only item."""
    return value[:_MAX_CHECKED_ARRAY_ITEMS] if isinstance(value, list) else (value,)


def _has_declared_type(declared: KnownAttribute, value: Value) -> bool:
    accepts_any_type = not declared.python
    if accepts_any_type:
        return True
    if type(value) not in declared.python:
        return False
    if not isinstance(value, list):
        return True
    item_types = TYPES.get(declared.type.removesuffix("[]"), frozenset())
    return all(type(item) in item_types for item in _items_to_check(value))


def _type_name(value: Value) -> str:
    """Return the OpenTelemetry name of a value's type."""
    if value is None:
        return "empty"
    if not isinstance(value, list):
        return _TYPE_NAMES.get(type(value), "map")
    if not value:
        return "an empty array"
    item_types = list(dict.fromkeys(_type_name(item) for item in _items_to_check(value)))
    if len(item_types) == 1:
        return f"{item_types[0]}[]"
    return f"({' | '.join(item_types)})[]"


def _describe_highest_cardinality(points: Iterable[Point]) -> str:
    """Return the quoted name of the attribute that has the most distinct values."""
    values_by_name: defaultdict[str, set[str]] = defaultdict(set)
    for point in points:
        for name, value in point.attributes.items():
            values_by_name[name].add(repr(value))
    if not values_by_name:
        return "an attribute"
    most_varied = max(values_by_name, key=lambda name: len(values_by_name[name]))
    return f"`{most_varied}`"


def _describe_undeclared(undeclared: _Undeclared, expectations: Expectations) -> tuple[str, str]:
    suggestion = nearest(undeclared.name, expectations.of(undeclared.signal))
    fix = f"did you mean `{suggestion}`?" if suggestion else "declare it, or exclude it with --only"
    return "is not declared", fix


def _describe_unknown_attribute(expected: Expected, name: str) -> tuple[str, str]:
    if name in expected.high_cardinality:
        return f"attribute `{name}` has high cardinality", "remove it from the metric"
    suggestion = nearest(name, expected.attributes)
    fix = f"did you mean `{suggestion}`?" if suggestion else "declare it, or remove it"
    return f"attribute `{name}` is not declared", fix


def _describe_sensitive_attribute(name: str) -> tuple[str, str]:
    return f"attribute `{name}` is sensitive", "remove it: it must not be exported"
