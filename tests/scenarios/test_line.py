# SPDX-License-Identifier: Apache-2.0
"""Minimized scenarios in which dead units harmed their neighbors, or weren't served in time."""

import pytest

from tests.scenarios import gateway_line, modbus_line
from tests.scenarios.scenario import Scenario, Step

pytestmark = pytest.mark.medium

MODBUS_SCENARIOS = {
    "write is queued behind the polls of dead units": Scenario(
        Step("switch_off", units=[2, 3, 4, 5, 6]), Step("write", wait=19, unit=1), every=2
    ),
    "three units stay off": Scenario(Step("switch_off", units=[2, 5, 6]), night=True),
    "unit returns between two scheduled polls": Scenario(
        Step("switch_off"), Step("write", wait=45), max_backoff=10
    ),
}
GATEWAY_SCENARIOS = {
    "lease of a dead unit expires": Scenario(
        Step("write"), Step("switch_off", wait=0.5), night=True
    ),
    "repeat is queued when its lease expires": Scenario(
        Step("write", name="watchdog"), Step("switch_off", wait=0.5), every=60
    ),
    "unit returns, but only responds to writes": Scenario(
        Step("write", name="watchdog"),
        Step("switch_off", wait=15),
        Step("ignore_reads", wait=200),
        Step("switch_on", wait=400),
    ),
    "stray bytes surround every response": Scenario(Step("write"), over="rtu", stray_byte="00"),
    "operator changes a value next to a dead unit": Scenario(
        Step("write", unit=6), Step("switch_off", wait=8, units=[6]), Step("overrule")
    ),
    "converter rejects a dead unit's safe value during a power cut": Scenario(
        Step("write", unit=6),
        Step("switch_off", wait=0.5, units=[2, 3, 4, 5, 6]),
        Step("power_cut", seconds=130),
        Step("power_cut", wait=8, unit=3, seconds=20, exception=10),
    ),
}


@pytest.mark.parametrize("name", MODBUS_SCENARIOS)
def test_modbus_scenario_violates_no_invariant(name):
    assert modbus_line.run(MODBUS_SCENARIOS[name]) == {}


@pytest.mark.parametrize("name", GATEWAY_SCENARIOS)
def test_gateway_scenario_violates_no_invariant(name):
    assert gateway_line.run(GATEWAY_SCENARIOS[name]) == {}
