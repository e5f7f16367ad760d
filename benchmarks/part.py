# SPDX-License-Identifier: Apache-2.0
"""Measure one part of the benchmarks in a new process.

Otherwise, the handlers, threads and objects that one part leaves behind would slow down the next.
"""

from __future__ import annotations

import importlib
import json
import subprocess
import sys
import time
import traceback
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Any, Protocol, cast

from benchmarks.harness import REPOSITORY, Effort, machine
from benchmarks.others import Others, adopt_orphans

if TYPE_CHECKING:
    from collections.abc import Iterator

    from benchmarks.harness import Row

__all__ = ["measure_part"]


class Part(Protocol):
    """The interface of a benchmark package."""

    TITLE: str
    DISTRIBUTIONS: tuple[str, ...]

    def rows(self, effort: Effort) -> Iterator[Row]:
        """Run the measurements and yield their rows."""


def measure_part(name: str, effort: Effort) -> dict[str, Any]:
    """Return a part's results. A failure is recorded instead of raised, so that the others run."""
    began, others = time.monotonic(), Others()
    results: dict[str, Any] = {"title": name, "facts": {}, "rounds": effort.rounds, "rows": []}
    with TemporaryDirectory() as directory, adopt_orphans():
        file = Path(directory, "results.json")
        arguments = [name, str(effort.rounds), str(effort.share), str(file)]
        command = [sys.executable, "-m", "benchmarks.part", *arguments]
        status = subprocess.run(command, cwd=REPOSITORY, check=False).returncode
        if status == 0:
            results |= json.loads(file.read_text("utf-8"))
        else:
            results["failure"] = f"the process exited with status {status}"
    return results | {"seconds": time.monotonic() - began, "others": others.share()}


def _measure_in_this_process(name: str, effort: Effort) -> dict[str, Any]:
    results: dict[str, Any] = {}
    try:
        part = cast("Part", importlib.import_module(f"benchmarks.{name}"))
        results |= {"title": part.TITLE, "facts": machine(*part.DISTRIBUTIONS)}
        results["rows"] = [row.to_json() for row in part.rows(effort)]
    except Exception as error:
        traceback.print_exc()
        results["failure"] = f"{type(error).__name__}: {error}".splitlines()[0]
    return results


def main(name: str, rounds: str, share: str, file: str) -> None:
    """Measure a part, and write its results to a JSON file."""
    results = _measure_in_this_process(name, Effort(int(rounds), float(share)))
    Path(file).write_text(json.dumps(results), "utf-8")


if __name__ == "__main__":
    main(*sys.argv[1:])
