# SPDX-License-Identifier: Apache-2.0
"""Simulated signals: values that change over time or with each read."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any

from heliograph._util.public_classes import set_module
from heliograph._util.signatures import signature_of


@set_module("heliograph.modboss.virtual")
class Script:
    """A value that is a function of the elapsed time and the number of reads so far."""

    __slots__ = ("_function", "_text")

    def __init__(self, function: Callable[[float, int], Any], text: str) -> None:
        """Wrap `function(seconds, reads)`. `text` is used as the script's repr."""
        self._function = function
        self._text = text

    def at(self, seconds: float, reads: int) -> Any:
        """Return the value after `seconds` of serving and `reads` earlier reads."""
        return self._function(seconds, reads)

    def __repr__(self) -> str:
        return self._text

    @classmethod
    def of(cls, value: object) -> Script | None:
        """Convert `value` to a script, or return None if it is a constant.

        A callable may take the elapsed seconds, or no arguments.
        """
        if isinstance(value, Script):
            return value
        if not callable(value) or isinstance(value, type):
            return None
        function: Callable[..., Any] = value
        if _takes_positional_argument(function):
            return cls(lambda seconds, _reads: function(seconds), repr(function))
        return cls(lambda _seconds, _reads: function(), repr(function))


def _takes_positional_argument(function: Callable[..., Any]) -> bool:
    try:
        signature_of(function).bind_partial(0.0)
    except TypeError, ValueError:  # ValueError: a built-in function without a signature
        return False
    return True


def ramp(start: float, stop: float, seconds: float, *, repeat: bool = False) -> Script:
    """Create a value that moves linearly from `start` to `stop`, and then stays there.

    Args:
        start: The value when the device starts serving.
        stop: The final value.
        seconds: The duration of the ramp.
        repeat: Whether to start over at the end, which produces a sawtooth.
    """
    if not seconds > 0:
        raise ValueError(f"ramp: seconds {seconds!r} must be positive")

    def value(now: float, _reads: int) -> float:
        done = now % seconds / seconds if repeat else min(now / seconds, 1.0)
        return start + (stop - start) * done

    return Script(value, f"ramp({start!r}, {stop!r}, {seconds!r})")


def sine(mean: float, amplitude: float, period: float, *, phase: float = 0.0) -> Script:
    """Create a sine wave. By default, it starts at `mean` and rises.

    Args:
        mean: The center value.
        amplitude: The maximum deviation from `mean`.
        period: The period in seconds.
        phase: The phase lead in seconds.
    """
    if not period > 0:
        raise ValueError(f"sine: period {period!r} must be positive")

    def value(now: float, _reads: int) -> float:
        return mean + amplitude * math.sin(2 * math.pi * (now + phase) / period)

    return Script(value, f"sine({mean!r}, {amplitude!r}, {period!r})")


def steps(*values: Any, cycle: bool = False) -> Script:
    """Create a value that advances through `values` with each read, and stays at the last one.

    Args:
        values: One or more values.
        cycle: Whether to start over after the last value.
    """
    if not values:
        raise ValueError("steps: no values; pass at least one")

    def value(_now: float, reads: int) -> Any:
        return values[reads % len(values) if cycle else min(reads, len(values) - 1)]

    return Script(value, f"steps({', '.join(map(repr, values))})")
