# SPDX-License-Identifier: Apache-2.0
"""Check the working tree's instructions, memory and counts against their budgets.

The exit status is 1 if a result is above its budget, if it has none, or if a budget has no result.
It is 69 if nothing could be checked: a tool is missing, or the budgets were recorded for another
build of Python or another version of the SDK.
"""

from __future__ import annotations

import argparse
from collections.abc import Iterator, Sequence
from pathlib import Path

from benchmarks.counts.budgets import HEADROOM, Budgets, current_environment
from benchmarks.counts.callgrind import missing_tools
from benchmarks.counts.measurements import GROUPS, Result, measure
from benchmarks.harness import REPOSITORY

BUDGETS_FILE = REPOSITORY / "benchmarks" / "budgets.toml"
EXIT_UNAVAILABLE = 69


def format_table(results: Sequence[Result], budgets: Budgets) -> str:
    """Format the results as a plain-text table."""
    lines = [f"{'':64} {'amount':>8} {'':3} {'result':>8} {'budget':>8} {'used':>7}"]
    for result in results:
        line = f"{result.name:64} {result.amount:8.1f} {result.unit:3} {result.value:8.4g}"
        if limit := budgets.groups.get(result.group, {}).get(result.name):
            line += f" {limit:8.4g} {result.value / limit:7.1%}"
        if result.goal is not None:
            line += f"  goal {result.goal:g}: {'met' if result.value <= result.goal else 'not met'}"
        lines.append(line)
    return "\n".join(lines)


def find_failures(
    results: Sequence[Result], budgets: Budgets, only: Sequence[str] | None
) -> Iterator[str]:
    """Describe each exceeded, missing or unused budget, in all groups or `only` in some."""
    unchecked = {
        (group, name): limit
        for group in only or budgets.groups
        for name, limit in budgets.groups.get(group, {}).items()
    }
    for result in results:
        limit = unchecked.pop((result.group, result.name), None)
        if limit is None:
            yield f"{result.name}: it has no budget"
        elif result.value > limit:
            yield f"{result.name}: {result.value:.4g} is above the budget of {limit:g}"
    for _, name in unchecked:
        yield f"{name}: it has a budget, but was not measured"


def record(results: Sequence[Result], budgets: Budgets) -> None:
    """Replace the budgets of the groups that have results."""
    groups: dict[str, dict[str, float]] = {result.group: {} for result in results}
    for result in results:
        groups[result.group][result.name] = result.value * (1 + HEADROOM)
    budgets.groups |= groups


def main(arguments: list[str] | None = None) -> int:
    """Check or record the budgets, and return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.counts", description=__doc__)
    parser.add_argument(
        "--only", action="append", choices=GROUPS, help="measure this group (repeatable)"
    )
    parser.add_argument("--record", action="store_true", help="set the budgets from the results")
    parser.add_argument("--budgets", type=Path, default=BUDGETS_FILE, help="use another file")
    options = parser.parse_args(arguments)
    environment = current_environment()
    budgets = Budgets(environment)
    if options.budgets.exists() or not options.record:
        try:
            budgets = Budgets.load(options.budgets)
        except (OSError, ValueError) as error:
            parser.error(f"can't load {options.budgets}: {error}")

    if missing := missing_tools():
        print(f"couldn't check: install {' and '.join(missing)}")
        return EXIT_UNAVAILABLE
    replaces_all = options.record and not options.only
    if budgets.environment != environment and not replaces_all:
        print(f"couldn't check: the budgets are for {budgets.environment}, not for {environment}")
        print("To check a change here, first run with `--budgets build/budgets.toml --record`.")
        return EXIT_UNAVAILABLE

    results = measure(options.only or GROUPS)
    print(format_table(results, budgets))
    if options.record:
        if replaces_all:
            budgets = Budgets(environment)
        record(results, budgets)
        budgets.save(options.budgets)
        print(f"Recorded {len(results)} budgets in {options.budgets}")
        return 0
    failures = list(find_failures(results, budgets, options.only))
    for failure in failures:
        print(f"FAILED {failure}")
    if failures:
        print(f"Reduce the cost, or edit {options.budgets} and give the reason in the commit.")
    return 1 if failures else 0


if __name__ == "__main__":
    raise SystemExit(main())
