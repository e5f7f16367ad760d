# SPDX-License-Identifier: Apache-2.0
"""Error grouping and per-route statistics for the overview of the last hour."""

from __future__ import annotations

import re
from itertools import chain
from typing import TYPE_CHECKING, Any, Final

from heliograph.web.history.outcomes import FAILED, IS_POSSIBLE_CAUSE, IS_REQUEST, IS_WEBSOCKET
from heliograph.web.history.request_fields import is_request
from heliograph.web.history.summaries import format_exception
from heliograph.web.panels.stack_traces import failure_location, has_own_frames

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Collection, Iterable, Mapping

_MS_PER_HOUR: Final = 3_600_000
_MS_PER_MINUTE: Final = 60_000
# Only the most recent failed or slow traces are grouped. The same limit applies to logged
# exceptions.
_MAX_TRACES: Final = 3000
_MAX_ROWS: Final = 20
_STACKTRACE: Final = "exception.stacktrace"
_IDS: Final = re.compile(r"\b[0-9a-f-]*\d[0-9a-f-]*\b", re.IGNORECASE)
"""Matches numbers and IDs, which vary between occurrences of the same failure."""
_HTTP_ERROR_STATUS: Final = re.compile(r"[45]\d\d")
# A retained request was slow, succeeded despite an error, or failed. The SQL below computes which.
_OUTCOME_SLOW, _OUTCOME_HANDLED, _OUTCOME_FAILED = range(3)
_OUTCOME: Final = f"(errors > 0) + {FAILED}"
_SELECT_RETAINED: Final = f"""
SELECT id, name, failure, {_OUTCOME}, end - start, start / 1000000, reason, place,
    {IS_POSSIBLE_CAUSE}
FROM (SELECT * FROM trace WHERE kept AND changed > ? AND (errors > 0 OR NOT {IS_WEBSOCKET})
    ORDER BY changed DESC LIMIT {_MAX_TRACES}) AS latest
LEFT JOIN cause ON cause.trace = id ORDER BY start DESC, changed DESC"""
# The join with `log` applies the request filters.
_SELECT_LOGGED: Final = f"""
SELECT logged.trace, coalesce(trace.name, ''), coalesce(trace.failure, ''), logged.failure,
    logged.reason, logged.place, logged.at
FROM logged_exception AS logged CROSS JOIN log ON log.id = logged.log
LEFT JOIN trace ON trace.id = logged.trace
WHERE logged.changed > ? ORDER BY logged.changed DESC, logged.log DESC LIMIT {_MAX_TRACES}"""


def cause_of(spans: Iterable[Mapping[str, Any]], failure: str) -> tuple[str, str] | None:
    """Return a failure's fingerprint and source location, or None if it has no stack trace.

    The fingerprint consists of the exception type and the innermost application function. It
    ignores the message.
    """
    exceptions = [
        (event["attributes"], is_request(each))
        for each in spans
        for event in each["events"]
        if (text := format_exception(event["attributes"])) and failure.startswith(text)
    ]
    own = (raised for raised, _ in exceptions if has_own_frames(str(raised.get(_STACKTRACE))))
    # Without application frames, the innermost library frame of the request's exception is used.
    on_request_span = (raised for raised, of_request in exceptions if of_request)
    return next(filter(None, map(cause_in, chain(own, on_request_span))), None)


def cause_in(raised: Mapping[str, Any]) -> tuple[str, str] | None:
    """Return the fingerprint and source location from the attributes of one exception."""
    found = failure_location(str(raised.get(_STACKTRACE, "")))
    if found is None:
        return None
    file, line, function = found
    directory, slash, name = file.rpartition("/")  # the directory may contain a release number
    reason = f"{raised['exception.type']} in {function} ({_IDS.sub('#', directory)}{slash}{name})"
    return reason[:200], f"{file}:{line} in {function}"[:200]


def is_bare_status(failure: str) -> bool:
    """Return whether a failure is just an HTTP status code."""
    return _HTTP_ERROR_STATUS.fullmatch(failure) is not None


def without_numbers(failure: str) -> str:
    """Mask the numbers and IDs in a failure. A bare HTTP status is kept, because 404 is not 503."""
    return failure if is_bare_status(failure) else _IDS.sub("#", failure)


def _group_key(name: str, failure: str, outcome: int, reason: str | None) -> tuple[object, ...]:
    """Return the grouping key: the fingerprint if there is one, otherwise route and message."""
    return (
        (reason, outcome)
        if outcome != _OUTCOME_SLOW and reason
        else (name, without_numbers(failure), outcome)
    )


def requests_with_same_failure(
    connection: sqlite3.Connection, trace_id: str
) -> list[tuple[str, str, int]]:
    """Return the ID, name and time of stored requests with the same failure, newest first."""
    own = connection.execute(
        f"SELECT name, failure, {_OUTCOME}, reason FROM trace LEFT JOIN cause ON cause.trace = id"
        " WHERE id = ?",
        (trace_id,),
    ).fetchone()
    key = own and _group_key(*own)
    return [
        (other, name, at)
        for other, name, failure, outcome, _, at, reason, _, _ in connection.execute(
            _SELECT_RETAINED, (0,)
        )
        if _group_key(name, failure, outcome, reason) == key
    ]


