# SPDX-License-Identifier: Apache-2.0
"""How a request went for its caller, and how long that took: the request's own span says so.

Its trace may have more: a query whose error the program has handled, an attempt that was repeated,
or a task that went on after the answer.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from heliograph.web.history.request_fields import is_request

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Mapping, Sequence

FAILED: Final = (
    "CASE WHEN errors > 0 THEN "
    "coalesce((SELECT failed FROM outcome WHERE trace = id AND weight >= 0), 1) ELSE 0 END"
)
"""SQL for whether the request of a row of `trace` failed. Until it has ended, any error counts."""
COUNTS: Final = (
    "(id NOT IN (SELECT trace FROM outcome WHERE weight < 0)"
    " OR NOT EXISTS (SELECT 1 FROM outcome WHERE weight >= 0))"
)
"""SQL for whether a row of `trace` counts as a request.

A query or an HTTP call alone does not, such as a migration, or the first part of a running request.
It does on a page that has nothing else, such as that of a script.
"""
_METHOD: Final = ("http.request.method", "http.method")
STATUS: Final = ("http.response.status_code", "http.status_code")
_OF_CALLS: Final = ("db.system.name", "db.system", *_METHOD)
# If a trace has several requests, the one with the greatest weight decides; among equals, a failed
# one. A failed job outweighs the request that started it, since the job has no line of its own.
_LONE_CALL, _CALLED, _ROOT, _FAILED_JOB = range(-1, 3)
_PUT: Final = """
INSERT INTO outcome VALUES (?, ?, ?, ?)
ON CONFLICT (trace) DO UPDATE SET (weight, failed, took) =
    (excluded.weight, excluded.failed, excluded.took)
    WHERE (excluded.weight, excluded.failed, excluded.took) > (weight, failed, took)
"""


def put_outcomes(
    connection: sqlite3.Connection, traces: Mapping[str, Sequence[Mapping[str, Any]]]
) -> None:
    """Keep how the requests among the spans of traces went, in whatever order their spans come."""
    connection.executemany(
        _PUT,
        (
            (trace_id, _weight(each), each["status"] == "error", each["took"])
            for trace_id, spans in traces.items()
            for each in [*filter(is_request, spans)] or filter(_is_call, spans)
        ),
    )


def _is_call(span: Mapping[str, Any]) -> bool:
    return span["kind"] == "client" and any(key in span["attributes"] for key in _OF_CALLS)


def _weight(request: Mapping[str, Any]) -> int:
    if _is_call(request):
        return _LONE_CALL
    if request["kind"] == "consumer" and request["status"] == "error":
        return _FAILED_JOB
    return _ROOT if request["parent"] is None else _CALLED


def failed_if_unanswered(span: dict[str, Any], slow: float) -> dict[str, Any]:
    """Return a span; as a failed one if it is a slow HTTP request that ended without a status.

    gunicorn ends a request that takes too long by `SystemExit`, which is no error to OpenTelemetry.
    """
    told = span["attributes"].keys()
    if (
        (span["kind"], span["status"]) == ("server", "unset")
        and span["took"] >= slow * 1e9
        and not told.isdisjoint(_METHOD)
        and told.isdisjoint(STATUS)
    ):
        return {**span, "status": "error", "message": "The request ended without an answer"}
    return span
