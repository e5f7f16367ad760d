# SPDX-License-Identifier: Apache-2.0
"""Tests for the request-reply benchmark.

The comparison with pyzmq uses CPU time, because wall-clock time depends on the machine's load.
"""

from __future__ import annotations

import json
import shutil
import sys
from statistics import median

import pytest

from benchmarks.harness import Effort
from benchmarks.partisan import messages
from tests.benchmarks.support import run_module

pytestmark = pytest.mark.slow


THRESHOLDS = {"processor_64": 0.9, "processor_together_64": 0.8}
"""The maximum ratios to pyzmq's CPU time, for sequential and for 64 concurrent requests."""


def run_benchmark(*arguments: str) -> list[dict[str, dict[str, float]]]:
    done = run_module("benchmarks.partisan.requests", *arguments)
    assert done.returncode == 0, done.stderr
    return [json.loads(line) for line in done.stdout.splitlines()]


def test_request_uses_less_cpu_time_than_pyzmq() -> None:
    found: list[dict[str, dict[str, float]]] = []
    for _ in range(5):
        # Other load can skew a round either way, so collect more rounds before failing.
        found += run_benchmark("heliograph", "pyzmq", "--size", "64", "--rounds", "10")
        ratios = {
            key: median(each["heliograph"][key] / each["pyzmq"][key] for each in found)
            for key in THRESHOLDS
        }
        if all(ratios[key] <= threshold for key, threshold in THRESHOLDS.items()):
            return
    pytest.fail(f"CPU time relative to pyzmq is {ratios}, expected at most {THRESHOLDS}")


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
