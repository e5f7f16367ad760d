# SPDX-License-Identifier: Apache-2.0
"""The benchmarks run and their tables say what was measured; what they measure is not tested."""

from __future__ import annotations

import gc
import importlib
import json
import random
import sys
from pathlib import Path
from typing import Any

import pytest

from benchmarks import harness, startup
from tests.benchmarks.support import run_module

pytestmark = pytest.mark.slow


CORE = {
    ("execute(), no handlers", "floor (minimal dispatcher)", 1.60),
    ("execute(), no handlers", "blinker, no receivers", 0.38),
    ("execute(), 1 handler", "floor (minimal dispatcher)", 1.50),
    ("execute(), 1 handler", "blinker, 1 receiver", 0.12),
    ("execute(), 10 handlers", "floor (minimal dispatcher)", 1.50),
    ("execute(), 10 handlers", "blinker, 10 receivers", 0.09),
    ("event skipped by an `if event.handlers` guard", "build the payload and call execute()", 0.10),
    ("with span(...), no handlers", "empty context manager and two clock reads", 1.80),
    ("with span(...), 1 handler", "hand-written context manager", 1.60),
    ("standalone module span, no telemetry package imported", None, None),
    (
        "standalone module span, heliograph and OpenTelemetry unconfigured",
        "hand-written OpenTelemetry",
        1.0,
    ),
    ("standalone module span, OpenTelemetry SDK configured", "hand-written OpenTelemetry", 1.4),
    ("python -c 'import heliograph'", "python -c 'import opentelemetry.trace'", 1.0),
}


def test_core_cases_are_measured_with_their_thresholds() -> None:
    done = run_module(
        "benchmarks", "--only", "core", "--rounds", "1", "--share", "0.0001", "--json"
    )
    assert done.returncode == 0, done.stderr

    core = json.loads(done.stdout)["core"]

    found = {(row["case"], row["baseline"], row["threshold"]) for row in core["rows"]}
    assert found >= CORE
    large = [
        row["threshold"] for row in core["rows"] if row["baseline"] == "10 events and 10 handlers"
    ]
    assert large == [1.60]
    attaches = [row["threshold"] for row in core["rows"] if row["case"].startswith("attach ")]
    assert attaches == [None, None]
    assert core["rounds"] == 1
    assert core["facts"].keys() == {
        "machine",
        "python",
        "heliograph",
        "blinker",
        "opentelemetry-api",
    }
    for row in core["rows"]:
        value = row["ours"] if row["ratio"] is None else row["ratio"]
        assert value > 0
        assert row["met"] == (row["threshold"] is None or value <= row["threshold"])


def test_results_are_printed_as_a_table() -> None:
    done = run_module("benchmarks", "--only", "core", "--rounds", "1", "--share", "0.0001")

    assert done.returncode == 0, done.stderr
    lines = done.stdout.splitlines()
    assert lines[0] == "Core"
    assert "CPython" in lines[1]
    assert lines[3].split() == " ".join(harness.COLUMNS).split()
    assert all(line.endswith(("met", "-")) for line in lines[4:] if line)


@pytest.mark.parametrize(
    "arguments",
    [
        ["--only", "nothing"],
        ["--rounds", "0"],
        ["--rounds", "many"],
        ["--share", "0"],
        ["--share", "1.5"],
    ],
    ids=" ".join,
)
def test_invalid_arguments_are_rejected(arguments: list[str]) -> None:
    done = run_module("benchmarks", *arguments)

    assert done.returncode == 2
    assert "error:" in done.stderr


@pytest.mark.parametrize(
    ("baseline", "rounds", "arguments", "status"),
    [
        pytest.param("pyzmq", [7, 8, 9, 10, 50], ["--check"], 0, id="claim met, goal not"),
        pytest.param("pyzmq", [1, 11, 12, 13, 14], ["--check"], 1, id="IQR above the limit"),
        pytest.param("pyzmq", [1, 11, 12, 13, 14], [], 0, id="no check"),
        pytest.param("pyzmq", [9, 10, 12, 13, 14], ["--check"], 69, id="IQR contains the limit"),
        pytest.param("pyzmq", [1], ["--check"], 69, id="no IQR"),
        pytest.param("raw pymodbus", [20, 20, 20], ["--check"], 0, id="only a goal"),
    ],
)
def test_check_fails_only_for_a_missed_claim(
    monkeypatch: pytest.MonkeyPatch,
    baseline: str,
    rounds: list[float],
    arguments: list[str],
    status: int,
) -> None:
    main = importlib.import_module("benchmarks.__main__")
    row = harness.compared("case", rounds, baseline, [10] * len(rounds), 0.5)
    part = {"title": "A part", "facts": {}, "rows": [row.to_json()]}
    monkeypatch.setattr(main, "parts", lambda: ["part"])
    monkeypatch.setattr(main, "measure_part", lambda *_: part)

    assert main.main(arguments) == status


