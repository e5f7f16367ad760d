# SPDX-License-Identifier: Apache-2.0
"""Measure benchmark cases and format their results.

A case compares heliograph with baselines: minimal hand-written code, or another library. The sides
run in alternating rounds, so that other activity on the machine affects them equally. Each round
yields one ratio, and `compared` summarizes the middle half of those rounds.

A side is a function that takes the number of repetitions and contains its own loop,
`for _ in repeat(None, times)`. The loop's overhead is the same on every side and is not subtracted.
The garbage collector is disabled while a side runs.
"""

from __future__ import annotations

import gc
import math
import os
import platform
import subprocess
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from datetime import UTC, datetime
from decimal import Decimal
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path
from statistics import fmean, quantiles
from time import perf_counter_ns
from typing import Any, Self

from benchmarks.claims import Outcome, check_claim, claim_limit

__all__ = [
    "COLUMNS",
    "REPOSITORY",
    "Baseline",
    "Case",
    "Effort",
    "Row",
    "Side",
    "amounts",
    "compared",
    "conditions",
    "machine",
    "measure",
    "table",
]

REPOSITORY = Path(__file__).parents[1]
COLUMNS = ("case", "heliograph", "baseline", "baseline result", "ratio", "IQR", "claim", "goal")

Side = Callable[[int], object]
"""A function that runs the measured operation the given number of times."""


@dataclass(frozen=True)
class Baseline:
    """The code that a case is compared with, and the goal for the ratio to its time."""

    name: str
    side: Side
    threshold: float | None


@dataclass(frozen=True)
class Case:
    """An operation of heliograph, with its baselines.

    `times` is the number of repetitions per round at full effort. It should add up to about ten
    milliseconds: shorter than most disturbances, and much longer than the clock's resolution.
    """

    name: str
    ours: Side
    baselines: Sequence[Baseline]
    times: int = 20_000


@dataclass(frozen=True)
class Effort:
    """How long to measure: `rounds` of every case, and `share` of each case's repetitions."""

    rounds: int = 31
    share: float = 1.0

    def __post_init__(self) -> None:
        if self.rounds < 1 or not 0 < self.share <= 1:
            raise ValueError("rounds must be at least 1, and share must be above 0 and at most 1")

    def times(self, times: int) -> int:
        """Return the number of repetitions to run in one round."""
        return max(1, round(times * self.share))


@dataclass(frozen=True)
class Row:
    """One result in a table.

    Attributes:
        ours: heliograph's result, in nanoseconds unless `unit` is set, or `None` if a tool that
            the measurement needs is missing.
        theirs: The baseline's result, or `None` if it is not installed or there is no baseline.
        threshold: The goal, which is the maximum ratio, or the maximum of `ours` if there is no
            baseline. It is `None` for an informative row, such as a time without a baseline.
        unit: The unit of results that are not times. It is empty for counts.
        middle: The first and third quartile of the rounds' ratios.
    """

    case: str
    ours: float | None
    baseline: str | None
    theirs: float | None
    ratio: float | None
    threshold: float | None
    unit: str | None = None
    middle: Sequence[float] | None = field(default=None, compare=False)

    @property
    def met(self) -> bool:
        """Whether the goal is met. A row that was not measured doesn't count as a miss."""
        value = self.ours if self.ratio is None else self.ratio
        if not self.is_measured or value is None or self.threshold is None:
            return True
        return value <= self.threshold

    @property
    def is_measured(self) -> bool:
        """Whether the baseline, if there is one, was measured."""
        return self.baseline is None or self.theirs is not None

    @property
    def claim(self) -> float | None:
        """The maximum ratio that is claimed, if this is a time and the baseline is a peer."""
        return claim_limit(self.baseline, self.threshold) if self.unit is None else None

    @property
    def claim_outcome(self) -> Outcome | None:
        """The result of checking the claim, if there is one."""
        return None if self.claim is None else check_claim(self.claim, self.middle)

    def to_json(self) -> dict[str, object]:
        """Return the fields, and whether the goal is met."""
        return {**asdict(self), "met": self.met}

    @classmethod
    def from_json(cls, fields: Mapping[str, Any]) -> Self:
        """Create a row from the result of `to_json`."""
        return cls(**{name: value for name, value in fields.items() if name != "met"})


def run(side: Side, times: int, clock: Callable[[], int] = perf_counter_ns) -> int:
    """Return how many nanoseconds one run takes."""
    enabled = gc.isenabled()
    gc.disable()
    try:
        began = clock()
        side(times)
        return clock() - began
    finally:
        if enabled:
            gc.enable()


def measure(case: Case, effort: Effort) -> Iterator[Row]:
    """Measure a case; one row for each baseline."""
    times = effort.times(case.times)
    sides = [case.ours, *(baseline.side for baseline in case.baselines)]
    for side in sides:
        side(1)  # warm up, to exclude the cost of first use
    taken: list[list[int]] = [[] for _ in sides]
    for number in range(effort.rounds):
        # The first side in a round runs with colder caches, so the order rotates.
        for offset in range(len(sides)):
            turn = (number + offset) % len(sides)
            taken[turn].append(run(sides[turn], times))
    ours = taken[0]
    for baseline, theirs in zip(case.baselines, taken[1:], strict=True):
        each = [[taken / times for taken in side] for side in (ours, theirs)]
        yield compared(case.name, each[0], baseline.name, each[1], baseline.threshold)


