# SPDX-License-Identifier: Apache-2.0
"""Request outcomes: the status and latency that the caller saw, taken from the request's own span.

The trace as a whole can be misleading. It may contain a query whose error was handled, an attempt
that was retried, or a background task that continued after the response.

`put_outcomes` maintains three tables, and the SQL conditions in this module read them:

    verdict     At most one row per trace, for the span that determines the trace's outcome. If
                several spans qualify, the one with the highest `weight` wins.
    background  The traces whose root span is neither a request, a job nor a client call.
    serving     The services that have handled a request or a job.

A *standalone call* is a query or an outgoing HTTP request in a trace that has no request span,
such as a migration or the first part of an unfinished request.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from heliograph.web._history.request_fields import ENTRY_SPAN_KINDS, is_request
from heliograph.web._panels.calls import METHOD_ATTRIBUTES

type _Span = Mapping[str, Any]

CANCELLED: Final = "cancelled"
"""The status of a span that was interrupted, usually because the client disconnected."""
STATUS: Final = ("http.response.status_code", "http.status_code")
"""The attribute for an HTTP status code, under the stable and the old conventions."""

_CANCELLATION_EXCEPTIONS: Final = frozenset(
    {"CancelledError", "ClientDisconnect", "GeneratorExit", "WebSocketDisconnect"}
)
_DATABASE_ATTRIBUTES: Final = ("db.system.name", "db.system")
_CLIENT_CALL_ATTRIBUTES: Final = (*_DATABASE_ATTRIBUTES, *METHOD_ATTRIBUTES)
_MAX_DESCRIPTION_LENGTH: Final = 200
_MAX_TARGET_LENGTH: Final = _MAX_DESCRIPTION_LENGTH - len(" 404")

# Standalone calls have negative weights, and requests have the others. A failed job that runs
# directly within a request is not listed separately, so it outweighs the request, unless the root
# span has also failed. These numbers are stored.
_WEIGHT_REDIS_COMMAND: Final = -2
_WEIGHT_STANDALONE_CALL: Final = -1
_WEIGHT_NON_ROOT: Final = 0
_WEIGHT_ROOT: Final = 1
_WEIGHT_FAILED_JOB: Final = 2
_WEIGHT_FAILED_ROOT: Final = 3


# -- SQL conditions on a row of `trace` -----------------------------------------------------------
#
# In the subqueries, `trace = id` selects the row that belongs to the outer query's trace. The
# columns `id`, `errors`, `failure`, `rooted`, `sender` and `start` are those of the outer row.

_HAS_REQUEST_WEIGHT: Final = "weight >= 0"
_HAS_CALL_WEIGHT: Final = "weight < 0"  # the condition of the partial index `verdict_calls`
_HAS_REDIS_WEIGHT: Final = f"weight = {_WEIGHT_REDIS_COMMAND}"

# This is NULL until the request's span has arrived.
_REQUEST_SPAN_FAILED: Final = (
    f"(SELECT failed FROM verdict WHERE trace = id AND {_HAS_REQUEST_WEIGHT})"
)
_IS_NOT_BROKER_POLL: Final = (
    f"id NOT IN (SELECT trace FROM verdict WHERE trace = id AND rooted AND {_HAS_REDIS_WEIGHT})"
)
FAILED: Final = f"""CASE
    WHEN errors > 0 THEN coalesce({_REQUEST_SPAN_FAILED}, {_IS_NOT_BROKER_POLL})
    ELSE 0
END"""
"""SQL: whether the request in a `trace` row failed.

Until the request ends, any error counts, except that of a worker's Redis command to its broker.
"""

_FAILURE_IS_FROM_OTHER_SPAN: Final = (
    "EXISTS (SELECT 1 FROM failure_source WHERE trace = id AND NOT on_request)"
)
IS_POSSIBLE_CAUSE: Final = f"(failure != '' AND {FAILED} AND {_FAILURE_IS_FROM_OTHER_SPAN})"
"""SQL: whether a `trace` row's request failed, and its `failure` is only a guess at the cause."""

_HISTORY_HAS_NO_REQUESTS: Final = f"NOT EXISTS (SELECT 1 FROM verdict WHERE {_HAS_REQUEST_WEIGHT})"
_IGNORED_CALL_IDS: Final = f"""(
    SELECT trace FROM verdict
    WHERE {_HAS_CALL_WEIGHT} AND ({_HAS_REDIS_WEIGHT} OR NOT {_HISTORY_HAS_NO_REQUESTS})
)"""
_IGNORED_BACKGROUND_IDS: Final = """(
    SELECT trace FROM background
    WHERE websocket OR service IN (SELECT service FROM serving)
)"""
_SERVICE_NAME: Final = "substr(sender, 1, instr(sender || ':', ':') - 1)"  # like `_service_of`
_IS_UNFINISHED: Final = f"""(
    NOT rooted
    AND NOT EXISTS (SELECT 1 FROM verdict WHERE trace = id)
    AND {_SERVICE_NAME} IN (SELECT service FROM serving)
)"""
IS_REQUEST: Final = f"""(
    id NOT IN {_IGNORED_CALL_IDS}
    AND NOT {_IS_UNFINISHED}
    AND id NOT IN {_IGNORED_BACKGROUND_IDS}
)"""
"""SQL: whether a `trace` row counts as a request. Every trace does, with these exceptions:

*   Websockets and the Redis commands with which a worker polls its broker never count.
*   Other standalone calls only count if the history contains no requests, as with a script.
*   Any other root span, such as one in a process pool, only counts if its service handles no
    requests or jobs. The same applies to spans whose request hasn't ended, which may turn out to
    be a websocket.
"""

