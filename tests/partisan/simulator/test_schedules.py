# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

import pytest

from heliograph.partisan.protocol import inputs
from heliograph.partisan.simulator import Network, run_schedule
from tests.support.processes import run_python

pytestmark = pytest.mark.slow

# To run more: `python -m tests.partisan.simulator.run_schedules --count 5000`.
SCHEDULES = 200
BATCH = 50


@pytest.mark.parametrize("start", range(0, SCHEDULES, BATCH))
def test_clusters_converge_and_lose_no_acknowledged_message(start: int) -> None:
    outcomes = [run_schedule(seed) for seed in range(start, start + BATCH)]

    assert {each.seed: each.violations for each in outcomes if each.violations} == {}
    assert sum(each.acknowledged for each in outcomes) > 1_000
    assert sum(each.steps["crash"] for each in outcomes) > 10
    assert sum(each.retransmitted for each in outcomes) > 100
    assert sum(each.duplicates for each in outcomes) > 10


def test_rejoining_nodes_contact_another_node(monkeypatch: pytest.MonkeyPatch) -> None:
    joins = []
    tell = Network.tell

    def record_joins(network, name, event):
        if isinstance(event, inputs.Join):
            joins.append((name, event.name))
        return tell(network, name, event)

    monkeypatch.setattr(Network, "tell", record_joins)

    assert sum(run_schedule(seed).steps["rejoin"] for seed in range(3)) > 0
    assert all(joiner != contact for joiner, contact in joins)


def test_a_run_depends_on_its_seed_alone() -> None:
    program = (
        "from heliograph.partisan.simulator import run_schedule\n"
        "print([run_schedule(seed).digest for seed in (1, 2)])"
    )
    digests = {run_python("-c", program, PYTHONHASHSEED=seed) for seed in ("0", "1", "2")}

    assert digests == {f"{[run_schedule(seed).digest for seed in (1, 2)]}\n"}
    assert run_schedule(1).digest != run_schedule(2).digest
