# SPDX-License-Identifier: Apache-2.0
"""The immutable data model of a catalog.

The loader builds these objects from YAML. They are used by event selection, conformance checks,
the output generators, metrics and the OpenTelemetry bridge. Each entry records its source location
(`Where`) so that later errors can point to it.

A `Document` represents one file. It contains each span both as declared (`SpanSpec`) and as the
three events that the span emits (`EventSpec` with `kind` start, stop or exception), because
handlers, conformance checks and documentation all work with events.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import KW_ONLY, dataclass, field
from types import MappingProxyType
from typing import Final, Literal, NamedTuple, TypeAlias

from heliograph._argument_checks import EventHandle, resolve_event
from heliograph._util.files.problems import FileProblem, Where
from heliograph._util.public_classes import set_module
from heliograph._util.records import FrozenRecord
from heliograph.catalog._metric_defaults import CARDINALITY_LIMIT
from heliograph.catalog._standard_names import TIME_MEASUREMENTS, Combination, Instrument

Stability: TypeAlias = Literal["development", "alpha", "beta", "release_candidate", "stable"]
"""OpenTelemetry's stability levels."""

type EventKind = Literal["point", "start", "stop", "exception"]
SpanKind: TypeAlias = Literal["internal", "client", "server", "producer", "consumer"]
Severity: TypeAlias = Literal["trace", "debug", "info", "warn", "error", "fatal"]
Context: TypeAlias = Literal["local", "baggage"]
"""How far a context-bound field propagates: within the process, or to other services as baggage."""


OUTCOME_TYPES: Final = frozenset({"result", "exception", "stacktrace"})
"""The field types that are exported under standard attribute names, such as `error.type`."""


SCALAR_TYPES: Final = ("string", "int", "float", "number", "bool", "bytes")
TYPES: Final = (
    *SCALAR_TYPES,
    *(f"{scalar}[]" for scalar in SCALAR_TYPES),
    "map",
    "any",
    "result",
    "exception",
    "stacktrace",
)
"""All valid field types."""


@set_module("heliograph.catalog")
@dataclass(frozen=True, slots=True, repr=False, eq=False)
class Deprecation(FrozenRecord):
    """A deprecation notice, optionally naming the replacement."""

    renamed_to: str | None = None
    note: str | None = None


@set_module("heliograph.catalog")
@dataclass(frozen=True, slots=True, repr=False, eq=False)
class ErlangField(FrozenRecord):
    """How an observed Erlang or Elixir node emits a field, where that differs from Python."""

    key: str | None = None
    """The field's key on the node, or None if it is the same."""
    unit: str | None = None
    """The time unit on the node of a field in nanoseconds, or None for native time units."""
    nullable: bool = True
    """Whether the atoms `nil` and `undefined` mean that there is no value."""
    type: Literal["atom", "integer"] | None = None
    """The only type of term that leaves the node, or None for any type."""


@set_module("heliograph.catalog")
@dataclass(frozen=True, slots=True, repr=False, eq=False)
class FieldSpec(FrozenRecord):
    """A measurement or metadata field, declared once and referenced by name."""

    name: str
    """The name by which the catalog's other entries refer to it."""
    key: str
    """The field's key in an event. Defaults to `name`; setting it lets two fields share a key."""
    type: str
    """One of `TYPES`."""
    brief: str
    unit: str | None = None
    """UCUM code, such as `ns`, `By`, `{request}`."""
    attribute: str | None = None
    """The OpenTelemetry attribute name, or None if the field is never exported as an attribute."""
    high_cardinality: bool = False
    """Whether the field has too many values for a metric tag. Spans and logs may still carry it."""
    sensitive: bool = False
    """Whether the field is redacted from everything that is exported."""
    examples: tuple[object, ...] = ()
    values: tuple[str | int | float | bool, ...] = ()
    """The allowed values, or empty if any value of the field's type is allowed."""
    note: str | None = None
    stability: Stability = "development"
    deprecated: Deprecation | None = None
    where: Where | None = field(default=None, compare=False)
    context: Context | None = None
    """Set if applications bind the field with `heliograph.bind`, so that any event may carry it."""
    catalog: str = field(default="", compare=False)
    """The name of the catalog that declares the field."""
    hides: str | None = field(default=None, compare=False)
    """The name of the catalog whose imported field of the same name this field shadows."""
    erlang: ErlangField = ErlangField()
    """How `heliograph.beam` reads the field from a node."""
    declines_attribute: bool = field(default=False, compare=False)
    """Whether the catalog specifies `attribute: none`, as opposed to the type having none."""
    marked_public: bool = field(default=False, compare=False)
    """Whether the catalog specifies `sensitivity: public`, as a field named `password` must."""


