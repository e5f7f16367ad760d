# SPDX-License-Identifier: Apache-2.0
"""Replays recorded scenarios of reads, writes and encodes, and reports how many match.

    python -m tests.modboss.golden FILE...

A file has one scenario per line. Each runs with functions, with coroutines, and with functions but
no event handlers. The first differences are printed, and the exit code is 1 if any scenario fails.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

from tests.modboss.golden.checks import CheckResult, check_file

MAX_SCENARIOS_SHOWN = 10
MAX_DIFFERENCES_SHOWN = 5


def format_report(results: Sequence[CheckResult]) -> Iterator[str]:
    """Yield the lines of the report."""
    failed = [result for result in results if result.differences]
    skipped = sum(not result.is_required for result in results)
    passed = len(results) - len(failed) - skipped
    for result in failed[:MAX_SCENARIOS_SHOWN]:
        yield f"FAILED {result.scenario}"
        yield from (
            f"    {difference}" for difference in result.differences[:MAX_DIFFERENCES_SHOWN]
        )
        if len(result.differences) > MAX_DIFFERENCES_SHOWN:
            yield f"    and {len(result.differences) - MAX_DIFFERENCES_SHOWN} more"
    if len(failed) > MAX_SCENARIOS_SHOWN:
        yield f"and {len(failed) - MAX_SCENARIOS_SHOWN} more failed"
    yield (
        f"{len(results)} scenarios: {passed} passed, {len(failed)} failed, {skipped} not demanded"
    )


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the files named on the command line."""
    parser = argparse.ArgumentParser(prog="python -m tests.modboss.golden", description=__doc__)
    parser.add_argument("files", nargs="+", type=Path, metavar="FILE")
    results = [result for file in parser.parse_args(arguments).files for result in check_file(file)]
    for line in format_report(results):
        print(line)
    return 1 if not results or any(result.differences for result in results) else 0


if __name__ == "__main__":
    sys.exit(main())
