# SPDX-License-Identifier: Apache-2.0
"""How everything here is measured, and how it is shown.

A case compares something of ours with baselines: a floor written by hand, another library. All sides
run in turns, in rounds, so that whatever else the machine does hits them alike; each round gives
one ratio, and the median of the rounds' ratios is the case's. A side is a function of the number of
repetitions with its own loop, `for _ in repeat(None, times)`, so that the loop's share is the same
on every side and is not taken off. The garbage collector is off while a side runs.
"""

from __future__ import annotations

import gc
import os
import platform
import subprocess
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from datetime import UTC, datetime
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path
from statistics import median, quantiles
from time import perf_counter_ns

__all__ = [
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

Side = Callable[[int], object]
"""Does what is measured so many times."""


@dataclass(frozen=True)
class Baseline:
    """What a case is compared with, and the threshold: at most so many times what this takes."""

    name: str
    side: Side
    threshold: float


@dataclass(frozen=True)
class Case:
    """Something of ours, and whom it is compared with.

    `times` is how often a side repeats what it does in one round, at full effort: enough for ten
    milliseconds or so, which is short beside what disturbs and long beside the clock's grain.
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
            raise ValueError("an effort takes at least one round and a share above 0, up to 1")

    def times(self, times: int) -> int:
        """Say how many of a case's repetitions one round gets."""
        return max(1, round(times * self.share))


@dataclass(frozen=True)
class Row:
    """One line of a table. Without a baseline the threshold is on our own time, in nanoseconds.

    With a `unit`, which may be empty, the amounts are no times but numbers of these. Half of the
    rounds gave a ratio within `middle`. A baseline without `theirs` is not installed.
    """

    case: str
    ours: float
    baseline: str | None
    theirs: float | None
    ratio: float | None
    threshold: float
    unit: str | None = None
    middle: Sequence[float] | None = field(default=None, compare=False)

    @property
    def met(self) -> bool:
        """Whether the threshold is met. A row that was not measured doesn't count as a miss."""
        value = self.ours if self.ratio is None else self.ratio
        return not self.is_measured or value <= self.threshold

    @property
    def is_measured(self) -> bool:
        """Whether the baseline, if there is one, was measured."""
        return self.baseline is None or self.theirs is not None

    def to_json(self) -> dict[str, object]:
        """Give everything, and the verdict."""
        return {**asdict(self), "met": self.met}


def run(side: Side, times: int) -> int:
    """Return how many nanoseconds one run takes."""
    enabled = gc.isenabled()
    gc.disable()
    try:
        began = perf_counter_ns()
        side(times)
        return perf_counter_ns() - began
    finally:
        if enabled:
            gc.enable()


def measure(case: Case, effort: Effort) -> Iterator[Row]:
    """Measure a case; one row for each baseline."""
    times = effort.times(case.times)
    sides = [case.ours, *(baseline.side for baseline in case.baselines)]
    for side in sides:
        side(1)  # what happens on first use only is not what is measured
    taken: list[list[int]] = [[] for _ in sides]
    for number in range(effort.rounds):
        # The first side in a round meets colder caches, so that they take turns at that too.
        for offset in range(len(sides)):
            turn = (number + offset) % len(sides)
            taken[turn].append(run(sides[turn], times))
    ours = taken[0]
    for baseline, theirs in zip(case.baselines, taken[1:], strict=True):
        each = [[taken / times for taken in side] for side in (ours, theirs)]
        yield compared(case.name, each[0], baseline.name, each[1], baseline.threshold)


def compared(
    case: str, ours: Sequence[float], baseline: str, theirs: Sequence[float], threshold: float
) -> Row:
    """Make a row of what each round took of either."""
    ratios = [a / b for a, b in zip(ours, theirs, strict=True)]
    middle = quantiles(ratios, n=4, method="inclusive")[::2] if len(ratios) > 1 else None
    return Row(
        case, median(ours), baseline, median(theirs), median(ratios), threshold, middle=middle
    )


def machine(*distributions: str) -> dict[str, str]:
    """Say on what was measured, and which versions of what."""
    facts = {
        "machine": f"{platform.machine()}, {os.cpu_count()} processors, {platform.system()}",
        "python": f"{platform.python_implementation()} {platform.python_version()}",
    }
    for name in ("heliograph", *distributions):
        try:
            facts[name] = version(name)
        except PackageNotFoundError:
            facts[name] = "not installed"
    return facts


def conditions() -> dict[str, object]:
    """Say when and where this is, and of which commit."""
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
    """The commit, with a mark if what is measured differs from it."""
    git = ["git", "describe", "--always", "--dirty"]
    try:
        done = subprocess.run(
            git, cwd=Path(__file__).parent, capture_output=True, text=True, check=True
        )
    except (OSError, subprocess.CalledProcessError):
        return "unknown"
    return done.stdout.strip()


def table(title: str, rows: Iterable[Row], facts: Mapping[str, str]) -> str:
    """Lay the rows out for reading."""
    head = ("case", "ours", "baseline", "theirs", "ratio", "threshold", "verdict")
    lines = [head, *(amounts(row) for row in rows)]
    widths = [max(len(line[column]) for line in lines) for column in range(len(head))]
    text = [title, ", ".join(f"{name} {value}" for name, value in facts.items()), ""]
    for line in lines:
        cells = [
            # Names to the left, numbers to the right.
            cell.ljust(width) if column in {0, 2, 6} else cell.rjust(width)
            for column, (cell, width) in enumerate(zip(line, widths, strict=True))
        ]
        text.append("  ".join(cells).rstrip())
    return "\n".join(text)


def amounts(row: Row) -> tuple[str, ...]:
    """Lay one row out: case, ours, baseline, theirs, ratio, threshold and verdict."""
    verdict = "met" if row.met else "MISSED"
    if not row.is_measured:
        ours = _amount(row.ours, row.unit)
        return (row.case, ours, str(row.baseline), "-", "-", f"{row.threshold:.2f}", "not measured")
    if row.baseline is None or row.theirs is None or row.ratio is None:
        ours, threshold = _amount(row.ours, row.unit), _amount(row.threshold, row.unit)
        return (row.case, ours, "-", "-", "-", threshold, verdict)
    return (
        row.case,
        _amount(row.ours, row.unit),
        row.baseline,
        _amount(row.theirs, row.unit),
        f"{row.ratio:.3f}",
        f"{row.threshold:.2f}" if row.threshold >= 0.01 else f"{row.threshold:g}",
        verdict,
    )


def _amount(value: float, unit: str | None) -> str:
    if unit is None:
        return _time(value)
    rounded = f"{value:.3g}" if abs(value) < 100 else f"{value:.0f}"
    return f"{rounded} {unit}".rstrip()


def _time(nanoseconds: float) -> str:
    for unit, size in (("s", 1e9), ("ms", 1e6), ("µs", 1e3)):
        if nanoseconds >= size:
            return f"{nanoseconds / size:.2f} {unit}"
    return f"{nanoseconds:.0f} ns"
