# SPDX-License-Identifier: Apache-2.0
"""Redacts JSON in place, so that it stays valid and keeps its numbers and its layout.

The text is split at its quotes, but never parsed. A truncated document therefore hides the same
values as the whole one, and memory doesn't depend on how many values there are. Keys and many
values repeat, so each distinct string is only examined once, and no bytecode runs for the others.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import suppress
from io import StringIO
from itertools import accumulate, compress, repeat
from operator import contains
from typing import Final, NamedTuple, Protocol

from heliograph._secret_patterns.urls import MAX_BULK_LENGTH, REDACTED
from heliograph._util.lazy_patterns import lazy_pattern

# These stand in for two escapes, so that each remaining quote starts or ends a string.
_BACKSLASH: Final = "\0\0"
_QUOTE: Final = "\0\1"

_TRUNCATION_MARK: Final = r"(?:… \(\d++ characters\))?"
_CUT_ESCAPE: Final = lazy_pattern(rf"\\(?:u[0-9A-Fa-f]{{0,3}})?{_TRUNCATION_MARK}\Z")
# No encoder writes a backslash like this. It would let documents nest in each other's strings
# without a practical limit, and each level is another pass.
_NUMERIC_BACKSLASH: Final = lazy_pattern(r"\\u005[Cc]")
# Up to 1,024 strings and what is around them. A long document is split one window at a time.
_WINDOW: Final = lazy_pattern(r'[^"]*+(?:"[^"]*+"?[^"]*+){0,1024}+')
# Everything but strings. The last literal may be incomplete.
_OTHER_TOKENS: Final = lazy_pattern(
    r"(?:[][{}:, \t\r\n0-9.+eE-]++|true|false|null|NaN|Infinity)*+"
    rf"[a-zA-Z]{{0,7}}{_TRUNCATION_MARK}"
)
# The end of a name, and the start of its value: a container, or else a scalar.
_NEXT_VALUE: Final = lazy_pattern(r'"\s*+([:,])\s*+(?:(?=[\[{])|("[^"]*+"?|[\w.+-]++))')
_BRACKET: Final = lazy_pattern(r'"[^"]*+"?|([\[{])|([\]}])')
_END_OF_PAIR: Final = lazy_pattern(r"\s*+(?:\]|…|\Z)")
_MAX_SIMPLE_LENGTH: Final = 1024
_MAX_NAME_LENGTH: Final = 1024
_MAX_NUMBER_LENGTH: Final = 64


class Rules(Protocol):
    """The part of `SecretScanner` that decides what to mask."""

    def text(self, text: str) -> str:
        """Redact a string."""

    def may_change(self, text: str) -> bool:
        """Return False if `text` would change none of a string's lines, unless they are JSON."""

    def hides(self, key: str, value: object) -> bool:
        """Return whether a field's whole value must be masked."""

    def hides_next_item(self, item: object, *, is_pair: bool) -> bool:
        """Return whether an item of a list names a private value that follows it."""


class _String(NamedTuple):
    """A string that has or may name something private.

    Attributes:
        start: The position of its content.
        content: The text between its quotes.
        redacted: The same after redaction, or None if it has no secret itself.
        is_first: Whether it is the first item of an array.
    """

    start: int
    content: str
    redacted: str | None
    is_first: bool


def redact_json(text: str, rules: Rules) -> str | None:
    """Mask the values of private keys, and redact the other strings.

    Returns:
        The result, or None if the text is neither a JSON object or array, nor the start of one.
    """
    if not text.lstrip().startswith(("{", "[")) or "\0" in text:
        return None
    document = text
    if "\\" in text:
        document = _CUT_ESCAPE.sub("", text.replace("\\\\", _BACKSLASH).replace('\\"', _QUOTE))
        if _NUMERIC_BACKSLASH.search(document):
            return None
    output = StringIO()
    consumed = 0
    try:
        for string in _find_private_strings(document, rules):
            if string.start < consumed:
                continue  # it is part of a masked value
            if string.redacted is not None:
                output.write(text[consumed : string.start] + string.redacted)
                consumed = string.start + len(string.content)
            if value := _find_private_value(document, string, rules):
                output.write(f'{text[consumed : value.start]}"{REDACTED}"')
                consumed = value.stop
    except ValueError:
        return None
    return output.getvalue() + text[consumed:]


