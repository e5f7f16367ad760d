# SPDX-License-Identifier: Apache-2.0
"""Exceptions that were only logged, such as by `logger.exception` in a successful request."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Mapping
from typing import Any, Final, NamedTuple

from heliograph.web._history.fingerprints import mask_numbers, parse_cause
from heliograph.web._history.packing import pack_log
from heliograph.web._history.summaries import format_exception

ERROR_SEVERITY: Final = 17
"""OpenTelemetry's lowest severity number for errors."""
LOGGED_FAILURE: Final = (
    "(SELECT failure FROM logged_exception WHERE trace = trace.id ORDER BY log DESC LIMIT 1)"
)
"""SQL: the last exception that was logged in the trace of a `trace` row, or NULL."""
# FastAPI also reports a failed background task with this event, and no span records that exception.
_UNHANDLED_EXCEPTION_EVENT: Final = "http.server.request.exception"


class LoggedException(NamedTuple):
    """The exception in an error record."""

    text: str
    fingerprint: str
    location: str
    logged_at_ms: int


class LogRow(NamedTuple):
    """A log record in the form in which it is stored."""

    severity: int
    key: str | None  # that of its request; see `shared_traces`
    span_id: str | None
    packed: str
    exception: LoggedException | None

    @classmethod
    def from_record(cls, record: Mapping[str, Any]) -> LogRow:
        """Encode a log record in the format of `_panels.display_data`."""
        exception = _find_exception(record)
        return cls(record["severity"], record["trace"], record["span"], pack_log(record), exception)


def _find_exception(record: Mapping[str, Any]) -> LoggedException | None:
    # heliograph exports the exception of a span as an event, which the span already accounts for.
    name = record["name"]
    is_span_event = name.endswith(".exception") and name != _UNHANDLED_EXCEPTION_EVENT
    if record["severity"] < ERROR_SEVERITY or is_span_event:
        return None
    if not (text := format_exception(record["attributes"])):
        return None
    fingerprint, location = parse_cause(record["attributes"]) or (mask_numbers(text), "")
    return LoggedException(text, fingerprint, location, record["at"])


def put_logs(connection: sqlite3.Connection, rows: Iterable[LogRow], changed: int) -> None:
    """Store log records and their exceptions under a change number."""
    for row in rows:
        inserted = connection.execute(
            "INSERT INTO log (changed, severity, trace, data) VALUES (?, ?, ?, ?)",
            (changed, row.severity, row.key, row.packed),
        )
        if row.exception is not None:
            connection.execute(
                "INSERT OR REPLACE INTO logged_exception VALUES (?, ?, ?, ?, ?, ?, ?)",
                (inserted.lastrowid, changed, row.key, *row.exception),
            )
            # An open page may already list the request, and has to fetch it again.
            connection.execute("UPDATE trace SET changed = ? WHERE id = ?", (changed, row.key))
