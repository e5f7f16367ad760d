# SPDX-License-Identifier: Apache-2.0
"""What others did while something was measured."""

from __future__ import annotations

import time

import pytest

from benchmarks import others
from tests.support.processes import REPOSITORY, run_python
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


def test_other_processes_cpu_is_total_minus_ours(monkeypatch: pytest.MonkeyPatch) -> None:
    now = {"clock": 100.0, "busy": 50.0, "ours": 7.0}
    monkeypatch.setattr(others.time, "monotonic", lambda: now["clock"])
    monkeypatch.setattr(others, "_busy", lambda: now["busy"])
    monkeypatch.setattr(others, "_ours", lambda: now["ours"])
    monkeypatch.setattr(others.os, "cpu_count", lambda: 4)
    began = others.Others()

    now |= {"clock": 110.0, "busy": 62.0, "ours": 11.0}
    assert began.share() == (12 - 4) / 40
    now["ours"] = 30.0
    assert began.share() == 0.0


def test_other_processes_cpu_is_unknown_without_system_statistics(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    began = others.Others()
    monkeypatch.setattr(others, "_busy", lambda: None)

    assert began.share() is None
    assert others.percent(None) == "unknown"
    assert others.percent(0.0123) == "1.2 %"


def test_own_cpu_time_counts_for_the_process_and_the_system() -> None:
    busy, ours = others._busy(), others._ours()
    until = time.process_time() + 0.3
    while time.process_time() < until:
        pass

    assert others._ours() - ours >= 0.29
    # In ticks of the kernel, a sixth of which may fall to others by chance.
    assert others._busy() - busy >= 0.2


def test_cpu_time_of_an_orphaned_descendant_counts_as_ours() -> None:
    program = """
import subprocess, sys
from benchmarks import others

busy = "import time\\nwhile time.process_time() < 0.5: pass"
before = others._ours()
with others.adopt_orphans():
    # The shell exits immediately, and the pipe stays open until its child has exited too.
    subprocess.run(["sh", "-c", '"$0" -c "$1" &', sys.executable, busy], capture_output=True)
print(others._ours() - before)
"""
    printed = run_python("-c", program, cwd=REPOSITORY)

    assert float(printed) >= 0.45


def test_bystander_records_late_wakeups() -> None:
    with others.Bystander(0.0) as bystander:
        # Nobody is woken at the very instant.
        wait_until(lambda: bystander.stalls)

    due, woken = bystander.stalls[0]
    assert bystander.longest >= woken - due > 0
    assert bystander.stalled(woken, woken + 1)
    assert bystander.stalled(due - 1, due)
    assert not bystander.stalled(due - 1, due - 0.5)
