# SPDX-License-Identifier: Apache-2.0
"""Keeps a length limit from making a secret unrecognizable."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

from heliograph._secret_patterns.urls import REDACTED, URL_ATTRIBUTES, redacted_urls
from heliograph._util.lazy_patterns import lazy_pattern

SCAN_MARGIN: Final = 4096
"""Redaction scans this many characters beyond a length limit, because a string that is truncated
in the middle of a password may no longer be recognizable as containing one."""

# `scheme://user:password` without the `@` that would follow, unless the "password" is a port.
_TRUNCATED_USERINFO: Final = lazy_pattern(r"://[^/?#@:[]*:(?!\d*$|\d+[?#;,\s])[^/@]*\Z")


def without_cut_url(text: str, max_length: int) -> str:
    """Truncate a string, and mask a final URL, which may have been cut off before its `@`."""
    if len(text) < max_length:
        return text
    return re.sub(r"://[^\s/]*+\Z", "://***", text[:max_length])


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
    return changed
