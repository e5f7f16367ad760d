# SPDX-License-Identifier: Apache-2.0
"""Validates write requests and their confirmations, in the same way for every client."""

from __future__ import annotations

from array import array
from collections.abc import Sequence
from typing import NamedTuple

from heliograph.modboss._links import function_codes as fc
from heliograph.modboss.faults import DesyncError, WriteMismatchError


class Confirmation(NamedTuple):
    """The part of a write request that its response repeats."""

    address: int
    content: int | tuple[int, ...]
    """The value of a single write, the quantity of a multiple write, or a mask write's masks."""


def check_values(
    endpoint: str, device_id: int, function: int, address: int, values: Sequence[int]
) -> None:
    """Raise `ValueError` unless the address and the values fit in a write request."""
    if function in fc.COIL_WRITES:
        for value in values:
            if value not in {0, 1}:
                raise ValueError(f"a coil is 0 or 1, not {value!r}")
        words = [address]
    else:
        words = [address, *values]
    try:
        array("H", words)  # the same check as `struct`'s, and faster
    except OverflowError, TypeError:
        raise ValueError(
            f"{endpoint}, device {device_id}, function {function} at address {address}: addresses "
            f"and register values must be integers from 0 to 65535, got {words}"
        ) from None


def check_confirmation(
    endpoint: object, function: int, expected: Confirmation, received: Confirmation
) -> None:
    """Check that a response confirms the write.

    Raises:
        WriteMismatchError: The device confirmed another value, typically because it clamped it.
        DesyncError: The response confirms another request.
    """
    if received == expected:
        return
    written = _describe(function, expected.content)
    confirmed = _describe(function, received.content)
    text = (
        f"{endpoint}: writing {written} at address {expected.address}, "
        f"the device confirmed {confirmed}"
    )
    if received.address != expected.address:
        raise DesyncError(f"{text} at address {received.address}")
    if isinstance(written, int) and isinstance(confirmed, int):
        raise WriteMismatchError(text, written, confirmed)
    raise DesyncError(text)


def _describe(function: int, content: int | tuple[int, ...]) -> int | str:
    """Return the value of a single write, or a description of any other write."""
    if isinstance(content, tuple):
        and_mask, or_mask = content
        return f"masks {and_mask:#06x} and {or_mask:#06x}"
    if function in fc.SINGLE_WRITES:
        return int(content)
    return f"{content} coils" if function in fc.COIL_WRITES else f"{content} registers"
