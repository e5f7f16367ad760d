# SPDX-License-Identifier: Apache-2.0
"""Chooses the error that the page displays as a trace's failure.

An error on the request's own span is known to be its cause. If that span only has an HTTP status,
the last error during the request is the best guess, although the application may have handled it.
The page labels such an error as a possible cause.

A trace's spans may arrive in several batches, so the `failure_source` table describes the span
whose error has been chosen so far.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from heliograph.web._history.fingerprints import (
    Cause,
    class_name,
    describes_exception,
    find_cause,
    is_bare_status,
    parse_cause,
)
from heliograph.web._history.logged_exceptions import ERROR_SEVERITY
from heliograph.web._history.packing import unpack_log
from heliograph.web._history.request_fields import is_request
from heliograph.web._history.summaries import describe_failure, format_exception
from heliograph.web._panels.stack_traces import names_exception

_NS_PER_MS: Final = 1_000_000
_MAX_EXAMINED_LOGS: Final = 10
_SELECT_CHOSEN: Final = """
SELECT failure, on_request, is_error, failure_source.start, failure_source.end
FROM failure_source JOIN trace ON id = failure_source.trace WHERE id = ?"""
# In `verdict`, a negative weight marks a query or an outgoing call, rather than a request.
# Unless it is the root, it only stands in for a request that hasn't ended yet.
_SELECT_REQUEST_INTERVAL: Final = """
SELECT began, began + took FROM verdict JOIN trace ON id = verdict.trace
WHERE id = ? AND (weight >= 0 OR rooted)"""
_SELECT_ERROR_LOGS: Final = f"""
SELECT data FROM log WHERE trace = :id AND severity >= {ERROR_SEVERITY}
    AND EXISTS (SELECT 1 FROM verdict WHERE trace = :id AND failed AND weight >= 0)
ORDER BY id DESC LIMIT {_MAX_EXAMINED_LOGS}"""


class _Interval(NamedTuple):
    """The start and end of a span, in nanoseconds since the Unix epoch."""

    start: int
    end: int


class _SpanError(NamedTuple):
    """The error of one span.

    Attributes:
        text: The exception, the status message or the HTTP status. It may be empty.
        on_request: Whether the span is that of a failed request.
        is_error: Whether the span failed, rather than just recording an exception.
        start: When the span started, in nanoseconds since the Unix epoch.
        end: When the span ended, or when the exception that replaced its error was logged.
    """

    text: str
    on_request: bool
    is_error: bool
    start: int
    end: int

    def overlaps(self, other: _SpanError) -> bool:
        """Return whether both spans were open at the same time."""
        return other.start <= self.end and other.end >= self.start


# -- Errors on spans ------------------------------------------------------------------------------


def attribute_failure(
    connection: sqlite3.Connection, trace_id: str, spans: Sequence[Mapping[str, Any]]
) -> None:
    """Update a trace's failure with a batch of its spans, after their outcome has been stored."""
    errors = list(_collect_errors(spans))
    if not errors:
        return
    previous = _load_chosen(connection, trace_id)
    if previous is not None:
        errors.append(previous)
    request = _load_request_interval(connection, trace_id)
    best, *others = _rank_errors(errors, request)
    chosen = _add_detail(best, others)
    if previous is not None and not describes_exception(previous.text, chosen.text):
        # The stored location is that of the previous error.
        connection.execute("DELETE FROM cause WHERE trace = ?", (trace_id,))
    cause = find_cause(spans, chosen.text, until_ns=chosen.end)
    _store_chosen(connection, trace_id, chosen, cause)


def _collect_errors(spans: Iterable[Mapping[str, Any]]) -> Iterator[_SpanError]:
    """Yield the error of each span that has failed or has recorded an exception."""
    for span in spans:
        text = describe_failure(span)
        is_error = span["status"] == "error"
        # Spans such as ASGI's "http send" only repeat the status of their request's response.
        if is_bare_status(text) and span["kind"] != "client" and not is_request(span):
            continue
        if text or is_error:
            yield _SpanError(
                text=text,
                on_request=is_error and is_request(span),
                is_error=is_error,
                start=span["start"],
                end=span["start"] + span["took"],
            )


