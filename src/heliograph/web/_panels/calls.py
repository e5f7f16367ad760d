# SPDX-License-Identifier: Apache-2.0
"""Describes database queries and outgoing HTTP calls, whose span names are just `SELECT` or `GET`.

Descriptions are derived from a span's attributes when it is read, so the same redaction applies.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import Any, Final

STATEMENT_ATTRIBUTES: Final = ("db.query.text", "db.statement")
METHOD_ATTRIBUTES: Final = ("http.request.method", "http.method")
_URL_ATTRIBUTES: Final = ("url.full", "http.url")
# Statements repeat, and this is short enough for `redact_text` to cache its results.
MAX_STATEMENT_LENGTH: Final = 1000
_MAX_SCANNED_LENGTH: Final = 16_384
# An ORM lists every column, which would push the table and the conditions out of view.
_COLUMNS: Final = re.compile(r"(?is)\A(\s*SELECT\s+(?:DISTINCT\s)?+)(?!.{0,40}\sFROM\s).*?\sFROM\s")
_TOKENS: Final = re.compile(
    r"""
      ["`]([^"`]*)["`]                                          # a quoted identifier
    | (/\*.*?(?:\*/|\Z) | --\s[^\n]*)                           # a comment, as sqlcommenter adds
    | '(?:[^']|'')*'? | %s | %\(\w+\)s | (?<![\w:])[$:]\w+      # a string or a placeholder
    | (?:(?<=[=(,\s])-)?\b\d+(?:\.\d+)?\b | \b(?i:true|false)\b  # a number or a Boolean
    """,
    re.VERBOSE | re.DOTALL,
)
_VALUE_LISTS: Final = re.compile(r"\(\?(?:, ?\?)*\)(?:, ?\(\?(?:, ?\?)*\))*")
_TABLE: Final = re.compile(r"(?i)\b(?:FROM|UPDATE) (\w+)(?= |\Z)")
# With DEBUG and SQLite, Django runs this after each query to log its parameters. Counting it would
# report an N+1 problem in every request.
_DJANGO_QUOTING: Final = "SELECT QUOTE(?)"
_URL: Final = re.compile(r"(?:\w+://)?(?:[^/?#]*@)?([^?#]*)")
_ID_SEGMENT: Final = re.compile(r"(?<=/)(?:\d+|[0-9a-fA-F-]{16,})(?=/|\Z)")


def shorten_statement(statement: str) -> str:
    """Omit the column list of a statement that would otherwise be truncated."""
    if len(statement) <= MAX_STATEMENT_LENGTH:
        return statement
    return _omit_columns(statement[:_MAX_SCANNED_LENGTH])


def describe_call(kind: str, attributes: Mapping[str, Any]) -> dict[str, Any]:
    """Return the display fields of a query or an HTTP call, or nothing for any other span.

    `label` is the text of its row, and `pattern` is equal for calls that only differ in their
    values. `query` is true if it counts as a database query.
    """
    if statement := _first_string(attributes, STATEMENT_ATTRIBUTES):
        label, pattern = _describe_statement(statement)
        return {"label": label, "pattern": pattern, "query": pattern != _DJANGO_QUOTING}
    if kind == "client" and (url := _first_string(attributes, _URL_ATTRIBUTES)):
        method = _first_string(attributes, METHOD_ATTRIBUTES)
        label = f"{method} {_URL.split(url, maxsplit=1)[1]}".strip()
        return {"label": label, "pattern": _ID_SEGMENT.sub("?", label), "query": False}
    return {}


def summarize_queries(spans: Iterable[Mapping[str, Any]]) -> dict[str, Any] | None:
    """Return the number and total duration of queries, and the most frequent one with its count."""
    queries = [span for span in spans if span.get("query")]
    if not queries:
        return None
    ((pattern, count),) = Counter(span["pattern"] for span in queries).most_common(1)
    return {
        "count": len(queries),
        "took": sum(span["took"] for span in queries),
        "identical": count,
        "label": next(span["label"] for span in queries if span["pattern"] == pattern),
    }


def _first_string(attributes: Mapping[str, Any], keys: Iterable[str]) -> str:
    return next((value for key in keys if isinstance(value := attributes.get(key), str)), "")


@lru_cache(512)
def _describe_statement(statement: str) -> tuple[str, str]:
    normalized = _TOKENS.sub(_normalize_token, statement)
    pattern = _VALUE_LISTS.sub("(?)", " ".join(normalized.split()))
    if pattern.startswith(_DJANGO_QUOTING):
        return _DJANGO_QUOTING, _DJANGO_QUOTING
    label = _omit_columns(pattern)
    if table := _TABLE.search(label):  # an ORM qualifies every column with its table
        label = re.sub(rf"(?<![\w.]){table[1]}\.", "", label)
    return label, pattern


def _normalize_token(token: re.Match[str]) -> str:
    identifier, comment = token.groups()
    return " " if comment else identifier or "?"


def _omit_columns(statement: str) -> str:
    return _COLUMNS.sub(r"\1… FROM ", statement)