def compared(
    case: str,
    ours: Sequence[float],
    baseline: str,
    theirs: Sequence[float],
    threshold: float | None,
) -> Row:
    """Build a row from both sides' results in each round.

    Each side's result is its mean over the rounds whose ratio is in the interquartile range. Using
    the same rounds for both keeps them paired, so their quotient is in that range too. Separate
    medians could come from rounds in which the machine ran at different speeds.
    """
    rounds = sorted((a / b, a, b) for a, b in zip(ours, theirs, strict=True))
    ratios = [ratio for ratio, _, _ in rounds]
    middle = quantiles(ratios, n=4, method="inclusive")[::2] if len(ratios) > 1 else None
    if len(rounds) > 2:
        quarter = math.ceil((len(rounds) - 1) / 4)
        rounds = rounds[quarter:-quarter]
    our_mean = fmean(result for _, result, _ in rounds)
    their_mean = fmean(result for _, _, result in rounds)
    ratio = our_mean / their_mean
    return Row(case, our_mean, baseline, their_mean, ratio, threshold, middle=middle)


def machine(*distributions: str) -> dict[str, str]:
    """Describe the machine, and the versions of Python and of the given distributions."""
    facts = {
        "machine": f"{platform.machine()}, {os.cpu_count()} CPUs, {platform.system()}",
        "python": f"{platform.python_implementation()} {platform.python_version()}",
    }
    for name in ("heliograph", *distributions):
        try:
            facts[name] = version(name)
        except PackageNotFoundError:
            facts[name] = "not installed"
    return facts


def conditions() -> dict[str, object]:
    """Return the start time, the hardware and the commit of this run."""
    return {
        "began": datetime.now(UTC).isoformat(timespec="seconds"),
        "processor": _processor(),
        "processors": os.cpu_count(),
        "kernel": f"{platform.system()} {platform.release()}",
        "commit": _commit(),
    }


def _processor() -> str:
    try:
        lines = Path("/proc/cpuinfo").read_text("utf-8").splitlines()
    except OSError:
        lines = []
    named = (line.partition(":")[2].strip() for line in lines if line.startswith("model name"))
    return next(named, platform.processor() or platform.machine())


def _commit() -> str:
    """Return the commit, marked as dirty if there are uncommitted changes."""
    git = ["git", "describe", "--always", "--dirty"]
    try:
        done = subprocess.run(git, cwd=REPOSITORY, capture_output=True, text=True, check=True)
    except OSError, subprocess.CalledProcessError:
        return "unknown"
    return done.stdout.strip()


def table(title: str, rows: Iterable[Row], facts: Mapping[str, str]) -> str:
    """Format the rows as a plain-text table."""
    lines = [COLUMNS, *(tuple(amounts(row).values()) for row in rows)]
    widths = [max(len(line[column]) for line in lines) for column in range(len(COLUMNS))]
    text = [title, ", ".join(f"{name} {value}" for name, value in facts.items()), ""]
    for line in lines:
        cells = [
            # Align names left and numbers right.
            cell.ljust(width) if column in {0, 2, 6, 7} else cell.rjust(width)
            for column, (cell, width) in enumerate(zip(line, widths, strict=True))
        ]
        text.append("  ".join(cells).rstrip())
    return "\n".join(text)


def amounts(row: Row) -> dict[str, str]:
    """Format a row's cell for each of the `COLUMNS`."""
    return {
        "case": row.case,
        "heliograph": _amount(row.ours, row.unit),
        "baseline": row.baseline or "-",
        "baseline result": _amount(row.theirs, row.unit) if row.is_measured else "not measured",
        "ratio": "-" if row.ratio is None else _ratio(row.ratio),
        "IQR": "-" if row.middle is None else " to ".join(map(_ratio, row.middle)),
        "claim": "-" if row.claim is None else f"{_rounded(row.claim)}: {row.claim_outcome}",
        "goal": _goal(row),
    }


def _goal(row: Row) -> str:
    if row.threshold is None:
        return "-"
    limit = _amount(row.threshold, row.unit if row.baseline is None else "")
    if not row.is_measured:
        return f"{limit}: {Outcome.UNCHECKED}"
    return f"{limit}: {'met' if row.met else 'not met'}"


def _rounded(value: float) -> str:
    """Format a number with at most three significant digits, and never with an exponent."""
    return f"{Decimal(f'{value:.3g}'):f}"


def _ratio(value: float) -> str:
    """Format a measured ratio with two significant digits, because further ones are noise."""
    return f"{Decimal(f'{value:#.2g}'):f}"


def _amount(value: float | None, unit: str | None) -> str:
    if value is None:
        return "-"
    if unit is None:
        return _time(value)
    return f"{_rounded(value)} {unit}".rstrip()


def _time(nanoseconds: float) -> str:
    for unit, size in (("s", 1e9), ("ms", 1e6), ("µs", 1e3)):
        if nanoseconds >= size:
            return f"{_rounded(nanoseconds / size)} {unit}"
    return f"{nanoseconds:.0f} ns"
