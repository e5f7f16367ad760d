# SPDX-License-Identifier: Apache-2.0
"""Scenarios in which several threads share a blocking node."""

import pytest

from tests.scenarios import cluster_blocking
from tests.scenarios.scenario import Scenario, Step

MIXED_STEPS = [
    Step("send", count=20),
    Step("send", ack=True),
    Step("try_send", count=3),
    Step("request"),
    Step("send", count=3),
    Step("call"),
    Step("try_send", ack=True),
    Step("flush"),
    Step("send_invalid"),
    Step("send"),
]
SCENARIOS = {
    "thread mixes every kind of message": Scenario(*MIXED_STEPS),
    "thread mixes every kind of message for a small inbox": Scenario(*MIXED_STEPS, capacity=2),
    "consumer stops during a flood": Scenario(Step("flood"), Step("flood", ack=True), capacity=2),
    "node exits while threads send": Scenario(
        *(Step("send", thread=thread, count=300) for thread in range(3)), ends_after=50
    ),
    "node exits while threads send acknowledged messages": Scenario(
        *(Step("send", thread=thread, count=300, size=20_000, ack=True) for thread in range(3)),
        ends_after=50,
        capacity=2,
    ),
    "node leaves while threads send": Scenario(
        Step("send", thread=0, count=300),
        Step("send", thread=1, count=300, ack=True),
        ends_after=50,
        ending="leave",
    ),
}


@pytest.mark.medium
@pytest.mark.parametrize("name", SCENARIOS)
def test_scenario_violates_no_invariant(name):
    assert cluster_blocking.run(SCENARIOS[name]) == {}
