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
from pathlib import Path
from typing import Any

import benchmarks
from benchmarks import page
from benchmarks.claims import Outcome
from benchmarks.harness import Effort, Row, conditions, table
from benchmarks.part import measure_part

EXIT_UNCHECKED = 69


def parts() -> list[str]:
    """List the benchmark packages without importing them."""
    found = []
    for each in pkgutil.iter_modules(benchmarks.__path__):
        source = Path(benchmarks.__path__[0], each.name, "__init__.py")
        if each.ispkg and "\nTITLE = " in source.read_text("utf-8"):
            found.append(each.name)
    return sorted(found)


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmarks, and return the exit status, which is 1 if a part fails."""
    known = parts()
    parser = argparse.ArgumentParser(prog="python -m benchmarks", description=__doc__)
    parser.add_argument("--only", action="append", choices=known, help="run this part (repeatable)")
    parser.add_argument("--json", action="store_true", help="print JSON instead of tables")
    parser.add_argument(
        "--check",
        action="store_true",
        help="exit with 1 if a claim is missed, and with 69 if something couldn't be checked",
    )
    parser.add_argument(
        "--publish", action="store_true", help="update these parts in results.json and on the pages"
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

    run = {**conditions(), "share": effort.share}
    report: dict[str, dict[str, Any]] = {}
    for name in options.only or known:
        part = report[name] = run | measure_part(name, effort)
        if options.publish:
            save_part(name, part)
        if not options.json:
            rows = map(Row.from_json, part["rows"])
            print(table(part["title"], rows, part["facts"]), end="\n\n", flush=True)
    if options.json:
        print(json.dumps(report, indent=2))
    if options.publish:
        page.write_pages()
    if skipped := page.not_measured(report):
        print(f"Not measured: {'; '.join(skipped)}", file=sys.stderr)
    if any("failure" in part for part in report.values()):
        return 1
    return check_status(report) if options.check else 0


def check_status(report: page.Results) -> int:
    """Return the exit status for `--check`, which goals don't affect."""
    outcomes = {row.claim_outcome for row in page.all_rows(report)}
    if Outcome.MISSED in outcomes:
        return 1
    return EXIT_UNCHECKED if Outcome.UNCHECKED in outcomes or page.not_measured(report) else 0


def save_part(name: str, part: page.Results) -> None:
    """Replace one part in the results file, so that an interrupted run keeps its finished parts."""
    results = page.load_results() | {name: part}
    current = {key: results[key] for key in parts() if key in results}
    page.RESULTS_FILE.write_text(json.dumps(current, indent=2) + "\n", "utf-8")


if __name__ == "__main__":
    raise SystemExit(main())
