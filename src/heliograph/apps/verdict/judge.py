# SPDX-License-Identifier: Apache-2.0
"""Compares what arrives with what is declared.

Most telemetry is right, so that case is a few look-ups for each attribute. Everything else is in
`_doubtful` and `_undeclared`.

Cumulative metrics are sent again and again. So series are compared and counted, not points; and by
process, because one program's series say nothing about another's.
"""

from __future__ import annotations

import re
import threading
from collections import Counter
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Any, Final, get_args

from heliograph._util.files.problems import listing
from heliograph.apps.collect.model import NumberPoint
from heliograph.apps.verdict.expected import TYPES, nearest
from heliograph.apps.verdict.findings import LIMIT, Findings
from heliograph.catalog import semconv
from heliograph.catalog.exported import ORPHAN, TRUNCATED
from heliograph.catalog.metric_defaults import CARDINALITY_LIMIT
from heliograph.catalog.model import Severity
from heliograph.catalog.patterns import compile_pattern
from heliograph.catalog.redaction import REDACTED, is_secret

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Mapping

    from heliograph.apps.collect.model import Batch, Log, Metric, Point, Source, Span, Value
    from heliograph.apps.verdict.expected import Expectations, Expected, KnownAttribute, SignalKind

# SDKs and agents add these to spans and log events by themselves.
_AMBIENT: Final = ("code.", "exception.", "log.", "otel.", "telemetry.", "thread.")
_MARKS: Final = frozenset({"error.type", "event.name", TRUNCATED, ORPHAN})

_INSTRUMENTS: Final = {
    ("sum", True): "counter",
    ("sum", False): "updowncounter",
    ("gauge", None): "gauge",
    ("histogram", None): "histogram",
    ("exponential_histogram", None): "histogram",
    ("summary", None): "summary",
}
_SEVERITIES: Final = get_args(Severity)
_OVERFLOW: Final = "otel.metric.overflow"
"""OpenTelemetry's SDKs set it where a metric has more series than they keep."""

# Most series, of all metrics and processes together. What comes after is not looked at.
_SERIES: Final = 500_000
_ITEMS: Final = 100
_COMPARED: Final = 1000
_NUMBER: Final = re.compile(r"[0-9a-f]{8}[0-9a-f-]*|[0-9]+")