def _rank_errors(errors: Iterable[_SpanError], request: _Interval | None) -> list[_SpanError]:
    """Sort errors by how likely they are to be the cause: the request's own, and then the latest.

    Args:
        errors: The candidates.
        request: The request that determines the trace's outcome, or None if it hasn't ended yet.
    """
    candidates = []
    for error in errors:
        if _Interval(error.start, error.end) == request:
            candidates.append(error)
        else:
            # A request span that is nested in this one is just a step within it.
            candidates.append(error._replace(on_request=False))

    def priority(error: _SpanError) -> tuple[bool, bool, bool, int]:
        # Background work that starts after the response can't have caused the failure.
        started_in_time = request is None or error.start <= request.end
        return error.on_request, error.is_error, started_in_time, error.end

    return sorted(candidates, key=priority, reverse=True)


def _add_detail(error: _SpanError, others: Iterable[_SpanError]) -> _SpanError:
    """Replace or complete an uninformative error with the first of `others` that explains it."""
    for other in others:
        if not error.text or is_bare_status(error.text):
            # A status doesn't say what went wrong, but an error during the same span may.
            if other.text and other.overlaps(error):
                error = other
        elif describes_exception(error.text, other.text):
            # Some spans only report the class of the exception that passes through them.
            error = error._replace(text=other.text)
    return error


# -- Exceptions in log records --------------------------------------------------------------------


def adopt_logged_exception(connection: sqlite3.Connection, trace_id: str) -> None:
    """Use a failed request's last logged exception as its failure, unless a span has a better one.

    The log record also supplies the source location that the span's error may lack.
    """
    chosen = _load_chosen(connection, trace_id)
    if chosen is None:
        return
    has_location = _has_location(connection, trace_id)
    if chosen.on_request and has_location:
        return
    # An exception leaves a span when it ends. Any lesser error may be explained by a log within it.
    occurred_at_ns = chosen.end if has_location else chosen.start
    for record in _load_error_logs(connection, trace_id):
        if not chosen.on_request and record["at"] < occurred_at_ns // _NS_PER_MS:
            return  # the span's error is the later one
        text = format_exception(record["attributes"])
        if not text:
            continue
        cause = parse_cause(record["attributes"])
        merged = _merge_logged_exception(chosen, text, record["at"] * _NS_PER_MS)
        if cause is not None and merged is not None:
            _store_chosen(connection, trace_id, merged, cause)
            return


def _merge_logged_exception(error: _SpanError, text: str, logged_at_ns: int) -> _SpanError | None:
    """Return the error that a logged exception turns `error` into, or None if it is unrelated."""
    if error.on_request and class_name(text) == class_name(error.text):
        return error._replace(text=text)  # the request's span confirms the exception
    if error.on_request and names_exception(error.text):
        return None  # the application handled the logged exception, and then failed with another
    return error._replace(text=text, on_request=False, end=logged_at_ns)  # a possible cause


# -- Storage --------------------------------------------------------------------------------------


def _load_request_interval(connection: sqlite3.Connection, trace_id: str) -> _Interval | None:
    row = connection.execute(_SELECT_REQUEST_INTERVAL, (trace_id,)).fetchone()
    return None if row is None else _Interval(*row)


def _load_error_logs(connection: sqlite3.Connection, trace_id: str) -> list[dict[str, Any]]:
    """Return a trace's last error logs, newest first, or none unless its request has failed."""
    rows = connection.execute(_SELECT_ERROR_LOGS, {"id": trace_id})
    return [unpack_log(data) for (data,) in rows]


def _has_location(connection: sqlite3.Connection, trace_id: str) -> bool:
    row = connection.execute("SELECT 1 FROM cause WHERE trace = ?", (trace_id,)).fetchone()
    return row is not None


def _load_chosen(connection: sqlite3.Connection, trace_id: str) -> _SpanError | None:
    row = connection.execute(_SELECT_CHOSEN, (trace_id,)).fetchone()
    return None if row is None else _SpanError(*row)


def _store_chosen(
    connection: sqlite3.Connection, trace_id: str, error: _SpanError, cause: Cause | None
) -> None:
    """Store a trace's failure, and its fingerprint and source location if `cause` has them."""
    connection.execute("UPDATE trace SET failure = ? WHERE id = ?", (error.text, trace_id))
    connection.execute(
        "INSERT OR REPLACE INTO failure_source VALUES (?, ?, ?, ?, ?)",
        (trace_id, error.on_request, error.is_error, error.start, error.end),
    )
    if cause is not None:
        connection.execute("INSERT OR REPLACE INTO cause VALUES (?, ?, ?)", (trace_id, *cause))
