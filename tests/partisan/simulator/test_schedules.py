# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

import pytest

from heliograph.partisan._protocol import inputs
from heliograph.partisan.simulator import Network, run_schedule
from tests.support.processes import run_python

pytestmark = pytest.mark.slow

# To run more: `python -m tests.partisan.simulator.run_schedules --count 5000`.
SCHEDULE_COUNT = 200
BATCH_SIZE = 50


@pytest.mark.parametrize("start", range(0, SCHEDULE_COUNT, BATCH_SIZE))
def test_clusters_converge_and_lose_no_acknowledged_message(start: int) -> None:
    outcomes = [run_schedule(seed) for seed in range(start, start + BATCH_SIZE)]

    assert {outcome.seed: outcome.violations for outcome in outcomes if outcome.violations} == {}
    assert sum(outcome.acknowledged for outcome in outcomes) > 1_000
    assert sum(outcome.steps["crash"] for outcome in outcomes) > 10
    assert sum(outcome.retransmitted for outcome in outcomes) > 100
    assert sum(outcome.duplicates for outcome in outcomes) > 10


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


def test_run_depends_only_on_its_seed() -> None:
    program = (
        "from heliograph.partisan.simulator import run_schedule\n"
        "print([run_schedule(seed).digest for seed in (1, 2)])"
    )
    digests = {run_python("-c", program, PYTHONHASHSEED=seed) for seed in ("0", "1", "2")}

    assert digests == {f"{[run_schedule(seed).digest for seed in (1, 2)]}\n"}
    assert run_schedule(1).digest != run_schedule(2).digest