def test_missing_tool_is_reported_as_unchecked(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    main = importlib.import_module("benchmarks.__main__")
    monkeypatch.setenv("PATH", str(tmp_path))
    runner = startup.Runner("http://127.0.0.1:1", tmp_path)
    rows = startup.instruction_rows(runner, sys.executable)
    part = {"title": "Startup", "facts": {}, "rows": [row.to_json() for row in rows]}
    monkeypatch.setattr(main, "measure_part", lambda *_: part)

    assert main.main(["--only", "startup", "--check"]) == 69

    printed = capsys.readouterr()
    assert printed.out.count("not measured") == 3
    assert "needs valgrind" in printed.err
    assert [row["threshold"] for row in part["rows"]] == [1.25, 1.3, 1.4]


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_startup_of_a_metrics_service_is_compared_with_prometheus_client() -> None:
    time, memory = startup.metrics_service_rows(sys.executable, harness.Effort(rounds=1))

    assert (time.unit, memory.unit) == (None, "MiB")
    for row in time, memory:
        assert row.baseline == "prometheus_client"
        assert row.ratio is not None
        assert row.ratio > 0


class TestHarness:
    @pytest.mark.parametrize("rounds", range(3, 32))
    def test_ratio_is_the_quotient_of_the_results_and_within_the_iqr(self, rounds: int) -> None:
        rng = random.Random(rounds)
        ours = [rng.lognormvariate(0, 1) for _ in range(rounds)]
        theirs = [rng.lognormvariate(0, 1) for _ in range(rounds)]

        row: Any = harness.compared("case", ours, "baseline", theirs, None)

        assert row.ratio == row.ours / row.theirs
        assert row.middle[0] <= row.ratio <= row.middle[1]

    def test_outlying_rounds_are_ignored(self, monkeypatch: pytest.MonkeyPatch) -> None:
        taken = {"ours": [10, 20, 1_000, 20, 30], "theirs": [10, 10, 10, 40, 10]}

        def ours(times: int) -> None:
            pass

        def theirs(times: int) -> None:
            pass

        monkeypatch.setattr(harness, "run", lambda side, times: taken[side.__name__].pop(0))
        case = harness.Case("case", ours, [harness.Baseline("baseline", theirs, 1.5)], times=10)

        (row,) = harness.measure(case, harness.Effort(rounds=5))

        assert row == harness.Row("case", 2.0, "baseline", 1.0, 2.0, 1.5)
        assert row.middle == [1.0, 3.0]
        assert not row.met

    def test_implementations_alternate_with_equal_repetitions(self) -> None:
        calls: list[tuple[str, int]] = []
        case = harness.Case(
            "case",
            lambda times: calls.append(("ours", times)),
            [
                harness.Baseline("a", lambda times: calls.append(("a", times)), 1),
                harness.Baseline("b", lambda times: calls.append(("b", times)), 1),
            ],
            times=1_000,
        )

        rows = list(harness.measure(case, harness.Effort(rounds=3, share=0.1)))

        assert [row.baseline for row in rows] == ["a", "b"]
        first = [("ours", 1), ("a", 1), ("b", 1)]  # what happens on first use only
        assert calls[:3] == first
        assert [name for name, _ in calls[3:]] == [
            *("ours", "a", "b"),
            *("a", "b", "ours"),
            *("b", "ours", "a"),
        ]
        assert {times for _, times in calls[3:]} == {100}

    def test_garbage_collection_is_disabled_while_timing_and_then_restored(self) -> None:
        seen: list[bool] = []

        def side(times: int) -> None:
            seen.append(gc.isenabled())
            raise LookupError

        before = gc.isenabled()
        with pytest.raises(LookupError):
            harness.run(side, 1)

        assert seen == [False]
        assert gc.isenabled() == before

    def test_threshold_applies_to_the_value_if_there_is_no_baseline(self) -> None:
        row = harness.Row("memory", 2, None, None, None, 1, "MiB")

        assert not row.met
        assert harness.table("Title", [row], {"python": "3"}).splitlines()[-1].split() == [
            "memory",
            *("2", "MiB"),
            *("-", "-", "-", "-", "-"),
            *("1", "MiB:", "not", "met"),
        ]

    @pytest.mark.parametrize(
        ("nanoseconds", "text"),
        [(12.4, "12 ns"), (1_500, "1.5 µs"), (217_400_000, "217 ms"), (3.004e9, "3 s")],
    )
    def test_times_are_shown_in_a_suitable_unit(self, nanoseconds: float, text: str) -> None:
        row = harness.Row("case", nanoseconds, "baseline", 1.0, 1.0, 1.0)

        assert text in harness.table("Title", [row], {})
