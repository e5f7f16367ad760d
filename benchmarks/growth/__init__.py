# SPDX-License-Identifier: Apache-2.0
"""Measure how setup time grows with ten times as many catalogs, metrics or instruments.

A ratio of 10 is linear growth. Each measurement runs in a new process, because catalogs and
instruments can't be removed again. It counts CPU time, with the garbage collector disabled.
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING

from benchmarks.harness import compared

if TYPE_CHECKING:
    from collections.abc import Iterator

    from benchmarks.harness import Effort, Row

__all__ = ["DISTRIBUTIONS", "TITLE", "rows"]

TITLE = "Growth of setup time"
DISTRIBUTIONS = ("opentelemetry-sdk",)

FACTOR = 10
MAX_RATIO = 13
# The function in `steps`, what it does, and the smaller size.
CASES = (
    ("add_catalogs", "add {:,} catalogs to a running bridge", 30),
    ("configure_metrics", "configure a catalog of {:,} spans and metrics", 200),
    ("create_instruments", "create {:,} instruments of the OpenTelemetry API", 200),
)


def rows(effort: Effort) -> Iterator[Row]:
    """Measure each case at both sizes, in alternating rounds."""
    for step, description, full_size in CASES:
        size = effort.times(full_size)
        small: list[float] = []
        large: list[float] = []
        for _ in range(max(1, effort.rounds // 6)):
            small.append(_measure(step, size))
            large.append(_measure(step, FACTOR * size))
        case = description.format(FACTOR * size)
        yield compared(case, large, f"the same with {size:,}", small, MAX_RATIO)


def _measure(step: str, size: int) -> float:
    """Return the CPU time of one step in nanoseconds."""
    environment = {name: value for name, value in os.environ.items() if "OTEL_" not in name}
    command = [sys.executable, "-m", "benchmarks.growth.steps", step, str(size)]
    return float(subprocess.check_output(command, cwd=Path(__file__).parents[2], env=environment))
