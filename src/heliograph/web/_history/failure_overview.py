# SPDX-License-Identifier: Apache-2.0
"""The overview of the last hour: requests per minute, and groups of failed or slow requests."""

from __future__ import annotations

import sqlite3
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from heliograph.web._history.fingerprints import class_name, mask_numbers
from heliograph.web._history.outcomes import FAILED, IS_POSSIBLE_CAUSE, IS_REQUEST, IS_WEBSOCKET

_MS_PER_MINUTE: Final = 60_000
# Only the most recent failed or slow traces are grouped. The same limit applies to logged
# exceptions.
_MAX_TRACES: Final = 3000
_MAX_GROUPS: Final = 20

# A retained request was slow, succeeded despite an error, or failed. The SQL below computes which.
_OUTCOME_SLOW: Final = 0
_OUTCOME_HANDLED: Final = 1
_OUTCOME_FAILED: Final = 2
_RETAINED_COLUMNS: Final = f"""id, name, failure, (errors > 0) + {FAILED}, end - start,
    start / 1000000, reason, place, {IS_POSSIBLE_CAUSE}"""
_SELECT_RETAINED: Final = f"""
SELECT {_RETAINED_COLUMNS}
FROM (SELECT * FROM trace WHERE kept AND changed > ? AND (errors > 0 OR NOT {IS_WEBSOCKET})
    ORDER BY changed DESC LIMIT {_MAX_TRACES}) AS latest
LEFT JOIN cause ON cause.trace = id ORDER BY start DESC, changed DESC"""
_SELECT_ONE: Final = (
    f"SELECT {_RETAINED_COLUMNS} FROM trace LEFT JOIN cause ON cause.trace = id WHERE id = ?"
)
# The join with `log` applies the request filters.
_SELECT_LOGGED: Final = f"""
SELECT logged.trace, coalesce(trace.name, ''), coalesce(trace.failure, ''),
    coalesce(cause.place, ''), coalesce(trace.errors, 0) > 0,
    logged.failure, logged.reason, logged.place, logged.at
FROM logged_exception AS logged CROSS JOIN log ON log.id = logged.log
LEFT JOIN trace ON trace.id = logged.trace LEFT JOIN cause ON cause.trace = logged.trace
WHERE logged.changed > ? ORDER BY logged.changed DESC, logged.log DESC LIMIT {_MAX_TRACES}"""
_SELECT_MINUTES: Final = f"""
SELECT changed / {_MS_PER_MINUTE}, count(*), sum({FAILED}) FROM trace
WHERE changed > ? AND {IS_REQUEST} GROUP BY 1 ORDER BY 1"""


class RetainedRequest(NamedTuple):
    """A request that was slow or had an error. Without a stack trace, it has no fingerprint."""

    trace_id: str
    name: str
    failure: str
    outcome: int
    duration_ns: int
    started_at_ms: int
    fingerprint: str | None
    location: str | None
    is_possible_cause: bool

    def group_key(self) -> tuple[object, ...]:
        """Return the key to group by: the fingerprint, or else the route and the message."""
        if self.fingerprint and self.outcome != _OUTCOME_SLOW:
            return self.fingerprint, self.outcome
        return self.name, mask_numbers(self.failure), self.outcome


class _LoggedException(NamedTuple):
    """An exception in a log record. The request's fields are empty if its trace isn't stored."""

    trace_id: str | None
    request_name: str
    request_failure: str
    request_location: str
    request_has_errors: bool
    failure: str
    fingerprint: str
    location: str
    logged_at_ms: int

    def is_error_of_request(self) -> bool:
        """Return whether this is the exception under which its request is already listed."""
        if not self.request_has_errors:
            return False  # a span may record an exception without failing
        if class_name(self.failure) != class_name(self.request_failure):
            return False
        # A library that logs the exception on its way up doesn't see the application's frames.
        same_message = self.failure.partition(": ")[2] == self.request_failure.partition(": ")[2]
        is_located = bool(self.location and self.request_location)
        return same_message or not is_located or self.location == self.request_location


@dataclass(slots=True, kw_only=True)
class _Group:
    """The occurrences of one problem, described by the latest."""

    trace_id: str | None
    name: str
    failure: str
    location: str
    outcome: int
    latest_at_ms: int
    is_possible_cause: bool = False
    is_logged: bool = False
    has_untraced: bool = False
    count: int = 0
    max_duration_ns: int = 0
    routes: set[str] = field(default_factory=set)
    messages: set[str] = field(default_factory=set)

    def sort_key(self) -> tuple[bool, bool, int]:
        """Return a key that puts failures first, then logged exceptions, each by frequency."""
        return self.outcome != _OUTCOME_FAILED, not self.is_logged, -self.count

    def as_json(self) -> dict[str, Any]:
        return {
            "trace": self.trace_id,
            "name": self.name,
            "failure": self.failure,
            "possible_cause": self.is_possible_cause,
            "place": self.location,
            "failed": self.outcome == _OUTCOME_FAILED,
            "handled": self.outcome == _OUTCOME_HANDLED,
            "logged": self.is_logged,
            "untraced": self.has_untraced,
            "count": self.count,
            "at": self.latest_at_ms,
            "took": self.max_duration_ns,
            "routes": len(self.routes),
            "messages": len(self.messages),
        }


