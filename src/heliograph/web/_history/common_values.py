# SPDX-License-Identifier: Apache-2.0
"""Failure correlation: find attribute values, such as a customer, typical of failed requests."""

from __future__ import annotations

import sqlite3
from collections import Counter
from collections.abc import Iterable
from typing import Any, Final

from heliograph.web._history.failure_overview import requests_with_same_failure
from heliograph.web._history.outcomes import FAILED, STATUS
from heliograph.web._history.packing import expand_outline, outline_spans
from heliograph.web._history.request_fields import is_request

_MAX_COMPARED_REQUESTS: Final = 100  # per group (failed and successful)
_MIN_SAMPLE_SIZE: Final = 3
# A value is reported if its frequency among failed requests exceeds that among the others by this.
_MIN_FREQUENCY_GAP: Final = 0.4
_MAX_RESULTS: Final = 3
_MAX_CHUNK_BYTES: Final = 65_536  # larger compressed chunks of spans are skipped
_MAX_SPANS_READ: Final = 5000  # per group
# These attributes indicate that a request failed, but not why.
_OUTCOME_ATTRIBUTES: Final = frozenset(
    {*STATUS, "error.type", "celery.state", "rpc.grpc.status_code", "rpc.response.status_code"}
)


def in_common(connection: sqlite3.Connection, trace_id: str) -> list[dict[str, Any]]:
    """Return the values that distinguish requests with this trace's failure from successful ones.

    Only requests with the same name are compared. A value occurs in `failed` out of `all_failed`
    failed requests, and in `others` out of `all_others` successful ones.
    """
    row = connection.execute("SELECT name FROM trace WHERE id = ?", (trace_id,)).fetchone()
    if row is None:
        return []
    (name,) = row
    same_failure = [
        request.trace_id
        for request in requests_with_same_failure(connection, trace_id)
        if request.name == name
    ]
    if len(same_failure) < _MIN_SAMPLE_SIZE:
        return []
    successful = connection.execute(
        f"SELECT id FROM trace WHERE name = ? AND NOT {FAILED} ORDER BY changed DESC LIMIT ?",
        (name, _MAX_COMPARED_REQUESTS),
    ).fetchall()
    failed, all_failed = _count_values(connection, same_failure[:_MAX_COMPARED_REQUESTS], name)
    others, all_others = _count_values(
        connection, (other_id for (other_id,) in successful if other_id not in same_failure), name
    )
    if min(all_failed, all_others) < _MIN_SAMPLE_SIZE:
        return []
    gaps = {
        attribute: count / all_failed - others[attribute] / all_others
        for attribute, count in failed.items()
        if count >= _MIN_SAMPLE_SIZE
    }
    widest_first = sorted(gaps, key=lambda attribute: -gaps[attribute])
    return [
        {
            "name": key,
            "value": value,
            "failed": failed[key, value],
            "all_failed": all_failed,
            "others": others[key, value],
            "all_others": all_others,
        }
        for key, value in widest_first[:_MAX_RESULTS]
        if gaps[key, value] >= _MIN_FREQUENCY_GAP
    ]


def _count_values(
    connection: sqlite3.Connection, traces: Iterable[str], name: str
) -> tuple[Counter[tuple[str, Any]], int]:
    """Count the attribute values and processes of requests, and the number of requests read."""
    counts: Counter[tuple[str, Any]] = Counter()
    request_count = 0
    spans_read = 0
    for trace_id in traces:
        if spans_read >= _MAX_SPANS_READ and request_count >= _MIN_SAMPLE_SIZE:
            break
        request, span_count = _find_request_span(connection, trace_id, name)
        spans_read += span_count
        if request is None:
            continue
        request_count += 1
        counts["process", request["from"]] += 1
        for key, value in request["attributes"].items():
            if key not in _OUTCOME_ATTRIBUTES and isinstance(value, str | int | float):
                counts[key, value] += 1
    return counts, request_count


def _find_request_span(
    connection: sqlite3.Connection, trace_id: str, name: str
) -> tuple[dict[str, Any] | None, int]:
    """Return a trace's request span with this name, if any, and the number of spans read."""
    # The request's span is usually in the last chunk, unless background work has outlasted it.
    chunks = connection.execute(
        "SELECT data FROM spans WHERE trace = ? AND length(data) < ? ORDER BY id DESC",
        (trace_id, _MAX_CHUNK_BYTES),
    )
    spans_read = 0
    for (data,) in chunks:
        for outline in outline_spans(data):
            spans_read += 1
            if outline["name"] == name and is_request(span := expand_outline(outline)):
                return span, spans_read
        if spans_read >= _MAX_SPANS_READ:
            break
    return None, spans_read
