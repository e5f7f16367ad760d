# SPDX-License-Identifier: Apache-2.0
"""Recognize the bound fields that structlog's `add_context` processor has copied into a line.

A copy would be exported under the field's key, instead of the attribute that a catalog declares.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from heliograph import EMPTY
from heliograph._core.context import bound
from heliograph.catalog._redaction.bound_rules import shared_rules
from heliograph.catalog._redaction.lazy_values import INERT_TYPES


def without_bound_copies(
    line: Mapping[str, Any], copies: Mapping[str, Any] = EMPTY
) -> Mapping[str, Any]:
    """Return the fields of a line that aren't copies of bound fields.

    Args:
        line: The line's fields, which may have been rendered as JSON and parsed again.
        copies: The masked fields that were bound for the line. Defaults to the current ones.
    """
    if not copies and (fields := bound()):
        copies = shared_rules.current().masked(fields)
    remaining = dict(line)
    for name, copied in copies.items():
        if name in remaining and _is_same(remaining[name], copied):
            del remaining[name]
    return remaining


def _is_same(logged: object, copied: object) -> bool:
    if logged is copied:
        return True
    if type(copied) in INERT_TYPES:
        return type(logged) is type(copied) and logged == copied
    with suppress(Exception):  # an object's methods can raise anything
        return any(json.loads(json.dumps(copied, default=text)) == logged for text in (repr, str))
    return False