def requests_with_same_failure(
    connection: sqlite3.Connection, trace_id: str
) -> list[RetainedRequest]:
    """Return the stored requests in the same group as a trace, newest first."""
    row = connection.execute(_SELECT_ONE, (trace_id,)).fetchone()
    if row is None:
        return []
    key = RetainedRequest(*row).group_key()
    return [request for request in _load_retained(connection, 0) if request.group_key() == key]


def overview(connection: sqlite3.Connection, since: int, complete_since: int) -> dict[str, Any]:
    """Count the requests per minute after a change number, and group the failed and slow ones.

    Each row of `minutes` holds the minute since the Unix epoch, the request count and the failure
    count. It omits everything up to the change number `complete_since`, because some of those
    requests have been evicted, and the remaining ones would give a wrong error rate.

    `troubles` lists the groups, each with its latest trace and its number of distinct routes and
    messages. `handled` marks errors that didn't fail a request. `logged` marks handled errors that
    only appear in log records, and `untraced` that some of those have no trace. `name` is empty if
    the latest has no stored trace. `possible_cause` marks a failure whose error wasn't recorded on
    the request's own span.

    The other keys report what is incomplete: `counted_since` is `complete_since` if that shortens
    the period, `grouped_limit` is set if only that many of the latest occurrences were grouped, and
    `omitted_groups` counts the groups that aren't listed.
    """
    minutes = connection.execute(_SELECT_MINUTES, (max(since, complete_since),)).fetchall()
    requests = _load_retained(connection, since)
    exceptions = [_LoggedException(*row) for row in connection.execute(_SELECT_LOGGED, (since,))]
    groups = _group_requests(requests) + _group_logged_exceptions(exceptions, requests)
    groups.sort(key=_Group.sort_key)
    return {
        "minutes": minutes,
        "troubles": [group.as_json() for group in groups[:_MAX_GROUPS]],
        "counted_since": complete_since if complete_since > since else None,
        "grouped_limit": _MAX_TRACES if _MAX_TRACES in {len(requests), len(exceptions)} else None,
        "omitted_groups": len(groups[_MAX_GROUPS:]),
    }


def _load_retained(connection: sqlite3.Connection, since: int) -> list[RetainedRequest]:
    return [RetainedRequest(*row) for row in connection.execute(_SELECT_RETAINED, (since,))]


def _group_requests(requests: Collection[RetainedRequest]) -> list[_Group]:
    groups: dict[tuple[object, ...], _Group] = {}
    for request in requests:
        key = request.group_key()
        if key not in groups:
            groups[key] = _Group(
                trace_id=request.trace_id,
                name=request.name,
                failure=request.failure,
                location=request.location or "",
                outcome=request.outcome,
                latest_at_ms=request.started_at_ms,
                is_possible_cause=bool(request.is_possible_cause),
            )
        group = groups[key]
        group.count += 1
        group.routes.add(request.name)
        group.messages.add(request.failure)
        group.max_duration_ns = max(group.max_duration_ns, request.duration_ns)
    return list(groups.values())


def _without_repeats(exceptions: Collection[_LoggedException]) -> list[_LoggedException]:
    """Omit the exceptions that are logged again outside their trace, in the same or next second.

    uvicorn does so when a background task fails in a request that has succeeded.
    """
    traced = {
        (logged.failure, logged.location, logged.logged_at_ms // 1000 + delay_s)
        for logged in exceptions
        if logged.trace_id is not None
        for delay_s in (0, 1)
    }
    return [
        logged
        for logged in exceptions
        if logged.trace_id is not None
        or (logged.failure, logged.location, logged.logged_at_ms // 1000) not in traced
    ]


def _group_logged_exceptions(
    exceptions: Collection[_LoggedException], requests: Collection[RetainedRequest]
) -> list[_Group]:
    """Group the logged exceptions that `requests` don't already account for.

    Frameworks and servers also log the exception that failed a request. It is recognized by its
    trace or, if the record has none, by its type and location.
    """
    listed = {(class_name(request.failure), request.location or "") for request in requests}
    groups: dict[str, _Group] = {}
    for logged in _without_repeats(exceptions):
        if logged.is_error_of_request():
            continue
        if not logged.request_name and (class_name(logged.failure), logged.location) in listed:
            continue
        if logged.fingerprint not in groups:
            groups[logged.fingerprint] = _Group(
                trace_id=logged.trace_id or "",
                name=logged.request_name,
                failure=logged.failure,
                location=logged.location,
                outcome=_OUTCOME_HANDLED,
                latest_at_ms=logged.logged_at_ms,
                is_logged=True,
            )
        group = groups[logged.fingerprint]
        group.count += 1
        group.messages.add(logged.failure)
        group.has_untraced |= logged.trace_id is None
        if logged.request_name:
            group.routes.add(logged.request_name)
    return list(groups.values())
