# SPDX-License-Identifier: Apache-2.0
"""Format the results as a section of benchmarks/results.md."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from benchmarks.dead_units.cases import Case
from benchmarks.dead_units.plant import Result

METHOD = """\
## Dead units on a shared Modbus line

These figures come from a separate run of `python -m benchmarks.dead_units`. It uses virtual time,
so they don't include CPU time. `--only gateway --dead 8 --over tcp` runs a single case.

Ten units share a line, with the default timeout of 3 s. Each is polled every second, with two
requests of 30 ms. Some units then switch off together. The periods in the column headings
are counted from that moment. Requests are counted at the simulated units, and RTU runs
on a pseudo-terminal. Every case except "library" runs a gateway. Cells are {transports}.

"Polls" is the share of their scheduled polls that the healthy units get, and "gap between tries" is
the longest time between two requests to a dead unit during 5-15 min. A proxy client waits 5 s
between reads.

A client writes a set point to a healthy unit, with 17 s between writes. The gateway also feeds a
watchdog every 5 s, and ends one 60 s lease after another. A lost write never reached its unit,
because the gateway rejects a write that other requests have held up for 30 s.

The thresholds are the minimum of polls for 5-15 min, and the maximum for the watchdog's gap and the
delay of `safe`. The latter doesn't apply if proxy clients or leases also send requests to the dead
units, because a write can't pass a client's read, or an earlier write to a unit that has only just
fallen silent.
"""

# The heading of each column, with its attribute of `Result` and its unit.
COLUMNS = {
    "polls, 5-15 min": ("night_polls", "%"),
    "polls, 0-5 min": ("dusk_polls", "%"),
    "gap between tries": ("try_gap_s", "s"),
    "slowest write, 5-15 min": ("night_write_s", "s"),
    "slowest write, 0-5 min": ("dusk_write_s", "s"),
    "lost writes": ("lost_writes", ""),
    "longest watchdog gap": ("watchdog_gap_s", "s"),
    "`safe` late by": ("safe_delay_s", "s"),
}


@dataclass(frozen=True)
class Row:
    """A case with some dead units, and its result for each transport."""

    case: Case
    dead_count: int
    results: Sequence[Result]

    @property
    def threshold(self) -> int | None:
        return self.case.min_polls.get(self.dead_count)

    @property
    def polls_met(self) -> bool:
        return all(result.night_polls >= (self.threshold or 0) for result in self.results)

    @property
    def delays_met(self) -> bool:
        limit_s = self.case.max_delay_s
        return limit_s is None or all(
            delay_s is not None and delay_s <= limit_s
            for result in self.results
            for delay_s in (result.watchdog_gap_s, result.safe_delay_s)
        )

    @property
    def met(self) -> bool:
        return self.polls_met and self.delays_met


def markdown(rows: Sequence[Row], transports: Sequence[str]) -> str:
    """Render the method and the table."""
    method = METHOD.format(transports=" / ".join(transports).upper())
    cells = [[*_cells(row), *_threshold_cells(row)] for row in rows]
    return method + "\n" + _table([*COLUMNS, "thresholds", "result"], cells)


def _cells(row: Row) -> list[str]:
    cells = [row.case.title, str(row.dead_count)]
    for attribute, unit in COLUMNS.values():
        values = [getattr(result, attribute) for result in row.results]
        if None in values:
            cells.append("-")
        else:
            numbers = " / ".join(f"{value:z.0f}" for value in values)
            cells.append(f"{numbers} {unit}".rstrip())
    return cells


def _threshold_cells(row: Row) -> list[str]:
    thresholds = []
    if row.threshold is not None:
        thresholds.append(f"{row.threshold} %")
    if row.case.max_delay_s is not None:
        thresholds.append(f"{row.case.max_delay_s} s")
    if not thresholds:
        return ["-", "-"]
    return [", ".join(thresholds), "met" if row.met else "**missed**"]


def _table(headings: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    alignments = ["---", "---:", *["---:"] * len(headings)]
    lines = [["case", "dead", *headings], alignments, *rows]
    return "".join(f"| {' | '.join(cells)} |\n" for cells in lines)
