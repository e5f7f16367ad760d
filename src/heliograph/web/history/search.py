# SPDX-License-Identifier: Apache-2.0
"""Full-text search over stored spans and logs, newest first and with a time limit.

The search scans every row, because maintaining an index on each request would cost more than an
occasional scan. Decompression releases the GIL, so a search does not stall the worker.
"""

from __future__ import annotations

import json
import time
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from heliograph.web.history.packing import searchable_text

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Sequence

# Headers, which contain the IDs, are only scanned for terms that are at least this long.
_SPAN_ID_LENGTH: Final = 16
_ROWS_PER_FETCH: Final = 200
_MAX_ROW_ID: Final = 2**62
_MAX_TERMS: Final = 8
_SELECT_SPANS: Final = "SELECT id, trace, data FROM spans WHERE id < ? ORDER BY id DESC LIMIT ?"
_SELECT_LOGS: Final = "SELECT id, id, data FROM log WHERE id < ? ORDER BY id DESC LIMIT ?"


@dataclass(frozen=True, slots=True)
class SearchResult:
    """The IDs of matching traces and the row IDs of matching log records, newest first.

    `rest` is a cursor for continuing the search, or None if all rows were scanned.
    """

    traces: Sequence[str]
    logs: Sequence[int]
    rest: str | None


def search(
    connection: sqlite3.Connection, text: str, *, begin: str = "", most: int, seconds: float
) -> SearchResult:
    """Find traces and log records that contain every word of a query.

    Matching is case-insensitive for ASCII letters, and `order.id=4711` matches an attribute. To
    continue a previous search, pass its `rest` as `begin`.
    """
    terms = words(text)
    deadline = time.monotonic() + seconds
    spans, _, logs = begin.partition("-")
    found_logs, last_log = _scan(
        connection, _SELECT_LOGS, terms, most, deadline - seconds / 2, _parse_cursor(logs)
    )
    found, last = _scan(connection, _SELECT_SPANS, terms, most, deadline, _parse_cursor(spans))
    return SearchResult(found, found_logs, f"{last}-{last_log}" if last or last_log else None)


def _parse_cursor(digits: str) -> int:
    return (
        int(digits) if digits.isascii() and digits.isdigit() and len(digits) < 19 else _MAX_ROW_ID
    )


def words(text: str) -> list[tuple[bytes, ...]]:
    """Parse a query into terms, each a tuple of lowercase byte strings of which one must match."""
    found: list[tuple[bytes, ...]] = []
    for word in text.split()[:_MAX_TERMS]:
        name, _, value = word.partition("=")
        if name and value:
            # The value is either a JSON string, or a number followed by a comma or a brace.
            value_patterns = (f'"{value}"', f"{value},", f"{value}}}")
            found.append(
                tuple(f'{_json_escape(name)}":{end}'.encode().lower() for end in value_patterns)
            )
        else:
            found.append((_json_escape(word).encode().lower(),))
    return found


def _json_escape(text: str) -> str:
    """Escape text as it would appear inside a JSON string."""
    return json.dumps(text, ensure_ascii=False)[1:-1]


def _scan(
    connection: sqlite3.Connection,
    select: str,
    terms: Sequence[Sequence[bytes]],
    limit: int,
    deadline: float,
    last: int,
) -> tuple[list[Any], int]:
    """Return the keys of matching rows, and the last row ID scanned (0 if no rows remain)."""
    found: dict[Any, None] = {}
    ids = any(len(part) >= _SPAN_ID_LENGTH for word in terms for part in word)
    while rows := connection.execute(select, (last, _ROWS_PER_FETCH)).fetchall():
        for number, key, data in rows:
            last = number
            text = searchable_text(data, ids=ids)
            if all(any(part in text for part in word) for word in terms):
                found[key] = None
                if len(found) >= limit:
                    return list(found), last
        if time.monotonic() >= deadline:
            return list(found), last
    return list(found), 0
