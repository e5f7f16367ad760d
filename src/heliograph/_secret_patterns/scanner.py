# SPDX-License-Identifier: Apache-2.0
"""Redaction of strings, and of the containers and objects that hold them."""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from functools import lru_cache
from itertools import pairwise
from typing import Any, Final, NamedTuple

from heliograph._plain import WIDE, Limits, Plain, plain
from heliograph._secret_patterns import text as patterns
from heliograph._secret_patterns.truncation import SCAN_MARGIN
from heliograph._secret_patterns.urls import REDACTED, is_secret, url_of
from heliograph._util.lazy_patterns import lazy_pattern

MAX_CACHED_TEXT_LENGTH: Final = 1024
"""The results for strings up to this length are cached."""

# The ASCII ranges are redundant, but `re` tests them faster than `\w`.
_SINGLE_WORD: Final = lazy_pattern(r"[a-zA-Z0-9_.\w-]{1,128}+")
_LONG_OPTION: Final = lazy_pattern(r"--[\w-]{1,128}")
# A stack trace's frame with its source lines, or the statement in one of SQLAlchemy's errors.
_CODE: Final = lazy_pattern(
    r'(?m)^(?P<indent>[ |]++)File "[^\n]*+(?:\n(?P=indent)  [^\n]*+)*|^\[SQL: (?s:.*?)(?:\]$|\Z)'
)

_MIN_NUMERIC_SECRET: Final = 100


def is_secret_field(name: str, value: object) -> bool:
    """Return whether a field's name suggests a secret, and its value could be one.

    Booleans and floats are flags and statistics, whereas an integer may be a one-time code.
    """
    if not is_secret(name) or isinstance(value, bool):
        return False
    if isinstance(value, float):
        # Data frames turn card numbers and codes into whole floats. A token is never a number.
        return value.is_integer() and value >= _MIN_NUMERIC_SECRET and "token" not in name.lower()
    return True


def mask_keys(value: Any, names: frozenset[str]) -> Any:
    """Return a copy of a result of `plain`, in which these keys are masked at any depth."""
    if type(value) is dict:
        return {key: REDACTED if key in names else mask_keys(value[key], names) for key in value}
    return [mask_keys(item, names) for item in value] if type(value) is list else value


def is_plain_word(text: str) -> bool:
    """Return whether a string is a word or an ID, which no pattern can match."""
    if not (text.isalnum() or _SINGLE_WORD.fullmatch(text)):  # the first test is faster
        return False
    # Only signed JSON and prefixed keys need no delimiter.
    if len(text) < patterns.MIN_KEY_LENGTH:
        return "eyJ" not in text
    # Every key prefix has one of these letters, which numbers and UUIDs lack.
    return not ("eyJ" in text or "s" in text or "g" in text or "x" in text or "I" in text)