@set_module("heliograph.catalog")
@dataclass(frozen=True, slots=True, repr=False, eq=False)
class Use(FrozenRecord):
    """An event's reference to a field, either required or optional."""

    field: FieldSpec
    required: bool = True

    @property
    def key(self) -> str:
        """The field's key in the event's measurements or metadata."""
        return self.field.key


@set_module("heliograph.catalog")
@dataclass(frozen=True, slots=True, repr=False, eq=False)
class EventSpec(FrozenRecord):
    """The declaration of a point-in-time event, or of one of a span's three events."""

    name: str
    brief: str
    catalog: str
    kind: EventKind = "point"
    span: str | None = None
    """The name of the span, for start, stop and exception events."""
    measurements: tuple[Use, ...] = ()
    metadata: tuple[Use, ...] = ()
    severity: Severity = "info"
    log: bool = True
    """Whether the event is exported as a log record. Always False for a span's events."""
    stability: Stability = "development"
    deprecated: Deprecation | None = None
    note: str | None = None
    where: Where | None = field(default=None, compare=False)
    class_only: bool = False
    """Whether exception messages are redacted, and stack traces too unless `keeps_frames`."""
    context: tuple[FieldSpec, ...] = ()
    """Fields that the event inherits when they are bound. Its own metadata takes precedence."""
    exports_sensitive: bool = False
    """Whether the application has opted out of redaction, so that other catalogs don't apply."""
    keeps_frames: bool = False
    """Whether stack frames are exported despite `class_only`."""

    @property
    def alias_of(self) -> str | None:
        """The event's new name, if it has been renamed."""
        return self.deprecated.renamed_to if self.deprecated is not None else None


@set_module("heliograph.catalog")
@dataclass(frozen=True, slots=True, repr=False, eq=False)
class ErlangEnding(FrozenRecord):
    """An event that ends a span on an observed node if the span is still open."""

    event: str
    emits: Literal["stop", "exception"] = "stop"
    """Which of the span's end events the observer emits."""
    when: tuple[tuple[FieldSpec, str | int | float | bool], ...] = ()
    """The values that the fields of `event` must have."""
    set: tuple[tuple[FieldSpec, str | int | float | bool], ...] = ()
    """Constant values for the fields of the end event."""


@set_module("heliograph.catalog")
@dataclass(frozen=True, slots=True, repr=False, eq=False)
class ErlangSpan(FrozenRecord):
    """How a span's events on an observed node differ from a balanced, nested pair."""

    ended_by: tuple[ErlangEnding, ...] = ()
    inner: str | None = None
    """The span inside this one that supplies fields of the stop event, and the failure's cause."""
    leaf: bool = False
    """Whether the span is never a parent, and is only exported inside another span."""


@set_module("heliograph.catalog")
@dataclass(frozen=True, slots=True, repr=False, eq=False)
class Schedule(FrozenRecord):
    """How often a job is expected to succeed. Durations are in Prometheus's format."""

    every: str
    grace: str
    keep: tuple[Condition, ...] = ()
    """The values that name the job, one for each field."""
    retired: tuple[tuple[str, tuple[str, ...]], ...] = ()
    """Labels of services, each with the values that no longer run the job.

    For metrics that are pushed to VictoriaMetrics, a service's label is `service_name`.
    """
    severity: str = "warning"
    labels: tuple[tuple[str, str], ...] = ()
    """Additional labels for routing."""

    @property
    def job(self) -> dict[str, str]:
        """The values that name the job, by the key of their field."""
        return {condition.field.key: str(condition.values[0]) for condition in self.keep}


@set_module("heliograph.catalog")
@dataclass(frozen=True, slots=True, repr=False, eq=False)
class SpanSpec(FrozenRecord):
    """The declaration of a span, which emits `NAME.start`, then `NAME.stop` or `NAME.exception`."""

    name: str
    brief: str
    catalog: str
    start: EventSpec
    stop: EventSpec
    exception: EventSpec
    kind: SpanKind = "internal"
    span_name: str | None = None
    """The name, or name template, of the exported span. None means `name`."""
    stability: Stability = "development"
    deprecated: Deprecation | None = None
    note: str | None = None
    where: Where | None = field(default=None, compare=False)
    expected: tuple[str, ...] = ()
    """Qualified names of the exception classes that don't count as failures."""
    erlang: ErlangSpan = ErlangSpan()
    """How `heliograph.beam` balances and nests the span."""
    schedules: tuple[Schedule, ...] = ()
    """One for each job, if the span is scheduled work."""

    @property
    def events(self) -> tuple[EventSpec, EventSpec, EventSpec]:
        """The start, stop and exception events."""
        return (self.start, self.stop, self.exception)


