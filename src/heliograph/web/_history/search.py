# SPDX-License-Identifier: Apache-2.0
"""Full-text search over stored spans and logs, newest first and with a time limit.

The search scans every row, because maintaining an index on each request would cost more than an
occasional scan. Decompression releases the GIL, so a search does not stall the worker.
"""

from __future__ import annotations

import json
import re
import sqlite3
import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from heliograph.web._history.packing import searchable_text

# Headers, which contain the IDs, are only scanned for words that are at least this long.
_SPAN_ID_LENGTH: Final = 16
_ROWS_PER_FETCH: Final = 200
_MAX_ROW_ID: Final = 2**62
_MAX_CURSOR_DIGITS: Final = 18
_SELECT_TRACE_CONTENT: Final = """
SELECT data FROM spans WHERE trace = :id UNION ALL SELECT data FROM log WHERE trace = :id"""
# Unlike `\b`, this also matches between two punctuation marks.
_NOT_WITHIN_WORD: Final = rb"(?!(?<=[a-z0-9])[a-z0-9])"

type _Term = tuple[bytes, ...]
"""The lowercase forms in which a word of the query may be stored."""


@dataclass(frozen=True, slots=True)
class SearchResult:
    """The IDs of matching traces and the row IDs of matching log records, newest first.

    `rest` is a cursor for continuing the search, or None if all rows were scanned.
    """

    traces: Sequence[str]
    logs: Sequence[int]
    rest: str | None


def search(
    connection: sqlite3.Connection,
    text: str,
    *,
    cursor: str = "",
    limit: int,
    timeout: float,
    whole_words: bool = False,
) -> SearchResult:
    """Find traces and log records that contain every word of a query.

    Matching is case-insensitive, and `order.id=4711` also matches an attribute. A trace's words may
    be spread over its spans and log records. To continue a previous search, pass its `rest` as
    `cursor`. With `whole_words`, 4711 doesn't match 47110.
    """
    query = _Query(text, whole_words=whole_words)
    deadline = time.monotonic() + timeout
    span_cursor, _, log_cursor = cursor.partition("-")
    logs = _Scan(connection, query, "log", _parse_cursor(log_cursor))
    logs.run(limit, deadline - timeout / 2)
    spans = _Scan(connection, query, "spans", _parse_cursor(span_cursor))
    spans.run(limit, deadline)
    rest = f"{spans.position}-{logs.position}" if spans.position or logs.position else None
    return SearchResult(list(dict.fromkeys(spans.trace_ids + logs.trace_ids)), logs.row_ids, rest)


def has_whole_words(connection: sqlite3.Connection, trace_id: str, text: str) -> bool:
    """Return whether a trace has every word of a query as a whole word: 4711, but not 47110."""
    query = _Query(text, whole_words=True)
    return query.is_in_trace(connection, trace_id, query.terms)


def _has_whole_word(text: bytes, term: _Term) -> bool:
    return any(
        re.search(_NOT_WITHIN_WORD + re.escape(form) + _NOT_WITHIN_WORD, text)
        for form in term
        if form in text  # much faster than the pattern
    )


def skip_remaining_logs(cursor: str) -> str:
    """Return a cursor that continues a search in the spans only."""
    span_cursor, _, _ = cursor.partition("-")
    return f"{span_cursor}-0"


def _parse_cursor(digits: str) -> int:
    is_valid = digits.isascii() and digits.isdigit() and len(digits) <= _MAX_CURSOR_DIGITS
    return int(digits) if is_valid else _MAX_ROW_ID


