# SPDX-License-Identifier: Apache-2.0
"""Requests between nodes take less of the processors than pyzmq's.

Processor time is compared, and not what the clock says: that depends on what else the machine does.
"""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from pathlib import Path
from statistics import median

import pytest

from benchmarks.harness import Effort
from benchmarks.partisan import messages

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


@pytest.mark.parametrize("missing", ["client", "server"])
def test_nats_is_reported_as_not_measured_if_it_is_not_installed(
    monkeypatch: pytest.MonkeyPatch, missing: str
) -> None:
    # Only one half is missing in each case, regardless of what this machine has installed.
    modules = {"zmq"} if missing == "client" else {"zmq", "nats"}
    server = None if missing == "server" else "nats-server"
    monkeypatch.setattr(messages, "find_spec", lambda name: name in modules or None)
    monkeypatch.setattr(shutil, "which", lambda _: server)

    rows = list(messages.requests(Effort(rounds=1, share=0.01)))

    nats = [row for row in rows if row.baseline == "NATS"]
    pyzmq = [row for row in rows if row.baseline == "pyzmq"]
    assert [row.case for row in nats] == [row.case for row in pyzmq]
    assert [(row.theirs, row.ratio) for row in nats] == [(None, None)] * 4
    assert all(row.ours > 0 for row in nats)
    assert all(row.is_measured for row in pyzmq)


def test_requests_are_measured_without_any_baseline(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "zmq", None)
    monkeypatch.setitem(sys.modules, "nats", None)

    rows = list(messages.requests(Effort(rounds=1, share=0.01)))

    assert [row.is_measured for row in rows] == [False] * 8