IS_LISTED: Final = f"(NOT rooted OR {_HISTORY_HAS_NO_REQUESTS} OR id NOT IN {_IGNORED_CALL_IDS})"
"""SQL: whether a `trace` row is listed. Standalone calls would crowd out the requests."""

HAS_FAILED_JOB: Final = f"(weight = {_WEIGHT_FAILED_JOB} AND began > start)"
"""SQL: whether a trace's `verdict` row describes a later job instead of the request itself."""

IS_WEBSOCKET: Final = "EXISTS (SELECT 1 FROM background WHERE trace = id AND websocket)"
"""SQL: whether a `trace` row is a websocket connection, whose duration is not a latency."""


# -- Storing outcomes -----------------------------------------------------------------------------

# In the upsert, `excluded` is the new span, and unqualified columns are those of the stored one.
_NEW_SPAN_OUTRANKS_STORED: Final = """CASE
    WHEN excluded.weight != weight THEN excluded.weight > weight
    WHEN excluded.failed != failed THEN excluded.failed
    ELSE excluded.began < began
END"""
_PUT_OUTCOME: Final = f"""
INSERT INTO verdict (trace, weight, failed, began, took, service)
VALUES (:trace, :weight, :failed, :began, :took, :service)
ON CONFLICT (trace) DO UPDATE SET
    weight = excluded.weight,
    failed = excluded.failed,
    began = excluded.began,
    took = excluded.took,
    service = excluded.service
WHERE {_NEW_SPAN_OUTRANKS_STORED}
"""
# An idle worker waits for its next job in a blocking Redis command, which is not a slow request.
_UNMARK_SLOW_POLLS: Final = f"""
UPDATE trace SET kept = 0
WHERE changed = ? AND kept AND errors = 0 AND rooted
    AND EXISTS (SELECT 1 FROM verdict WHERE trace = id AND {_HAS_REDIS_WEIGHT})
"""
_PUT_BACKGROUND: Final = f"""
INSERT OR IGNORE INTO background SELECT :id, :service, :websocket
WHERE NOT EXISTS (SELECT 1 FROM verdict WHERE trace = :id AND {_HAS_REQUEST_WEIGHT})
"""


def put_outcomes(
    connection: sqlite3.Connection, traces: Mapping[str, Sequence[_Span]], changed: int
) -> None:
    """Store the outcomes of the requests in `traces`. Spans may arrive in any order.

    The traces must already be stored under the change number `changed`.
    """
    # This comes first, because it needs the `verdict` rows as they were before this batch.
    _put_background(connection, traces, changed)
    rows = [
        _build_outcome_row(trace_id, span)
        for trace_id, spans in traces.items()
        for span in _select_outcome_spans(spans)
    ]
    connection.executemany(_PUT_OUTCOME, rows)
    connection.execute(_UNMARK_SLOW_POLLS, (changed,))


def _put_background(
    connection: sqlite3.Connection, traces: Mapping[str, Sequence[_Span]], changed: int
) -> None:
    """Record which traces are background work, and which services handle requests or jobs."""
    request_trace_ids: list[str] = []
    serving_services: set[str] = set()
    for trace_id, spans in traces.items():
        top_spans = [span for span in spans if is_request(span)]
        entry_spans = [span for span in top_spans if _is_request_or_job(span)]
        if entry_spans:
            request_trace_ids.append(trace_id)
            serving_services.update(_service_of(span) for span in entry_spans)
        elif top_spans and not _is_client_call(top_spans[0]):
            root = top_spans[0]
            row = {"id": trace_id, "service": _service_of(root), "websocket": _is_websocket(root)}
            connection.execute(_PUT_BACKGROUND, row)
    connection.executemany(
        "DELETE FROM background WHERE trace = ?", [(trace_id,) for trace_id in request_trace_ids]
    )
    connection.executemany(
        "INSERT OR REPLACE INTO serving VALUES (?, ?)",
        [(service, changed) for service in serving_services],
    )


def _select_outcome_spans(spans: Sequence[_Span]) -> list[_Span]:
    """Return the spans that may determine a trace's outcome: its requests, or else its calls."""
    requests = [span for span in spans if is_request(span)]
    return requests or [span for span in spans if _is_client_call(span)]


def _build_outcome_row(trace_id: str, span: _Span) -> dict[str, object]:
    """Return the parameters of `_PUT_OUTCOME`."""
    return {
        "trace": trace_id,
        "weight": _weight_of(span),
        "failed": span["status"] == "error",
        "began": span["start"],
        "took": span["took"],
        "service": _service_of(span),
    }


