# SPDX-License-Identifier: Apache-2.0
"""Converts spans, traces and log records to the size-limited JSON that the panels display."""

from __future__ import annotations

import hashlib
import math
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, Final

from heliograph._plain import Limits, Plain, pairs, plain, rendered
from heliograph._secret_patterns.scanner import SecretScanner, redact_text
from heliograph.catalog._mapping.log_body import is_derived_body
from heliograph.web._panels.calls import (
    MAX_STATEMENT_LENGTH,
    STATEMENT_ATTRIBUTES,
    describe_call,
    shorten_statement,
    summarize_queries,
)
from heliograph.web._panels.stack_traces import (
    DisplayLine,
    failed_line_first,
    has_own_frames,
    names_exception,
    prepare_stack_trace,
    sole_group_member,
)

type _Span = Mapping[str, Any]
"""The result of `span`, or a summary of it."""
type _SpanEvent = tuple[int, str, Mapping[str, Any]]
"""The time, name and attributes of a span event."""

# Long strings are searched for secrets up to this length before they are truncated.
_MAX_REDACTED_LENGTH: Final = 8192
_MAX_NAME_LENGTH: Final = 120
_MAX_SPANS: Final = 200
_MAX_SPAN_EVENTS: Final = 8
_OMITTED: Final = "…"
"""The key of the attribute, and the name of the event, that count a span's omitted ones."""
_MAX_EXACT_JS_INTEGER: Final = 2**53
_STACKTRACE: Final = "exception.stacktrace"
_MAX_KEY_LENGTH: Final = 400
# Attributes that count attempts, each with the lowest value that indicates a retry. The second is
# from OpenTelemetry's semantic conventions.
_RETRY_THRESHOLDS: Final = {"modboss.attempt.number": 2, "http.request.resend_count": 1}


def _redact_head(text: str) -> str:
    """Redact the start of a string that is about to be truncated, and discard the rest.

    The cut could otherwise remove the text by which a secret is recognized, such as the `@` after
    the password in a URL. All strings are redacted again when they are stored.
    """
    return redact_text(text[:_MAX_REDACTED_LENGTH])


# OpenTelemetry's default is 128 attributes too. Fewer would lose a request's status, which is last.
_LIMITS: Final = Limits(
    depth=3,
    items=128,
    text=400,
    nodes=256,
    before_truncation=_redact_head,
    decode=SecretScanner().decode,
)
_STATEMENT_LIMITS: Final = Limits(text=MAX_STATEMENT_LENGTH, before_truncation=_redact_head)


def span(
    span_id: str,
    parent_id: str | None,
    *,
    name: str,
    kind: str,
    sender: str,
    start: int,
    end: int,
    status: str,
    message: str = "",
    attributes: Mapping[str, Any],
    events: Iterable[_SpanEvent] = (),
    links: int = 0,
    dropped_attributes: int = 0,
    dropped_events: int = 0,
) -> dict[str, Any]:
    """Return the display form of a span. Times are Unix timestamps in nanoseconds.

    The dropped counts are those of the SDK's span limits. They are added to what is omitted here.
    """
    shown_attributes = _attributes(attributes)
    if dropped_attributes:
        truncated = len(attributes.keys() - shown_attributes.keys())
        shown_attributes[_OMITTED] = f"{dropped_attributes + truncated} more"
    all_events = list(events)
    shown_events = _select_events(all_events)
    if omitted_events := dropped_events + len(all_events) - len(shown_events):
        # A marker keeps the storage format, which workers of different versions may share.
        shown_events.append((end, _OMITTED, {"count": omitted_events}))
    return {
        "id": span_id,
        "parent": parent_id,
        "name": _shorten_name(name),
        "kind": kind,
        "from": sender[:80],
        "start": start,
        "took": end - start,
        "status": status,
        "message": plain(message, _LIMITS),
        "retry": any(
            _is_at_least(attributes.get(key), minimum) for key, minimum in _RETRY_THRESHOLDS.items()
        ),
        "attributes": shown_attributes,
        "events": [
            {
                "at": time,
                "name": _shorten_name(event_name),
                "attributes": _attributes(event_attributes),
            }
            for time, event_name, event_attributes in shown_events
        ],
        "links": links,
    }


def _select_events(events: Sequence[_SpanEvent]) -> list[_SpanEvent]:
    """Select up to `_MAX_SPAN_EVENTS` events: the last exceptions, and then the earliest others."""
    exceptions = [index for index, (_, name, _) in enumerate(events) if name == "exception"]
    others = [index for index, (_, name, _) in enumerate(events) if name != "exception"]
    selected = [*reversed(exceptions), *others][:_MAX_SPAN_EVENTS]
    return [events[index] for index in sorted(selected)]


