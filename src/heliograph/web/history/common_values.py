# SPDX-License-Identifier: Apache-2.0
"""What requests that failed alike have in common, and others do not: a customer, a process."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Any, Final

from heliograph.web.history.failure_overview import equal_failures
from heliograph.web.history.outcomes import FAILED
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
# Spans that are read of each kind; beyond them, no further request is compared.
_SPANS: Final = 5000
# They say that a request failed, and not why.
_OUTCOMES: Final = frozenset({"error.type", "http.response.status_code", "http.status_code"})


def in_common(connection: sqlite3.Connection, trace_id: str) -> list[dict[str, Any]]:
    """Return values that most requests with a trace's failure have, and few others of its name.

    `failed` says how many of `all_failed` have it, and `others` how many of `all_others`.
    """
    names = connection.execute("SELECT name FROM trace WHERE id = ?", (trace_id,)).fetchone() or ()
    alike = [each for each, name, _ in equal_failures(connection, trace_id) if name in names]
    if len(alike) < _FEWEST:
        return []
    well = connection.execute(
        f"SELECT id FROM trace WHERE name = ? AND NOT {FAILED} ORDER BY changed DESC LIMIT ?",
        (*names, _COMPARED),
    ).fetchall()
    failed, all_failed = _values(connection, alike[:_COMPARED])
    others, all_others = _values(connection, (each for (each,) in well if each not in alike))
    if min(all_failed, all_others) < _FEWEST:
        return []
    more = {
        each: count / all_failed - others[each] / all_others
        for each, count in failed.items()
        if count >= _FEWEST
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
        for each in sorted(more, key=lambda each: -more[each])[:_SHOWN]
        if more[each] >= _MORE_OFTEN
    ]


def _values(
    connection: sqlite3.Connection, traces: Iterable[str]
) -> tuple[Counter[tuple[str, Any]], int]:
    """Count the attributes of requests and the processes that answered them; and the requests."""
    found: Counter[tuple[str, Any]] = Counter()
    requests = read = 0
    for trace_id in traces:
        if read >= _SPANS and requests >= _FEWEST:
            break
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
            requests, read = requests + 1, read + len(spans)
    return found, requests