def overview(connection: sqlite3.Connection, now: int, complete_since: int) -> dict[str, Any]:
    """Count traces per minute, and group the failed and slow ones.

    Each row of `minutes` holds the minute since the Unix epoch, the trace count and the failure
    count. `troubles` lists the groups, failures first and then logged exceptions, each with its
    latest trace and its number of routes. `handled` marks errors that didn't fail a request.
    `logged` marks handled errors that only appear in a log record, which may have no trace.
    `possible_cause` marks a failure whose error wasn't recorded on the request's own span.

    `minutes` starts after the change number `complete_since`. Some earlier requests have been
    evicted, so the remaining ones would give a wrong error rate.
    """
    minutes = connection.execute(
        f"SELECT changed / {_MS_PER_MINUTE}, count(*), sum({FAILED}) FROM trace"
        f" WHERE changed > ? AND {IS_REQUEST} GROUP BY 1 ORDER BY 1",
        (max(now - _MS_PER_HOUR, complete_since),),
    ).fetchall()
    rows = connection.execute(_SELECT_RETAINED, (now - _MS_PER_HOUR,))
    problem_groups: dict[tuple[object, ...], dict[str, Any]] = {}
    names: dict[str, set[str]] = {}
    for trace_id, name, failure, outcome, duration, at, reason, location, is_guess in rows:
        known = problem_groups.setdefault(
            _group_key(name, failure, outcome, reason),
            {
                "trace": trace_id,
                "name": name,
                "failure": failure,
                "possible_cause": bool(is_guess),
                "place": location or "",
                "failed": outcome == _OUTCOME_FAILED,
                "handled": outcome == _OUTCOME_HANDLED,
                "logged": False,
                "count": 0,
                "at": at,
                "took": 0,
            },
        )
        names.setdefault(known["trace"], set()).add(name)
        known["routes"] = len(names[known["trace"]])
        known["count"] += 1
        known["took"] = max(known["took"], duration)
    groups = [*problem_groups.values()]
    groups += _group_logged_exceptions(connection, now - _MS_PER_HOUR, groups)
    groups.sort(key=lambda each: (not each["failed"], not each["logged"], -each["count"]))
    return {"minutes": minutes, "troubles": groups[:_MAX_ROWS]}


def _group_logged_exceptions(
    connection: sqlite3.Connection, since: int, listed: Collection[Mapping[str, Any]]
) -> list[dict[str, Any]]:
    """Group recent logged exceptions in the format of the overview's `troubles`.

    Frameworks and servers also log the exception that failed a request. It is recognized by its
    trace or, if the record has none, by the type and location of a group in `listed`.
    """
    known = {(class_name(each["failure"]), each["place"]) for each in listed}
    groups: dict[str, dict[str, Any]] = {}
    names: dict[str, set[str]] = {}
    for trace_id, name, of_trace, failure, reason, place, at in connection.execute(
        _SELECT_LOGGED, (since,)
    ):
        kind = class_name(failure)
        if kind == class_name(of_trace) or (not name and (kind, place) in known):
            continue
        group = groups.setdefault(
            reason,
            {
                "trace": trace_id if name else "",
                "name": name,
                "failure": failure,
                "possible_cause": False,
                "place": place,
                "failed": False,
                "handled": True,
                "logged": True,
                "count": 0,
                "at": at,
                "took": 0,
            },
        )
        names.setdefault(reason, set()).add(name)
        group["routes"] = len(names[reason] - {""})
        group["count"] += 1
    return list(groups.values())


def class_name(failure: str) -> str:
    """Return an exception's class without its module, which log records may omit."""
    return failure.partition(":")[0].rpartition(".")[2]


def is_unmatched_route(name: str, description: str) -> bool:
    """Return whether a request matched no route: a 404 named after just its method or raw path.

    A 307 without a route also counts. Starlette sends it when a URL, such as that of the live
    page, lacks its trailing slash.
    """
    target, _, status = description.rpartition(" ")
    path = target.partition("?")[0]
    method, _, route = name.partition(" ")
    return method.isupper() and (status, route) in {("404", ""), ("404", path), ("307", "")}


def routes(connection: sqlite3.Connection, now: int, complete_since: int) -> list[dict[str, Any]]:
    """Return statistics per route, busiest first, omitting requests that matched no route.

    `under` is the p95 latency in nanoseconds, and `slowest` is a trace ID. As in `overview`, only
    the requests after `complete_since` count.
    """
    found: dict[str, list[tuple[int, int, str]]] = {}
    known: set[str] = set()
    for name, description, duration, failed, trace_id in connection.execute(
        f"SELECT name, about, coalesce(took, end - start), {FAILED}, id"
        f" FROM trace LEFT JOIN verdict ON verdict.trace = id WHERE changed > ? AND {IS_REQUEST}",
        (max(now - _MS_PER_HOUR, complete_since),),
    ):
        found.setdefault(name, []).append((duration, failed, trace_id))
        if name not in known and not is_unmatched_route(name, description):
            known.add(name)
    ordered = sorted(((name, found[name]) for name in known), key=lambda each: -len(each[1]))
    return [
        {
            "name": name,
            "count": len(requests),
            "failed": sum(failed for _, failed, _ in requests),
            "under": sorted(requests)[-(len(requests) // 20) - 1][0],
            "slowest": max(requests)[2],
        }
        for name, requests in ordered[:_MAX_ROWS]
    ]
