# SPDX-License-Identifier: Apache-2.0
"""Capped exponential backoff. Each caller applies its own jitter to the result."""

from __future__ import annotations


def exponential_backoff(
    initial: float, retries: int, maximum: float, multiplier: float = 2.0
) -> float:
    """Return `initial * multiplier ** retries`, capped at `maximum`.

    Args:
        initial: The delay before the first retry, in any unit.
        retries: The number of retries so far.
        maximum: The maximum delay, in the same unit.
        multiplier: The factor by which the delay grows with each retry.
    """
    try:
        return min(initial * float(multiplier) ** retries, maximum)
    except OverflowError:
        return maximum if initial else 0.0
