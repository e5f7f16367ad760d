# SPDX-License-Identifier: Apache-2.0
"""Run generated scenarios, and minimize the first failure of each invariant.

A harness is a module in this directory with two functions: `generate(rng)` returns a `Scenario`,
and `run(scenario)` returns its `Violations`. Whatever `run` prints is the scenario's trace.
"""

from __future__ import annotations

import argparse
import gc
import importlib
import os
import random
import sys
from collections import defaultdict
from contextlib import redirect_stdout
from pathlib import Path
from types import ModuleType

from tests.scenarios.scenario import Scenario, Violations, minimize

DEFAULT_COUNTS = {
    "modbus": 3000,
    "modbus_blocking": 300,
    "modbus_line": 500,
    "export": 300,
    "shared_totals": 300,
    "gateway": 500,
    "gateway_line": 300,
    "cluster": 3000,
    "cluster_blocking": 300,
}
"""The harnesses, and the number of scenarios that each runs by default."""


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser("python -m tests.scenarios", description=__doc__)
    parser.add_argument("harness", nargs="?", choices=DEFAULT_COUNTS, help="default: all of them")
    parser.add_argument("--count", type=int, help="the number of scenarios")
    parser.add_argument(
        "--seed", type=int, default=random.randrange(10**9), help="the first seed (default: random)"
    )
    parser.add_argument("--no-minimize", action="store_true", help="only list the failing seeds")
    parser.add_argument("--trace", action="store_true", help="trace each minimized scenario")
    return parser.parse_args()


def run_quietly(harness: ModuleType, scenario: Scenario) -> Violations:
    with Path(os.devnull).open("w") as devnull, redirect_stdout(devnull):
        return harness.run(scenario)


def print_minimized(harness: ModuleType, scenario: Scenario, invariant: str, trace: bool) -> None:
    minimal = minimize(scenario, lambda candidate: invariant in run_quietly(harness, candidate))
    print(f"  {minimal}", flush=True)
    if trace:
        harness.run(minimal)


def count_failures(name: str, arguments: argparse.Namespace) -> int:
    """Run one harness, print its failures, and return the number of failed scenarios."""
    harness = importlib.import_module(f"tests.scenarios.{name}")
    seeds = range(arguments.seed, arguments.seed + (arguments.count or DEFAULT_COUNTS[name]))
    print(f"{name}: seeds {seeds[0]} to {seeds[-1]}", flush=True)
    gc.freeze()  # otherwise, every full collection scans the imported modules
    failed_seeds = defaultdict(list)
    for seed in seeds:
        scenario = harness.generate(random.Random(seed))
        for invariant, example in run_quietly(harness, scenario).items():
            if invariant not in failed_seeds:
                print(f"seed {seed}: {invariant}: {example}", flush=True)
                if not arguments.no_minimize:
                    print_minimized(harness, scenario, invariant, arguments.trace)
            failed_seeds[invariant].append(seed)
    for invariant, failed in sorted(failed_seeds.items()):
        print(f"{len(failed):5} {invariant}, first seeds: {failed[:10]}")
    failures = len(set().union(*failed_seeds.values()))
    print(f"{name}: {failures} of {len(seeds)} scenarios failed", flush=True)
    return failures


def main() -> int:
    arguments = parse_arguments()
    if os.environ.get("PYTHONHASHSEED") != "0":
        # A seed is only repeatable if the order of sets is.
        os.execve(sys.executable, sys.orig_argv, {**os.environ, "PYTHONHASHSEED": "0"})
    names = [arguments.harness] if arguments.harness else DEFAULT_COUNTS
    failures = sum(count_failures(name, arguments) for name in names)
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