def trace(
    trace_id: str,
    spans: Collection[Mapping[str, Any]],
    load_full_span: Callable[[Mapping[str, Any]], Mapping[str, Any]] = dict,
) -> dict[str, Any]:
    """Return a trace with its spans in start order, timed in nanoseconds from the trace's start.

    Args:
        trace_id: The ID of the trace.
        spans: Its spans, which may be summaries that include the result of `describe_call`.
        load_full_span: Loads the complete span for a summary. Only called for displayed spans.
    """
    ordered = sorted(map(_with_call, spans), key=lambda span: (span["start"], -span["took"]))
    trace_start = ordered[0]["start"]
    span_ids = {span["id"] for span in ordered}
    root = next((span for span in ordered if span["parent"] not in span_ids), ordered[0])
    return {
        "id": trace_id,
        "at": trace_start // 1_000_000,
        "took": max(span["start"] + span["took"] for span in ordered) - trace_start,
        "name": root["name"],
        "from": root["from"],
        "errors": sum(span["status"] == "error" for span in ordered),
        "retries": sum(span["retry"] for span in ordered),
        "count": len(ordered),
        "queries": summarize_queries(ordered),
        "spans": [
            {
                **span,
                "start": span["start"] - trace_start,
                "events": [{**event, "at": event["at"] - trace_start} for event in span["events"]],
            }
            for span in _select_spans(ordered, lambda summary: _with_call(load_full_span(summary)))
        ],
    }


def _with_call(span: Mapping[str, Any]) -> Mapping[str, Any]:
    if "attributes" not in span:
        return span
    return {**span, **describe_call(span["kind"], span["attributes"])}


def _select_spans(
    ordered: Sequence[_Span], load_full_span: Callable[[_Span], _Span]
) -> list[_Span]:
    """Select up to `_MAX_SPANS` spans: failed ones and their ancestors, then the earliest.

    Runs of similar siblings are truncated first. The last selected span of such a run gets a `more`
    entry that summarizes the omitted ones.
    """
    if len(ordered) <= _MAX_SPANS:
        return [load_full_span(span) for span in ordered]
    selected_ids = _failed_spans_and_ancestors(ordered)
    runs = _find_runs(ordered, selected_ids)
    position_in_run = {span["id"]: index for run in runs for index, span in enumerate(run)}
    ranks: dict[str, int] = {}
    for span in ordered:
        if span["id"] in position_in_run:
            # A span never ranks ahead of its parent, so it is never selected without it.
            ranks[span["id"]] = max(position_in_run[span["id"]], ranks.get(span["parent"], 0))
    selected_ids.update(sorted(ranks, key=ranks.__getitem__)[: _MAX_SPANS - len(selected_ids)])

    selected = {span["id"]: load_full_span(span) for span in ordered if span["id"] in selected_ids}
    for run in runs:
        selected_count = sum(span["id"] in selected_ids for span in run)
        if 0 < selected_count < len(run):
            last = run[selected_count - 1]
            more = _summarize_omitted(run[selected_count:], last["start"])
            selected[last["id"]] = {**selected[last["id"]], "more": more}
    return list(selected.values())


def _failed_spans_and_ancestors(spans: Sequence[_Span]) -> set[str]:
    """Return the IDs of up to `_MAX_SPANS` spans that have failed or have a failed descendant."""
    parent_ids = {span["id"]: span["parent"] for span in spans}
    ids: set[str] = set()
    for span in spans:
        if span["status"] != "error":
            continue
        span_id = span["id"]
        while span_id in parent_ids and span_id not in ids and len(ids) < _MAX_SPANS:
            ids.add(span_id)
            span_id = parent_ids[span_id]
    return ids


def _find_runs(ordered: Sequence[_Span], excluded_ids: Collection[str]) -> list[list[_Span]]:
    """Group siblings: calls with the same pattern, or else consecutive spans with the same name."""
    runs: list[list[_Span]] = []
    runs_by_pattern: dict[tuple[str | None, str], list[_Span]] = {}
    open_run_by_parent: dict[str | None, list[_Span]] = {}
    for span in ordered:
        parent_id = span["parent"]
        run = open_run_by_parent.pop(parent_id, [])
        if span["id"] in excluded_ids:
            continue
        if "pattern" in span:
            run = runs_by_pattern.setdefault((parent_id, span["pattern"]), [])
        else:
            if run and run[0]["name"] != span["name"]:
                run = []
            open_run_by_parent[parent_id] = run
        if not run:
            runs.append(run)
        run.append(span)
    return runs


def _summarize_omitted(spans: Sequence[_Span], start: int) -> dict[str, int]:
    """Return the count and total duration of spans, and the time from `start` until they end."""
    return {
        "count": len(spans),
        "took": sum(span["took"] for span in spans),
        "until": max(span["start"] + span["took"] for span in spans) - start,
    }


