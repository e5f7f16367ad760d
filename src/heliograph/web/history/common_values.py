# SPDX-License-Identifier: Apache-2.0
"""Failure correlation: find attribute values, such as a customer, typical of failed requests."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Any, Final

from heliograph.web.history.failure_overview import requests_with_same_failure
from heliograph.web.history.outcomes import FAILED
from heliograph.web.history.packing import expand_outline, outline_spans

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Iterable

_MAX_COMPARED_REQUESTS: Final = 100  # per group (failed and successful)
_MIN_SAMPLE_SIZE: Final = 3
# A value is reported if its frequency among failed requests exceeds that among the others by this.
_MIN_FREQUENCY_GAP: Final = 0.4
_MAX_RESULTS: Final = 3
_MAX_CHUNK_BYTES: Final = 65_536  # larger compressed chunks of spans are skipped
_MAX_SPANS_READ: Final = 5000  # per group
# These attributes indicate that a request failed, but not why.
_OUTCOME_ATTRIBUTES: Final = frozenset(
    {"error.type", "http.response.status_code", "http.status_code"}
)


def in_common(connection: sqlite3.Connection, trace_id: str) -> list[dict[str, Any]]:
    """Return the values that distinguish requests with this trace's failure from successful ones.

    Only requests with the same name are compared. A value occurs in `failed` out of `all_failed`
    failed requests, and in `others` out of `all_others` successful ones.
    """
    names = connection.execute("SELECT name FROM trace WHERE id = ?", (trace_id,)).fetchone() or ()
    same_failure = [
        each for each, name, _ in requests_with_same_failure(connection, trace_id) if name in names
    ]
    if len(same_failure) < _MIN_SAMPLE_SIZE:
        return []
    successful = connection.execute(
        f"SELECT id FROM trace WHERE name = ? AND NOT {FAILED} ORDER BY changed DESC LIMIT ?",
        (*names, _MAX_COMPARED_REQUESTS),
    ).fetchall()
    failed, all_failed = _count_values(connection, same_failure[:_MAX_COMPARED_REQUESTS])
    others, all_others = _count_values(
        connection, (each for (each,) in successful if each not in same_failure)
    )
    if min(all_failed, all_others) < _MIN_SAMPLE_SIZE:
        return []
    gaps = {
        each: count / all_failed - others[each] / all_others
        for each, count in failed.items()
        if count >= _MIN_SAMPLE_SIZE
    }
    return [
        {
            "name": each[0],
            "value": each[1],
            "failed": failed[each],
            "all_failed": all_failed,
            "others": others[each],
            "all_others": all_others,
        }
        for each in sorted(gaps, key=lambda each: -gaps[each])[:_MAX_RESULTS]
        if gaps[each] >= _MIN_FREQUENCY_GAP
    ]


def _count_values(
    connection: sqlite3.Connection, traces: Iterable[str]
) -> tuple[Counter[tuple[str, Any]], int]:
    """Count the attribute values and processes of requests, and the number of requests read."""
    counts: Counter[tuple[str, Any]] = Counter()
    requests = read = 0
    for trace_id in traces:
        if read >= _MAX_SPANS_READ and requests >= _MIN_SAMPLE_SIZE:
            break
        # The request's root span ends last, so it is in the last chunk.
        for (data,) in connection.execute(
            "SELECT data FROM spans WHERE trace = ? AND length(data) < ? ORDER BY id DESC LIMIT 1",
            (trace_id, _MAX_CHUNK_BYTES),
        ):
            spans = list(outline_spans(data))
            known = {each["id"] for each in spans}
            roots = [expand_outline(each) for each in spans if each["parent"] not in known]
            values = {("process", each["from"]) for each in roots}
            for each in roots:
                values |= {
                    (key, value)
                    for key, value in each["attributes"].items()
                    if key not in _OUTCOME_ATTRIBUTES and isinstance(value, str | int | float)
                }
            counts.update(values)
            requests, read = requests + 1, read + len(spans)
    return counts, requests
