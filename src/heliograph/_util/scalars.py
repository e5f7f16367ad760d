# SPDX-License-Identifier: Apache-2.0
"""Convert and format single values, such as enum members, NumPy scalars and decimals."""

from __future__ import annotations

import decimal
import enum
import numbers
import struct
from contextlib import suppress
from typing import Any


def unwrapped(value: Any) -> Any:
    """Unwrap an enum member or NumPy scalar to its Python value. Return other values unchanged.

    NumPy datetimes and timedeltas become strings, because their numeric value depends on the unit.
    """
    while isinstance(value, enum.Enum):
        value = value.value
    if type(value).__module__ == "numpy" and getattr(value, "ndim", None) == 0:
        if value.dtype.kind in "mM":
            return str(value)
        # item() would return a longdouble unchanged.
        return float(value) if value.dtype.kind == "f" else value.item()
    return value


def number_of(value: object) -> int | float | None:
    """Convert a real number to the nearest `int` or `float`, and return None for other values.

    Booleans don't count as numbers. A `Decimal` without a fractional part becomes an `int`.
    """
    if isinstance(value, bool):
        return None
    if isinstance(value, numbers.Integral):
        return int(value)
    if isinstance(value, decimal.Decimal):
        # Limit the exponent, because converting a value like 1e999999999 would exhaust memory.
        whole = value.is_finite() and value.adjusted() < 20 and value == value.to_integral_value()
        return int(value) if whole else float(value)
    return float(value) if isinstance(value, numbers.Real) else None


def single(value: float) -> float:
    """Return the shortest decimal that rounds to the same float32: 234.7 for 234.6999969482422."""
    with suppress(OverflowError):  # out of range for a float32
        for places in (6, 7, 8):
            short = float(f"{value:.{places}g}")
            if struct.pack("f", short) == struct.pack("f", value):
                return short
    return value


def digits(value: float) -> str:
    """Format a number without losing digits or showing float32 noise: 3000, 123457.2, 234.7."""
    with suppress(OverflowError):
        is_float32 = struct.unpack("f", struct.pack("f", value)) == (value,)
        is_whole = str(value).removesuffix(".0").lstrip("-").isdigit()
        if is_float32 and not is_whole:
            value = single(value)
    return str(value).removesuffix(".0")
