# SPDX-License-Identifier: Apache-2.0
"""Request outcomes: the status and latency that the caller saw, taken from the request's own span.

The trace as a whole can be misleading. It may contain a query whose error was handled, an attempt
that was retried, or a background task that continued after the response.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Mapping, Sequence
from typing import Any, Final

from heliograph.web.history.request_fields import ENTRY_SPAN_KINDS, is_request
from heliograph.web.panels.calls import METHOD_ATTRIBUTES

# If a trace contains several requests, the one with the highest weight determines its outcome. A
# failed job outweighs the request that enqueued it, because the job is not listed separately.
_WEIGHT_REDIS_COMMAND: Final = -2
_WEIGHT_STANDALONE_CALL: Final = -1
_WEIGHT_NON_ROOT: Final = 0
_WEIGHT_ROOT: Final = 1
_WEIGHT_FAILED_JOB: Final = 2

FAILED: Final = f"""CASE WHEN errors > 0 THEN coalesce((SELECT failed FROM verdict
    WHERE trace = id AND weight >= 0), id NOT IN (SELECT trace FROM verdict
    WHERE trace = id AND rooted AND weight = {_WEIGHT_REDIS_COMMAND})) ELSE 0 END"""
"""SQL: whether the request in a `trace` row failed. Until the request ends, any error counts."""
IS_POSSIBLE_CAUSE: Final = f"""(failure != '' AND {FAILED}
    AND EXISTS (SELECT 1 FROM failure_source WHERE trace = id AND NOT on_request))"""
"""SQL: whether a `trace` row's request failed, and its `failure` is only a guess at the cause."""
_NO_REQUESTS: Final = "NOT EXISTS (SELECT 1 FROM verdict WHERE weight >= 0)"
_NOT_A_CALL: Final = f"""id NOT IN (SELECT trace FROM verdict
    WHERE weight < 0 AND (weight = {_WEIGHT_REDIS_COMMAND} OR NOT {_NO_REQUESTS}))"""
_IS_UNFINISHED: Final = """(NOT rooted AND NOT EXISTS (SELECT 1 FROM verdict WHERE trace = id)
    AND substr(sender, 1, instr(sender || ':', ':') - 1) IN (SELECT service FROM serving))"""
IS_REQUEST: Final = f"""({_NOT_A_CALL} AND NOT {_IS_UNFINISHED}
    AND id NOT IN (SELECT trace FROM background
        WHERE websocket OR service IN (SELECT service FROM serving)))"""
