# SPDX-License-Identifier: Apache-2.0
"""Validates, normalizes and formats the values that are written to devices."""

from __future__ import annotations

import enum
from collections.abc import Collection
from decimal import Decimal
from math import isnan
from typing import TYPE_CHECKING, Any, Final

from heliograph.apps.gateway.exception_codes import ILLEGAL_VALUE, RefusedError
from heliograph.modboss import ModbossError
from heliograph.modboss.schemas.value_parsing import parse_for_mapping
from heliograph.plain import digits

if TYPE_CHECKING:
    from heliograph.apps.gateway.config.gateway_config import WriteRule
    from heliograph.modboss import Mapping, Schema

_MAX_VALUE_CHARS: Final = 250
"""The maximum length of a value in an event, which fits the longest string a device can hold."""


def validate_written_value(
    schema: type[Schema], name: str, value: Any, rule: WriteRule, text: str | None = None
) -> Any:
    """Validate a value, and return it as the device would read it back.

    If given, `text` is the value as the user typed it, and takes precedence.

    Raises:
        ModbossError: The mapping can't represent the value.
        RefusedError: The rule forbids the value, or it is not a scalar.
    """
    mapping = schema.mappings[name]
    try:
        if text is not None:
            value = parse_for_mapping(mapping, text)
        if isinstance(value, float) and value.is_integer():
            value = int(value)  # integer codecs reject 3000.0
        encoded = mapping.encode(value)
        if mapping.object_type == "coil" and any(each not in (0, 1) for each in encoded):
            raise RefusedError(
                ILLEGAL_VALUE, f"{name}: a coil is 0 or 1, not {format_value(value)}"
            )
        found = plain_value(mapping.decode([int(each) for each in encoded]))
    except ModbossError:
        raise
    except (TypeError, ValueError, ArithmeticError) as error:
        raise RefusedError(ILLEGAL_VALUE, f"{name}: {error}") from None
    if not isinstance(found, int | float | str) or (isinstance(found, float) and isnan(found)):
        raise RefusedError(ILLEGAL_VALUE, f"{name}: {format_value(found)} is not a single value")
    if (reason := rule.forbids(found)) is not None:
        raise RefusedError(ILLEGAL_VALUE, f"{name}: {reason}")
    return found


def is_composite(mapping: Mapping) -> bool:
    """Return whether a mapping holds lists, flags or bit fields, which can't be written."""
    try:
        found = mapping.decode([0] * mapping.address_count)
    except (ModbossError, TypeError, ValueError, ArithmeticError):  # the codec rejects zeros
        return False
    return isinstance(found, Collection) and not isinstance(found, str | enum.Enum)


def plain_value(value: Any) -> Any:
    """Convert a value to a form that survives a JSON round trip unchanged."""
    if isinstance(value, enum.Enum):
        return value.name
    return float(value) if isinstance(value, Decimal) else value


def format_value(value: Any) -> str:
    """Format a value for an event."""
    text = digits(value) if isinstance(value, float) else str(value)
    return "unknown" if value is None else text[:_MAX_VALUE_CHARS]
