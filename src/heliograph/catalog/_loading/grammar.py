# SPDX-License-Identifier: Apache-2.0
"""The schema against which catalog files are validated.

`CATALOG` is the single definition of the format. The loader validates files against it,
`json_schema` converts it to a JSON Schema for editors, and `format_reference` renders it as the
reference page, so the three always agree. Rules that a schema can't express, such as that
references resolve and units are convertible, are checked by `loader`.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any, Final, get_args

from heliograph._util.files.scalar_shapes import Choice, Flag, Integer, Number, ScalarValue, Text
from heliograph._util.files.shapes import Either, Key, ListOf, MapOf, Record
from heliograph.catalog._metric_defaults import CARDINALITY_LIMIT
from heliograph.catalog._model import TYPES, Context, Severity, SpanKind, Stability
from heliograph.catalog._standard_names import Instrument

_SEGMENT: Final = "[a-z][a-z0-9_]*"

FIELD_NAME: Final = Text("a field name", _SEGMENT, "order_id", snake_case=True)
EVENT_NAME: Final = Text(
    "a dotted name", rf"{_SEGMENT}(\.{_SEGMENT})*", "shop.order.placed", snake_case=True
)

_LINE = Text()
_LABEL_VALUE = Text(may_be_empty=True)
_NOTE = Text(multiline=True)
_UNIT = Text("a UCUM unit", r"[!-~]+", 's, By or "{item}"', accepts_integers=True)
_DURATION = Text(
    "a duration",
    r"(?=[0-9])([0-9]+y)?([0-9]+w)?([0-9]+d)?([0-9]+h)?([0-9]+m)?([0-9]+s)?([0-9]+ms)?",
    "30s, 5m or 1h30m",
)
_STABILITY = Choice("stability", get_args(Stability))
_MEASUREMENT_USE = Text(
    "a field name, optionally followed by ?",
    rf"{_SEGMENT}\??",
    "amount?",
    mapping_fix="declare each field under `fields`, and list only its name here, in brackets",
)
_METADATA_USE = replace(_MEASUREMENT_USE, example="order_id")
_OPTIONAL_FIELD_FIX: Final = (
    'remove it; a field is required unless the event\'s list has a ? after it, as in "{name}?"'
)
_TAG = Text("a field name or error.type", rf"{_SEGMENT}|error\.type", "error.type")
_ONE_OR_MORE_VALUES = Either(ScalarValue(), ListOf(ScalarValue(), min_items=1))
_CONDITION = MapOf(FIELD_NAME, _ONE_OR_MORE_VALUES)

_BRIEF_SYNONYMS: Final = ("description", "summary", "doc", "help")

_INHERITED_STABILITY = Key(
    "stability", _STABILITY, "Stability level", default_description="the catalog's"
)
_ENTRY_NOTE = Key("note", _NOTE, "Additional documentation", synonyms=_BRIEF_SYNONYMS)

_DEPRECATED = Key(
    "deprecated",
    Record(
        "deprecation",
        "A deprecation notice",
        (
            Key(
                "renamed_to",
                EVENT_NAME,
                "Name of the replacement, which must be the same kind of entry",
            ),
            Key("note", _NOTE, "Reason for the deprecation, and what to use instead"),
        ),
    ),
    "Marks the entry as deprecated",
)

_BRIEF = Key(
    "brief",
    _LINE,
    "One-line description",
    required=True,
    synonyms=_BRIEF_SYNONYMS,
)
_ALIAS_BRIEF = replace(_BRIEF, unless_present="deprecated")

_EXCEPTIONS = Choice("exception detail level", ("text", "frames", "class"))
_OWN_EXCEPTIONS = Key(
    "exceptions",
    _EXCEPTIONS,
    "`text` exports exception messages and stack traces, `frames` only the stack frames, and "
    "`class` neither",
    default_description="the catalog's",
)

_MEASUREMENTS = Key(
    "measurements",
    ListOf(_MEASUREMENT_USE),
    "Numeric fields; append ? to a name to make it optional",
)
_METADATA = Key(
    "metadata",
    ListOf(_METADATA_USE),
    "Descriptive fields; append ? to a name to make it optional",
)

_ERLANG_FIELD = Record(
    "erlang",
    "How an Erlang or Elixir node emits a field. The BEAM observer converts it, so that handlers "
    "receive the declared key and unit",
    (
        Key("key", FIELD_NAME, "Key on the node", default_description="the field's key"),
        Key(
            "unit",
            Choice("time unit", ("s", "ms", "us", "ns")),
            "Unit on the node, for a field whose unit is ns",
            default_description="native time units",
        ),
        Key(
            "nullable",
            Flag(),
            "Whether the atoms `nil` and `undefined` mean that there is no value. If false, they "
            "become strings, like other atoms",
            default_description="true",
        ),
        Key(
            "type",
            Choice("term type", ("atom", "integer")),
            "The only type of term that leaves the node. Any other value is omitted",
            default_description="any type",
        ),
    ),
)

_ENDING = Record(
    "ending",
    "An event that ends the newest open span of a name in the same Erlang process. The span's end "
    "event gets this event's metadata, matched by attribute or else by key, and the time since "
    "the span started",
    (
        Key("event", EVENT_NAME, "An event of the same catalog", required=True),
        Key(
            "emits",
            Choice("end event", ("stop", "exception")),
            "Which of the span's end events the observer emits",
            default_description="stop",
        ),
        Key("when", MapOf(FIELD_NAME, ScalarValue()), "Values that the event's fields must have"),
        Key("set", MapOf(FIELD_NAME, ScalarValue()), "Constant fields of the end event"),
    ),
)

_ERLANG_SPAN = Record(
    "nesting",
    "How the BEAM observer repairs a span whose events on a node aren't balanced or nested. With "
    "`ended_by` or `inner`, a span must end in the process that started it, and repeated end "
    "events are dropped",
    (
        Key("ended_by", ListOf(_ENDING), "Events that end the span if it is still open"),
        Key(
            "inner",
            EVENT_NAME,
            "A span inside this one, whose start event supplies the stop event's own fields, "
            "matched by attribute. If the HTTP status is an error, the stop event waits for that "
            "span to end, and its `result` field gets the class of the exception",
        ),
        Key(
            "leaf",
            Flag(),
            "Whether the span is never a parent, and is only exported inside another span. "
            "Handlers and metrics still get all of its events",
            default_description="false",
        ),
    ),
)

_FIELD = Record(
    "field",
    "A measurement or metadata field, declared once and referenced by name",
    (
        Key("type", Choice("type", TYPES), "Data type", required=True),
        _BRIEF,
        Key(
            "key",
            FIELD_NAME,
            "Key in the event's measurements or metadata",
            default_description="the field's name",
        ),
        Key("unit", _UNIT, 'Unit, as a UCUM code: ns, s, By, "{item}"'),
        Key(
            "attribute",
            Text("an attribute name", r"[!-~]+", "shop.order.id"),
            "OpenTelemetry attribute name, or `none` to not export the field as an attribute",
            default_description="the catalog name and the key, joined by a dot",
        ),
        Key(
            "cardinality",
            Choice("cardinality", ("low", "high")),
            "Only low-cardinality fields, which have few distinct values, can be metric tags",
            default_description="low",
        ),
        Key(
            "sensitivity",
            Choice("sensitivity", ("public", "sensitive")),
            "Sensitive fields are redacted from exported data, and metrics can't aggregate them. "
            "A field with a name such as `password` is only exported if it specifies `public`",
            default_description="public",
        ),
        Key(
            "context",
            Choice("context", get_args(Context)),
            "Declares that applications bind the field to a request or other context with "
            "`heliograph.bind`, so that any event may carry it. `local` keeps it within the "
            "process; `baggage` also propagates it to and from other services",
        ),
        Key(
            "values",
            ListOf(ScalarValue(), min_items=1),
            "Allowed values, if the field is an enumeration",
        ),
        Key(
            "examples",
            ListOf(Either(ScalarValue(), ListOf(ScalarValue()))),
            "Example values",
        ),
        Key("erlang", _ERLANG_FIELD, "How an observed node emits the field, if that differs"),
        _INHERITED_STABILITY,
        _ENTRY_NOTE,
        _DEPRECATED,
    ),
    unknown_key_fixes=(("required", _OPTIONAL_FIELD_FIX), ("optional", _OPTIONAL_FIELD_FIX)),
)

_FROM = Key(
    "from",
    Either(Text("a catalog name or path"), ListOf(Text("a catalog name or path"), min_items=1)),
    "Catalogs to import fields from",
)

_ALERT_FIX = "put each alert on a metric, as in alert: {{above: 100}}"
_MISPLACED_ALERTS = (("alert", _ALERT_FIX), ("alerts", _ALERT_FIX))

_EVENT = Record(
    "event",
    "Something that happens at a point in time",
    (
        _ALIAS_BRIEF,
        _MEASUREMENTS,
        _METADATA,
        Key(
            "severity",
            Choice("severity", get_args(Severity)),
            "Severity of the log record",
            default_description="info",
        ),
        Key(
            "log",
            Flag(),
            "Whether the event is exported as a log record",
            default_description="true",
        ),
        _OWN_EXCEPTIONS,
        _INHERITED_STABILITY,
        _ENTRY_NOTE,
        _DEPRECATED,
    ),
    unknown_key_fixes=_MISPLACED_ALERTS,
)

_STAGE = Record(
    "stage",
    "Fields that only one of a span's three events carries",
    (_MEASUREMENTS, _METADATA),
)

_SEVERITY = Key(
    "severity",
    Text("a severity label", _SEGMENT, "warning"),
    "The severity label of the alert",
    default_description="warning",
)
_LABELS = Key(
    "labels",
    MapOf(Text("a label name", _SEGMENT, "team", snake_case=True), _LINE),
    "Additional labels for routing. They can't replace a tag, `severity`, `catalog`, or a "
    "label that identifies the service or process, such as `job`",
)

_SCHEDULE = Record(
    "schedule",
    "How often a job must succeed. Its alert fires from the deadline until the next success",
    (
        Key("every", _DURATION, "The longest planned time between two runs", required=True),
        Key(
            "grace",
            _DURATION,
            "How late a success may be, and how long a run may take, including its retries",
            default_description="a tenth of `every`, from 5m to 2h",
        ),
        Key(
            "keep", MapOf(FIELD_NAME, _LINE), "The values that name the job, if a span has several"
        ),
        Key(
            "retired",
            MapOf(
                Text(
                    "a service's label",
                    "cluster|namespace|job|service_name|deployment_environment_name",
                    "job",
                ),
                Either(_LABEL_VALUE, ListOf(_LABEL_VALUE, min_items=1)),
            ),
            "The services that no longer run the job, by the labels of its alert. An empty string "
            "matches a missing label. A day after their last export, they can be removed from here",
        ),
        _SEVERITY,
        _LABELS,
    ),
)

_SPAN = Record(
    "span",
    "An operation with a duration. A span declares three events, with the suffixes .start, "
    ".stop and .exception",
    (
        _ALIAS_BRIEF,
        Key(
            "kind",
            Choice("span kind", get_args(SpanKind)),
            "OpenTelemetry span kind",
            default_description="internal",
        ),
        Key(
            "span_name",
            _LINE,
            "Name of the exported span. {field} is replaced by that field's value, as in "
            "`{method} {route}`",
            default_description="the span's name in the catalog",
        ),
        Key(
            "metadata",
            ListOf(_METADATA_USE),
            "Fields that all three events carry; append ? to a name to make it optional",
        ),
        Key(
            "expected",
            ListOf(
                Text("an exception class", r"[^\W\d]\w*(\.[^\W\d]\w*)*", "shop.NotFound"),
                min_items=1,
            ),
            "Exception classes that don't count as failures, matched as in an `except` clause. "
            "Use the qualified name, such as json.JSONDecodeError, or the bare name of a "
            "built-in. An expected exception emits the stop event, whose own fields may then be "
            "missing",
        ),
        Key(
            "schedule",
            Either(_SCHEDULE, ListOf(_SCHEDULE, min_items=1)),
            "Declares scheduled work, with an entry for each job. It adds an alert, and the "
            "metrics NAME.last_start and NAME.last_end",
        ),
        Key("start", _STAGE, "Additional fields of the start event"),
        Key("stop", _STAGE, "Additional fields of the stop event"),
        Key("exception", _STAGE, "Additional fields of the exception event"),
        Key("erlang", _ERLANG_SPAN, "How an observed node emits the span, if that differs"),
        _OWN_EXCEPTIONS,
        _INHERITED_STABILITY,
        _ENTRY_NOTE,
        _DEPRECATED,
    ),
    unknown_key_fixes=(
        *_MISPLACED_ALERTS,
        ("measurements", "move it to the stop event, as in stop: {{measurements: [NAME]}}"),
    ),
)

_ALERT = Record(
    "alert",
    "An alerting rule for the metric",
    (
        Key(
            "above",
            Number(),
            "Fire above this value, in the metric's unit. For counters and monotonic sums, the "
            "threshold applies to the increase within `over`. With `when: failing`, it is the "
            "failure ratio, such as 0.05",
        ),
        Key(
            "below",
            Number(),
            "Fire below this value, which is interpreted like `above`. Except for histograms, "
            "summaries and metrics with `ended_by` or `expired_by`, also fire when no process "
            "reports the metric",
        ),
        Key("quantile", Number(0, 1), "Histograms: the quantile to compare with the threshold"),
        Key(
            "over",
            _DURATION,
            "The time window for the increase of a counter or monotonic sum, the quantile of a "
            "histogram, the mean of a summary, or the symptom in `when`. A last value counts for "
            "this long after its process last reported it",
            default_description="5m",
        ),
        Key(
            "for",
            _DURATION,
            "How long the condition must hold. A single increase stays visible for `over`",
            default_description="0s for an increase with `above`, 8m for `failing`, 3m for "
            "`stalled`, 1m for `down`, `over` plus 3m (at most 15m) for a histogram or summary, "
            "otherwise 5m",
        ),
        _SEVERITY,
        Key(
            "summary",
            _LINE,
            "Summary annotation of the alert",
            default_description="the metric's brief",
        ),
        Key(
            "when",
            Choice("symptom", ("failing", "stalled", "down")),
            "Detect a symptom instead of comparing the value. `failing`: the ratio of events with "
            "an `error.type` exceeds `above`. `stalled`: regular events have stopped, or a last "
            "value stays positive and never falls. `down`, for an uptime in seconds: no process "
            "reports it, or all keep restarting",
        ),
        Key(
            "drop",
            MapOf(_TAG, _ONE_OR_MORE_VALUES),
            "Ignore the series in which any listed tag has one of the given values",
        ),
        _LABELS,
        Key(
            "note",
            _NOTE,
            "What the alert means, and what to check first. It becomes the `runbook` annotation, "
            "and appears on the reference page",
            synonyms=("runbook", "description", "doc", "help"),
        ),
    ),
)

_METRIC = Record(
    "metric",
    "A value aggregated from events",
    (
        _BRIEF,
        Key(
            "instrument",
            Choice(
                "instrument",
                (*get_args(Instrument), "gauge"),
                unknown_option_fixes=(("updowncounter", "use 'sum' with 'monotonic: false'"),),
            ),
            "How the events are aggregated. `gauge` is the same as `last_value`",
            required=True,
        ),
        Key(
            "event",
            Either(EVENT_NAME, ListOf(EVENT_NAME, min_items=1)),
            "The event or events to aggregate, which may belong to another catalog. A span's name "
            "stands for its stop and exception events",
            required=True,
        ),
        Key(
            "measurement",
            FIELD_NAME,
            "The measurement to aggregate. Omit it for a counter, which would only count the "
            "events that have it; to add up its values, use `instrument: sum`. To count a span's "
            "in-flight operations, use `under_way` with `instrument: sum` and the span's name as "
            "`event`. The tags then come from the start event",
        ),
        Key("unit", _UNIT, "Unit, as a UCUM code", default_description="the measurement's"),
        Key(
            "tags",
            ListOf(_TAG),
            "Metadata fields to group by; error.type is derived from the result or exception",
        ),
        Key(
            "buckets",
            Either(Choice("bucket type", ("exponential",)), ListOf(Number(), min_items=1)),
            "Histograms: bucket boundaries in the metric's unit, or exponential",
            default_description="OpenTelemetry's boundaries",
        ),
        Key(
            "monotonic",
            Flag(),
            "Sums: whether the sum can only increase. `false` makes it an up-down counter",
            default_description="true",
        ),
        Key(
            "keep",
            _CONDITION,
            "Include only events in which every listed field has one of the given values",
        ),
        Key(
            "drop",
            _CONDITION,
            "Exclude events in which every listed field has one of the given values",
        ),
        Key(
            "cardinality_limit",
            Integer(1, 1_000_000),
            "Maximum number of series (tag combinations); the rest share an overflow series",
            default_description=str(CARDINALITY_LIMIT),
        ),
        Key(
            "ended_by",
            Either(EVENT_NAME, ListOf(EVENT_NAME, min_items=1)),
            "Last values: events that remove the series whose tags match their metadata",
        ),
        Key(
            "expired_by",
            Either(EVENT_NAME, ListOf(EVENT_NAME, min_items=1)),
            "Like `ended_by`, but for any instrument. Emit these events some minutes after a "
            "series' last change, so that its final value has been scraped",
        ),
        Key(
            "readings",
            Flag(),
            "Last values: export every value as a data point with the timestamp of its event "
            "(the `system_time` measurement, if present). Each value is then exported once, "
            "instead of being repeated until the next one arrives",
            default_description="false",
        ),
        Key(
            "workers",
            Choice("worker aggregation", ("last", "sum", "max", "min", "each")),
            "Last values with multiprocess metrics: how to aggregate across workers. Use the most "
            "recent value; the sum, maximum or minimum over live workers; or one series per "
            "worker, with the attribute `worker`",
            default_description="last",
        ),
        Key(
            "alert",
            Either(_ALERT, ListOf(_ALERT, min_items=1)),
            "Alerting rules: at most one upper threshold, one lower threshold, and one for each "
            "value of `when`",
        ),
        _INHERITED_STABILITY,
        _ENTRY_NOTE,
        _DEPRECATED,
    ),
)

CATALOG: Final = Record(
    "catalog",
    "Declares events, their fields, and the spans, metrics and log records derived from them",
    (
        Key(
            "catalog",
            Text("a catalog name", _SEGMENT, "shop", snake_case=True),
            "Name of the catalog",
            required=True,
        ),
        Key(
            "version",
            Text(
                "a semantic version",
                r"(0|[1-9][0-9]*)\.(0|[1-9][0-9]*)\.(0|[1-9][0-9]*)(-[0-9A-Za-z.-]+)?"
                r"(\+[0-9A-Za-z.-]+)?",
                "1.2.3",
            ),
            "Semantic version of the catalog",
            required=True,
        ),
        _BRIEF,
        Key(
            "schema_url",
            Text("an http or https URL", r"https?://[!-~]+", "https://example.org/shop/1.0.0"),
            "Schema URL to include in OpenTelemetry exports",
        ),
        Key(
            "stability",
            _STABILITY,
            "Default stability level of the entries",
            default_description="development",
        ),
        Key(
            "exceptions",
            _EXCEPTIONS,
            "`text` exports exception messages and stack traces, `frames` only the stack frames, "
            "and `class` neither. Avoid `text` if a message may contain sensitive data. "
            "Frames contain no values, but Python's include their source lines",
            default_description="text",
        ),
        Key(
            "fields",
            MapOf(FIELD_NAME, _FIELD, reserved_key=_FROM),
            "Measurement and metadata fields. `from` imports the fields of other catalogs: "
            "`from: common.yaml` is a path relative to this file, `from: common` names "
            "another catalog, and a list imports several",
        ),
        Key(
            "subject",
            ListOf(FIELD_NAME),
            "The metric tags that together identify what can fail, such as a device. The Grafana "
            "dashboard has a filter for each tag, and a status table with a row per subject",
            default_description="the tag that most metrics have",
        ),
        Key("events", MapOf(EVENT_NAME, _EVENT), "Point-in-time events"),
        Key("spans", MapOf(EVENT_NAME, _SPAN), "Operations with a duration"),
        Key("metrics", MapOf(EVENT_NAME, _METRIC), "Values aggregated from events"),
    ),
    unknown_key_fixes=_MISPLACED_ALERTS,
)
"""The schema of a catalog file."""

_REFERENCE_INTRO: Final = """\
# The catalog format

