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
        maximum, open_end = (_MAX_SECONDS, False) if below is None else (below, True)
        super().__init__(min=minimum, max=maximum, min_open=not inclusive, max_open=open_end)

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> float:
        minimum, maximum = float(self.min or 0), float(self.max or _MAX_SECONDS)
        try:
            found = float(value)
        except ValueError:
            found = math.nan
        if math.isnan(found):
            self.fail(f"{value!r} is not a number of seconds; write one such as 5", param, ctx)
        if found < minimum or (self.min_open and found == minimum):
            bound = "more than" if self.min_open else "at least"
            self.fail(f"{value} s is too short; use {bound} {minimum:g} s", param, ctx)
        if found > maximum or (self.max_open and found == maximum):
            bound = "less than" if self.max_open else "at most"
            self.fail(f"{value} s is too long; use {bound} {maximum:g} s", param, ctx)
        return found

    def _describe_range(self) -> str:
        """Describe the range in `--help`, omitting bounds that users are unlikely to hit."""
        return f"at least {self.min:g}" if self.min else ""
