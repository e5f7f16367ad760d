# SPDX-License-Identifier: Apache-2.0
"""Requests between nodes take less of the processors than pyzmq's.

Processor time is compared, and not what the clock says: that depends on what else the machine does.
"""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path
from statistics import median

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]

THRESHOLDS = {"processor_64": 0.9, "processor_together_64": 0.8}
"""One request after the other, and 64 under way."""


def measured(*arguments: str) -> list[dict[str, dict[str, float]]]:
    done = subprocess.run(
        [sys.executable, "-m", "benchmarks.partisan.requests", *arguments],
        check=False,
        capture_output=True,
        text=True,
        cwd=ROOT,
    )
    assert done.returncode == 0, done.stderr
    return [json.loads(line) for line in done.stdout.splitlines()]


@pytest.mark.flaky(reason="compares the CPU time of real processes")
def test_a_request_takes_less_processor_time_than_pyzmqs() -> None:
    found: list[dict[str, dict[str, float]]] = []
    for _ in range(5):
        # What else runs makes single rounds worse for either side. More of them show what holds.
        found += measured("heliograph", "pyzmq", "--size", "64", "--rounds", "10")
        ratios = {
            key: median(each["heliograph"][key] / each["pyzmq"][key] for each in found)
            for key in THRESHOLDS
        }
        if all(ratios[key] <= threshold for key, threshold in THRESHOLDS.items()):
            return
    pytest.fail(
        f"of pyzmq's processor time, heliograph takes {ratios}; the thresholds are {THRESHOLDS}"
    )