def failed_code(trace: Mapping[str, Any]) -> list[DisplayLine]:
    """Return the stack trace of a trace's failure, with the failed line first.

    If there are several, prefer the one that matches the failure best, then one with application
    frames, then the latest. A framework that handles the exception may only report it in a log
    record. If the failure names an exception, the stack traces of other classes are ignored.
    """
    spans = _sort_by_relevance(trace["spans"])
    records = [*trace["logs"], *(event for span in spans for event in span["events"])]
    failure = trace.get("failure") or trace.get("logged") or ""
    exceptions = [
        record["attributes"]
        for record in reversed(records)
        if isinstance(record["attributes"].get(_STACKTRACE), str)
    ]
    if not exceptions:
        return []
    best = max(exceptions, key=lambda exception: _rank_exception(exception, failure))
    has_same_class, _, _ = _rank_exception(best, failure)
    if names_exception(failure) and not has_same_class:
        return []
    return failed_line_first(best[_STACKTRACE], failure)


def _sort_by_relevance(spans: Collection[_Span]) -> list[_Span]:
    """Sort spans so that the last failed one that doesn't outlast the failed request comes last."""
    request_ends = [
        span["start"] + span["took"]
        for span in spans
        if span["status"] == "error"
        and (span["parent"] is None or span["kind"] in {"server", "consumer"})
    ]
    request_end = max(request_ends, default=math.inf)

    def relevance(span: _Span) -> tuple[bool, bool, int]:
        end = span["start"] + span["took"]
        return span["status"] == "error", end <= request_end, end

    return sorted(spans, key=relevance)


def _rank_exception(exception: Mapping[str, Any], failure: str) -> tuple[bool, bool, bool]:
    """Return a sort key that is highest for the exception that a "type: message" text describes."""
    failure_type, _, failure_message = failure.partition(": ")
    # Spans include the class's module, but log records may not.
    class_name = str(exception.get("exception.type")).rpartition(".")[2]
    same_class = class_name == failure_type.rpartition(".")[2]
    # The failure's message may be truncated.
    same_message = str(exception.get("exception.message", "")).startswith(failure_message)
    return same_class, same_class and same_message, has_own_frames(exception[_STACKTRACE])


def log(
    *,
    time: int,
    severity: int,
    name: str,
    body: object,
    sender: str,
    attributes: Mapping[str, Any],
    trace_id: str | None,
    span_id: str | None,
) -> dict[str, Any]:
    """Return the display form of a log record, converting `time` from nanoseconds to ms."""
    if is_derived_body(body, name, attributes):
        body = None
    return {
        "at": time // 1_000_000,
        "severity": severity,
        "name": _shorten_name(name),
        "body": _json_safe(plain(body, _LIMITS)),
        "from": sender[:80],
        "attributes": _attributes(attributes),
        "trace": trace_id,
        "span": span_id,
    }


def series_key(data: Mapping[str, Any]) -> str:
    """Return a unique, searchable key for a time series.

    The key includes the instrumentation scope, because two libraries may use the same metric name.
    """
    parts = (data["from"], data["name"], rendered(data["attributes"]), data.get("scope"))
    key = "|".join(filter(None, parts))
    return (
        key
        if len(key) <= _MAX_KEY_LENGTH
        else key[:_MAX_KEY_LENGTH] + hashlib.sha256(key.encode()).hexdigest()
    )


def finite(value: float | None) -> float | None:
    """Return `value` if it is finite, and None otherwise."""
    return value if value is not None and math.isfinite(value) else None


def attributes(values: Mapping[str, Any]) -> dict[str, Plain]:
    """Convert attributes to plain data, truncating their number and length."""
    converted = {key: _json_safe(value) for key, value in pairs(values, _LIMITS).items()}
    for key, value in values.items():
        if not isinstance(value, str):
            continue
        if key == _STACKTRACE:
            converted[key] = prepare_stack_trace(value)
        elif key in STATEMENT_ATTRIBUTES:
            converted[key] = plain(shorten_statement(value), _STATEMENT_LIMITS)
    stack_trace = values.get(_STACKTRACE)
    if isinstance(stack_trace, str) and (member := sole_group_member(stack_trace)):
        exception_type, message = member
        converted["exception.type"] = plain(exception_type, _LIMITS)
        converted["exception.message"] = plain(message, _LIMITS)
    return converted


_attributes: Final = attributes


def _shorten_name(name: str) -> str:
    if len(name) <= _MAX_NAME_LENGTH:
        return name
    return _redact_head(name)[:_MAX_NAME_LENGTH]


def _is_at_least(value: object, minimum: int) -> bool:
    return isinstance(value, int) and value >= minimum


def _json_safe(value: Plain) -> Plain:
    """Convert integers that JavaScript would round to strings, recursively."""
    if isinstance(value, int) and abs(value) > _MAX_EXACT_JS_INTEGER:
        return str(value)
    if isinstance(value, list):
        return [_json_safe(item) for item in value]
    if isinstance(value, dict):
        return {key: _json_safe(item) for key, item in value.items()}
    return value
