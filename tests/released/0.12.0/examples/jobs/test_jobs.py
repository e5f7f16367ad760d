# SPDX-License-Identifier: Apache-2.0
"""No job is lost when workers are killed or leave, or when a job fails."""

from __future__ import annotations

import subprocess

from trial import JOBS, free_address, start_worker, trial


def test_no_job_is_lost_when_workers_are_killed_or_leave() -> None:
    submitted, lost, repeated = trial(6.0, churn_interval_s=3.0)

    assert submitted > 100
    assert lost == 0
    assert len(repeated) <= 8, repeated  # at most the killed worker's jobs and its unsent results


def test_invalid_job_fails_without_stopping_its_worker() -> None:
    address = free_address()
    with start_worker("w1", address) as worker:
        try:
            command = [*JOBS, "dispatcher", address]
            output = subprocess.check_output(command, input="2\n\n3\n", text=True, timeout=120)
        finally:
            worker.kill()

    first, blank, last = output.splitlines()
    assert first == "0 w1 4"
    assert blank.startswith("1 w1 failed: ")
    assert last == "2 w1 9"
