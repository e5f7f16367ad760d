# SPDX-License-Identifier: Apache-2.0
"""A HyParView cluster of processes, some of which are killed. The benchmark runs a larger one."""

from __future__ import annotations

import asyncio

import pytest

from benchmarks.partisan.swarm import Settings, run

pytestmark = pytest.mark.slow


def test_broadcasts_reach_all_survivors_after_a_quarter_of_the_nodes_is_killed() -> None:
    settings = Settings(nodes=8, before=1.0, after=3.0, calm=2.0)

    outcome = asyncio.run(run(settings))

    assert outcome.killed == 2
    assert outcome.broadcasts > 20
    assert outcome.passed, outcome.text()
