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
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from enum import IntEnum
from typing import Final

from heliograph.web._history.packing import searchable_text
from heliograph.web._history.shared_traces import find_by_caller

# Headers, which contain the IDs, are only scanned for words that are at least this long.
_SPAN_ID_LENGTH: Final = 16
# A shorter prefix of a trace ID would often match an order number by chance.
_MIN_ID_PREFIX_LENGTH: Final = 8
_MAX_REQUESTS_BY_ID: Final = 1000
_ROWS_PER_FETCH: Final = 200
_MAX_ROW_ID: Final = 2**62
_MAX_CURSOR_DIGITS: Final = 18
_SELECT_TRACE_CONTENT: Final = """
SELECT data FROM spans WHERE trace = :id UNION ALL SELECT data FROM log WHERE trace = :id"""
# Unlike `\b`, this also matches between two punctuation marks.
_NOT_WITHIN_WORD: Final = rb"(?!(?<=[a-z0-9])[a-z0-9])"
# In stored text: a path, also at the end of a URL; or else the value of a query or of an ID.
_PATH_OR_ID: Final = (
    rb"""(?:(?<=[\s"'])|://[^/\s"]*+)(/[^\s"]*+)|(?:url\.query|[._"]id)(?:":"?|=)([^\s",}]*+)"""
)
# An ID as logs, headers and links have it: `trace_id=0x…`, `"spanId": "…"`, `traceparent: 00-…`.
_PASTED_ID: Final = r"""(?x)
    (?<!\S) (?: \S*? (?:trace|span) [-_.\ ]? (?:id|parent)? ["']? \s* [:=\s] \s* )?
    ["']? (?:0x|00-)? (?P<id> [0-9a-f]{32} (?:\.[0-9a-f]{16})? | [0-9a-f]{16} )
    (?: - (?P<caller> [0-9a-f]{16} ) - [0-9a-f]{2} )? ["']? ,? (?!\S)"""

type _Term = tuple[bytes, ...]
"""The lowercase forms in which a word of the query may be stored."""


class Rank(IntEnum):
    """How well a result matches a query, such as 4711."""

    PARTIAL = 0  # within a longer word, such as 47110
    WHOLE_WORDS = 1  # anywhere, such as in a port or a price
    PATH_OR_ID = 2


@dataclass(frozen=True, slots=True)
class SearchResult:
    """The ranks of matching requests by key, and of matching log records by row ID, newest first.

    `rest` is a cursor for continuing the search, or None if all rows were scanned.
    """

    requests: Mapping[str, Rank]
    logs: Mapping[int, Rank]
    rest: str | None


def search(
    connection: sqlite3.Connection,
    text: str,
    *,
    cursor: str = "",
    limit: int,
    timeout: float,
    min_rank: int = Rank.PARTIAL,
) -> SearchResult:
    """Find requests and log records that contain every word of a query.

    Matching is case-insensitive, and `order.id=4711` also matches an attribute. A request's words
    may be spread over its spans and log records. To continue a previous search, pass its `rest` as
    `cursor`.
    """
    text = text.strip().lower()
    plain_text = re.sub(_PASTED_ID, r"\g<id>", text)
    pasted = re.fullmatch(_PASTED_ID, text)
    if pasted and (keys := find_by_caller(connection, pasted["id"], pasted["caller"] or "")):
        # A `traceparent` header identifies one request of a shared trace.
        return SearchResult(dict.fromkeys(keys, Rank.PATH_OR_ID), {}, None)
    query = _Query(plain_text, min_rank)
    deadline = time.monotonic() + timeout
    span_cursor, _, log_cursor = cursor.partition("-")
    logs = _Scan(connection, query, "log", _parse_cursor(log_cursor))
    logs.run(limit, deadline - timeout / 2)
    spans = _Scan(connection, query, "spans", _parse_cursor(span_cursor))
    spans.run(limit, deadline)
    rest = f"{spans.position}-{logs.position}" if spans.position or logs.position else None
    keys = [] if cursor else _match_trace_ids(connection, plain_text)
    requests = spans.requests | logs.requests | dict.fromkeys(keys, Rank.PATH_OR_ID)
    return SearchResult(requests, logs.rows, rest)


