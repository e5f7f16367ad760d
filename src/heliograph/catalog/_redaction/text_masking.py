# SPDX-License-Identifier: Apache-2.0
"""Replace known sensitive texts in a string, which may be a stack trace or a truncated copy."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from typing import Final

from heliograph._secret_patterns.urls import REDACTED
from heliograph._util.lazy_patterns import lazy_pattern

UNMASKED_ATTRIBUTES: Final = ("code.", "exception.type")
"""The prefixes of locations and classes. Masking a part of one would reveal the value."""

_START_LENGTH: Final = 128  # characters of a string that identify a truncated copy
_MAX_TEXTS: Final = 1000  # each one takes a pass over the text; beyond that, only frames remain
# A shorter text is only replaced as a whole word, because it would match parts of unrelated ones.
_MIN_SUBSTRING_LENGTH: Final = 4
# Masking a line number or a directory would reveal the value, and damage the stack trace.
_FRAME: Final = lazy_pattern(r'(?m)(^[ |]++File "[^"\n]*+", line \d++, in \S++$)')
# How `plain` marks a string that it has truncated inside a container.
_TRUNCATION_MARK: Final = lazy_pattern(r"(… \(\d+ characters\))")


def mask_texts(text: str, sensitive: Sequence[str]) -> str:
    """Mask the result of `sensitive_texts` in a string, except in the locations of stack frames."""
    if not sensitive:
        return text
    parts = _FRAME.split(text)
    # A length limit may have truncated a copy, so a long string is also recognized by its start.
    matches = [quoted for quoted in sensitive if quoted[:_START_LENGTH] in text]
    if len(sensitive) > _MAX_TEXTS and matches:
        return "\n".join([*parts[1::2], REDACTED])
    for quoted in matches:
        parts[::2] = [replace_text(part, quoted, REDACTED) for part in parts[::2]]
        if len(quoted) > _START_LENGTH:
            truncated = f"{re.escape(quoted[:_START_LENGTH])}.*"
            parts[::2] = [re.sub(truncated, REDACTED, part) for part in parts[::2]]
    return "".join(parts)


def mask_truncated(text: str, sensitive: Sequence[str]) -> str:
    """Mask what remains of a sensitive text where a string was cut.

    That is too little for `mask_texts`, which would otherwise mask every prefix of a value.
    """
    parts = _TRUNCATION_MARK.split(text)
    parts[::2] = [_mask_end(part, sensitive) for part in parts[::2]]
    return "".join(parts)


def _mask_end(text: str, sensitive: Sequence[str]) -> str:
    for start in range(max(0, len(text) - _START_LENGTH), len(text) - len(REDACTED)):
        end = text[start:]
        if any(quoted.startswith(end) for quoted in sensitive):
            return text[:start] + REDACTED
    return text


def escaped_forms(text: str) -> list[str]:
    """Return a string as it is, and as it appears inside a `repr` or a JSON string."""
    quoted = [repr(text), ascii(text), json.dumps(text), json.dumps(text, ensure_ascii=False)]
    # `repr` only escapes apostrophes if there is a double quote, which may be in another line.
    return [text, *[form[1:-1] for form in quoted], repr(f'{text}"')[1:-2]]


def replace_text(body: str, text: str, replacement: str) -> str:
    """Replace a substring, but a very short one only as a whole word."""
    if len(text) >= _MIN_SUBSTRING_LENGTH:
        return body.replace(text, replacement)
    return re.sub(rf"(?<![^\W_]){re.escape(text)}(?![^\W_])", lambda _: replacement, body)
