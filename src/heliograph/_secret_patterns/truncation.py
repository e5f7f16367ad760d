# SPDX-License-Identifier: Apache-2.0
"""Keeps a length limit from making a secret unrecognizable."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

from heliograph._secret_patterns.urls import REDACTED, URL_ATTRIBUTES, redacted_urls
from heliograph._util.lazy_patterns import lazy_pattern

SCAN_MARGIN: Final = 4096
"""Redaction scans this many characters beyond a length limit, because a string that is truncated
in the middle of a password may no longer be recognizable as containing one."""

# A final URL, which may have been cut off before its `@`.
_CUT_URL: Final = lazy_pattern(r'://[^\s/"]*+\Z')
# A final JSON Web Token that has lost its signature. Its claims can be longer than the margin.
_CUT_JWT: Final = lazy_pattern(r"eyJ(?<![\w-]eyJ)[\w-]{8,}+\.[\w-]++\Z")
# `scheme://user:password` without the `@` that would follow, unless the "password" is a port.
_TRUNCATED_USERINFO: Final = lazy_pattern(r"://[^/?#@:[]*:(?!\d*$|\d+[?#;,\s])[^/@]*\Z")


def redact_and_truncate(text: str, max_length: int, redact: Callable[[str], str]) -> str:
    """Return the start of a redacted string, and search no more of it than that takes.

    The result hides whatever it would hide as a part of the whole string.
    """
    scanned_length = max_length + SCAN_MARGIN
    if len(text) < scanned_length:
        return redact(text)[:max_length]
    scanned = _CUT_URL.sub(f"://{REDACTED}", text[:scanned_length])
    redacted = redact(_CUT_JWT.sub(REDACTED, scanned))
    # Masks shorten the string, which would move the margin and its incomplete secret into view.
    unmasked_end = redacted.rpartition(REDACTED)[2]
    return redacted[: len(redacted) - min(len(unmasked_end), SCAN_MARGIN)][:max_length]


def redacted_sdk_urls(
    attributes: Mapping[str, Any], max_length: int | None = None
) -> dict[str, Any]:
    """Return `redacted_urls` for attributes that the SDK may have truncated within a password.

    Args:
        attributes: The attributes.
        max_length: The SDK's limit, if any string that has reached it may end in a URL.
    """
    changed = redacted_urls(attributes)
    for name in attributes if max_length else URL_ATTRIBUTES.intersection(attributes):
        text = attributes[name]
        if isinstance(text, str) and (name in URL_ATTRIBUTES or len(text) == max_length):
            text = changed.get(name, text)
            if match := _TRUNCATED_USERINFO.search(text):
                changed[name] = f"{text[: match.start()]}://{REDACTED}"
            elif match := _CUT_JWT.search(text):
                changed[name] = text[: match.start()] + REDACTED
    return changed
