# SPDX-License-Identifier: Apache-2.0
"""Measure what dead units cost their neighbors, and print the results as Markdown.

To update the full results, redirect the output to benchmarks/dead_units/results.md, and render
the page with `benchmarks.page`. To measure another release, put its `src` on PYTHONPATH.
"""

from __future__ import annotations

import argparse
import logging

from benchmarks.dead_units.cases import CASES, TRANSPORTS
from benchmarks.dead_units.plant import measure
from benchmarks.dead_units.report import Row, markdown


def main(arguments: list[str] | None = None) -> int:
    """Run the selected cases. Return 1 if the check of `--check` fails."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.dead_units", description=__doc__)
    parser.add_argument("--only", action="append", choices=CASES, help="run this case (repeatable)")
    parser.add_argument(
        "--dead", action="append", type=int, choices=range(9), help="dead units (repeatable)"
    )
    parser.add_argument("--over", choices=TRANSPORTS, help="default: both")
    parser.add_argument("--check", action="store_true", help="exit with 1 if a threshold is missed")
    options = parser.parse_args(arguments)

    logging.disable()  # the gateway logs every dead unit
    transports = [options.over] if options.over else TRANSPORTS
    rows = []
    for name in options.only or CASES:
        case = CASES[name]
        for dead_count in options.dead or case.dead_counts:
            results = [measure(case, dead_count, over) for over in transports]
            rows.append(Row(case, dead_count, results))
    print(markdown(rows, transports), end="")
    return 1 if options.check and not all(row.met for row in rows) else 0


if __name__ == "__main__":
    raise SystemExit(main())
