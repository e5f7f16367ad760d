# SPDX-License-Identifier: Apache-2.0
"""Redacts JSON in place, so that it stays valid and keeps its numbers and its layout.

The text is split into tokens, but never parsed. A truncated document therefore hides the same
values as the whole one, and memory doesn't depend on how many values there are.
"""

from __future__ import annotations

import json
from contextlib import suppress
from io import StringIO
from typing import Final, Protocol

from heliograph._secret_patterns.urls import MAX_BULK_LENGTH, REDACTED, find_all
from heliograph._util.lazy_patterns import lazy_pattern

# No encoder writes a backslash as `\u005c`, which would allow documents to be nested in each
# other's strings without a practical limit.
_CONTENT: Final = r'[^"\\]*+(?:\\(?:["\\/bfnrt]|u(?!005[Cc])[0-9A-Fa-f]{4})[^"\\]*+)*+'
_GAP: Final = r"[ \t\r\n]*+"
_PUNCTUATION: Final = r"[][{}:, \t\r\n0-9.+eE-]*+"
# The last token may be incomplete, and be followed by the mark of a truncation.
_DOCUMENT: Final = lazy_pattern(
    rf'{_GAP}[\[{{]{_PUNCTUATION}(?:(?:"{_CONTENT}"|true|false|null|NaN|Infinity){_PUNCTUATION})*+'
    rf'(?:"{_CONTENT}(?:\\(?:u[0-9A-Fa-f]{{0,3}})?)?|[a-zA-Z]{{0,7}})(?:… \(\d++ characters\))?'
)
# A string, with the punctuation that shows whether it names the next value.
_STRING: Final = lazy_pattern(rf'((?:\[{_GAP})?"{_CONTENT}(?:"(?:{_GAP}[:,]{_GAP})?)?)')
_STRING_PARTS: Final = lazy_pattern(rf'([^"]*+)"({_CONTENT})("?{_GAP}([:,]?){_GAP})')
_SCALAR: Final = lazy_pattern(rf'"{_CONTENT}"?|[\w.+-]++')
_BRACKET: Final = lazy_pattern(rf'"{_CONTENT}"?|([\[{{])|([\]}}])')
_END_OF_PAIR: Final = lazy_pattern(rf"{_GAP}(?:\]|\\|…|\Z)")
_MAX_NUMBER_LENGTH: Final = 64


class Rules(Protocol):
    """The part of `SecretScanner` that decides what to mask."""

    def text(self, text: str) -> str:
        """Redact a string."""

    def hides(self, key: str, value: object) -> bool:
        """Return whether a field's whole value must be masked."""

    def hides_next_item(self, item: object, *, is_pair: bool) -> bool:
        """Return whether an item of a list names a private value that follows it."""


def is_json(text: str) -> bool:
    """Return whether a string consists of the tokens of a JSON object or array, or of its start."""
    return _DOCUMENT.fullmatch(text) is not None


def redact_json(text: str, rules: Rules) -> str:
    """Mask the values of private keys in a string that `is_json`, and redact its other strings."""
    # Most documents have no secret, and their keys and many values repeat. The results for the
    # strings of a short document are cached, so the loop below doesn't search them again.
    if len(text) <= MAX_BULK_LENGTH and all(
        _read_string(token, rules) == (token, None) for token in find_all(_STRING, text)
    ):
        return text
    output = StringIO()
    consumed = position = 0
    while string := _STRING.search(text, position):
        token = string[0]
        redacted, name = _read_string(token, rules)
        position = string.end()
        if name is not None and (end := _end_of_private_value(text, position, token, name, rules)):
            redacted += f'"{REDACTED}"'
            position = end
        if redacted is not token:
            output.write(text[consumed : string.start()] + redacted)
            consumed = position
    return output.getvalue() + text[consumed:]


def _read_string(token: str, rules: Rules) -> tuple[str, str | None]:
    """Return a match of `_STRING` redacted, and its content if that may name a private value."""
    before, content, after, delimiter = _STRING_PARTS.split(token, 1)[1:5]
    if "\\" in content:
        content = json.loads(f'"{content}"', strict=False)
    if delimiter == ":":
        is_name = rules.hides(content, "")
    else:
        is_name = delimiter == "," and rules.hides_next_item(content, is_pair=bool(before))
    if (redacted := rules.text(content)) != content:
        token = before + json.dumps(redacted, ensure_ascii=token.isascii())[:-1] + after
    return token, content if is_name else None


def _end_of_private_value(text: str, start: int, token: str, name: str, rules: Rules) -> int | None:
    """Return where the value after a private name ends, or None if that value is harmless."""
    if text.startswith(("[", "{"), start):
        return _end_of_container(text, start)
    scalar = _SCALAR.match(text, start)
    if scalar is None:
        return None
    if token.rstrip().endswith(":"):
        value = ""
        with suppress(ValueError):  # the last value may be truncated
            value = json.loads(scalar[0][:_MAX_NUMBER_LENGTH])
        is_private = rules.hides(name, value)
    elif name.startswith("--") and not scalar[0].startswith('"--'):
        is_private = True
    else:
        is_private = token.startswith("[") and bool(_END_OF_PAIR.match(text, scalar.end()))
    return scalar.end() if is_private else None


def _end_of_container(text: str, start: int) -> int:
    depth = 0
    for token in _BRACKET.finditer(text, start):
        opening, closing = token.groups()
        if opening:
            depth += 1
        elif closing:
            depth -= 1
        if depth == 0:
            return token.end()
    return len(text)
