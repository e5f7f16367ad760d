# SPDX-License-Identifier: Apache-2.0
"""What requests that failed alike have in common, and others do not: a customer, a process."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Any, Final

from heliograph.web.history.failure_overview import DIFFERENT, MOST
from heliograph.web.history.packing import outline_spans, whole_span

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Iterable

# All our choice: requests of each kind that are compared, the fewest that say anything, and how
# much more often a value has to be among the failed ones.
_COMPARED: Final = 100
_FEWEST: Final = 3
_MORE_OFTEN: Final = 0.4
_SHOWN: Final = 3
_LARGEST: Final = 65_536  # bytes of a request's last spans, compressed
# They say that a request failed, and not why.
_OUTCOMES: Final = frozenset({"error.type", "http.response.status_code", "http.status_code"})


def in_common(connection: sqlite3.Connection, trace_id: str) -> list[dict[str, Any]]:
    """Return values that most requests with a trace's failure have, and few others of its name.

    `failed` says how many of `all_failed` have it, and `others` how many of `all_others`.
    """
    newest = "ORDER BY changed DESC LIMIT"
    ((name, failure),) = connection.execute(
        "SELECT name, failure FROM trace WHERE id = ?", (trace_id,)
    ).fetchall() or [("", "")]
    alike = [
        each
        for each, other in connection.execute(
            f"SELECT id, failure FROM trace WHERE kept AND errors > 0 AND name = ? {newest} {MOST}",
            (name,),
        )
        if DIFFERENT.sub("#", other) == DIFFERENT.sub("#", failure)
    ][:_COMPARED]
    well = [
        each
        for (each,) in connection.execute(
            f"SELECT id FROM trace WHERE errors = 0 AND name = ? {newest} {_COMPARED}", (name,)
        )
    ]
    if min(len(alike), len(well)) < _FEWEST:
        return []
    failed, others = _values(connection, alike), _values(connection, well)
    more = {
        each: count / len(alike) - others[each] / len(well)
        for each, count in failed.items()
        if count >= _FEWEST
    }
    return [
        {
            "name": each[0],
            "value": each[1],
            "failed": failed[each],
            "all_failed": len(alike),
            "others": others[each],
            "all_others": len(well),
        }
        for each in sorted(more, key=lambda each: -more[each])[:_SHOWN]
        if more[each] >= _MORE_OFTEN
    ]


def _values(connection: sqlite3.Connection, traces: Iterable[str]) -> Counter[tuple[str, Any]]:
    """Count the attributes of requests, and the processes that answered them."""
    found: Counter[tuple[str, Any]] = Counter()
    for trace_id in traces:
        # A request's own span ends last, so it is in the last part.
        for (data,) in connection.execute(
            "SELECT data FROM spans WHERE trace = ? AND length(data) < ? ORDER BY id DESC LIMIT 1",
            (trace_id, _LARGEST),
        ):
            spans = list(outline_spans(data))
            known = {each["id"] for each in spans}
            heads = [whole_span(each) for each in spans if each["parent"] not in known]
            values = {("process", each["from"]) for each in heads}
            for each in heads:
                values |= {
                    (key, value)
                    for key, value in each["attributes"].items()
                    if key not in _OUTCOMES and isinstance(value, str | int | float)
                }
            found.update(values)
    return found
