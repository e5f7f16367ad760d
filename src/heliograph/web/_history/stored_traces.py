# SPDX-License-Identifier: Apache-2.0
"""Reads stored traces: their summaries for the lists, and their spans and logs for the details."""

from __future__ import annotations

import json
import sqlite3
from typing import Any, Final

from heliograph.web._history.logged_exceptions import ERROR_SEVERITY, LOGGED_FAILURE
from heliograph.web._history.outcomes import FAILED, IS_POSSIBLE_CAUSE
from heliograph.web._history.packing import as_json, expand_outline, outline_spans, unpack_log
from heliograph.web._history.shared_traces import KEY_AND_DOWNSTREAM, trace_id_of
from heliograph.web._panels import display_data

_MAX_LOGS_PER_TRACE: Final = 500
# The names of the result's columns are the keys of a summary.
_SELECT_SUMMARIES: Final = f"""
SELECT id, changed, name, errors, retries, count, kept, about, failure,
    (SELECT group_concat(name || '=' || value, ' ') FROM request_field WHERE trace = trace.id)
        AS fields,
    {LOGGED_FAILURE} AS logged,
    errors > 0 AND NOT {FAILED} AS handled,
    {IS_POSSIBLE_CAUSE} AS possible_cause,
    sender AS "from", start / 1000000 AS at, end - start AS took
FROM trace"""
_SELECT_LOGS: Final = f"""
SELECT data FROM log WHERE id IN (
    SELECT id FROM log WHERE trace IN {KEY_AND_DOWNSTREAM}
    ORDER BY severity >= {ERROR_SEVERITY} DESC, id DESC LIMIT {_MAX_LOGS_PER_TRACE}
) ORDER BY id"""
# Failed traces with more spans than the page displays. Traces of more than 50,000 spans are
# excluded, so that they are only loaded into memory if someone opens them.
_SELECT_LARGE_TRACES: Final = (
    "SELECT id, count FROM trace WHERE changed = ? AND errors > 0 AND count BETWEEN 201 AND 50000"
)


def load_summaries(
    connection: sqlite3.Connection, condition: str, *parameters: object
) -> list[dict[str, Any]]:
    """Return the summaries of the traces that an SQL `WHERE` clause selects."""
    cursor = connection.execute(f"{_SELECT_SUMMARIES} WHERE {condition}", parameters)
    keys = [name for name, *_ in cursor.description]
    summaries = [dict(zip(keys, row, strict=True)) for row in cursor]
    for summary in summaries:
        summary["handled"] = bool(summary["handled"])
        summary["possible_cause"] = bool(summary["possible_cause"])
    return summaries


def load_trace(connection: sqlite3.Connection, key: str) -> dict[str, Any] | None:
    """Return a request with its spans and log records, or None if it is not stored.

    They include those of the requests and jobs that it has caused. If there are too many records,
    `logs` has the errors and the latest others. `log_count` and `last_log_id` cover all of them.
    """
    trace = _load_displayed_spans(connection, key)
    summaries = load_summaries(connection, "id = ?", key)
    if trace is None or not summaries:
        return None
    for name in ("name", "about", "failure", "possible_cause", "logged"):
        trace[name] = summaries[0][name]
    parameters = {"key": key, "trace": trace_id_of(key)}
    trace["log_count"], trace["last_log_id"] = connection.execute(
        f"SELECT count(*), coalesce(max(id), 0) FROM log WHERE trace IN {KEY_AND_DOWNSTREAM}",
        parameters,
    ).fetchone()
    rows = connection.execute(_SELECT_LOGS, parameters)
    # Log records arrive in batches, one logger at a time, so they may be out of order.
    trace["logs"] = sorted((unpack_log(data) for (data,) in rows), key=lambda log: log["at"])
    return trace


def has_possible_cause(connection: sqlite3.Connection, trace_id: str) -> bool:
    """Return whether a trace's failure is only a guess at its cause."""
    query = f"SELECT 1 FROM trace WHERE id = ? AND {IS_POSSIBLE_CAUSE}"
    return connection.execute(query, (trace_id,)).fetchone() is not None


def find_large_failures(connection: sqlite3.Connection, changed: int) -> list[tuple[str, int]]:
    """Return the ID and span count of the large failed traces that have a change number."""
    return connection.execute(_SELECT_LARGE_TRACES, (changed,)).fetchall()


def cache_displayed_spans(connection: sqlite3.Connection, trace_id: str, span_count: int) -> None:
    """Cache the collapsed view of a large trace, unless it has grown beyond `span_count`."""
    connection.execute(
        "INSERT OR REPLACE INTO folded SELECT id, count, ? FROM trace WHERE id = ? AND count = ?",
        (as_json(_load_displayed_spans(connection, trace_id)), trace_id, span_count),
    )


def _load_displayed_spans(connection: sqlite3.Connection, key: str) -> dict[str, Any] | None:
    """Load a request with the spans that the page displays, or return None if it is not stored."""
    parameters = {"key": key, "trace": trace_id_of(key)}
    cached = connection.execute(
        "SELECT data FROM folded WHERE trace = :key"
        f" AND count = (SELECT sum(count) FROM trace WHERE id IN {KEY_AND_DOWNSTREAM})",
        parameters,
    ).fetchone()
    if cached is not None:
        return dict(json.loads(cached[0]))
    chunks = connection.execute(
        f"SELECT data FROM spans WHERE trace IN {KEY_AND_DOWNSTREAM} ORDER BY id", parameters
    ).fetchall()
    spans = {span["id"]: span for (data,) in chunks for span in outline_spans(data)}
    return display_data.trace(key, spans.values(), expand_outline) if spans else None
