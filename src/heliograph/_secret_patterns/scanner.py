# SPDX-License-Identifier: Apache-2.0
"""Redaction of strings, and of the containers and objects that hold them."""

from __future__ import annotations

import operator
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from functools import lru_cache
from io import StringIO
from itertools import pairwise
from string.templatelib import Interpolation, Template
from typing import Any, Final, NamedTuple

from heliograph._plain import WIDE, Limits, Plain, plain
from heliograph._secret_patterns import text as patterns
from heliograph._secret_patterns.json_text import redact_json
from heliograph._secret_patterns.named_values import Syntax, find_rejected_inputs, redact_ranges
from heliograph._secret_patterns.truncation import SCAN_MARGIN
from heliograph._secret_patterns.urls import (
    MAX_BULK_LENGTH,
    REDACTED,
    is_credential,
    is_secret,
    redact_urls_in,
    url_of,
)
from heliograph._util.lazy_patterns import lazy_pattern

MAX_SHORT_TEXT_LENGTH: Final = 1024
"""The results for thousands of strings up to this length are cached, and for a few longer ones."""

# The ASCII ranges are redundant, but `re` tests them faster than `\w`.
_SINGLE_WORD: Final = lazy_pattern(r"[a-zA-Z0-9_.\w-]{1,128}+")
_LONG_OPTION: Final = lazy_pattern(r"--[\w-]{1,128}")
# `fernet.InvalidToken: ` or `InvalidToken: `, unlike a header such as `Cookie: ` after a stack. The
# message must start with a word or a status, because it may otherwise be the rejected token.
_EXCEPTION_CLASS: Final = (
    r"(?:(?:[\w<>]++\.)++[A-Z]|[A-Z]++[a-z]++[A-Z])[A-Za-z0-9]*+(?<!Password): "
    r"(?=(?:[A-Z]?[a-z']++|[A-Z]{1,5}|\d{3})[,.:]?(?!\S))"
)
# A stack trace's frame with its source lines, or the statement in one of SQLAlchemy's errors. The
# last frame includes the exception's class, which isn't the name of the message that follows it.
_CODE: Final = lazy_pattern(
    r'(?m)^(?P<indent>[ |]++)File "[^\n]*+(?:\n(?P=indent)  [^\n]*+)*+'
    rf"(?:\n[ |]*+{_EXCEPTION_CLASS})?"
    r"|^\[SQL: (?s:.*?)(?:\]$|\Z)"
)
# `secrets:read`, which the rules for text take for a name and its value.
_PERMISSION: Final = lazy_pattern(r"[a-z_.-]++(?::[a-z_.*-]++){1,4}+")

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


def is_credential_field(name: str, value: object) -> bool:
    """Return whether a field is secret even if it is declared, unless it is marked public."""
    return not isinstance(value, int | float | None) and is_credential(name) and is_secret(name)


def mask_keys(value: Any, names: frozenset[str]) -> Any:
    """Return a copy of a result of `plain`, in which these keys are masked at any depth."""
    if type(value) is dict:
        return {key: REDACTED if key in names else mask_keys(value[key], names) for key in value}
    if type(value) is not list:
        return value
    if len(value) == 2 and type(value[0]) is str and value[0] in names:
        return [value[0], REDACTED]
    return [mask_keys(item, names) for item in value]


def restore_permissions(original: Plain, redacted: Plain) -> Plain:
    """Undo the masking of a declared list's permissions, unless a previous item names them."""
    if not (isinstance(original, list) and isinstance(redacted, list)):
        return redacted
    restored = [*redacted]
    for index, item in enumerate(original):
        if isinstance(item, str) and redacted[index] != REDACTED and _PERMISSION.fullmatch(item):
            restored[index] = item
    return restored


def is_plain_word(text: str) -> bool:
    """Return whether a string is a word or an ID, which no pattern can match."""
    if not (text.isalnum() or _SINGLE_WORD.fullmatch(text)):  # the first test is faster
        return False
    # Only signed JSON and prefixed keys need no delimiter.
    if len(text) < patterns.MIN_KEY_LENGTH:
        return "eyJ" not in text
    # Every key prefix has one of these letters, which numbers and UUIDs lack.
    return not ("eyJ" in text or "s" in text or "g" in text or "x" in text or "I" in text)


