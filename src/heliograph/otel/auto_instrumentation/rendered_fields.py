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
_QUOTED_KEY: Final = r"""[{,]\s*+b?(?P<quote>['"])(?P<key>[^'"\n]++)(?P=quote): *+"""
_KEY: Final = lazy_pattern(_QUOTED_KEY)
_KEY_OR_ASSIGNMENT: Final = lazy_pattern(
    rf"{_QUOTED_KEY}|(?<!\S)(?:{_COLOR})*+(?P<name>[\w.:/@\[\]-]++)(?:{_COLOR})*+="
)
# An unterminated string extends to the end of the text.
_STRING: Final = r""""(?:[^"\\]|\\.)*+"?|'(?:[^'\\]|\\.)*+'?"""
# The apostrophe in `<User: O'Brien>` starts no string, unlike the one in `b'x'`.
_WORD: Final = r"b(?=')|\w[\w']*+"
_TOKEN: Final = lazy_pattern(rf"(?s){_COLOR}|{_STRING}|{_WORD}|.")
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
    redact_gap = redact_text if depth else str  # text outside of all fields is the message
    parts = []
    end = 0
    while match := pattern.search(text, end):
        name = match["key"] or match["name"]
        parts += [redact_gap(text[end : match.start()]), match[0].replace(name, redact_text(name))]
        quote = match["quote"] or ""
        end = _find_end(text, match.end(), ",}" if quote else " \n")
        value = text[match.end() : end]
        if depth >= _MAX_DEPTH or is_hidden(name, _parse(value)):
            parts.append(f"{quote}{REDACTED}{quote}")
        elif not quote:  # a string without quotes, such as `:(`, may seem to enclose later fields
            value = _redact_value(value)
            parts.append(mask_fields(value, is_hidden, assignments=True, depth=depth + 1))
            redact_gap = redact_text  # the value may continue after a space
        elif _KEY.search(value):
            if not _KEY.match(value.lstrip("[( \n")):  # a string, or `Request(cookies={...})`
                value = _redact_value(value)
            parts.append(mask_fields(value, is_hidden, depth=depth + 1))
        else:
            parts.append(_redact_value(value))
    return "".join([*parts, redact_gap(text[end:])])


def _find_end(text: str, start: int, separators: str) -> int:
    """Return where a value ends, which is at the first separator outside its brackets."""
    depth = 0
    for token in _TOKEN.finditer(text, start):
        if depth == 0 and token[0] in separators:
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


def _redact_value(value: str) -> str:
    """Redact each string, and then secrets that span several tokens, as in `User(token='x')`."""
    value = _TOKEN.sub(lambda token: _redact_string(token[0]), value)
    return value if _TOKEN.fullmatch(value) and value[0] in "'\"" else redact_text(value)


def _redact_string(token: str) -> str:
    """Redact a quoted string without touching its quotes, so that JSON stays valid."""
    content = token[1:-1]
    if not content:
        return token
    content = redact_text(content)
    for escape in r"\n", r"\t":
        if escape in content:  # its letter would otherwise be read as part of the next name
            content = escape.join(map(redact_text, content.split(escape)))
    return token[0] + content + token[-1]