"""SQL: whether a `trace` row counts as a request.

A standalone query or HTTP call, such as a migration or the first part of an unfinished request,
does not count unless the database contains no requests at all, as with a script. Any other root
span, such as one in a process pool, only counts if its service handles no requests or jobs. The
same applies to spans whose request hasn't ended, which may turn out to be a websocket.
Websockets and the Redis commands with which a worker polls its broker never count.
"""
IS_LISTED: Final = f"(NOT rooted OR {_NO_REQUESTS} OR {_NOT_A_CALL})"
"""SQL: whether a `trace` row is listed. Standalone calls would crowd out the requests."""
HAS_FAILED_JOB: Final = f"(weight = {_WEIGHT_FAILED_JOB} AND began > start)"
"""SQL: whether a trace's `verdict` row describes a later job instead of the request itself."""
IS_WEBSOCKET: Final = "EXISTS (SELECT 1 FROM background WHERE trace = id AND websocket)"
"""SQL: whether a `trace` row is a websocket connection, whose duration is not a latency."""
CANCELLED: Final = "cancelled"
"""The status of a span that was interrupted, usually because the client disconnected."""
_CANCELLATIONS: Final = frozenset(
    {"CancelledError", "ClientDisconnect", "GeneratorExit", "WebSocketDisconnect"}
)
STATUS: Final = ("http.response.status_code", "http.status_code")
_DATABASE_ATTRIBUTES: Final = ("db.system.name", "db.system")
_CLIENT_CALL_ATTRIBUTES: Final = (*_DATABASE_ATTRIBUTES, *METHOD_ATTRIBUTES)
_MAX_TARGET_LENGTH: Final = 196
# Behind an instrumented caller, all requests have the same weight. A request that starts during a
# request to another service is a downstream call and is ignored. Among the rest, the first failed
# request wins, or else the first request.
_PUT_OUTCOME: Final = """
INSERT INTO verdict VALUES (:trace, :weight, :failed, :began, :took, :service,
    :failed_name, :failed_about, :failed_sender)
ON CONFLICT (trace) DO UPDATE SET
    (weight, failed, began, took, service, failed_name, failed_about, failed_sender) = (
        excluded.weight, excluded.failed, excluded.began, excluded.took, excluded.service,
        excluded.failed_name, excluded.failed_about, excluded.failed_sender)
    WHERE CASE
        WHEN excluded.weight != weight THEN excluded.weight > weight
        WHEN excluded.service != service AND excluded.began - began BETWEEN 0 AND took THEN 0
        WHEN excluded.service != service AND began - excluded.began BETWEEN 0 AND excluded.took
            THEN 1
        ELSE (excluded.failed, began) > (failed, excluded.began) END
"""
# A trace is named after its first request. If a later one failed, attribute it to that route.
_NAME_BY_FAILED: Final = f"""
UPDATE trace SET (name, about, sender) =
    (SELECT failed_name, failed_about, failed_sender FROM verdict WHERE trace = id)
WHERE changed = ? AND errors > 0 AND NOT rooted
    AND EXISTS (SELECT 1 FROM verdict WHERE trace = id AND failed AND weight = {_WEIGHT_NON_ROOT})
"""
# An idle worker waits for its next job in a blocking Redis command, which is not a slow request.
_UNMARK_SLOW_POLLS: Final = f"""
UPDATE trace SET kept = 0 WHERE changed = ? AND kept AND errors = 0 AND rooted
    AND EXISTS (SELECT 1 FROM verdict WHERE trace = id AND weight = {_WEIGHT_REDIS_COMMAND})
"""


def put_outcomes(
    connection: sqlite3.Connection, traces: Mapping[str, Sequence[Mapping[str, Any]]], changed: int
) -> None:
    """Store the outcomes of the requests in `traces`. Spans may arrive in any order.

    The traces must already be stored under the change number `changed`.
    """
    _put_background(connection, traces, changed)
    rows: list[dict[str, object]] = []
    for trace_id, spans in traces.items():
        candidates = list(filter(is_request, spans)) or filter(_is_client_call, spans)
        rows += [_outcome_row(trace_id, span) for span in candidates]
    connection.executemany(_PUT_OUTCOME, rows)
    connection.execute(_NAME_BY_FAILED, (changed,))
    connection.execute(_UNMARK_SLOW_POLLS, (changed,))


def _put_background(
    connection: sqlite3.Connection, traces: Mapping[str, Sequence[Mapping[str, Any]]], changed: int
) -> None:
    """Record which traces are background work, and which services handle requests or jobs."""
    served: list[tuple[str]] = []
    services: set[str] = set()
    for trace_id, spans in traces.items():
        roots = list(filter(is_request, spans))
        if entries := list(filter(_is_entry, roots)):
            served.append((trace_id,))
            services.update(map(_service_of, entries))
        elif roots and not _is_client_call(roots[0]):
            connection.execute(
                "INSERT OR IGNORE INTO background SELECT :id, :service, :websocket"
                " WHERE NOT EXISTS (SELECT 1 FROM verdict WHERE trace = :id AND weight >= 0)",
                {
                    "id": trace_id,
                    "service": _service_of(roots[0]),
                    "websocket": _is_websocket(roots[0]),
                },
            )
    connection.executemany("DELETE FROM background WHERE trace = ?", served)
    connection.executemany(
        "INSERT OR REPLACE INTO serving VALUES (?, ?)", [(service, changed) for service in services]
    )


