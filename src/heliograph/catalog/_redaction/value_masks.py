# SPDX-License-Identifier: Apache-2.0
"""Describe how to recognize a sensitive value in the messages of some exceptions."""

from __future__ import annotations

import sys
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from traceback import StackSummary
from typing import Final, NamedTuple

from heliograph._plain import Limits, plain
from heliograph._secret_patterns.scanner import redact_text
from heliograph._util.lazy_patterns import lazy_pattern
from heliograph.catalog._mapping.outcome import error_type
from heliograph.catalog._redaction.text_masking import escaped_forms

MAX_CHARACTERS: Final = 4096
"""The maximum size of the values that are kept for one exception."""

_MAX_CHECKED_MESSAGE: Final = 32_768  # each line of a value takes a pass over the message
_PREFIX_LENGTH: Final = 16  # libraries often quote only the start of a long value
_LIMITS: Final = Limits(depth=32, items=1024, text=sys.maxsize)
_OMITTED_ITEMS: Final = lazy_pattern(r"(?:… )?\d+ more")  # how `plain` ends a truncated container
# Masking a shorter value would reveal it, as in `not *** valid grade`, so its whole line is masked.
_MIN_VALUE_LENGTH: Final = 6


class Mask(NamedTuple):
    """Recognizes one value by its text or, if that is too long to keep, by where it is absent.

    Attributes:
        key: The hash of the value's text.
        size: The number of characters of the value that are kept.
        texts: The value's lines, in each form in which a message may quote them.
        clean_lines: For a long value, the hashes of the message lines that don't quote it. Any
            other line is masked, including those of later exceptions.
    """

    key: int
    size: int = 0
    texts: frozenset[str] = frozenset()
    clean_lines: frozenset[int] | None = None

    def without_text(self, exceptions: Sequence[BaseException]) -> Mask:
        """Return the mask that this value would have if it were too long to keep."""
        return Mask(self.key, clean_lines=_hash_clean_lines(exceptions, self.texts, self.texts))

    def limited_to(self, exception: BaseException) -> Mask:
        """Return a mask for only those texts that this one replaces in an exception's message."""
        message = "\n".join(_message_lines([exception]))
        quoted = frozenset(text for text in texts_to_mask([self], [exception]) if text in message)
        return Mask(hash(quoted), sum(map(len, quoted)), frozenset(_forms_of(quoted)))


def create_mask(value: object, exceptions: Sequence[BaseException]) -> Mask:
    """Read a value, and return its mask for these exceptions."""
    # A result may contain the exception, whose class is exported anyway.
    texts = frozenset(map(str.strip, _texts_of(value))) - {"", *map(error_type, exceptions)}
    lines = {line for text in texts for line in _revealing_lines(text)}
    size = sum(map(len, lines))
    if size > MAX_CHARACTERS:
        return Mask(hash(texts), clean_lines=_hash_clean_lines(exceptions, texts, lines))
    return Mask(hash(texts), size, frozenset(_forms_of(lines)))


def texts_to_mask(masks: Iterable[Mask], exceptions: Sequence[BaseException]) -> list[str]:
    """Return the values and the whole message lines to replace in the text of these exceptions."""
    forms: set[str] = set()
    clean_lines: dict[int, frozenset[int]] = {}
    for mask in masks:
        forms |= mask.texts
        if mask.clean_lines is not None:  # each failure with this value has checked other lines
            clean_lines[mask.key] = mask.clean_lines.union(clean_lines.get(mask.key, ()))
    texts = {form for form in forms if len(form) >= _MIN_VALUE_LENGTH}
    if (short_forms := forms - texts) or clean_lines:
        for line in _message_lines(exceptions):
            is_clean = all(hash(line) in hashes for hashes in clean_lines.values())
            if not is_clean or any(form in line for form in short_forms):
                texts.update(_forms_of([line]))
    return sorted(texts, key=len, reverse=True)  # one may contain another


def _forms_of(lines: Iterable[str]) -> Iterator[str]:
    for line in lines:
        # A log record's field is redacted before it is masked.
        for version in {line, redact_text(line)}:
            yield from escaped_forms(version)


def _hash_clean_lines(
    exceptions: Sequence[BaseException], texts: Collection[str], lines: Collection[str]
) -> frozenset[int]:
    """Return the hashes of the message lines that contain no prefix or line of the value."""
    message = "\n".join(
        line for line in _message_lines(exceptions) if len(line) <= _MAX_CHECKED_MESSAGE
    )
    if len(message) > _MAX_CHECKED_MESSAGE or any(map(_OMITTED_ITEMS.fullmatch, texts)):
        return frozenset()
    parts = {text[:_PREFIX_LENGTH] for text in texts}
    parts.update(line for line in lines if len(line) <= len(message))
    quoted = {form for part in parts for form in escaped_forms(part) if form in message}
    clean = [line for line in _lines_of(message) if not any(form in line for form in quoted)]
    return frozenset(map(hash, clean))


def _texts_of(value: object) -> Iterator[str]:
    """Yield the ways in which a message may print a value, or a part of it."""
    with suppress(Exception):  # then the message can't have printed it either
        if not isinstance(value, bool | BaseException | StackSummary | None):
            simplified = plain(value, _LIMITS)
            if isinstance(simplified, dict | list):
                yield from _long_items(simplified)
            else:
                yield str(simplified)
                # Otherwise, `str` only calls `repr` again, which may run a query.
                if isinstance(value, int) or type(value).__str__ is not object.__str__:
                    yield str(value)


def _long_items(value: object) -> Iterator[str]:
    """Yield the items at any depth. A short one, such as a count of 1, is in most messages."""
    if isinstance(value, dict | list):
        for item in value.values() if isinstance(value, dict) else value:
            yield from _long_items(item)
    elif len(str(value)) >= _MIN_VALUE_LENGTH:
        yield str(value)


def _message_lines(exceptions: Iterable[BaseException]) -> Iterator[str]:
    """Yield the lines in which a stack trace or a library may print the exceptions."""
    for link in exceptions:
        with suppress(Exception):  # a broken __str__ can raise anything
            for part in *getattr(link, "__notes__", ()), link:
                yield from _lines_of(str(part))
            source = link.text if isinstance(link, SyntaxError) else None
            yield from _lines_of(f"{link!r}\n{source or ''}")


def _revealing_lines(text: str) -> Iterator[str]:
    """Yield a value's lines, except for punctuation such as `}`, which many messages contain."""
    for line in _lines_of(text):
        if len(line) >= _MIN_VALUE_LENGTH or line == text or any(map(str.isalnum, line)):
            yield line


def _lines_of(text: str) -> Iterator[str]:
    """Yield the lines of a string, because the stack trace of a group indents each of them."""
    return filter(None, map(str.strip, text.splitlines()))
