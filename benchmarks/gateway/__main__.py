# SPDX-License-Identifier: Apache-2.0
"""Run a long load test of one gateway: `python -m benchmarks.gateway [--minutes 30] [--json]`.

This is the gateway measurement of `make bench`, run for long enough to detect a memory leak.
Memory growth is the least-squares slope of the RSS samples after the warm-up. The exit status is 1
if a threshold is missed or the gateway exits with an error.
"""

from __future__ import annotations

import argparse
import json
import os
import sys
from pathlib import Path

from benchmarks.gateway import DISTRIBUTIONS, TITLE, rows_of
from benchmarks.gateway.load import DEVICES, measure
from benchmarks.gateway.page import page
from benchmarks.gateway.parts import leave_nothing_behind
from benchmarks.harness import Row, machine, table

# MiB per 10 minutes. Shorter runs than the default may not distinguish this much from noise.
MAX_MEMORY_GROWTH_MIB = 1.0


def main(arguments: list[str] | None = None) -> int:
    """Run the load test, print the results and return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.gateway", description=__doc__)
    parser.add_argument("--minutes", type=float, default=30.0, help="default: %(default)s")
    parser.add_argument("--devices", type=int, default=DEVICES, help="default: %(default)s")
    parser.add_argument("--json", action="store_true", help="print JSON instead of a table")
    parser.add_argument("--report", type=Path, help="write a Markdown report to this file")
    options = parser.parse_args(arguments)
    leave_nothing_behind()
    load = measure(
        60 * options.minutes,
        devices=options.devices,
        baseline=True,
        log=lambda text: print(text, file=sys.stderr, flush=True),
    )
    rows = list(rows_of(load))
    case = "memory growth per 10 minutes"
    rows.append(Row(case, load.memory_growth, None, None, None, MAX_MEMORY_GROWTH_MIB, "MiB"))
    first, last = load.samples[0], load.samples[-1]
    facts = {
        "minutes": load.seconds / 60,
        "warm_up_minutes": load.warm_up / 60,
        "readings": load.readings,
        "expected": load.expected,
        "failed": load.failed,
        "periods_left_out": load.skipped,
        "values": load.values,
        "memory": [first.memory, last.memory],
        "descriptors": [first.files, last.files],
        "threads": [first.threads, last.threads],
        "received": dict(load.received),
        "exit_code": load.exit_code,
        "others": load.others,
        "nice": os.nice(0),
        "longest_lag": load.lag,
        "longest_stall": load.stall,
    }
    thresholds = [row.to_json() for row in rows]
    document = {"machine": machine(*DISTRIBUTIONS), "thresholds": thresholds, **facts}
    if options.report is not None:
        options.report.write_text(page(document), encoding="utf-8")
    if options.json:
        print(json.dumps(document, indent=2))
    else:
        print(table(TITLE, rows, machine(*DISTRIBUTIONS)))
        for name, value in facts.items():
            print(f"{name}: {value}")
    return 0 if load.exit_code == 0 and all(row.met for row in rows) else 1


if __name__ == "__main__":
    raise SystemExit(main())
