# SPDX-License-Identifier: Apache-2.0
"""Run the benchmarks: `python -m benchmarks [--only core] [--json] [--check]`.

Each subpackage that defines `TITLE` is one part, with its own process and table. Its
`DISTRIBUTIONS` are the libraries whose versions are reported, and `rows(effort)` runs the
measurements.
"""

from __future__ import annotations

import argparse
import json
import pkgutil
import sys
import time
from pathlib import Path
from typing import Any

import benchmarks
from benchmarks.harness import Effort, Row, conditions, table
from benchmarks.page import markdown, not_measured
from benchmarks.part import measure_part


def parts() -> list[str]:
    """List the benchmark packages without importing them."""
    found = []
    for each in pkgutil.iter_modules(benchmarks.__path__):
        source = Path(benchmarks.__path__[0], each.name, "__init__.py")
        if each.ispkg and "\nTITLE = " in source.read_text("utf-8"):
            found.append(each.name)
    return sorted(found)


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmarks. Return 1 if a part fails, or if the check of `--check` fails."""
    known = parts()
    parser = argparse.ArgumentParser(prog="python -m benchmarks", description=__doc__)
    parser.add_argument("--only", action="append", choices=known, help="run this part (repeatable)")
    parser.add_argument("--json", action="store_true", help="print JSON instead of tables")
    parser.add_argument(
        "--check", action="store_true", help="exit with 1 if a threshold is missed or not measured"
    )
    parser.add_argument(
        "--results", type=Path, help="write the results to this JSON file, and a page next to it"
    )
    parser.add_argument("--rounds", type=int, default=Effort.rounds, help="default: %(default)s")
    parser.add_argument(
        "--share",
        type=float,
        default=Effort.share,
        help="fraction of each round's repetitions to run, from 0 to 1",
    )
    options = parser.parse_args(arguments)
    try:
        effort = Effort(options.rounds, options.share)
    except ValueError as error:
        parser.error(str(error))

    began = time.monotonic()
    run = {**conditions(), "rounds": effort.rounds, "share": effort.share}
    report: dict[str, dict[str, Any]] = {}
    for name in options.only or known:
        part = report[name] = measure_part(name, effort)
        if not options.json:
            rows = map(Row.from_json, part["rows"])
            print(table(part["title"], rows, part["facts"]), end="\n\n", flush=True)
    if options.json:
        print(json.dumps(report, indent=2))
    if options.results is not None:
        if options.only:
            print(f"{options.results} was not updated, because of --only", file=sys.stderr)
        else:
            results = {"run": {**run, "seconds": time.monotonic() - began}, "parts": report}
            write(options.results, results)
    if skipped := not_measured(report):
        print(f"Not measured: {'; '.join(skipped)}", file=sys.stderr)
    failed = any("failure" in each for each in report.values())
    missed = any(not row["met"] for each in report.values() for row in each["rows"])
    return 1 if failed or (options.check and (missed or skipped)) else 0


def write(path: Path, results: dict[str, Any]) -> None:
    """Write the results of a run as JSON and as a Markdown page."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps(results, indent=2) + "\n", "utf-8")
    path.with_suffix(".md").write_text(markdown(results), "utf-8")


if __name__ == "__main__":
    raise SystemExit(main())
