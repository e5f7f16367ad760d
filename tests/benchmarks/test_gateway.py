# SPDX-License-Identifier: Apache-2.0
"""Tests of the gateway's load, soak and outage benchmarks, and of how they evaluate results."""

from __future__ import annotations

import json
import os
import socket
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from benchmarks.gateway import judging, load, watching
from tests.benchmarks.support import run_module

pytestmark = pytest.mark.slow


def test_gateway_under_load_reports_results_and_drops_nothing(tmp_path: Path) -> None:
    done = run_module(
        *("benchmarks.gateway", "--minutes", "0.05", "--devices", "50", "--json"),
        *("--report", str(tmp_path / "load.md")),
    )

    found = json.loads(done.stdout)
    cases = {each["case"].rpartition(": ")[2]: each["ours"] for each in found["thresholds"]}
    assert list(cases)[:4] == [
        "CPU (% of one core)",
        "peak memory (RSS)",
        "missed polls",
        "dropped telemetry items",
    ]
    assert cases["CPU (% of one core)"] > 0
    assert cases["dropped telemetry items"] == 0
    # On a busy machine, the measurement may last longer than the three seconds requested.
    assert found["expected"] == 50 * round(60 * found["minutes"]) >= 150
    # Each poll changes all 40 values, and the count also includes the warm-up.
    assert found["values"] >= 40 * found["readings"] > 0
    assert found["exit_code"] == 0
    page = (tmp_path / "load.md").read_text(encoding="utf-8")
    assert f"Of {found['expected']} scheduled polls, {found['readings']} succeeded" in page


def test_plant_counts_the_registers_it_serves() -> None:
    with load.counting_plant(2) as (ports, registers_served):
        assert registers_served() == 0
        for port in ports:
            with socket.create_connection(("127.0.0.1", int(port))) as client:
                client.sendall(bytes([0, 1, 0, 0, 0, 6, 1, 3, 0, 0, 0, 40]))
                assert client.recv(1)
        assert registers_served() == 80


@pytest.mark.parametrize(
    ("began", "found"),
    [
        pytest.param([0.5, 1.5, 2.5, 3.5, 4.5], 3, id="on time"),
        pytest.param([0.9, 1.95, 2.95, 4.05, 4.95], 3, id="last poll starts after the window"),
        pytest.param([0.99, 2.05, 2.99, 3.99, 4.99], 3, id="first poll slips into the next second"),
        pytest.param([1.08, 2.0, 3.0, 4.0, 5.0], 3, id="earlier poll slips into the window"),
        pytest.param([0.5, 1.5, 3.5, 4.5], 2, id="one missed"),
        pytest.param([0.5, 2.5, 3.5, 4.5], 2, id="first poll missed"),
        pytest.param([0.5, 1.5, 2.5], 2, id="last poll missed"),
        pytest.param([0.5], 0, id="all missed"),
        pytest.param([0.5, 4.5], 0, id="all missed, then recovered"),
        pytest.param([], 0, id="no polls"),
    ],
)
def test_polls_are_counted_at_their_scheduled_time(began: list[float], found: int) -> None:
    readings = [(round(1e9 * each), True) for each in began]
    # The window runs from second 1 to second 4.
    assert len(load.due_within(readings, 1_000_000_000, 4_000_000_000)) == found


def test_soak_reports_no_data_loss(tmp_path: Path) -> None:
    report = tmp_path / "soak.md"

    done = run_module(
        *("benchmarks.gateway.soak", "--minutes", "0.35", "--every", "7", "--seed", "8"),
        *("--report", str(report)),
    )

    assert done.stderr.count(" killed and restarted after ") >= 1, done.stderr
    text = report.read_text(encoding="utf-8")
    assert text == done.stdout
    # Missed readings are tolerated, because they depend on the load of this machine.
    rows = [line for line in text.splitlines() if line.endswith("| **missed** |")]
    assert [row for row in rows if "readings missed" not in row] == []
    assert "| process crashes | 0 | 0 | met |" in text
    assert "| memory growth per 10 minutes | - | 1 MiB | couldn't check" in text
    assert done.returncode == (1 if rows else 3)


class TestMessages:
    def test_undelivered_message_counts_as_lost(self) -> None:
        runs = [judging.Run("a", "1", 0.0), judging.Run("b", "2", 0.0)]

        found = judging.messages(
            runs, [(5.0, "1", "b", 0), (6.0, "1", "b", 1)], [("2", "b", "1", 0)]
        )

        assert (found.sent, found.received, found.lost, found.lost_to_kill) == (2, 1, 1, 0)

    @pytest.mark.parametrize(("at", "lost"), [(9.5, 0), (8.5, 1), (10.5, 1)])
    @pytest.mark.parametrize("victim", ["a", "b"])
    def test_kill_within_one_second_explains_a_missing_message(
        self, victim: str, at: float, lost: int
    ) -> None:
        runs = [
            judging.Run(name, run, 0.0, killed=10.0 if name == victim else None)
            for name, run in (("a", "1"), ("b", "2"))
        ]

        found = judging.messages(runs, [(at, "1", "b", 0)], [])

        assert (found.lost, found.lost_to_kill) == (lost, 1 - lost)

    def test_duplicates_are_only_counted_within_one_run(self) -> None:
        runs = [judging.Run("a", "1", 0.0), judging.Run("b", "2", 0.0, killed=4.0)]
        runs.append(judging.Run("b", "3", 5.0))

        received = [("2", "b", "1", 0), ("3", "b", "1", 0), ("3", "b", "1", 1), ("3", "b", "1", 1)]
        found = judging.messages(runs, [(3.9, "1", "b", 0), (4.5, "1", "b", 1)], received)

        assert (found.received, found.lost, found.duplicates) == (2, 0, 1)


