# SPDX-License-Identifier: Apache-2.0
"""Masks the fields of a logged dictionary that has already been rendered as text.

structlog, a `QueueHandler` and loguru render a message before a `LoggingHandler` receives it,
possibly in another process. The text is scanned rather than parsed, because it may have a prefix,
a traceback, or the `repr` of any object.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Final, TypeAlias

from heliograph._util.lazy_patterns import lazy_pattern
from heliograph.catalog.redaction import REDACTED, redact_text

IsHidden: TypeAlias = Callable[[str, object], bool]
"""Returns whether a field with this name and value must not be exported."""

_COLOR: Final = r"\x1b\[[0-9;]*+m"
_QUOTED_KEY: Final = r"""[{,]\s*+(?P<quote>['"])(?P<key>[\w. -]++)(?P=quote): *+"""
_KEY: Final = lazy_pattern(_QUOTED_KEY)
_KEY_OR_ASSIGNMENT: Final = lazy_pattern(
    rf"{_QUOTED_KEY}|(?<!\S)(?:{_COLOR})*+(?P<name>[\w.-]++)(?:{_COLOR})*+="
)
# An unterminated string extends to the end of the text.
_TOKEN: Final = lazy_pattern(rf"""(?s){_COLOR}|"(?:[^"\\]|\\.)*+"?|'(?:[^'\\]|\\.)*+'?|\w++|.""")
# The fields of deeper containers are masked as a whole, which keeps the time linear.
_MAX_DEPTH: Final = 16


def mask_fields(
    text: str, is_hidden: IsHidden, *, assignments: bool = False, depth: int = 0
) -> str:
    """Mask the hidden values that follow a quoted key, and redact the other values as text.

    Args:
        text: A message that may contain JSON or the `repr` of a dictionary.
        is_hidden: Selects the fields to mask.
        assignments: Whether `key=value` is a field too.
        depth: The number of fields that enclose `text`.
    """
    pattern = _KEY_OR_ASSIGNMENT if assignments else _KEY
    parts = []
    end = 0
    while match := pattern.search(text, end):
        parts.append(text[end : match.end()])
        quote = match["quote"] or ""
        end = _find_end(text, match.end(), "," if quote else " \n")
        value = text[match.end() : end]
        if depth >= _MAX_DEPTH or is_hidden(match["key"] or match["name"], _parse(value)):
            parts.append(f"{quote}{REDACTED}{quote}")
        elif _KEY.search(value):
            parts.append(mask_fields(value, is_hidden, depth=depth + 1))
        else:
            parts.append(_TOKEN.sub(lambda token: _redact_string(token[0]), value))
            if not quote:  # the value may be a string without quotes
                parts[-1] = redact_text(parts[-1])
    return "".join([*parts, text[end:]])


def _find_end(text: str, start: int, separators: str) -> int:
    """Return where a value ends: at a separator outside its brackets, or with its container."""
    depth = 0
    for token in _TOKEN.finditer(text, start):
        if depth == 0 and (token[0] in separators or token[0] == "}"):
            return token.start()
        if token[0] in "([{<":
            depth += 1
        elif token[0] in ")]}>":
            depth = max(0, depth - 1)
    return len(text)


def _parse(value: str) -> object:
    """Restore a value's type if possible, because flags and statistics aren't secrets."""
    try:
        return json.loads(value.lower())
    except (ValueError, RecursionError):
        return value


def _redact_string(token: str) -> str:
    """Redact a quoted string without touching its quotes, so that JSON stays valid."""
    content = token[1:-1]
    return token[0] + redact_text(content) + token[-1] if content else token
