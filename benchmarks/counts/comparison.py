# SPDX-License-Identifier: Apache-2.0
"""Check the working tree's instruction counts against those of a release."""

from __future__ import annotations

import math
import tomllib
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

MAX_INCREASE_PERCENT = 5


@dataclass(frozen=True)
class AcceptedIncrease:
    """The reason why an operation may cost up to `max_percent` more than in one release."""

    max_percent: float
    reason: str


@dataclass(frozen=True)
class Comparison:
    """The instructions of one operation, in a release and in the working tree."""

    operation: str
    released: float
    current: float
    accepted: AcceptedIncrease | None

    @property
    def percent(self) -> float:
        """The increase since the release."""
        return 100 * (self.current - self.released) / self.released

    @property
    def max_percent(self) -> float:
        """The largest increase that passes."""
        return self.accepted.max_percent if self.accepted else MAX_INCREASE_PERCENT

    @property
    def passed(self) -> bool:
        """Whether the increase is within its limit."""
        return self.percent <= self.max_percent


def load_accepted(path: Path, release: str) -> dict[str, AcceptedIncrease]:
    """Return the accepted increases over a release, by operation.

    Raises:
        ValueError: The file has an invalid entry, for any release.
    """
    accepted = {}
    for entry in tomllib.loads(path.read_text("utf-8")).get("increase", []):
        match entry:
            case {
                "release": str(),
                "operation": str(operation),
                "max_percent": int() | float() as max_percent,
                "reason": str(reason),
            } if reason.strip() and MAX_INCREASE_PERCENT < max_percent < math.inf:
                if entry["release"] == release:
                    accepted[operation] = AcceptedIncrease(max_percent, reason)
            case _:
                raise ValueError(
                    f"invalid entry {entry} in {path}: expected a release, an operation, "
                    f"a reason, and a max_percent above {MAX_INCREASE_PERCENT}"
                )
    return accepted


def format_table(release: str, comparisons: Iterable[Comparison]) -> str:
    """Format the comparisons as a plain-text table."""
    lines = [f"{'thousands of instructions':40} {release:>8} {'now':>8} {'change':>8}"]
    for row in comparisons:
        line = f"{row.operation:40} {row.released / 1000:8.1f} {row.current / 1000:8.1f}"
        line += f" {row.percent:+7.1f}%"
        if row.accepted:
            line += f"  accepted up to {row.max_percent:g}%: {row.accepted.reason}"
        lines.append(line)
    return "\n".join(lines)
