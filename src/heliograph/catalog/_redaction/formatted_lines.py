# SPDX-License-Identifier: Apache-2.0
"""Masks the fields of a log record in the line that a formatter or a renderer has made of it."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Final

from heliograph._secret_patterns.json_text import redact_json
from heliograph._secret_patterns.named_values import mask_printed_fields
from heliograph._secret_patterns.scanner import SecretScanner, redact_text
from heliograph._secret_patterns.text import strip_colors
from heliograph._secret_patterns.urls import REDACTED
from heliograph.catalog._redaction.bound_rules import current_redactor
from heliograph.catalog._redaction.text_masking import escaped_forms, replace_text

# Deeper containers are only redacted as text.
_MAX_DEPTH: Final = 4


class _PrintedFieldScanner(SecretScanner):
    """Also masks whole values in text that is known to print a record's fields."""

    def text(self, text: str) -> str:
        uncolored = strip_colors(text)
        masked = mask_printed_fields(uncolored, self.keys)
        return redact_text(text if masked == uncolored else masked)

    def may_change(self, text: str) -> bool:
        return super().may_change(text) or mask_printed_fields(text, self.keys) != text


def is_hidden(name: str, value: object) -> bool:
    """Return whether a log record's field is sensitive or secret."""
    redactor = current_redactor()
    return name in redactor.values.keys or redactor.hides(name, value)


def mask_formatted_fields(line: str, fields: object) -> str:
    """Mask the private values of some fields, wherever a formatter has printed them."""
    replacements = dict(_find_replacements(fields))
    for text in sorted(replacements, key=len, reverse=True):  # one may contain another
        line = replace_text(line, text, replacements[text])
    return line


def mask_rendered_line(text: str) -> str:
    """Mask JSON by its keys, so that it stays valid, and anything else by the rules for text."""
    scanner = current_redactor().values
    if not scanner.finds_secrets:
        return scanner.text(text)
    scanner = _PrintedFieldScanner(scanner.keys)
    return redact_json(text, scanner) or scanner.text(text)


def _find_replacements(
    value: object, depth: int = 0, *, hidden: bool = False
) -> Iterator[tuple[str, str]]:
    """Yield the ways in which a formatter may print private values, each with its redacted form."""
    if isinstance(value, Mapping) and depth <= _MAX_DEPTH:
        for key, item in value.items():
            is_item_hidden = hidden or is_hidden(str(key), item)
            yield from _find_replacements(item, depth + 1, hidden=is_item_hidden)
    elif isinstance(value, list | tuple | set | frozenset) and depth <= _MAX_DEPTH:
        for item in value:
            yield from _find_replacements(item, depth + 1, hidden=hidden)
    elif value is not None:
        for text in [value] if isinstance(value, str) else _printed_forms(value):
            redacted = REDACTED if hidden else current_redactor().values.text(text)
            if text and redacted != text:
                yield from zip(escaped_forms(text), escaped_forms(redacted), strict=True)


def _printed_forms(value: object) -> Iterator[str]:
    for convert in (str, repr):
        with suppress(Exception):  # a formatter can't have printed this form either
            yield convert(value)