def _weight_of(span: _Span) -> int:
    if _is_client_call(span):
        return _WEIGHT_REDIS_COMMAND if _is_redis_command(span) else _WEIGHT_STANDALONE_CALL
    if span["kind"] == "consumer" and span["status"] == "error":
        return _WEIGHT_FAILED_JOB
    if span["parent"] is not None:
        return _WEIGHT_NON_ROOT
    return _WEIGHT_FAILED_ROOT if span["status"] == "error" else _WEIGHT_ROOT


# -- Classifying spans ----------------------------------------------------------------------------


def counts_as_request(connection: sqlite3.Connection, span: _Span) -> bool:
    """Return whether a span that has just been stored counts as a request, like `IS_REQUEST`."""
    if _is_request_or_job(span):
        return True
    if span["parent"] is not None or _is_websocket(span) or _is_redis_command(span):
        return False
    serving = connection.execute("SELECT 1 FROM serving WHERE service = ?", (_service_of(span),))
    return serving.fetchone() is None


def _service_of(span: _Span) -> str:
    """Return the service's name, which precedes the first colon in the name of the sender."""
    service, _, _ = str(span["from"]).partition(":")
    return service


def _is_request_or_job(span: _Span) -> bool:
    return span["kind"] in ENTRY_SPAN_KINDS and not _is_websocket(span)


def _is_websocket(span: _Span) -> bool:
    attributes = span["attributes"]
    scheme = attributes.get("url.scheme", attributes.get("http.scheme"))
    return scheme in ("ws", "wss")


def _is_redis_command(span: _Span) -> bool:
    return any(span["attributes"].get(key) == "redis" for key in _DATABASE_ATTRIBUTES)


def _is_client_call(span: _Span) -> bool:
    """Return whether a span is a database query or an outgoing HTTP request."""
    return span["kind"] == "client" and _has_any_attribute(span, _CLIENT_CALL_ATTRIBUTES)


def _has_any_attribute(span: _Span, names: Iterable[str]) -> bool:
    return not span["attributes"].keys().isdisjoint(names)


# -- A request's description and status -----------------------------------------------------------


def describe_request(attributes: Mapping[str, Any]) -> str:
    """Return a request's path, query and status, such as `/orders?page=2 200`."""
    target = _request_target(attributes)[:_MAX_TARGET_LENGTH]
    status_code = next((attributes[key] for key in STATUS if key in attributes), "")
    return f"{target} {status_code}".strip()[:_MAX_DESCRIPTION_LENGTH]


def _request_target(attributes: Mapping[str, Any]) -> str:
    """Return a request's path and query, under the stable or the old HTTP conventions."""
    # Some instrumentations report the path or the query only in the URL.
    url_path, url_query = _split_url(str(attributes.get("http.url", "")))
    target = str(attributes.get("url.path", attributes.get("http.target", url_path)))
    query = attributes.get("url.query", url_query)
    if query and "?" not in target:  # `http.target` may already include the query
        return f"{target}?{query}"
    return target


def _split_url(url: str) -> tuple[str, str]:
    """Return a URL's path and query. Unlike `urlsplit`, this accepts malformed URLs."""
    location, _, query = url.partition("?")
    if not location:
        return "", query
    _, _, host_and_path = location.partition("://")
    _, _, path = host_and_path.partition("/")
    return f"/{path}", query


def correct_status(span: dict[str, Any], slow: float) -> dict[str, Any]:
    """Return the span with the status that the page displays.

    Cancellation is not an error, because it is how a stream ends when its client disconnects. If
    it was caused by a timeout, an outer span reports that.

    A slow HTTP request that has no status code has failed. gunicorn aborts a timed-out request
    with `SystemExit`, which OpenTelemetry doesn't treat as an error.

    Args:
        span: The span, which is not modified.
        slow: The duration in seconds at which a request counts as slow.
    """
    if span["status"] == "error" and _was_cancelled(span):
        span = {**span, "status": CANCELLED}
    if _ended_without_response(span) and span["took"] >= slow * 1e9:
        return {**span, "status": "error", "message": "The request ended without a response"}
    return span


def _ended_without_response(span: _Span) -> bool:
    """Return whether a span is an HTTP request that has neither a status code nor an error."""
    return (
        span["kind"] == "server"
        and span["status"] in {"unset", CANCELLED}
        and _has_any_attribute(span, METHOD_ATTRIBUTES)
        and not _has_any_attribute(span, STATUS)
        and not _is_websocket(span)
    )


def _was_cancelled(span: _Span) -> bool:
    """Return whether a failed span ended with a cancellation, and without a 5xx response."""
    has_server_error = any(str(span["attributes"].get(key)).startswith("5") for key in STATUS)
    if has_server_error:
        return False
    _, _, class_name = _last_exception_type(span).rpartition(".")
    return class_name in _CANCELLATION_EXCEPTIONS


def _last_exception_type(span: _Span) -> str:
    """Return the type of the span's last exception, or else its `error.type`, if it has one."""
    for event in reversed(span["events"]):
        if exception_type := event["attributes"].get("exception.type"):
            return str(exception_type)
    return str(span["attributes"].get("error.type", ""))
