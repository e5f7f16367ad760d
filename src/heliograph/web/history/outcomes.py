# SPDX-License-Identifier: Apache-2.0
"""Request outcomes: the status and latency that the caller saw, taken from the request's own span.

The trace as a whole can be misleading. It may contain a query whose error was handled, an attempt
that was retried, or a background task that continued after the response.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from heliograph.web.history.request_fields import is_request

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Mapping, Sequence

FAILED: Final = (
    "CASE WHEN errors > 0 THEN "
    "coalesce((SELECT failed FROM verdict WHERE trace = id AND weight >= 0), 1) ELSE 0 END"
)
"""SQL: whether the request in a `trace` row failed. Until the request ends, any error counts."""
IS_REQUEST: Final = (
    "(id NOT IN (SELECT trace FROM verdict WHERE weight < 0)"
    " OR NOT EXISTS (SELECT 1 FROM verdict WHERE weight >= 0))"
)
"""SQL: whether a `trace` row counts as a request.

A standalone query or HTTP call, such as a migration or the first part of an unfinished request,
does not count unless the database contains no requests at all, as with a script.
"""
_METHOD_ATTRIBUTES: Final = ("http.request.method", "http.method")
STATUS: Final = ("http.response.status_code", "http.status_code")
_CLIENT_CALL_ATTRIBUTES: Final = ("db.system.name", "db.system", *_METHOD_ATTRIBUTES)
_PATH_AND_STATUS_ATTRIBUTES: Final = (("url.path", "http.target"), STATUS)
_UNNAMED: Final = (None, None, None)
# If a trace contains several requests, the one with the highest weight determines its outcome. A
# failed job outweighs the request that enqueued it, because the job is not listed separately.
_WEIGHT_STANDALONE_CALL, _WEIGHT_NON_ROOT, _WEIGHT_ROOT, _WEIGHT_FAILED_JOB = range(-1, 3)
# Behind an instrumented caller, all requests have the same weight. A request that starts during a
# request to another service is a downstream call and is ignored. Among the rest, the first failed
# request wins, or else the first request.
_PUT_OUTCOME: Final = """
INSERT INTO verdict VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)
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


def put_outcomes(
    connection: sqlite3.Connection, traces: Mapping[str, Sequence[Mapping[str, Any]]], changed: int
) -> None:
    """Store the outcomes of the requests in `traces`. Spans may arrive in any order.

    The traces must already be stored under the change number `changed`.
    """
    connection.executemany(
        _PUT_OUTCOME,
        (
            (trace_id, *_outcome_row(each))
            for trace_id, spans in traces.items()
            for each in [*filter(is_request, spans)] or filter(_is_client_call, spans)
        ),
    )
    connection.execute(_NAME_BY_FAILED, (changed,))


def _outcome_row(request: Mapping[str, Any]) -> tuple[object, ...]:
    failed, sender = request["status"] == "error", request["from"]
    identity = (
        (request["name"], describe_request(request["attributes"]), sender) if failed else _UNNAMED
    )
    service = sender.partition(":")[0]
    return _get_weight(request), failed, request["start"], request["took"], service, *identity


def describe_request(attributes: Mapping[str, Any]) -> str:
    """Return a request's path and status, under the old or the stable HTTP semantic conventions."""
    if "http.url" in attributes:  # Django's instrumentation reports the path only in the URL
        path = str(attributes["http.url"]).partition("://")[2].partition("/")[2].partition("?")[0]
        attributes = {"http.target": f"/{path}", **attributes}
    present = (
        next((attributes[key] for key in keys if key in attributes), "")
        for keys in _PATH_AND_STATUS_ATTRIBUTES
    )
    return " ".join(str(each) for each in present if each != "")[:200]


def _is_client_call(span: Mapping[str, Any]) -> bool:
    return span["kind"] == "client" and any(
        key in span["attributes"] for key in _CLIENT_CALL_ATTRIBUTES
    )


def _get_weight(request: Mapping[str, Any]) -> int:
    if _is_client_call(request):
        return _WEIGHT_STANDALONE_CALL
    if request["kind"] == "consumer" and request["status"] == "error":
        return _WEIGHT_FAILED_JOB
    return _WEIGHT_ROOT if request["parent"] is None else _WEIGHT_NON_ROOT


def mark_aborted_request(span: dict[str, Any], slow: float) -> dict[str, Any]:
    """Return the span, marked as failed if it is a slow HTTP request that has no status code.

    gunicorn aborts a timed-out request with `SystemExit`, which OpenTelemetry doesn't treat as an
    error.
    """
    present = span["attributes"].keys()
    if (
        (span["kind"], span["status"]) == ("server", "unset")
        and span["took"] >= slow * 1e9
        and not present.isdisjoint(_METHOD_ATTRIBUTES)
        and present.isdisjoint(STATUS)
    ):
        return {**span, "status": "error", "message": "The request ended without a response"}
    return span
