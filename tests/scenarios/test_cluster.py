# SPDX-License-Identifier: Apache-2.0
"""Minimized scenarios in which a cluster lost, delayed or reordered a message or a notification."""

import pytest

from tests.scenarios import cluster
from tests.scenarios.scenario import Scenario, Step

SCENARIOS = {
    "monitor request is lost with one connection": Scenario(
        Step("reset", dialed_by="peer", only=0, end="server"), Step("monitor")
    ),
    "monitor is requested while the peer can't confirm it": Scenario(
        Step("reset", dialed_by="node", only=0), Step("monitor", wait=0.01)
    ),
    "monitor's notification is lost with one connection": Scenario(
        Step("monitor"), Step("reset", wait=1, dialed_by="node", only=0), Step("reopen")
    ),
    "queue totals after a peer has rejoined": Scenario(Step("chain"), Step("leave", node="a")),
}


@pytest.mark.medium
@pytest.mark.parametrize("name", SCENARIOS)
def test_scenario_violates_no_invariant(name):
    assert cluster.run(SCENARIOS[name]) == {}