def may_change_declared(text: str) -> bool:
    """Return whether `SecretScanner.declared_text` could change a string.

    The bridge's hot path has an inlined copy of this test.
    """
    return "=" in text or "://" in text or "eyJ" in text or "-----" in text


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
        return text if is_plain_word(text) else _cache_for(text)(_redact_text, self, text)

    def statement(self, statement: str) -> str:
        """Redact a database statement, in which only a literal or a comment can hold a secret."""
        return _cache_for(statement)(_redact_statement, self, statement)

    def may_change(self, text: str) -> bool:
        """Return False if `text` would change none of a string's lines, unless they are JSON."""
        return _apply_patterns(self, text) != text

    def declared_text(self, text: str) -> str:
        """Redact a string that a catalog declares, which loses nothing that could be data."""
        if not may_change_declared(text):
            return text
        if not self.finds_secrets:
            return redact_urls_in(text)
        return _DeclaredRules().text(text)

    def hides(self, key: str, value: object) -> bool:
        """Return whether a field's whole value must be masked."""
        if value is None:
            return False
        return key in self.keys or (self.finds_secrets and is_secret_field(key, value))

    def hides_next_item(self, item: object, *, is_pair: bool) -> bool:
        """Return whether a list's item is a secret option, or the private name of a pair."""
        if not isinstance(item, str):
            return False
        if is_pair and _SINGLE_WORD.fullmatch(item):
            return self.hides(item, "")
        is_option = item.startswith("--") and _LONG_OPTION.fullmatch(item) is not None
        return is_option and self.finds_secrets and is_secret(item)

    def items(self, items: list[Any], redact: Callable[[Any], Any]) -> list[Any]:
        """Mask the value of a header pair or an option, and pass the other items to `redact`."""
        if len(items) == 2 and self.hides_next_item(items[0], is_pair=True):
            return [items[0], REDACTED]
        return [
            REDACTED
            if self.hides_next_item(previous, is_pair=False) and not str(item).startswith("--")
            else redact(item)
            for previous, item in pairwise([None, *items])
        ]

    def render(self, template: Template) -> str:
        """Format a t-string, and mask the values whose expression is a private name.

        Objects are shown by their `repr`, since the `str` of a wrapper may reveal its secret.
        Formats are ignored, because they may be meant for another consumer, such as an SQL driver.
        """
        return "".join(
            part if isinstance(part, str) else self._render_value(part) for part in template
        )

    def _render_value(self, interpolation: Interpolation[Any]) -> str:
        value = interpolation.value
        expression = interpolation.expression
        if self.hides(expression, value) or self.hides(expression.rpartition(".")[2], value):
            return REDACTED
        if isinstance(value, Template):
            return self.render(value)
        return value if type(value) is str else repr(value)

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
            return type(value)(self.items([*value], self.value))
        simplified = self.simplify(value)
        redacted = self.value(simplified)
        return value if redacted == simplified and type(value) is not Template else redacted

    def fields(
        self, values: Mapping[str, Any], declared: Collection[str], public: Collection[str] = ()
    ) -> dict[str, Any]:
        """Redact an event's values for a `repr`. One with nothing to hide stays the same object.

        Args:
            values: The measurements or the metadata.
            declared: The keys that the event's catalog declares.
            public: Those that it marks as public despite their names.
        """
        redacted = {**values}
        for key, value in values.items():
            simplified = self.simplify(value)
            is_private = is_credential_field if key in declared else is_secret_field
            if value is not None and key not in public and is_private(str(key), value):
                redacted[key] = REDACTED
                continue
            masked = self.value(simplified)
            if masked != simplified or not self.is_safe_to_print(value):
                redacted[key] = masked
        return redacted

    def simplify(self, value: object, *, messages: bool = True) -> Plain:
        """Convert a value like `plain`, but so that `value` can still recognize its secrets."""
        limits = Limits(
            text=WIDE.text + SCAN_MARGIN,
            decode=self._reveal,
            rewrite_record=self.label_record,
            render_template=self.render,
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


class _DeclaredRules:
    """The rules for a declared string. If that is JSON, they apply to each string in it."""

    def text(self, text: str) -> str:
        return redact_json(text, self) or patterns.redact_certain_secrets(redact_urls_in(text))

    def may_change(self, text: str) -> bool:
        return may_change_declared(text)

    def hides(self, key: str, value: object) -> bool:  # noqa: ARG002 - the protocol's
        return False

    def hides_next_item(self, item: object, *, is_pair: bool) -> bool:  # noqa: ARG002 - as above
        return False


redact_text: Final = SecretScanner().text
"""Redact the values that follow a secret name or have the format of a credential."""


def _redact_text(scanner: SecretScanner, text: str) -> str:
    if not (scanner.finds_secrets or any(map(text.__contains__, scanner.keys))):
        return text
    if (redacted := redact_json(text, scanner)) is not None:
        return redacted
    redacted = _apply_patterns(scanner, text)
    if redacted == text or not _CODE.search(text):
        return redacted  # most text has no secret, so its structure doesn't matter
    output = StringIO()
    consumed = 0
    for code in _CODE.finditer(text):
        output.write(_apply_patterns(scanner, text[consumed : code.start()]))
        output.write(_apply_patterns(scanner, code[0], "python" if code["indent"] else "sql"))
        consumed = code.end()
    return output.getvalue() + _apply_patterns(scanner, text[consumed:])


def _redact_statement(scanner: SecretScanner, statement: str) -> str:
    if _redact_text(scanner, statement) == statement:
        return statement
    return _apply_patterns(scanner, statement, "sql")


# Hosts and paths repeat, and so do some long strings, such as an ORM's queries and system prompts.
_call_cached: Final = lru_cache(4096)(operator.call)
_call_cached_long: Final = lru_cache(64)(operator.call)


def _cache_for(text: str) -> Callable[..., str]:
    """Return a version of `operator.call` whose cache suits the string's length."""
    if len(text) <= MAX_SHORT_TEXT_LENGTH:
        return _call_cached
    return _call_cached_long if len(text) <= MAX_BULK_LENGTH else operator.call


def _apply_patterns(scanner: SecretScanner, text: str, syntax: Syntax = "text") -> str:
    if "=" in text and ", input_value=" in text:
        text = redact_ranges(text, find_rejected_inputs(text, lambda key: scanner.hides(key, "")))
    if scanner.keys:
        text = patterns.mask_printed_keys(text, scanner.keys, syntax)
    return patterns.redact_secrets(text, syntax) if scanner.finds_secrets else text