class Judge:
    """Takes batches, in several threads, and collects findings.

    `unidentified` counts spans that may be one of those whose name is only described.
    """

    expected: Expectations
    findings: Findings
    received: Counter[str]
    judged: int
    unidentified: int

    def __init__(
        self,
        expected: Expectations,
        *,
        only: Collection[str] = (),
        libraries: Collection[str] = (),
    ) -> None:
        """Make a judge of the names that match `only`, or of all if it is empty.

        `libraries` are scopes whose undeclared telemetry is none of the program's doing.
        """
        self.expected = expected
        self.findings = Findings()
        self.received = Counter()
        self.judged = self.unidentified = 0
        self._only = tuple(compile_pattern(pattern) for pattern in only)
        self._libraries = libraries
        self._lock = threading.Lock()
        self._source: Source | None = None
        self._service = ""
        self._process = ""
        self._library = False
        self._slip = lru_cache(_COMPARED)(self._is_slip)
        self._identify = lru_cache(10_000)(self._identified)
        self._means = lru_cache(10_000)(lambda name, meant: nearest(name, [meant]) is not None)
        self._shapes: dict[tuple[SignalKind, str], str] = {}
        self._series: dict[tuple[str, str], set[int]] = {}
        self._series_count = 0
        # Names repeat, so that each is looked at once; the limit is for programs that make them up.
        self._secret = lru_cache(10_000)(self._is_secret)
        if self._only:
            for signal in ("span", "metric", "event"):
                group = expected.of(signal)
                for name in [name for name, each in group.items() if not self._wanted(each.name)]:
                    del group[name]
        spans = expected.spans.values()
        self._described = tuple(each for each in spans if each.prose)
        self._made = tuple((each, each.pattern) for each in spans if each.pattern is not None)

    def add(self, batch: Batch) -> None:
        """Compare the data of one request."""
        with self._lock:
            self._source = None
            for span in batch.spans:
                self._span(span)
            for metric in batch.metrics:
                self._metric(metric)
            for log in batch.logs:
                self._log(log)
            self.received["spans"] += len(batch.spans)
            self.received["points"] += sum(len(metric.points) for metric in batch.metrics)
            self.received["logs"] += len(batch.logs)

    def _enter(self, source: Source) -> None:
        self._source = source
        self._service = source.service
        self._process = f"{source.service} {source.resource.get('service.instance.id')!r}"
        scope = source.scope.name
        self._library = "opentelemetry" in scope.casefold() or scope in self._libraries

    def _wanted(self, name: str) -> bool:
        return not self._only or any(each.fullmatch(f"{name}.") for each in self._only)

    # -- Signals ----------------------------------------------------------------------------------

    def _span(self, span: Span) -> None:
        if span.source is not self._source:
            self._enter(span.source)
        expected = self.expected.spans.get(span.name)
        if expected is None and self._made:
            expected = self._named(span)
        if expected is None and self._described and not self._is_own(span.name):
            fitting = self._identify(span.kind, frozenset(span.attributes))
            if len(fitting) == 1:
                expected = fitting[0]
            elif fitting or not (self.expected.namespaces or self._slip(span.name)):
                self._secrets(("span", span.name), span.attributes, span.trace_id)
                self.unidentified += 1
                return
        if expected is None:
            self._undeclared("span", span.name, span.attributes, span.trace_id)
            return
        self._came(expected, span.trace_id)
        # OTLP lets receivers take an unspecified kind for internal.
        kind = "internal" if span.kind == "unspecified" else span.kind
        if expected.kind not in {kind, ""}:
            self._find(
                expected,
                "span_kind",
                f"is of kind {kind}, not {expected.kind}",
                f"start it with the kind {expected.kind}",
                span.trace_id,
            )
        self._attributes(expected, span.attributes, span.trace_id)
        for event in span.events:
            declared = self.expected.events.get(event.name)
            if declared is not None:  # many programs still attach events to spans
                self._came(declared, span.trace_id)
                self._attributes(declared, event.attributes, span.trace_id)
            else:
                self._secrets(expected, event.attributes, span.trace_id)

    def _is_own(self, name: str) -> bool:
        """Return whether a heliograph catalog says which spans there are of this namespace."""
        namespace, dot, _ = name.partition(".")
        return bool(dot) and namespace in self.expected.namespaces

    def _named(self, span: Span) -> Expected | None:
        """Return the span whose name, which is made of attributes, this one has."""
        best, most = None, (False, False, 0)
        scope = span.source.scope
        for each, pattern in self._made:
            exact = pattern.makes(span.name, span.attributes)
            complete = each.required <= span.attributes.keys()
            # heliograph exports no others, so the program itself has renamed this one.
            renamed = complete and each.scope == (scope.name, scope.version)
            if not (exact or renamed or pattern.fits(span.name)):
                continue
            if self._library and not complete:
                continue  # many libraries name spans `GET /`
            rank = (exact, each.kind == span.kind, pattern.length)
            if best is None or rank > most:
                best, most = each, rank
        return best

    def _identified(self, kind: str, attributes: frozenset[str]) -> tuple[Expected, ...]:
        """Return the spans that one may be, by the attributes that they require."""
        fitting = [
            each
            for each in self._described
            if each.required and each.kind == kind and each.required <= attributes
        ]
        most = max((len(each.required) for each in fitting), default=0)
        return tuple(each for each in fitting if len(each.required) == most)

    def _log(self, log: Log) -> None:
        if log.source is not self._source:
            self._enter(log.source)
        # Older SDKs send the name as an attribute.
        older = log.attributes.get("event.name")
        name = log.event_name or (older if isinstance(older, str) else "")
        expected = self.expected.events.get(name)
        if expected is not None:
            self._came(expected, log.trace_id)
            self._severity(expected, log)
            self._attributes(expected, log.attributes, log.trace_id)
        elif name:
            self._undeclared("event", name, log.attributes, log.trace_id)
        else:  # a line of text, which no catalog declares
            self._secrets(("event", "log record"), log.attributes, log.trace_id)

    def _severity(self, expected: Expected, log: Log) -> None:
        # How grave an exception is depends on what the program does with it.
        if expected.rare or not (expected.severity and log.severity):
            return
        severity = _SEVERITIES[min(log.severity - 1, 23) // 4]
        if severity != expected.severity:
            self._find(
                expected,
                "severity",
                f"has the severity {severity}, not {expected.severity}",
                f"emit it with the severity {expected.severity}",
                log.trace_id,
            )

    def _metric(self, metric: Metric) -> None:
        if metric.source is not self._source:
            self._enter(metric.source)
        expected = self.expected.metrics.get(metric.name)
        limit = expected.limit if expected is not None else CARDINALITY_LIMIT
        seen = self._series.setdefault((metric.name, self._process), set())
        for point in metric.points:
            if expected is not None and expected.whole:
                self._whole(expected, point)
            series = _series(point.attributes)
            if series in seen or len(seen) > limit or self._series_count >= _SERIES:
                continue
            seen.add(series)
            self._series_count += 1
            if expected is None:
                self._undeclared("metric", metric.name, point.attributes, None)
                continue
            self._came(expected, None)
            overflowed = _OVERFLOW in point.attributes  # and has no others then
            if not overflowed:
                self._attributes(expected, point.attributes, None)
            self._instrument(expected, metric)
            if overflowed or len(seen) > limit:
                self._find(
                    expected,
                    "too_varied",
                    f"has more than {limit:,} series",
                    f"remove {_widest(metric.points)}, which has the most values",
                )

    def _instrument(self, expected: Expected, metric: Metric) -> None:
        if metric.unit != expected.unit:
            self._find(
                expected,
                "unit_mismatch",
                f"has the unit `{metric.unit}`, not `{expected.unit}`"
                if metric.unit
                else f"lacks the unit `{expected.unit}`",
                "change it where the metric is created",
            )
        instrument = _INSTRUMENTS.get((metric.kind, metric.monotonic), metric.kind)
        if instrument != expected.instrument:
            self._find(
                expected,
                "unexpected_instrument",
                f"is of type {instrument}, not {expected.instrument}",
                f"create a {expected.instrument}",
            )

    def _whole(self, expected: Expected, point: Point) -> None:
        value = point.value if isinstance(point, NumberPoint) else None
        # JavaScript's SDK sends the count 3 as 3.0.
        if type(value) is float and not value.is_integer():
            self._find(
                expected,
                "type_mismatch",
                "has fractions, but is declared as int",
                "send whole numbers",
            )

    # -- What differs -----------------------------------------------------------------------------

    def _came(self, expected: Expected, trace: str | None) -> None:
        expected.count += 1
        self.judged += 1
        if expected.deprecated is not None and not self._exported_by_catalog(expected):
            self._find(expected, "deprecated", "is deprecated", expected.deprecated, trace)

    def _exported_by_catalog(self, expected: Expected) -> bool:
        """Return whether a metric is there because its catalog has it, and not by the program."""
        scope = self._source.scope if self._source is not None else None
        return expected.signal == "metric" and (
            scope is not None and (scope.name, scope.version) == expected.scope
        )

    def _find(
        self,
        expected: Expected,
        rule: str,
        problem: str,
        fix: str,
        trace: str | None = None,
        detail: str = "",
    ) -> None:
        self.findings.add(
            rule,
            expected.signal,
            expected.received_as,
            detail,
            lambda: (problem, fix),
            service=self._service,
            trace=trace,
            declared=place(expected),
        )

    def _attributes(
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
                self._doubtful(expected, declared, name, value, trace)
        if not expected.required <= attributes.keys():
            unknown = attributes.keys() - known.keys()
            for name in sorted(expected.required - attributes.keys()):
                if any(self._means(each, name) for each in unknown):
                    continue  # which is reported as misspelt
                fix = "set it, or mark it with `?` in the catalog"
                rule, problem = "required_attribute_not_present", f"attribute `{name}` is absent"
                self._find(expected, rule, problem, fix, trace, name)

    def _doubtful(
        self,
        expected: Expected,
        declared: KnownAttribute | None,
        name: str,
        value: Value,
        trace: str | None,
    ) -> None:
        """Look closely at an attribute that is not simply right."""
        if name in expected.withheld or (declared is None and self._secret(name)):
            self._secrets(expected, {name: value}, trace)
            return
        declared = declared or expected.templates.get(name.rpartition(".")[0])
        if declared is None:
            if name in self.expected.instead:
                self._deprecated(expected, name, self.expected.instead[name], trace)
            elif name not in _MARKS and not name.startswith(_AMBIENT):
                self._extra(expected, name, trace)
        elif not _fits(declared, value):
            problem = f"attribute `{name}` is {_kind(value)}, not {declared.type}"
            fix = "convert it"
            self._find(expected, "type_mismatch", problem, fix, trace, name)
        elif declared.values and not declared.values.issuperset(_items(value)):
            values = listing(sorted(f"`{each}`" for each in declared.values))
            problem = f"attribute `{name}` has a value that is not declared"
            fix = f"send one of {values}"
            self._find(expected, "undefined_enum_variant", problem, fix, trace, name)
        if declared is not None and declared.deprecated is not None:
            self._deprecated(expected, name, declared.deprecated, trace)

    def _deprecated(self, expected: Expected, name: str, instead: str, trace: str | None) -> None:
        problem = f"attribute `{name}` is deprecated"
        self._find(expected, "deprecated", problem, instead, trace, name)

    def _extra(self, expected: Expected, name: str, trace: str | None) -> None:
        """Report an attribute that its span, metric or log event does not declare."""

        def words() -> tuple[str, str]:
            if name in expected.varied:
                return f"attribute `{name}` has countless values", "remove it: each makes a series"
            near = nearest(name, expected.attributes)
            fix = f"did you mean `{near}`?" if near else "declare it, or remove it"
            return f"attribute `{name}` is not declared", fix

        self.findings.add(
            "missing_attribute",
            expected.signal,
            expected.received_as,
            name,
            words,
            service=self._service,
            trace=trace,
            declared=place(expected),
        )

    def _undeclared(
        self, signal: SignalKind, name: str, attributes: Mapping[str, Value], trace: str | None
    ) -> None:
        self._secrets((signal, name), attributes, trace)
        if self._library or not self._wanted(name):
            return
        self.judged += 1

        # Names with numbers in them are one mistake, not thousands.
        shape = _NUMBER.sub("*", name)
        first = self._shapes.get((signal, shape), name)
        if len(self._shapes) < LIMIT:
            self._shapes[signal, shape] = first

        def words() -> tuple[str, str]:
            near = nearest(name, self.expected.of(signal))
            fix = f"did you mean `{near}`?" if near else "declare it, or leave it out by --only"
            return "is not declared", fix

        found = self.findings.add(
            f"missing_{signal}", signal, first, "", words, service=self._service, trace=trace
        )
        if found is not None and first != name:
            found.fix = "put the number in its name into an attribute"

    def _is_slip(self, name: str) -> bool:
        """Return whether an unknown span is probably a misspelt one."""
        if self._slip.cache_info().misses > _COMPARED:
            return False
        return nearest(name, self.expected.spans) is not None

    def _secrets(
        self,
        of: Expected | tuple[SignalKind, str],
        attributes: Mapping[str, Value],
        trace: str | None,
    ) -> None:
        """Report attributes that are sensitive by the catalog or by their name."""
        withheld = frozenset() if isinstance(of, tuple) else of.withheld
        for key in attributes:
            if (self._secret(key) or key in withheld) and not _is_redacted(attributes[key]):
                signal, name = of if isinstance(of, tuple) else (of.signal, of.received_as)
                self.findings.add(
                    "sensitive",
                    signal,
                    name,
                    key,
                    partial(_sensitive, key),
                    service=self._service,
                    trace=trace,
                    declared="" if isinstance(of, tuple) else place(of),
                )

    def _is_secret(self, name: str) -> bool:
        if name in self.expected.sensitive:
            return True
        # The semantic conventions define a few such attributes for export, such as `session.id`.
        return is_secret(name) and name not in semconv.load().attributes


def _is_redacted(value: Value) -> bool:
    return value == REDACTED or "REDACTED" in str(value)


def _sensitive(name: str) -> tuple[str, str]:
    return f"attribute `{name}` is sensitive", "remove it: it must not leave the process"


def place(expected: Expected) -> str:
    """Return where a signal is declared, as `shop.yaml:12`; empty if that is not known."""
    where = expected.where
    return f"{where.file}:{where.line}" if where is not None else ""


def _widest(points: Iterable[Point]) -> str:
    """Return the attribute with the most values in a request."""
    values: dict[str, set[str]] = {}
    for point in points:
        for name, value in point.attributes.items():
            values.setdefault(name, set()).add(repr(value))
    widest = max(values, key=lambda name: len(values[name]), default=None)
    return "an attribute" if widest is None else f"`{widest}`"


def _series(attributes: Mapping[str, Value]) -> int:
    try:
        return hash(frozenset(attributes.items()))
    except TypeError:  # a list
        return hash(repr(sorted(attributes.items())))


def _items(value: Value) -> Iterable[Any]:
    return value[:_ITEMS] if isinstance(value, list) else (value,)


def _fits(declared: KnownAttribute, value: Value) -> bool:
    if not declared.python:
        return True
    if type(value) not in declared.python:
        return False
    if not isinstance(value, list):
        return True
    types = TYPES.get(declared.type.removesuffix("[]"), frozenset())
    return all(type(each) in types for each in value[:_ITEMS])


def _kind(value: Value) -> str:
    """Return a value's type in OpenTelemetry's words."""
    if isinstance(value, list):
        return f"{_kind(value[0])}[]" if value else "an empty array"
    if value is None:
        return "empty"
    names = {str: "string", bool: "boolean", int: "int", float: "double", bytes: "bytes"}
    return names.get(type(value), "map")