@set_module("heliograph.catalog")
@dataclass(frozen=True, slots=True, repr=False, eq=False)
class Condition(FrozenRecord):
    """A filter that selects a metric's events by the value of one metadata field.

    If a metric has several conditions, an event matches only if it meets all of them.
    """

    field: FieldSpec
    values: tuple[str | int | float | bool, ...]


@set_module("heliograph.catalog")
@dataclass(frozen=True, slots=True, repr=False, eq=False)
class Alert(FrozenRecord):
    """An alerting rule for a metric."""

    threshold: float
    above: bool = True
    """Whether the alert fires above the threshold or below it.

    For counters and monotonic sums, the threshold applies to the increase.
    """
    over: str = "5m"
    """The window for the increase or quantile, as a Prometheus duration."""
    quantile: float | None = None
    """For histograms, the quantile that is compared with the threshold."""
    hold: str = "5m"
    """How long the condition must hold before the alert fires (`for`), as a Prometheus duration."""
    severity: str = "warning"
    summary: str = ""
    when: Literal["failing", "stalled", "down"] | None = None
    """The symptom to detect, or None to compare the metric's value with the threshold."""
    drop: tuple[tuple[str, tuple[str | int | float | bool, ...]], ...] = ()
    """The names of tags, each with the values whose series the alert ignores."""
    labels: tuple[tuple[str, str], ...] = ()
    """Additional labels for routing."""
    note: str | None = None
    """The runbook: what the alert means, and what to check first."""

    @property
    def kind(self) -> str:
        """The value of `when`, or `high` or `low` for a threshold. It ends the alert's name."""
        return self.when or ("high" if self.above else "low")


@set_module("heliograph.catalog")
@dataclass(frozen=True, slots=True, repr=False, eq=False)
class MetricSpec(FrozenRecord):
    """The declaration of a metric, which aggregates one measurement of events, grouped by tags."""

    name: str
    brief: str
    catalog: str
    instrument: Instrument
    events: tuple[str, ...]
    measurement: FieldSpec | None
    """The aggregated measurement. Only a counter may have none, in which case it counts events."""
    unit: str
    """UCUM code of the exported values; the measurement is converted to it."""
    tags: tuple[FieldSpec, ...] = ()
    error_type: bool = False
    """Whether the derived tag `error.type` is added."""
    buckets: tuple[float, ...] = ()
    """Explicit bucket boundaries in `unit`, or empty to use the defaults."""
    exponential: bool = False
    """Whether to use a base-2 exponential histogram instead of explicit boundaries."""
    monotonic: bool = True
    """For a sum, whether it can only increase."""
    keep: tuple[Condition, ...] = ()
    drop: tuple[Condition, ...] = ()
    cardinality_limit: int = CARDINALITY_LIMIT
    ended_by: tuple[str, ...] = ()
    """For a last value, the events that remove the series whose tags match their metadata."""
    alert: Alert | None = None
    """The first alert that compares the metric's value with a threshold. See also `alerts`."""
    stability: Stability = "development"
    deprecated: Deprecation | None = None
    note: str | None = None
    where: Where | None = field(default=None, compare=False)
    readings: bool = False
    """For a last value, whether every value is exported with its own timestamp."""
    workers: Combination = "last"
    """For a last value, how it is aggregated across worker processes."""
    has_unit: bool = field(default=True, compare=False, repr=False)
    """False if `unit` is only a default, because neither the metric nor its field declares one."""
    other_alerts: tuple[Alert, ...] = ()
    """The alerts other than `alert`."""
    expired_by: tuple[str, ...] = ()
    """The events that remove series whose values have been final for some minutes."""

    @property
    def removed_by(self) -> tuple[str, ...]:
        """All events that remove series."""
        return (*self.ended_by, *self.expired_by)

    @property
    def alerts(self) -> tuple[Alert, ...]:
        """All of the metric's alerts, each of a different kind."""
        return self.other_alerts if self.alert is None else (self.alert, *self.other_alerts)


class StaleReferences(NamedTuple):
    """A catalog's references to entries that other catalogs have renamed, changed or removed."""

    renamed: tuple[FileProblem, ...] = ()
    """Uses of an old name, for which the loader has substituted the new one."""
    unresolved: tuple[FileProblem, ...] = ()
    """References that don't work. Each has disabled a metric, or keeps a field from the export."""
    disabled_metrics: tuple[str, ...] = ()
    """The names of the metrics that are omitted from the catalog."""

    @property
    def problems(self) -> tuple[FileProblem, ...]:
        """All stale references by line, which `heliograph catalog check` reports as errors."""
        problems = (*self.unresolved, *self.renamed)
        return tuple(sorted(problems, key=lambda problem: problem.line or 0))


