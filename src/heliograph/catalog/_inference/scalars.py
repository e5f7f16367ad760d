# SPDX-License-Identifier: Apache-2.0
"""Decide which values are exported without a catalog, and as which type.

Drafts use the same rules, so that adopting a draft doesn't export additional values.
"""

from __future__ import annotations

from math import isfinite
from typing import Any, Final

from heliograph._plain import text_of
from heliograph._util.scalars import number_of, unwrapped

TYPE_NAMES: Final[dict[type, str]] = {str: "string", int: "int", float: "float", bool: "bool"}
"""Maps the types that `to_scalar` returns to field types."""


def to_scalar(value: Any) -> str | int | float | bool | None:
    """Convert a value to a plain string, number or boolean, or return None if it is not scalar."""
    # Built-in types skip the general conversion, whose checks for abstract classes are slow.
    if type(value) is str or (type(value) is int and value.bit_length() < 64):
        return value
    if type(value) is bool or (type(value) is float and isfinite(value)):
        return value
    try:
        value = unwrapped(value)
        if isinstance(value, str):
            return str.__str__(value)
        if isinstance(value, bool):
            return value
        number = number_of(value)
        if number is None:
            return text_of(value)
        if isinstance(number, int) and not -(2**63) <= number < 2**63:
            return str(number)  # OTLP integers are limited to 64 bits
        return number if isfinite(number) else None
    except Exception:  # noqa: BLE001 - the value's methods can raise anything
        return None
