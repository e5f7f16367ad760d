# SPDX-License-Identifier: Apache-2.0
"""Smoke tests for the cluster benchmarks. They don't check performance."""

from __future__ import annotations

import hashlib
import json
import sys

import pytest

from benchmarks.harness import Effort
from benchmarks.partisan import blocking, blocking_calls, codec, recovery
from tests.benchmarks.support import run_module
from tests.support.processes import REPOSITORY

pytestmark = pytest.mark.slow


# The thresholds are relative to this exact version of framed_pair.py.
BASELINE_SHA256 = "d6f55a4070515fc2d1b9f152fbfc46b2a0861209886eeea346d844eedbc18ba9"

CASES = {
    "round_trip": {"p50_64", "p99_64", "p50_8192", "p99_8192"},
    "rate": {"64", "8192", "burst", "acked"},
    "beside_bulk": {"idle", "beside", "within"},
    "slots": {"many", "one"},
}


def run_benchmark(*arguments: str) -> dict[str, dict[str, float]]:
    done = run_module("benchmarks.partisan.pair", *arguments, "--share", "0.002")
    assert done.returncode == 0, done.stderr
    lines = [json.loads(line) for line in done.stdout.splitlines()]
    return {line.pop("case"): line for line in lines}


def test_every_case_is_measured() -> None:
    found = run_benchmark(*CASES)

    assert {case: set(values) for case, values in found.items()} == CASES
    assert all(value > 0 for values in found.values() for value in values.values())


def test_idle_node_has_fifty_connections() -> None:
    assert run_benchmark("idle")["idle"]["connections"] == 50


@pytest.mark.parametrize("loop", ["asyncio", "trio"])
def test_benchmark_runs_on_other_event_loops(loop: str) -> None:
    assert run_benchmark("rate", "--loop", loop, "--original").keys() == {"rate"}


def test_blocking_inbox_is_measured() -> None:
    [row] = blocking.rows(Effort(rounds=1, share=0.01))

    assert row.is_measured
    assert row.threshold is None


def test_blocking_calls_are_compared_with_both_baselines() -> None:
    rows = list(blocking_calls.rows(Effort(rounds=1, share=0.005)))

    assert all(row.ratio > 0 for row in rows)
    assert len({row.baseline for row in rows}) == 2
    assert len(rows) == 2 * len({row.case for row in rows})


@pytest.mark.slow
def test_throughput_after_a_pause_is_compared_for_both_sizes() -> None:
    rows = list(recovery.rows(Effort(rounds=1, share=0.01)))

    assert [(row.is_measured, 1 / row.threshold) for row in rows] == [(True, 0.8)] * 2


def test_missing_codec_libraries_are_reported_as_not_measured(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(sys.modules, "erlang", None)
    monkeypatch.setitem(sys.modules, "erlpack", None)

    rows = list(codec.rows(Effort(rounds=1, share=0.01)))

    unmeasured = [row.baseline for row in rows if not row.is_measured]
    assert unmeasured == ["erlang_py", "erlang_py", "erlpack"]
    assert all(row.ours > 0 for row in rows)


def test_baseline_script_is_unchanged() -> None:
    text = (REPOSITORY / "benchmarks" / "partisan" / "framed_pair.py").read_bytes()

    assert hashlib.sha256(text).hexdigest() == BASELINE_SHA256