A catalog is a YAML file that describes events. This example has one entry of each kind:

```yaml
catalog: shop
version: 0.1.0
brief: A small shop
fields:
  lines: {type: int, unit: "{line}", brief: Number of order lines}
  order_id: {type: string, brief: Order ID, cardinality: high, examples: [A-17]}
events:
  shop.order.placed: {brief: An order was placed, measurements: [lines], metadata: [order_id]}
spans:
  shop.checkout: {brief: An order is checked and paid, metadata: [order_id]}
metrics:
  shop.order.lines:
    {brief: Lines ordered, instrument: sum, event: shop.order.placed, measurement: lines}
```

`heliograph catalog new shop` creates a longer, commented example.
[Writing a catalog](../catalogs/writing.md) explains how to design events.
The tables below list every key. Catalogs are UTF-8, parsed as YAML 1.2, and validated on load."""


def json_schema() -> dict[str, Any]:
    """Return the catalog format as a JSON Schema (draft 2020-12), for validation in editors."""
    return {
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "title": "heliograph catalog",
        **CATALOG.schema(),
    }


def format_reference() -> str:
    """Return the reference page for the catalog format, in Markdown."""
    return "\n".join(_render_reference()) + "\n"


def _render_reference() -> Iterator[str]:
    yield _REFERENCE_INTRO
    yield from CATALOG.tables()