class TestValues:
    def readings(self, *without: int, **changed: Any) -> list[Any]:
        """Return one device's readings for seconds 1 to 19, except those in `without`."""
        plain = {"device": "d", "run": "1", "ok": True}
        return [
            judging.Reading(**{"due": float(at), "at": at + 0.01, **plain, **changed})
            for at in range(1, 20)
            if at not in without
        ]

    def evaluate(self, readings: list[Any], *faults: Any, **more: Any) -> Any:
        runs = [judging.Run("g1", "1", 0.0, killed=more.get("killed"))]
        return judging.values(readings, ["d"], runs, faults, 1.0, 0.0, 20.0)

    def test_gap_is_counted_in_periods(self) -> None:
        found = self.evaluate(self.readings(7, 8))

        assert (found.due, found.read, found.late) == (20, 17, 0)
        assert found.missed == {"unexplained": 2}
        assert found.unexplained == [judging.Gap("d", 6.0, 9.0, 2, 0)]

    def test_late_reading_is_not_missed(self) -> None:
        late = judging.Reading(7.0, 7.9, "d", "1", ok=True)

        found = self.evaluate([*self.readings(7), late])

        assert (found.read, found.late, found.missed) == (19, 1, {})

    def test_failed_reading_is_missed(self) -> None:
        failed = judging.Reading(7.0, 7.5, "d", "1", ok=False)

        found = self.evaluate([*self.readings(7, 8), failed])

        assert found.unexplained == [judging.Gap("d", 6.0, 9.0, 2, 1)]

    def test_unread_device_misses_every_period(self) -> None:
        found = self.evaluate([])

        assert (found.due, found.read, found.missed) == (20, 0, {"unexplained": 19})

    @pytest.mark.parametrize(
        ("fault", "kind"),
        [
            (("kill", "g1", 6.5, 7.0), "unexplained"),
            (("device", "d", 6.5, 7.0), "device"),
            (("device", "other", 6.5, 7.0), "unexplained"),
            (("outage", "collector", 6.5, 7.0), "unexplained"),
            (("device", "d", 17.0, 18.0), "unexplained"),
        ],
    )
    def test_fault_only_explains_concurrent_gaps_of_its_device(
        self, fault: tuple[Any, ...], kind: str
    ) -> None:
        readings = self.readings(7, 8)

        assert self.evaluate(readings, judging.Fault(*fault, "")).missed == {kind: 2}

    @pytest.mark.parametrize(("began", "kind"), [(6.5, "kill"), (15.0, "unexplained")])
    def test_kill_explains_the_gap_during_failover(self, began: float, kind: str) -> None:
        before = self.readings(*range(7, 20))
        after = self.readings(*range(9), run="2")
        fault = judging.Fault("kill", "g1", began, began + 1.0, "")

        found = self.evaluate([*before, *after], fault, killed=6.5)

        assert found.missed == {kind: 2}
        assert found.failovers == [pytest.approx(9.01 - 6.5)]
        assert found.longest_overlap == 0.0

    def test_duplicate_polling_is_detected_at_a_small_offset(self) -> None:
        other = [judging.Reading(at + 0.1, at + 0.2, "d", "2", ok=True) for at in (6.0, 7.0)]

        assert self.evaluate([*self.readings(), *other]).longest_overlap == 2.0
        assert self.evaluate([*self.readings(), other[0]]).longest_overlap == 1.0


class TestAlarms:
    def test_running_gateways_are_expected_to_receive_an_alarm(self) -> None:
        runs = [judging.Run(name, name, 0.0, 1.0) for name in ("a", "b", "c")]
        runs += [judging.Run("d", "d", 95.0, 99.5), judging.Run("e", "e", 90.0)]
        key = ("boiler", "temperature", "above")
        seen = [
            judging.Alarm(100.0, "a", "a", key, True),
            judging.Alarm(100.1, "b", "a", key, True),
        ]

        # Only b and c should receive it, because d has just joined and e never did. c missed it.
        assert judging.alarms(seen, runs, 200.0) == (2, 1)

    def test_gateway_that_knows_an_alarm_needs_no_repeat(self) -> None:
        runs = [judging.Run(name, name, 0.0, 1.0) for name in ("a", "b")]
        key = ("boiler", "temperature", "above")
        seen = [judging.Alarm(50.0, "b", "b", key, True), judging.Alarm(100.0, "a", "a", key, True)]

        assert judging.alarms(seen, runs, 200.0) == (2, 1)


def test_slope_is_the_least_squares_fit() -> None:
    assert watching.slope([(0, 1), (1, 3), (2, 5)]) == 2.0
    assert watching.slope([(1, 1)]) == 0.0
    assert watching.slope([(1, 1), (1, 2)]) == 0.0


def test_sample_reads_resource_usage_from_proc() -> None:
    found = watching.sample(os.getpid())

    assert found.processor > 0
    assert 1 < found.memory < 4096
    assert found.files >= 3
    assert found.threads >= 1
    assert watching.sample(2**22 + 1) is None


def test_outage_loses_no_readings(foreign_tool: Callable[[str, str], Path]) -> None:
    foreign_tool("victoria-metrics", "victoria-metrics")
    done = run_module("benchmarks.gateway.outage", "--minutes", "0.3", "--devices", "3")

    assert done.returncode == 0, done.stdout + done.stderr
    assert "| missing | 0 |" in done.stdout.splitlines()
    assert "| taken from the devices | 0 |" not in done.stdout
