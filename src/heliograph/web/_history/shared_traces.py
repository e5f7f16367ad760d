# SPDX-License-Identifier: Apache-2.0
"""Splits a trace that contains several requests or jobs, so that each is stored separately.

Every table refers to a request by its *key*. While a trace has only one request, as most do, the
key is the trace ID. Once a second one arrives, the trace is *shared*, and each key is
`TRACE_ID.SPAN_ID`, with the ID of the request's own span.

Spans and log records usually arrive before the span that contains them. In a shared trace, they are
stored as a *fragment* under the key of that missing span, and moved when it arrives.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from typing import Any, Final

from heliograph.web._history.packing import expand_outline, outline_spans, unpack_log
from heliograph.web._history.request_fields import ENTRY_SPAN_KINDS, is_request

type _Span = dict[str, Any]

IS_FRAGMENT: Final = """(instr(id, '.') AND NOT EXISTS (
    SELECT 1 FROM request_span WHERE request = id AND span = substr(id, instr(id, '.') + 1)
))"""
"""SQL: whether a `trace` row is a fragment."""

# "/" follows "." in ASCII, so this range contains all keys of a trace.
_IN_TRACE: Final = "BETWEEN :trace AND :trace || '/'"
KEY_AND_DOWNSTREAM: Final = f"""(
    WITH RECURSIVE reached(request) AS (
        SELECT :key UNION
        SELECT called.request FROM reached JOIN request_span AS own USING (request)
        JOIN request_span AS called ON called.caller = own.span AND called.request {_IN_TRACE}
    ) SELECT request FROM reached
)"""
"""SQL: `:key`, and the keys of the requests and jobs that it has caused in the trace `:trace`."""

_SELECT_FIRST_KEY: Final = f"""
SELECT id FROM trace WHERE id {_IN_TRACE} ORDER BY rooted DESC, start LIMIT 1"""
_SELECT_SHARED: Final = "SELECT 1 FROM trace WHERE id BETWEEN :trace || '.' AND :trace || '/'"
_SELECT_OWNER: Final = f"""
SELECT request FROM request_span WHERE span = :span AND request {_IN_TRACE}"""
_SELECT_STORED_REQUEST: Final = """
SELECT 1 FROM trace LEFT JOIN verdict ON verdict.trace = id
WHERE id = ? AND (rooted OR weight >= 0)"""


def trace_id_of(key: str) -> str:
    """Return the ID of the trace that a request belongs to."""
    return key.partition(".")[0]


def key_of_span(connection: sqlite3.Connection, trace_id: str, span_id: str | None) -> str:
    """Return the key under which a span's children and log records are stored."""
    if span_id is None or not _is_shared(connection, trace_id):
        return trace_id
    return _find_owner(connection, trace_id, span_id)


def resolve_link(connection: sqlite3.Connection, link: str) -> str | None:
    """Return the key of the request with the span `TRACE_ID.SPAN_ID`, or else the trace's first."""
    trace_id, _, span_id = link.partition(".")
    key = key_of_span(connection, trace_id, span_id or None)
    row = (
        connection.execute("SELECT id FROM trace WHERE id = ?", (key,)).fetchone()
        or connection.execute(_SELECT_FIRST_KEY, {"trace": trace_id}).fetchone()
    )
    return str(row[0]) if row else None


def split_trace(
    connection: sqlite3.Connection, trace_id: str, new_spans: Sequence[_Span]
) -> dict[str, list[_Span]] | None:
    """Group a trace's new spans by key, or return None if they can be added under the trace ID.

    The result includes the stored spans whose key may have changed. They have been deleted, so the
    caller must store the whole result in the same transaction.
    """
    spans = list(new_spans)
    if _is_shared(connection, trace_id):
        for span in new_spans:
            spans += _take_spans(connection, f"{trace_id}.{span['id']}")
            if span["kind"] in ENTRY_SPAN_KINDS:  # a stored request may turn out to be nested in it
                for key in find_by_caller(connection, trace_id, span["id"]):
                    spans += _take_spans(connection, key)
        return _assign_keys(connection, trace_id, spans)
    request_count = len(_find_request_ids(spans))
    if request_count == 1 and connection.execute(_SELECT_STORED_REQUEST, (trace_id,)).fetchone():
        request_count += 1
    if request_count <= 1:
        return None
    spans += _take_spans(connection, trace_id)
    if len(_find_request_ids(spans)) == 1:  # one of them is nested in the other
        return {trace_id: spans}
    _turn_logs_into_fragments(connection, trace_id)
    return _assign_keys(connection, trace_id, spans)


