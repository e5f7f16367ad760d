# SPDX-License-Identifier: Apache-2.0
"""A click parameter type for durations in seconds."""

from __future__ import annotations

import math
from typing import Any, Final

import click

_MAX_SECONDS: Final = 1e9


class Seconds(click.FloatRange):
    """A duration above `minimum` (or equal to it if `inclusive`), and optionally under `below`.

    Unlike click's ranges, it rejects `nan` and explains the valid range in its errors.
    """

    name = "seconds"

    def __init__(
        self, minimum: float = 0.0, *, inclusive: bool = False, below: float | None = None
    ) -> None:
        maximum = _MAX_SECONDS if below is None else below
        super().__init__(
            min=minimum, max=maximum, min_open=not inclusive, max_open=below is not None
        )

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> float:
        minimum = float(self.min or 0)
        maximum = float(self.max or _MAX_SECONDS)
        try:
            seconds = float(value)
        except ValueError:
            seconds = math.nan
        if math.isnan(seconds):
            self.fail(f"{value!r} is not a number of seconds; write one such as 5", param, ctx)
        if seconds < minimum or (self.min_open and seconds == minimum):
            bound = "more than" if self.min_open else "at least"
            self.fail(f"{value} s is too short; use {bound} {minimum:g} s", param, ctx)
        if seconds > maximum or (self.max_open and seconds == maximum):
            bound = "less than" if self.max_open else "at most"
            self.fail(f"{value} s is too long; use {bound} {maximum:g} s", param, ctx)
        return seconds

    def _describe_range(self) -> str:
        """Describe the range in `--help`, omitting bounds that users are unlikely to hit."""
        return f"at least {self.min:g}" if self.min else ""
