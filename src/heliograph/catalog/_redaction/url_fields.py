# SPDX-License-Identifier: Apache-2.0
"""The redaction of fields that a catalog declares as URLs."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import Any

from heliograph._secret_patterns.urls import HTTP_ROUTE, REDACTED, redacted_urls


def redact_url_fields(
    values: Mapping[str, Any], url_fields: Sequence[tuple[str, str]]
) -> Mapping[str, Any]:
    """Return `values` with their URLs redacted. A value without a secret stays the same object.

    Args:
        values: Bound fields, or an event's metadata.
        url_fields: The key and attribute of each field that holds a URL or a route.
    """
    route: object = ""
    for key, attribute in url_fields:
        if attribute == HTTP_ROUTE and route == "":
            route = values.get(key) or ""
    redacted = {**values}
    # Each key is redacted separately, because two keys may have the same attribute.
    for key, attribute in url_fields:
        if attribute != HTTP_ROUTE and (value := redacted.get(key)) is not None:
            redacted[key] = _redact_url_value(value, attribute, route)
    return redacted


def _redact_url_value(value: object, attribute: str, route: object) -> object:
    try:
        route_text = str(route)
        if isinstance(value, str):
            return _redacted_text(value, attribute, route_text) or value
        if isinstance(value, list | tuple):
            return redacted_urls({HTTP_ROUTE: route, attribute: list(value)}).get(attribute, value)
        # An output may use either form of a URL object, and only one of them may hide a password.
        text = str(value)
        if redacted := _redacted_text(text, attribute, route_text):
            return redacted
        return text if _redacted_text(repr(value), attribute, route_text) else value
    except Exception:  # noqa: BLE001 - the value's methods can raise anything
        return REDACTED


@lru_cache(16)  # a bound URL is redacted for a log line, and then again for its export
def _redacted_text(url: str, attribute: str, route: str) -> str | None:
    """Return the redacted form of a URL, or None if it has no secret."""
    return redacted_urls({HTTP_ROUTE: route, attribute: url}).get(attribute)
