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
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from heliograph.web.history.fingerprints import (
    Cause,
    class_name,
    describes_exception,
    find_cause,
    is_bare_status,
    parse_cause,
)
from heliograph.web.history.logged_exceptions import ERROR_SEVERITY
from heliograph.web.history.packing import unpack_log
from heliograph.web.history.request_fields import is_request
from heliograph.web.history.summaries import describe_failure, format_exception
from heliograph.web.panels.stack_traces import names_exception

_NS_PER_MS: Final = 1_000_000
_SELECT_CHOSEN: Final = """
SELECT failure, on_request, is_error, failure_source.start, failure_source.end
FROM failure_source JOIN trace ON id = failure_source.trace WHERE id = ?"""
_SELECT_ERROR_LOGS: Final = """
SELECT data FROM log WHERE trace = :id AND severity >= :error
    AND EXISTS (SELECT 1 FROM verdict WHERE trace = :id AND failed AND weight >= 0)
ORDER BY id DESC LIMIT 10"""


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
    request_times = connection.execute(
        "SELECT began, began + took FROM verdict WHERE trace = ?", (trace_id,)
    ).fetchone()
    chosen = _choose_error(errors, request_times)
    if previous is not None and not describes_exception(previous.text, chosen.text):
        connection.execute("DELETE FROM cause WHERE trace = ?", (trace_id,))
    _store_chosen(connection, trace_id, chosen, find_cause(spans, chosen.text))


def adopt_logged_exception(connection: sqlite3.Connection, trace_id: str) -> None:
    """Use a failed request's last logged exception as its failure, unless a span has a better one.

    The log record also supplies the source location that the span's error may lack.
    """
    chosen = _load_chosen(connection, trace_id)
    if chosen is None:
        return
    has_location = connection.execute("SELECT 1 FROM cause WHERE trace = ?", (trace_id,)).fetchone()
    if chosen.on_request and has_location:
        return
    # An exception leaves a span when it ends. Any lesser error may be explained by a log within it.
    occurred_at_ms = (chosen.end if has_location else chosen.start) // _NS_PER_MS
    rows = connection.execute(_SELECT_ERROR_LOGS, {"id": trace_id, "error": ERROR_SEVERITY})
    for record in [unpack_log(data) for (data,) in rows]:
        if not chosen.on_request and record["at"] < occurred_at_ms:
            return  # the span's error is the later one
        text = format_exception(record["attributes"])
        if text and (cause := parse_cause(record["attributes"])):
            is_confirmed = chosen.on_request and class_name(text) == class_name(chosen.text)
            if chosen.on_request and names_exception(chosen.text) and not is_confirmed:
                continue  # the application handled this one, and then failed with another
            logged = chosen._replace(text=text, on_request=is_confirmed)
            if not is_confirmed:
                logged = logged._replace(end=record["at"] * _NS_PER_MS)
            _store_chosen(connection, trace_id, logged, cause)
            return


def _collect_errors(spans: Iterable[Mapping[str, Any]]) -> Iterable[_SpanError]:
    for span in spans:
        text = describe_failure(span)
        is_error = span["status"] == "error"
        # Spans such as ASGI's "http send" only repeat the status of their request's response.
        if is_bare_status(text) and span["kind"] != "client" and not is_request(span):
            continue
        if text or is_error:
            end = span["start"] + span["took"]
            yield _SpanError(text, is_error and is_request(span), is_error, span["start"], end)


def _choose_error(errors: list[_SpanError], request_times: tuple[int, int] | None) -> _SpanError:
    """Return the request's own error or else the last one, with as much detail as is available.

    Args:
        errors: The candidates.
        request_times: The start and end of the request that determines the trace's outcome, or
            None if it hasn't ended yet.
    """
    # The requests that this one makes to other services are just steps within it.
    errors = [
        error._replace(on_request=error.on_request and (error.start, error.end) == request_times)
        for error in errors
    ]

    def priority(error: _SpanError) -> tuple[bool, bool, bool, int]:
        started_in_time = request_times is None or error.start <= request_times[1]
        return error.on_request, error.is_error, started_in_time, error.end

    chosen, *others = sorted(errors, key=priority, reverse=True)
    for other in others:
        if not chosen.text or is_bare_status(chosen.text):
            # A status doesn't say what went wrong, but an error during the same span may.
            overlaps = other.start <= chosen.end and other.end >= chosen.start
            if overlaps and other.text:
                chosen = other
        elif describes_exception(chosen.text, other.text):
            # Some spans only report the class of the exception that passes through them.
            chosen = chosen._replace(text=other.text)
    return chosen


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
