# SPDX-License-Identifier: Apache-2.0
"""The body of an event's log record: the event name, followed by its attributes in logfmt.

    shop.checkout.exception exception.type=LookupError exception.message="no customer" shop.lines=3

Backends such as Loki display and search only the body. `standalone_runtime` has a copy of the
format, because it can't import heliograph.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import Any, Final

from heliograph.catalog._mapping.exported import (
    EXCEPTION_MESSAGE,
    EXCEPTION_STACKTRACE,
    EXCEPTION_TYPE,
)

MAX_BODY_LENGTH: Final = 1024
MAX_VALUE_LENGTH: Final = 256

_quote: Final = json.JSONEncoder(ensure_ascii=False).encode


def format_body(
    event: str, attributes: Mapping[str, Any], max_value_length: int = MAX_VALUE_LENGTH
) -> str:
    """Return a single line that describes an event. The attributes must already be redacted."""
    if EXCEPTION_TYPE in attributes:
        # The exception comes first, so that it survives the truncation of a long line.
        attributes = {EXCEPTION_TYPE: None, EXCEPTION_MESSAGE: None, **attributes}
    body = event
    for key, value in attributes.items():
        if value is not None and key != EXCEPTION_STACKTRACE:
            body += _format_pair(key, value, max_value_length)
    return body if len(body) <= MAX_BODY_LENGTH else body[: MAX_BODY_LENGTH - 1] + "…"


@lru_cache(512, typed=True)  # most values repeat, such as a node, a device or a reason
def _format_pair(key: str, value: object, max_length: int) -> str:
    text = ",".join(map(str, value)) if type(value) is tuple else str(value)
    if len(text) > max_length:
        text = text[:max_length] + "…"
    # These tests are faster than a regular expression.
    if " " in text or '"' in text or "=" in text or not text.isprintable():
        text = _quote(text)
    return f" {key}={text}"


def is_derived_body(body: object, event: str, keys: Iterable[str]) -> bool:
    """Return whether a body has the form of `format_body`, given the record's attribute keys.

    A viewer that shows the event name and the attributes omits such a body. It would repeat them,
    including the values that the viewer redacts because of their key.
    """
    if not event or not isinstance(body, str):
        return False
    return body == event or any(body.startswith(f"{event} {key}=") for key in keys)