class SecretScanner(NamedTuple):
    """Redacts strings and the values that contain them.

    Attributes:
        keys: The sensitive keys, which are masked in mappings and where they are printed as fields.
        finds_secrets: Whether to also redact what has a secret's name or format.
    """

    keys: frozenset[str] = frozenset()
    finds_secrets: bool = True

    def text(self, text: str) -> str:
        """Redact a message. JSON stays valid, and stack frames and SQL only lose literals."""
        if is_plain_word(text):
            return text
        is_short = len(text) <= MAX_CACHED_TEXT_LENGTH
        return _redact_text_cached(self, text) if is_short else _redact_text(self, text)

    def statement(self, statement: str) -> str:
        """Redact a database statement, in which only a literal or a comment can hold a secret."""
        if self.text(statement) == statement:  # this is cached, and statements repeat
            return statement
        return _apply_patterns(self, statement, "sql")

    def hides(self, key: str, value: object) -> bool:
        """Return whether a field's whole value must be masked."""
        if value is None:
            return False
        return key in self.keys or (self.finds_secrets and is_secret_field(key, value))

    def value(self, value: Any) -> Any:
        """Redact any value. An object that contains a secret becomes its `plain` form."""
        if isinstance(value, str):
            return self.text(str.__str__(value))
        if value is None or isinstance(value, int | float):
            return value
        if isinstance(value, bytes):
            redacted = self.decode(value)
            return value if redacted is None else redacted.encode()
        if isinstance(value, Mapping):
            return {
                self.text(str(key)): REDACTED if self.hides(str(key), item) else self.value(item)
                for key, item in value.items()
            }
        if type(value) in {list, tuple}:
            if self.finds_secrets:
                return type(value)(redact_items([*value], self.value))
            return type(value)(map(self.value, value))
        simplified = self.simplify(value)
        redacted = self.value(simplified)
        return value if redacted == simplified else redacted

    def fields(self, values: Mapping[str, Any], declared: Collection[str]) -> dict[str, Any]:
        """Redact an event's values for a `repr`. One with nothing to hide stays the same object."""
        redacted = {**values}
        for key, value in values.items():
            simplified = self.simplify(value)
            if value is not None and key not in declared and is_secret_field(str(key), value):
                redacted[key] = REDACTED
                continue
            masked = self.value(simplified)
            if masked != simplified or not self.is_safe_to_print(value):
                redacted[key] = masked
        return redacted

    def simplify(self, value: object, *, messages: bool = True) -> Plain:
        """Convert a value like `plain`, but so that `value` can still recognize its secrets."""
        limits = Limits(
            text=WIDE.text + SCAN_MARGIN, decode=self._reveal, rewrite_record=self.label_record
        )
        return plain(value, limits, messages=messages)

    def label_record(self, record: Any) -> object:
        """Return a named tuple as its URL, or as a mapping if it has a private field.

        As an array, it would lose the names by which its private items are recognized.
        """
        with suppress(Exception):  # an item's `repr` can raise anything
            if (url := url_of(record)) is not record:
                return url
        fields = dict(zip(record._fields, record, strict=False))
        return fields if any(map(self.hides, fields, fields.values(), strict=True)) else record

    def is_safe_to_print(self, value: object) -> bool:
        """Return whether a value's `repr` needs no redaction, even beyond `simplify`'s limits."""
        try:
            text = repr(value)
        except Exception:  # noqa: BLE001 - an item's `repr` can raise anything
            return False
        return self.text(text) == text

    def _reveal(self, data: bytes) -> str | None:
        return None if self.decode(data) is None else data.decode(errors="replace")

    def decode(self, data: bytes) -> str | None:
        """Return bytes as redacted text if they contain or name a private value, and else None.

        Hexadecimal would hide a credential or a header's name from the rules, but not from readers.
        """
        text = data.decode(errors="replace")
        if _SINGLE_WORD.fullmatch(text) and self.hides(text, data):
            return self.text(text)
        redacted = self.text(text)
        return None if redacted == text else redacted


redact_text: Final = SecretScanner().text
"""Redact the values that follow a secret name or have the format of a credential."""


def _redact_text(scanner: SecretScanner, text: str) -> str:
    redacted = _apply_patterns(scanner, text)
    if redacted == text:
        return text  # most text has no secret, so its structure doesn't matter
    if text.lstrip().startswith(("{", "[")):
        with suppress(ValueError, RecursionError):
            parsed = json.loads(text, object_pairs_hook=_reject_repeated_keys)
            masked = scanner.value(parsed)
            return text if masked == parsed else json.dumps(masked, ensure_ascii=text.isascii())
    parts: list[str] = []
    consumed = 0
    for code in _CODE.finditer(text):
        parts.append(_apply_patterns(scanner, text[consumed : code.start()]))
        parts.append(_apply_patterns(scanner, code[0], "python" if code["indent"] else "sql"))
        consumed = code.end()
    return "".join(parts) + _apply_patterns(scanner, text[consumed:]) if parts else redacted


def _reject_repeated_keys(items: list[tuple[str, Any]]) -> dict[str, Any]:
    """Build a JSON object, unless that would drop a value, which may hold the secret."""
    parsed = dict(items)
    if len(parsed) < len(items):
        raise ValueError("repeated key")
    return parsed


# Queries, hosts and paths repeat.
_redact_text_cached: Final = lru_cache(4096)(_redact_text)


def _apply_patterns(scanner: SecretScanner, text: str, syntax: patterns.Syntax = "text") -> str:
    if scanner.keys:
        text = patterns.mask_printed_keys(text, scanner.keys, syntax)
    return patterns.redact_secrets(text, syntax) if scanner.finds_secrets else text


def redact_printed_fields(text: str, names: frozenset[str]) -> str:
    """Mask the printed fields whose keys are secret or in `names`, and redact the rest as text."""
    return redact_text(patterns.mask_printed_fields(text, names))


def redact_items(items: list[Any], redact: Callable[[Any], Any]) -> list[Any]:
    """Mask the secret of a header pair or a command line, and pass the other items to `redact`."""
    name = items[0] if len(items) == 2 else None
    if isinstance(name, str) and _SINGLE_WORD.fullmatch(name) and is_secret(name):
        return [name, REDACTED]
    return [
        REDACTED if _is_secret_argument(previous, item) else redact(item)
        for previous, item in pairwise([None, *items])
    ]


def _is_secret_argument(option: object, argument: object) -> bool:
    """Return whether two elements of a command line are a secret option and its value."""
    if not isinstance(option, str) or not _LONG_OPTION.fullmatch(option):
        return False
    return is_secret(option) and not str(argument).startswith("--")