def _match_trace_ids(connection: sqlite3.Connection, text: str) -> list[str]:
    """Return the keys whose trace ID equals a query, or starts with it if it is long enough."""
    first = text.strip('"')
    last = f"{first}g" if len(first) >= _MIN_ID_PREFIX_LENGTH else first  # "g" follows hex digits
    rows = connection.execute(
        "SELECT id FROM trace WHERE id BETWEEN ? AND ? ORDER BY kept DESC, start DESC LIMIT ?",
        (first, last, _MAX_REQUESTS_BY_ID),
    )
    return [key for (key,) in rows]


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

    def __init__(self, text: str, min_rank: int) -> None:
        words = sorted(_split_words(text), key=len, reverse=True)
        self.terms = [_parse_term(word) for word in words]
        self._min_rank = min_rank
        self._is_ascii = text.isascii()
        self._may_contain_id = any(len(word) >= _SPAN_ID_LENGTH for word in words)

    def lowercase_text(self, data: bytes | str) -> bytes:
        """Return the text to search in packed spans or a packed log record."""
        text = searchable_text(data, with_header=self._may_contain_id)
        # `bytes.lower` only converts ASCII letters, but it avoids decoding every row.
        return text.lower() if self._is_ascii else text.decode().lower().encode()

    def rank(self, texts: Iterable[bytes]) -> Rank | None:
        """Return how well the texts match together, or None if they don't match well enough."""
        missing = self.terms
        not_whole = self.terms
        is_identified = not self.terms
        for text in texts:
            missing = [term for term in missing if not any(form in text for form in term)]
            whole = [term for term in self.terms if _has_whole_word(text, term)]
            not_whole = [term for term in not_whole if term not in whole]
            if whole and not is_identified:
                paths_and_ids = b" ".join(map(b"".join, re.findall(_PATH_OR_ID, text)))
                is_identified = any(_has_whole_word(paths_and_ids, term) for term in whole)
            if is_identified and not not_whole:
                return Rank.PATH_OR_ID
        rank = Rank.PARTIAL if not_whole else Rank.WHOLE_WORDS
        return None if missing or rank < self._min_rank else rank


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
    # Likewise, `#4711` may be stored without its number sign.
    spellings = {word, word.replace('"', "").removeprefix("#") or word}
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
        requests: The ranks of the matching requests, by key.
        rows: The ranks of the log records that contain all terms by themselves, by row ID.
    """

    def __init__(
        self, connection: sqlite3.Connection, query: _Query, table: str, position: int
    ) -> None:
        self._connection = connection
        self._query = query
        self._select = f"SELECT id, trace, data FROM {table} WHERE id < ? ORDER BY id DESC LIMIT ?"
        self._returns_rows = table == "log"
        self._checked_keys: set[str] = set()
        self.position = position
        self.requests: dict[str, Rank] = {}
        self.rows: dict[int, Rank] = {}

    def run(self, limit: int, deadline: float) -> None:
        """Scan until there are `limit` matches, the deadline has passed or no rows remain."""
        while rows := self._fetch_rows():
            for row_id, key, data in rows:
                self.position = row_id
                self._match_row(row_id, key, data)
                if max(len(self.requests), len(self.rows)) >= limit:
                    return
            if time.monotonic() >= deadline:
                return
        self.position = 0

    def _fetch_rows(self) -> list[tuple[int, str | None, bytes | str]]:
        return self._connection.execute(self._select, (self.position, _ROWS_PER_FETCH)).fetchall()

    def _match_row(self, row_id: int, key: str | None, data: bytes | str) -> None:
        terms = self._query.terms
        text = self._query.lowercase_text(data)
        # Every match has a row with the first term, so only those rows cause further queries.
        if terms and not any(form in text for form in terms[0]):
            return
        if self._returns_rows and (rank := self._query.rank([text])) is not None:
            self.rows[row_id] = rank
        if key is not None and key not in self._checked_keys:
            self._checked_keys.add(key)
            if (rank := self._rank_request(key)) is not None:
                self.requests[key] = rank

    def _rank_request(self, key: str) -> Rank | None:
        """Return how well a request matches, or None if it doesn't or is filtered out."""
        if not self._connection.execute("SELECT 1 FROM trace WHERE id = ?", (key,)).fetchone():
            return None
        rows = self._connection.execute(_SELECT_TRACE_CONTENT, {"id": key})
        return self._query.rank(self._query.lowercase_text(data) for (data,) in rows)
