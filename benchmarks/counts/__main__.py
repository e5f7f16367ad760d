# SPDX-License-Identifier: Apache-2.0
"""Compare the instruction counts of the working tree with those of the last release.

Both are installed and counted in one run, because counts depend on the interpreter's build and on
the dependencies. The exit status is 1 if an operation has grown by more than 5% without an entry in
accepted.toml, and 69 if valgrind, a C compiler or the release's commit is missing.
"""

from __future__ import annotations

import argparse
import subprocess
from collections.abc import Sequence
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.counts.callgrind import Counts, count_instructions, missing_tools
from benchmarks.counts.comparison import Comparison, format_table, load_accepted
from benchmarks.counts.operations import GROUPS
from benchmarks.harness import REPOSITORY
from benchmarks.wheel import built_wheel, install_in_directory
from tests.released.releases import RELEASES, find_latest_release, install_commit

ACCEPTED_FILE = Path(__file__).with_name("accepted.toml")
EXIT_UNAVAILABLE = 69


def has_commit(commit: str) -> bool:
    """Return whether Git has a commit. A shallow clone or an unpacked archive may not."""
    command = ["git", "cat-file", "-e", f"{commit}^{{commit}}"]
    try:
        subprocess.run(command, cwd=REPOSITORY, capture_output=True, check=True)
    except (OSError, subprocess.CalledProcessError):
        return False
    return True


def count_both(commit: str, groups: Sequence[str]) -> list[Counts]:
    """Return the counts of a commit, and those of the working tree."""
    with TemporaryDirectory() as directory, built_wheel() as wheel:
        released = Path(directory, "released")
        install_commit(commit, Path(directory, "source"), released)
        return count_instructions([str(released), install_in_directory(wheel)], groups)


def main(arguments: list[str] | None = None) -> int:
    """Print the comparison, and return the exit status."""
    commits = {release.name: release.commit for release in RELEASES}
    groups = [group for group in GROUPS if group != "sdk"]  # the SDK is the same on both sides
    parser = argparse.ArgumentParser(prog="python -m benchmarks.counts", description=__doc__)
    parser.add_argument(
        "--release",
        choices=commits,
        default=find_latest_release().name,
        help="a record in tests/released; default: %(default)s",
    )
    parser.add_argument(
        "--only", action="append", choices=groups, help="count this group (repeatable)"
    )
    options = parser.parse_args(arguments)
    try:
        accepted = load_accepted(ACCEPTED_FILE, options.release)
    except ValueError as error:
        parser.error(str(error))

    commit = commits[options.release]
    if not has_commit(commit):
        print(
            f"couldn't check: the Git history lacks commit {commit[:8]} of release "
            f"{options.release}; use a full clone, or run `git fetch --unshallow`"
        )
        return EXIT_UNAVAILABLE
    if missing := missing_tools():
        print(f"couldn't check: install {' and '.join(missing)}")
        return EXIT_UNAVAILABLE

    released, current = count_both(commit, options.only or groups)
    comparisons = [
        Comparison(operation, released[operation], current[operation], accepted.get(operation))
        for operation in sorted(released | current, key=str.lower)
    ]
    print(format_table(options.release, comparisons))
    failures = [comparison for comparison in comparisons if not comparison.passed]
    for failure in failures:
        print(
            f"FAILED {failure.operation}: {failure.percent:.1f}% above {options.release}, "
            f"but the limit is {failure.max_percent:g}%"
        )
    if failures:
        print(f"Reduce the cost, or give the reason in {ACCEPTED_FILE}")
    return 1 if failures else 0


if __name__ == "__main__":
    raise SystemExit(main())
