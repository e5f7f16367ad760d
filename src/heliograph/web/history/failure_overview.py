# SPDX-License-Identifier: Apache-2.0
"""What was asked for and went wrong in the last hour, in a few lines: equal failures are one."""

from __future__ import annotations

import re
from itertools import chain
from typing import TYPE_CHECKING, Any, Final

from heliograph.web.history.outcomes import COUNTS, FAILED
from heliograph.web.history.request_fields import is_request
from heliograph.web.panels.stack_traces import failed_place, has_own_frames

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Iterable, Mapping

_HOUR: Final = 3_600_000
_MINUTE: Final = 60_000
# Our choice: traces that are looked at, and lines that are made of them.
MOST: Final = 3000
_LINES: Final = 20
_STACKTRACE: Final = "exception.stacktrace"
DIFFERENT: Final = re.compile(r"\b[0-9a-f-]*\d[0-9a-f-]*\b", re.IGNORECASE)
"""Numbers and ids, which differ between equal failures."""
_STATUS: Final = re.compile(r"[45]\d\d")
# A request was only slow, went well in spite of an error, or failed.
_SLOW, _HANDLED, _FAILED = range(3)
_HOW: Final = f"(errors > 0) + {FAILED}"
_KEPT: Final = f"""
SELECT id, name, failure, {_HOW}, end - start, start / 1000000, reason, place
FROM (SELECT * FROM trace WHERE kept AND changed > ? ORDER BY changed DESC LIMIT {MOST}) AS latest
LEFT JOIN cause ON cause.trace = id ORDER BY start DESC, changed DESC"""


def cause_of(spans: Iterable[Mapping[str, Any]], failure: str) -> tuple[str, str] | None:
    """Return what equal failures share, and the failed line's place; None without a stack trace.

    Equal failures have one exception and one innermost own function, whatever their message.
    """
    told = [
        (event["attributes"], is_request(each))
        for each in spans
        for event in each["events"]
        if failure.startswith(f"{event['attributes'].get('exception.type')}: ")
    ]
    own = (raised for raised, _ in told if has_own_frames(str(raised.get(_STACKTRACE))))
    # An application that is installed as a package looks like a library.
    whole = (raised for raised, of_request in told if of_request)
    return next(filter(None, map(cause_in, chain(own, whole))), None)


def cause_in(raised: Mapping[str, Any]) -> tuple[str, str] | None:
    """Return the same as `cause_of`, from the attributes of one exception."""
    found = failed_place(str(raised.get(_STACKTRACE, "")))
    if found is None:
        return None
    file, line, function = found
    folder, slash, name = file.rpartition("/")  # the folder may be that of a release
    reason = f"{raised['exception.type']} in {function} ({DIFFERENT.sub('#', folder)}{slash}{name})"
    return reason[:200], f"{file}:{line} in {function}"[:200]


def without_numbers(failure: str) -> str:
    """Return a failure without its numbers and ids. An HTTP status stays: 404 is not 503."""
    return failure if _STATUS.fullmatch(failure) else DIFFERENT.sub("#", failure)


def _key(name: str, failure: str, how: int, reason: str | None) -> tuple[object, ...]:
    """Return what equal troubles share: without a stack trace, the route and the message."""
    return (reason, how) if how != _SLOW and reason else (name, without_numbers(failure), how)


def equal_failures(connection: sqlite3.Connection, trace_id: str) -> list[tuple[str, str, int]]:
    """Return id, name and time of the kept requests that failed as this one, the newest first."""
    own = connection.execute(
        f"SELECT name, failure, {_HOW}, reason FROM trace LEFT JOIN cause ON cause.trace = id"
        " WHERE id = ?",
        (trace_id,),
    ).fetchone()
    key = own and _key(*own)
    return [
        (other, name, at)
        for other, name, failure, how, _, at, reason, _ in connection.execute(_KEPT, (0,))
        if _key(name, failure, how, reason) == key
    ]


def overview(connection: sqlite3.Connection, now: int) -> dict[str, Any]:
    """Count the traces of each minute, and group the failed and slow ones.

    `minutes` has the minute's number since 1970, its traces, and how many of them failed.
    `troubles` has the most frequent ones first, each with its latest trace and its number of
    routes. `handled` ones are errors within requests that went well.
    """
    minutes = connection.execute(
        f"SELECT changed / {_MINUTE}, count(*), sum({FAILED}) FROM trace"
        f" WHERE changed > ? AND {COUNTS} GROUP BY 1 ORDER BY 1",
        (now - _HOUR,),
    ).fetchall()
    rows = connection.execute(_KEPT, (now - _HOUR,))
    troubles: dict[tuple[object, ...], dict[str, Any]] = {}
    names: dict[str, set[str]] = {}
    for trace_id, name, failure, how, took, at, reason, place in rows:
        known = troubles.setdefault(
            _key(name, failure, how, reason),
            {
                "trace": trace_id,
                "name": name,
                "failure": failure,
                "place": place or "",
                "failed": how == _FAILED,
                "handled": how == _HANDLED,
                "count": 0,
                "at": at,
                "took": 0,
            },
        )
        names.setdefault(known["trace"], set()).add(name)
        known["routes"] = len(names[known["trace"]])
        known["count"] += 1
        known["took"] = max(known["took"], took)
    ordered = sorted(troubles.values(), key=lambda each: (not each["failed"], -each["count"]))
    return {"minutes": minutes, "troubles": ordered[:_LINES]}


def is_unknown_address(name: str, about: str) -> bool:
    """Whether a request got a 404 and has no route: its name is the method, or the path itself.

    Starlette answers 307 without a route if an address lacks its last slash, as the page's may.
    """
    path, _, status = about.rpartition(" ")
    method, _, route = name.partition(" ")
    return method.isupper() and (status, route) in {("404", ""), ("404", path), ("307", "")}


def routes(connection: sqlite3.Connection, now: int) -> list[dict[str, Any]]:
    """Count the requests of each name, the most frequent first, without unknown addresses.

    `under` is the time in nanoseconds that 95 of 100 take at most; `slowest` is a trace.
    """
    found: dict[str, list[tuple[int, int, str]]] = {}
    known: set[str] = set()
    for name, about, took, failed, trace_id in connection.execute(
        f"SELECT name, about, coalesce(took, end - start), {FAILED}, id"
        f" FROM trace LEFT JOIN verdict ON verdict.trace = id WHERE changed > ? AND {COUNTS}",
        (now - _HOUR,),
    ):
        found.setdefault(name, []).append((took, failed, trace_id))
        if name not in known and not is_unknown_address(name, about):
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
        for name, requests in ordered[:_LINES]
    ]