def _find_private_strings(document: str, rules: Rules) -> Iterator[_String]:
    """Yield the strings that need a closer look, or raise ValueError if the text isn't JSON."""
    start = 0
    while True:
        window = _WINDOW.match(document, start) if len(document) > MAX_BULK_LENGTH else None
        end = len(document) if window is None else window.end()
        parts = document[start:end].split('"')
        between = parts[::2]
        strings = parts[1::2]
        if not _OTHER_TOKENS.fullmatch(",".join(dict.fromkeys(between))):
            raise ValueError("not JSON")
        distinct = set(strings)
        redacted = _redact_strings(distinct, rules)
        # Keys, the first items of arrays, and command-line options can name a value.
        names = set(compress(strings, map(contains, between[1:], repeat(":"))))
        names.update(compress(strings, map(contains, between, repeat("["))))
        names.update(compress(distinct, map(contains, distinct, repeat("--"))))
        # Names are cached, so an item such as a prompt mustn't be passed whole.
        private = {name for name in names if rules.hides(_decode(name)[-_MAX_NAME_LENGTH:], "")}
        private.update(redacted)
        if private:
            lengths = [*accumulate(map(len, parts))]
            for index in compress(range(1, len(parts), 2), map(private.__contains__, strings)):
                position = start + lengths[index - 1] + index  # each part has a quote before it
                is_first = parts[index - 1].rstrip().endswith("[")
                yield _String(position, parts[index], redacted.get(parts[index]), is_first)
        if end == len(document):
            return
        start = end - len(parts[-1])


def _redact_strings(strings: set[str], rules: Rules) -> dict[str, str]:
    """Return the redacted content of those strings that have a secret."""
    # Most strings are short and harmless, and searching them together is many times as fast.
    simple = {
        string
        for string in strings
        if len(string) <= _MAX_SIMPLE_LENGTH and "\\" not in string and "\0" not in string
    }
    changed = {}
    for string in strings if rules.may_change("\n".join(simple)) else strings - simple:
        decoded = _decode(string)
        if (redacted := rules.text(decoded)) != decoded:
            changed[string] = json.dumps(redacted, ensure_ascii=string.isascii())[1:-1]
    return changed


def _decode(content: str) -> str:
    if "\\" not in content and "\0" not in content:
        return content
    escaped = content.replace(_QUOTE, '\\"').replace(_BACKSLASH, "\\\\")
    decoded: str = json.loads(f'"{escaped}"', strict=False)
    return decoded


def _find_private_value(document: str, string: _String, rules: Rules) -> range | None:
    """Return where the value after a string is, if that string is its private name."""
    following = _NEXT_VALUE.match(document, string.start + len(string.content))
    if following is None:
        return None
    name = _decode(string.content)
    delimiter, scalar = following.groups()
    if delimiter == ":":
        value = ""
        with suppress(ValueError):  # the value may be a container, or be truncated
            value = json.loads((scalar or "")[:_MAX_NUMBER_LENGTH])
        is_private = rules.hides(name, value)
    elif rules.hides_next_item(name, is_pair=False):
        is_private = not (scalar or "").startswith('"--')
    else:
        # Finding the end of each nested container, only to keep it, would take quadratic time.
        is_last = scalar is None or _END_OF_PAIR.match(document, following.end()) is not None
        is_private = string.is_first and is_last and rules.hides_next_item(name, is_pair=True)
    if not is_private:
        return None
    if scalar is None:
        return range(following.end(), _end_of_container(document, following.end()))
    return range(*following.span(2))


def _end_of_container(document: str, start: int) -> int:
    depth = 0
    for token in _BRACKET.finditer(document, start):
        opening, closing = token.groups()
        if opening:
            depth += 1
        elif closing:
            depth -= 1
        if depth == 0:
            return token.end()
    return len(document)
