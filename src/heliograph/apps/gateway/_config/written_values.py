# SPDX-License-Identifier: Apache-2.0
"""Validates, normalizes and formats the values that are written to devices."""

from __future__ import annotations

import enum
from collections.abc import Collection
from contextlib import suppress
from decimal import Decimal
from math import isnan
from numbers import Integral
from typing import Any, Final

from heliograph._util.scalars import digits
from heliograph.apps.gateway._config.gateway_config import WriteRule
from heliograph.apps.gateway._exception_codes import ILLEGAL_VALUE, RefusedError
from heliograph.modboss import ModbossError
from heliograph.modboss._schemas.value_parsing import parse_for_mapping
from heliograph.modboss.codecs._enums_and_flags import Enumeration
lazy from heliograph.modboss import Mapping, Schema

_MAX_VALUE_CHARS: Final = 250
"""The maximum length of a value in an event, which fits the longest string a device can hold."""
_FLOAT_CODECS: Final = frozenset({"float16", "float32", "float64"})
_UNWRITABLE_CODECS: Final = frozenset({"bytes", "date", "datetime", "ipv4", "ipv6", "timestamp"})
"""The codecs whose values can't be stored in the state file, which is JSON."""


def validate_written_value(
    schema: type[Schema], name: str, value: Any, rule: WriteRule, text: str | None = None
) -> Any:
    """Validate a value, and return it as the device would read it back.

    If given, `text` is the value as the user typed it, and takes precedence.

    Raises:
        ModbossError: The mapping can't represent the value.
        RefusedError: The rule forbids the value, or it is not a number, state or string.
    """
    mapping = schema.mappings[name]
    try:
        if text is not None:
            value = parse_for_mapping(mapping, text)
        if isinstance(value, float) and value.is_integer():
            value = int(value)  # integer codecs reject 3000.0
        registers = _encode(mapping, to_codec_value(mapping, value))
        # The codec of a write-only mapping needs no decoder.
        decoded = value if mapping.decoder is None else mapping.decode(registers)
    except ModbossError:
        raise
    except (TypeError, ValueError, ArithmeticError, LookupError) as error:
        raise RefusedError(ILLEGAL_VALUE, f"{name}: {error}") from None
    plain = plain_value(decoded)
    is_nan = isinstance(plain, float) and isnan(plain)
    if _has_parts(decoded) or not isinstance(plain, int | float | str) or is_nan:
        reason = f"{format_value(decoded)} is not a single number, state or string"
        raise RefusedError(ILLEGAL_VALUE, f"{name}: {reason}")
    violation = rule.forbids(plain)
    if violation is not None and not _is_rounded_limit(mapping, registers, rule):
        raise RefusedError(ILLEGAL_VALUE, f"{name}: {violation}")
    return plain


def _encode(mapping: Mapping, value: Any) -> list[int]:
    """Encode a value and check the result, since raw and custom codecs may return anything."""
    encoded = mapping.encode(value)
    if mapping.object_type == "coil":
        if any(bit not in (0, 1) for bit in encoded):
            raise ValueError(f"a coil is 0 or 1, not {format_value(value)}")
    elif not all(isinstance(word, Integral) and 0 <= int(word) <= 0xFFFF for word in encoded):
        raise ValueError(f"a register is an integer from 0 to 65535, not {format_value(value)}")
    return [int(word) for word in encoded]


def _is_rounded_limit(mapping: Mapping, registers: list[int], rule: WriteRule) -> bool:
    """Return whether registers hold the float nearest to a limit, such as 0.89999998 for 0.9."""
    if mapping.codec_name not in _FLOAT_CODECS:
        return False
    for limit in (rule.minimum, rule.maximum):
        with suppress(ModbossError):  # the limit is beyond the codec's range
            if limit is not None and mapping.encode(limit) == registers:
                return True
    return False


def has_unwritable_type(mapping: Mapping) -> bool:
    """Return whether a mapping holds times, IP addresses or bytes, which can't be written."""
    return mapping.codec_name in _UNWRITABLE_CODECS


def is_composite(mapping: Mapping) -> bool:
    """Return whether a mapping holds lists, flags or bit fields, which can't be written."""
    try:
        return _has_parts(mapping.decode([0] * mapping.address_count))
    except Exception:  # noqa: BLE001 - a user's codec can reject zeros with any exception
        return False


def _has_parts(value: Any) -> bool:
    # The members of an `enum.Flag` are collections too.
    return isinstance(value, Collection) and not isinstance(value, str)


def to_codec_value(mapping: Mapping, value: Any) -> Any:
    """Undo `plain_value` where the codec requires it: an enum class only encodes its members."""
    if isinstance(mapping.codec, Enumeration) and isinstance(value, str):
        return parse_for_mapping(mapping, value)
    return value


def to_codec_values(schema: type[Schema], values: dict[str, Any]) -> dict[str, Any]:
    """Apply `to_codec_value` to values by name. Unknown names are left for the write to reject."""
    return {
        name: to_codec_value(schema.mappings[name], value) if name in schema.mappings else value
        for name, value in values.items()
    }


def plain_value(value: Any) -> Any:
    """Convert a value to a form that survives a JSON round trip unchanged."""
    if isinstance(value, enum.Enum):
        return value.name
    return float(value) if isinstance(value, Decimal) else value


def format_value(value: Any) -> str:
    """Format a value for an event."""
    text = digits(value) if isinstance(value, float) else str(value)
    return "unknown" if value is None else text[:_MAX_VALUE_CHARS]
