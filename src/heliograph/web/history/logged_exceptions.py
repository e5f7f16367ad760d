# SPDX-License-Identifier: Apache-2.0
"""Exceptions that were only logged, such as by `logger.exception` in a successful request."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from heliograph.web.history.failure_overview import cause_in, without_numbers
from heliograph.web.history.summaries import format_exception

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Iterable, Mapping

ERROR_SEVERITY: Final = 17
"""OpenTelemetry's lowest severity number for errors."""
LOGGED_FAILURE: Final = (
    "(SELECT failure FROM logged_exception WHERE trace = trace.id ORDER BY log DESC LIMIT 1)"
)
"""SQL: the last exception that was logged in the trace of a `trace` row, or NULL."""


def describe_logged_exception(record: Mapping[str, Any]) -> tuple[str, str, str, int] | None:
    """Return the text, fingerprint, source location and time of an error record's exception."""
    # heliograph exports the exception of a span as an event, which the span already accounts for.
    if record["severity"] < ERROR_SEVERITY or record["name"].endswith(".exception"):
        return None
    if not (failure := format_exception(record["attributes"])):
        return None
    reason, place = cause_in(record["attributes"]) or (without_numbers(failure), "")
    return failure, reason, place, record["at"]


def put_logs(
    connection: sqlite3.Connection,
    rows: Iterable[tuple[int, str | None, str, tuple[object, ...] | None]],
    changed: int,
) -> None:
    """Store log records, each as its severity, trace ID, packed data and logged exception."""
    for severity, trace_id, data, exception in rows:
        inserted = connection.execute(
            "INSERT INTO log (changed, severity, trace, data) VALUES (?, ?, ?, ?)",
            (changed, severity, trace_id, data),
        )
        if exception is not None:
            connection.execute(
                "INSERT OR REPLACE INTO logged_exception VALUES (?, ?, ?, ?, ?, ?, ?)",
                (inserted.lastrowid, changed, trace_id, *exception),
            )
            # An open page may already list the request, and has to fetch it again.
            connection.execute("UPDATE trace SET changed = ? WHERE id = ?", (changed, trace_id))