def _is_shared(connection: sqlite3.Connection, trace_id: str) -> bool:
    return connection.execute(_SELECT_SHARED, {"trace": trace_id}).fetchone() is not None


def _find_request_ids(spans: Sequence[_Span]) -> set[str]:
    """Return the IDs of the spans that start a request, a job or the trace.

    A request span directly within another one of the same process is a second instrumentation of
    the same request, because a real call would have a client or producer span in between.
    """
    entries = {(span["id"], span["from"]) for span in spans if span["kind"] in ENTRY_SPAN_KINDS}
    return {
        span["id"]
        for span in spans
        if is_request(span) and (span["parent"], span["from"]) not in entries
    }


def _take_spans(connection: sqlite3.Connection, key: str) -> list[_Span]:
    """Delete everything that is stored under a key except log records, and return the spans."""
    chunks = connection.execute("SELECT data FROM spans WHERE trace = ?", (key,)).fetchall()
    if chunks:
        connection.execute("DELETE FROM spans WHERE trace = ?", (key,))
        connection.execute("DELETE FROM trace WHERE id = ?", (key,))
    return [expand_outline(outline) for (data,) in chunks for outline in outline_spans(data)]


def _turn_logs_into_fragments(connection: sqlite3.Connection, trace_id: str) -> None:
    rows = connection.execute("SELECT id, data FROM log WHERE trace = ?", (trace_id,)).fetchall()
    moves = [(f"{trace_id}.{unpack_log(data)['span']}", log_id) for log_id, data in rows]
    connection.executemany("UPDATE log SET trace = ? WHERE id = ?", moves)
    connection.executemany("UPDATE logged_exception SET trace = ? WHERE log = ?", moves)


def _assign_keys(
    connection: sqlite3.Connection, trace_id: str, spans: Sequence[_Span]
) -> dict[str, list[_Span]]:
    """Group the spans of a shared trace by key, index them, and move their log records along."""
    request_ids = _find_request_ids(spans)
    keys = {span_id: f"{trace_id}.{span_id}" for span_id in request_ids}
    parents = {span["id"]: span["parent"] for span in spans}
    groups: dict[str, list[_Span]] = {}
    for span in spans:
        path = set()
        top = span["id"]
        while top not in keys and top in parents and top not in path:  # parents may form a cycle
            path.add(top)
            top = parents[top]
        key = keys.get(top) or _find_owner(connection, trace_id, top)
        keys |= dict.fromkeys(path, key)
        groups.setdefault(key, []).append(span)
    connection.executemany(
        "INSERT OR IGNORE INTO request_span VALUES (?, ?, ?)",
        [
            (key, span_id, parents[span_id] if span_id in request_ids else None)
            for span_id, key in keys.items()
        ],
    )
    moves = [(key, f"{trace_id}.{span_id}") for span_id, key in keys.items()]
    connection.executemany("UPDATE log SET trace = ? WHERE trace = ?", moves)
    connection.executemany("UPDATE logged_exception SET trace = ? WHERE trace = ?", moves)
    return groups


def _find_owner(connection: sqlite3.Connection, trace_id: str, span_id: str) -> str:
    """Return the key of a span in a shared trace, or that of its fragment if it isn't stored."""
    row = connection.execute(_SELECT_OWNER, {"trace": trace_id, "span": span_id}).fetchone()
    return str(row[0]) if row else f"{trace_id}.{span_id}"


def find_by_caller(connection: sqlite3.Connection, trace_id: str, caller: str) -> list[str]:
    """Return the keys of the requests in a shared trace whose parent is the span `caller`."""
    rows = connection.execute(
        f"SELECT request FROM request_span WHERE caller = :caller AND request {_IN_TRACE}",
        {"trace": trace_id, "caller": caller},
    )
    return [key for (key,) in rows]
