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
    "coalesce((SELECT failed FROM verdict WHERE trace = id AND weight >= 0), 1) ELSE 0 END"
)
"""SQL for whether the request of a row of `trace` failed. Until it has ended, any error counts."""
COUNTS: Final = (
    "(id NOT IN (SELECT trace FROM verdict WHERE weight < 0)"
    " OR NOT EXISTS (SELECT 1 FROM verdict WHERE weight >= 0))"
)
"""SQL for whether a row of `trace` counts as a request.

A query or an HTTP call alone does not, such as a migration, or the first part of a running request.
It does on a page that has nothing else, such as that of a script.
"""
_METHOD: Final = ("http.request.method", "http.method")
STATUS: Final = ("http.response.status_code", "http.status_code")
_OF_CALLS: Final = ("db.system.name", "db.system", *_METHOD)
_REQUEST: Final = (("url.path", "http.target"), STATUS)
_UNNAMED: Final = (None, None, None)
# If a trace has several requests, the one with the greatest weight decides. A failed job outweighs
# the request that started it, since the job has no line of its own.
_LONE_CALL, _CALLED, _ROOT, _FAILED_JOB = range(-1, 3)
# Behind a caller that traces, all requests have one weight. One that begins during a request to
# another service is that service's call, and does not decide. Of the others, the first failed one
# does, or else the first.
_PUT: Final = """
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
# A trace has the name of its first request. If a later one failed, the wrong route would count it.
_NAME_BY_FAILED: Final = f"""
UPDATE trace SET (name, about, sender) =
    (SELECT failed_name, failed_about, failed_sender FROM verdict WHERE trace = id)
WHERE changed = ? AND errors > 0 AND NOT rooted
    AND EXISTS (SELECT 1 FROM verdict WHERE trace = id AND failed AND weight = {_CALLED})
"""


def put_outcomes(
    connection: sqlite3.Connection, traces: Mapping[str, Sequence[Mapping[str, Any]]], changed: int
) -> None:
    """Keep how the requests among the spans of traces went, in whatever order their spans come.

    The traces are written already, with the number `changed`.
    """
    connection.executemany(
        _PUT,
        (
            (trace_id, *_verdict(each))
            for trace_id, spans in traces.items()
            for each in [*filter(is_request, spans)] or filter(_is_call, spans)
        ),
    )
    connection.execute(_NAME_BY_FAILED, (changed,))


def _verdict(request: Mapping[str, Any]) -> tuple[object, ...]:
    failed, sender = request["status"] == "error", request["from"]
    which = (request["name"], about_request(request["attributes"]), sender) if failed else _UNNAMED
    service = sender.partition(":")[0]
    return _weight(request), failed, request["start"], request["took"], service, *which


def about_request(attributes: Mapping[str, Any]) -> str:
    """Return which request it was, as its first span says in the old or the new words for HTTP."""
    if "http.url" in attributes:  # all that Django's instrumentation says of the path
        path = str(attributes["http.url"]).partition("://")[2].partition("/")[2].partition("?")[0]
        attributes = {"http.target": f"/{path}", **attributes}
    told = (next((attributes[key] for key in keys if key in attributes), "") for keys in _REQUEST)
    return " ".join(str(each) for each in told if each != "")[:200]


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