class UnsafeDeclaration(NamedTuple):
    """A metric or field that would export sensitive or wrong values if it were used as declared.

    The loader disables such a metric and redacts such a field, and `lint` reports an error.
    """

    subject: str
    """The name of the metric or field."""
    problem: FileProblem


@set_module("heliograph.catalog")
@dataclass(frozen=True, slots=True, repr=False, eq=False)
class Document(FrozenRecord):
    """The validated contents of one catalog file."""

    _: KW_ONLY
    name: str
    version: str
    brief: str
    file: str
    schema_url: str | None = None
    stability: Stability = "development"
    fields: Mapping[str, FieldSpec]
    """All fields by name, including those imported from other catalogs."""
    events: Mapping[str, EventSpec]
    """All events by full name, including span events and aliases."""
    spans: Mapping[str, SpanSpec]
    metrics: Mapping[str, MetricSpec]
    subject: tuple[str, ...] = ()
    """The names of the tags that identify a row of the dashboard's status table, if declared."""
    foreign_events: Mapping[str, EventSpec] = field(default_factory=dict)
    """The events of other catalogs that this catalog's metrics use."""
    foreign_spans: Mapping[str, SpanSpec] = field(default_factory=dict)
    """The spans that `foreign_events` belong to."""
    stale_references: StaleReferences = field(default=StaleReferences(), compare=False, repr=False)
    """The references to other catalogs that the loader had to work around."""
    unsafe_declarations: tuple[UnsafeDeclaration, ...] = field(
        default=(), compare=False, repr=False
    )
    """The metrics that the loader has disabled, and the fields that it has redacted."""

    def find_event(self, name: str | EventHandle) -> EventSpec:
        """Return an event that this catalog declares, or that one of its metrics uses.

        Raises:
            KeyError: There is no such event.
        """
        name = resolve_event(name)
        return self.events.get(name) or self.foreign_events[name]

    @property
    def declared_metrics(self) -> dict[str, MetricSpec]:
        """The metrics that the catalog lists, without the gauges that its schedules imply."""
        return {
            name: metric for name, metric in self.metrics.items() if metric.measurement != WALL_TIME
        }

    @property
    def own_fields(self) -> dict[str, FieldSpec]:
        """The fields that this catalog declares rather than imports."""
        return {
            name: field for name, field in self.fields.items() if field.catalog in {self.name, ""}
        }


STANDARD_MEASUREMENTS: Final[Mapping[str, FieldSpec]] = MappingProxyType(
    {
        key: FieldSpec(name=key, key=key, type="int", unit="ns", brief=brief, stability="stable")
        for key, brief in TIME_MEASUREMENTS.items()
    }
)
"""Measurements that every catalog may use without declaring them."""

UNDER_WAY: Final = FieldSpec(
    name="under_way",
    key="under_way",
    type="int",
    unit="{operation}",
    brief="1 when an operation starts and -1 when it ends, so the sum is the number in flight",
    stability="stable",
)
"""A pseudo-measurement that counts a span's in-flight operations. No event carries it."""

WALL_TIME: Final = FieldSpec(
    name="wall_time",
    key="wall_time",
    type="int",
    unit="s",
    brief="Wall-clock time of the event, since the epoch",
    stability="stable",
)
"""A pseudo-measurement for the gauges that a `schedule` implies. No event carries it."""

STANDARD_METADATA: Final[Mapping[str, FieldSpec]] = MappingProxyType(
    {
        "kind": FieldSpec(
            name="kind",
            key="kind",
            type="string",
            brief="How the operation was interrupted: by an error, an exit or cancellation",
            values=("error", "exit", "cancelled"),
            stability="stable",
        ),
        "reason": FieldSpec(
            name="reason",
            key="reason",
            type="exception",
            brief="The exception object",
            high_cardinality=True,
            stability="stable",
        ),
        "stacktrace": FieldSpec(
            name="stacktrace",
            key="stacktrace",
            type="stacktrace",
            brief="Stack frames from where the exception was caught to where it was raised",
            high_cardinality=True,
            stability="stable",
        ),
        "telemetry_span_context": FieldSpec(
            name="telemetry_span_context",
            key="telemetry_span_context",
            type="any",
            brief="Token that correlates a span's start, stop and exception; unique per process",
            high_cardinality=True,
            stability="stable",
        ),
    }
)
"""Metadata that every catalog may use without declaring it."""
