# SPDX-License-Identifier: Apache-2.0
"""Request counts, error counts and latencies per route."""

from __future__ import annotations

import sqlite3
from collections import defaultdict
from typing import Any, Final, NamedTuple

from heliograph.web._history.outcomes import FAILED, HAS_FAILED_JOB, IS_REQUEST

_MAX_ROUTES: Final = 20
_SELECT_REQUESTS: Final = f"""
SELECT name, about, coalesce(took, end - start), {FAILED}, id, {HAS_FAILED_JOB}
FROM trace LEFT JOIN verdict ON verdict.trace = id WHERE changed > ? AND {IS_REQUEST}"""


class _Request(NamedTuple):
    duration_ns: int
    failed: bool
    trace_id: str
    has_failed_job: bool  # if so, the duration is that of the job


def is_unmatched_route(name: str, description: str) -> bool:
    """Return whether a request matched no route: a 404 named after just its method or raw path.

    A 307 without a route also counts. Starlette sends it when a URL, such as that of the live
    page, lacks its trailing slash.
    """
    target, _, status = description.rpartition(" ")
    path = target.partition("?")[0]
    method, _, route = name.partition(" ")
    return method.isupper() and (status, route) in {("404", ""), ("404", path), ("307", "")}


def route_statistics(connection: sqlite3.Connection, since: int) -> list[dict[str, Any]]:
    """Return the statistics of the busiest routes after a change number.

    Requests that matched no route are omitted. `under` is the p95 latency in nanoseconds, and
    `slowest` is a trace ID.
    """
    requests_by_name: defaultdict[str, list[_Request]] = defaultdict(list)
    routes: set[str] = set()
    rows = connection.execute(_SELECT_REQUESTS, (since,))
    for name, description, duration_ns, failed, trace_id, has_failed_job in rows:
        requests_by_name[name].append(_Request(duration_ns, failed, trace_id, bool(has_failed_job)))
        if name not in routes and not is_unmatched_route(name, description):
            routes.add(name)
    busiest_first = sorted(routes, key=lambda name: (-len(requests_by_name[name]), name))
    return [_summarize_route(name, requests_by_name[name]) for name in busiest_first[:_MAX_ROUTES]]


def _summarize_route(name: str, requests: list[_Request]) -> dict[str, Any]:
    timed = [request for request in requests if not request.has_failed_job] or requests
    slowest_first = sorted(timed, reverse=True)
    return {
        "name": name,
        "count": len(requests),
        "failed": sum(request.failed for request in requests),
        "under": slowest_first[len(timed) // 20].duration_ns,  # skips the slowest 5%
        "slowest": slowest_first[0].trace_id,
    }