def counts_as_request(connection: sqlite3.Connection, span: Mapping[str, Any]) -> bool:
    """Return whether a span that has just been stored counts as a request, like `IS_REQUEST`."""
    if _is_entry(span):
        return True
    if span["parent"] is not None or _is_websocket(span) or _is_redis_command(span):
        return False
    serving = connection.execute("SELECT 1 FROM serving WHERE service = ?", (_service_of(span),))
    return serving.fetchone() is None


def _service_of(span: Mapping[str, Any]) -> str:
    return str(span["from"].partition(":")[0])


def _is_entry(span: Mapping[str, Any]) -> bool:
    return span["kind"] in ENTRY_SPAN_KINDS and not _is_websocket(span)


def _is_websocket(span: Mapping[str, Any]) -> bool:
    attributes = span["attributes"]
    return attributes.get("url.scheme", attributes.get("http.scheme")) in ("ws", "wss")


def _is_redis_command(span: Mapping[str, Any]) -> bool:
    return any(span["attributes"].get(key) == "redis" for key in _DATABASE_ATTRIBUTES)


def _outcome_row(trace_id: str, request: Mapping[str, Any]) -> dict[str, object]:
    failed = request["status"] == "error"
    return {
        "trace": trace_id,
        "weight": _get_weight(request),
        "failed": failed,
        "began": request["start"],
        "took": request["took"],
        "service": _service_of(request),
        "failed_name": request["name"] if failed else None,
        "failed_about": describe_request(request["attributes"]) if failed else None,
        "failed_sender": request["from"] if failed else None,
    }


def describe_request(attributes: Mapping[str, Any]) -> str:
    """Return a request's path, query and status, under the old or the stable HTTP conventions."""
    # Some instrumentations report the path or the query only in the URL.
    url_path, _, url_query = str(attributes.get("http.url", "")).partition("?")
    url_path = url_path and f"/{url_path.partition('://')[2].partition('/')[2]}"
    target = str(attributes.get("url.path", attributes.get("http.target", url_path)))
    if (query := attributes.get("url.query", url_query)) and "?" not in target:
        target = f"{target}?{query}"
    status = next((attributes[key] for key in STATUS if key in attributes), "")
    return f"{target[:_MAX_TARGET_LENGTH]} {status}".strip()[:200]


def _is_client_call(span: Mapping[str, Any]) -> bool:
    return span["kind"] == "client" and any(
        key in span["attributes"] for key in _CLIENT_CALL_ATTRIBUTES
    )


def _get_weight(request: Mapping[str, Any]) -> int:
    if _is_client_call(request):
        return _WEIGHT_REDIS_COMMAND if _is_redis_command(request) else _WEIGHT_STANDALONE_CALL
    if request["kind"] == "consumer" and request["status"] == "error":
        return _WEIGHT_FAILED_JOB
    return _WEIGHT_ROOT if request["parent"] is None else _WEIGHT_NON_ROOT


def correct_status(span: dict[str, Any], slow: float) -> dict[str, Any]:
    """Return the span with the status that the page displays.

    Cancellation is not an error, because it is how a stream ends when its client disconnects. If
    it was caused by a timeout, an outer span reports that.

    A slow HTTP request that has no status code has failed. gunicorn aborts a timed-out request
    with `SystemExit`, which OpenTelemetry doesn't treat as an error.
    """
    if span["status"] == "error" and _was_cancelled(span):
        span = {**span, "status": CANCELLED}
    present = span["attributes"].keys()
    if (
        span["kind"] == "server"
        and span["status"] in {"unset", CANCELLED}
        and span["took"] >= slow * 1e9
        and not present.isdisjoint(METHOD_ATTRIBUTES)
        and present.isdisjoint(STATUS)
        and not _is_websocket(span)
    ):
        return {**span, "status": "error", "message": "The request ended without a response"}
    return span


def _was_cancelled(span: Mapping[str, Any]) -> bool:
    attributes = span["attributes"]
    if any(str(attributes.get(key)).startswith("5") for key in STATUS):
        return False
    raised = (event["attributes"].get("exception.type") for event in reversed(span["events"]))
    kind = next(filter(None, raised), None) or attributes.get("error.type")
    return str(kind).rpartition(".")[2] in _CANCELLATIONS
