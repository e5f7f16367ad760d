# SPDX-License-Identifier: Apache-2.0
"""No job is lost when workers are killed or leave."""

from __future__ import annotations

from trial import trial


def test_every_job_is_done_though_workers_come_and_go() -> None:
    handed_in, lost, repeated = trial(6.0, pause=3.0)

    assert handed_in > 100
    assert lost == 0
    assert len(repeated) <= 8, repeated  # at most what the killed worker had, and its results