class _Query:
    """A parsed query. Its `terms` start with the longest word, which is probably the rarest."""

    def __init__(self, text: str, *, whole_words: bool) -> None:
        words = sorted(_split_words(text.lower()), key=len, reverse=True)
        self.terms = [_parse_term(word) for word in words]
        self._whole_words = whole_words
        self._is_ascii = text.isascii()
        self._may_contain_id = any(len(word) >= _SPAN_ID_LENGTH for word in words)

    def lowercase_text(self, data: bytes | str) -> bytes:
        """Return the text to search in packed spans or a packed log record."""
        text = searchable_text(data, with_header=self._may_contain_id)
        # `bytes.lower` only converts ASCII letters, but it avoids decoding every row.
        return text.lower() if self._is_ascii else text.decode().lower().encode()

    def find_missing(self, terms: Sequence[_Term], text: bytes) -> list[_Term]:
        """Return the terms that a text doesn't contain."""
        if self._whole_words:
            return [term for term in terms if not _has_whole_word(text, term)]
        return [term for term in terms if not any(form in text for form in term)]

    def is_in_trace(
        self, connection: sqlite3.Connection, trace_id: str, terms: Sequence[_Term]
    ) -> bool:
        """Return whether a trace's spans and log records contain all of `terms`."""
        for (data,) in connection.execute(_SELECT_TRACE_CONTENT, {"id": trace_id}):
            if not terms:
                break
            terms = self.find_missing(terms, self.lowercase_text(data))
        return not terms


def _split_words(text: str) -> list[str]:
    words: list[str] = []
    for word in text.split():
        if word.lstrip('"').startswith("/"):
            # The page displays `/orders?page=2`, but the path and the query may be two attributes.
            words += filter(None, word.split("?", 1))
        else:
            words.append(word)
    return words


def _parse_term(word: str) -> _Term:
    # Double quotes may be part of the text, or just enclose a phrase or a value.
    spellings = {word, word.replace('"', "") or word}
    return tuple(form for spelling in spellings for form in _stored_forms(spelling))


def _stored_forms(word: str) -> _Term:
    escaped = json.dumps(word, ensure_ascii=False)[1:-1]
    forms = [escaped]
    name, _, value = escaped.partition("=")
    if name and value:
        # An attribute's value is either a JSON string, or a number followed by a comma or a brace.
        forms += [f'{name}":"{value}"', f'{name}":{value},', f'{name}":{value}}}']
        # In `customer=Acme Corp`, this word only has the first word of the value.
        forms.append(f'{name}":"{value} ')
    return tuple(form.encode("utf-8", "backslashreplace") for form in forms)


class _Scan:
    """A scan of the `spans` or the `log` table, from the newest row to the oldest.

    Attributes:
        position: The ID of the last row scanned, or 0 if no rows remain.
        trace_ids: The matching traces.
        row_ids: The log records that contain all terms by themselves.
    """

    def __init__(
        self, connection: sqlite3.Connection, query: _Query, table: str, position: int
    ) -> None:
        self._connection = connection
        self._query = query
        self._select = f"SELECT id, trace, data FROM {table} WHERE id < ? ORDER BY id DESC LIMIT ?"
        self._returns_rows = table == "log"
        self._checked_traces: set[str] = set()
        self.position = position
        self.trace_ids: list[str] = []
        self.row_ids: list[int] = []

    def run(self, limit: int, deadline: float) -> None:
        """Scan until there are `limit` matches, the deadline has passed or no rows remain."""
        while rows := self._fetch_rows():
            for row_id, trace_id, data in rows:
                self.position = row_id
                self._match_row(row_id, trace_id, data)
                if max(len(self.trace_ids), len(self.row_ids)) >= limit:
                    return
            if time.monotonic() >= deadline:
                return
        self.position = 0

    def _fetch_rows(self) -> list[tuple[int, str | None, bytes | str]]:
        return self._connection.execute(self._select, (self.position, _ROWS_PER_FETCH)).fetchall()

    def _match_row(self, row_id: int, trace_id: str | None, data: bytes | str) -> None:
        terms = self._query.terms
        text = self._query.lowercase_text(data)
        # Every match has a row with the first term, so only those rows cause further queries.
        if terms and not any(form in text for form in terms[0]):
            return
        missing = self._query.find_missing(terms, text)
        if not missing and self._returns_rows:
            self.row_ids.append(row_id)
        if trace_id is not None and trace_id not in self._checked_traces:
            self._checked_traces.add(trace_id)
            if self._trace_contains(trace_id, missing):
                self.trace_ids.append(trace_id)

    def _trace_contains(self, trace_id: str, terms: Sequence[_Term]) -> bool:
        """Return whether a trace passes the connection's filter and contains all of `terms`."""
        if not self._connection.execute("SELECT 1 FROM trace WHERE id = ?", (trace_id,)).fetchone():
            return False
        return self._query.is_in_trace(self._connection, trace_id, terms)
