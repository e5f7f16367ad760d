# SPDX-License-Identifier: Apache-2.0
"""Minimized scenarios in which the gateway sent or dropped the wrong write."""

import pytest

from tests.scenarios import gateway, gateway_line
from tests.scenarios.scenario import Scenario, Step

SCENARIOS = {
    "proxy clients disconnect on a slow line": Scenario(
        Step("proxy", count=8, disconnect_after=0), spacing=2
    ),
    "proxy clients give up during an outage": Scenario(
        Step("fault"), Step("proxy", count=8, interval=1, disconnect_after=1)
    ),
    "pipelined commands outlast an outage": Scenario(Step("fault"), Step("proxy", count=8)),
    "write waits behind dead units": Scenario(
        Step("proxy", name="flow", disconnect_after=1), dead_units=2
    ),
    "write waits for a reconnect": Scenario(
        Step("fault", kind="disconnect", seconds=1),
        Step("proxy", count=2, disconnect_after=3),
        connect_delay=6,
    ),
    "write waits for a retry": Scenario(
        Step("fault", kind="busy", seconds=4), Step("proxy", disconnect_after=1), latency=2.5
    ),
    "client waits on a slow line": Scenario(Step("proxy", name="speed", count=4), latency=2.5),
    "slider": Scenario(Step("mqtt", count=8)),
    "pulses on a slow line": Scenario(Step("mqtt", name="switch", count=8), spacing=0.5),
    "MQTT commands on a slow line": Scenario(Step("mqtt", name="dose", count=8), spacing=1),
    "MQTT commands outlast an outage": Scenario(Step("fault"), Step("mqtt", name="dose", count=8)),
    "leases expire during an outage": Scenario(
        Step("proxy", name="limit", disconnect_after=1),
        Step("mqtt", name="watchdog"),
        Step("fault", wait=6, seconds=25),
    ),
    "gateway boots without its clock after the lease has ended": Scenario(
        Step("write"), Step("power_cut", seconds=150, clocks=["saved_at_power_cut"]), gateways=1
    ),
    "standby stalls during two writes": Scenario(
        Step("stall", seconds=5),
        Step("write", name="watchdog"),
        Step("write", name="watchdog", wait=4.5),
        gateways=2,
    ),
    "standby boots with a slow clock and receives a queued write": Scenario(
        Step("reboot", role="standby", clock="saved_earlier"),
        Step("write", name="watchdog"),
        Step("write", name="watchdog", wait=15),
        gateways=2,
    ),
    "only the gateway that missed a write boots with its clock": Scenario(
        Step("write", name="watchdog"),
        Step("reboot", role="standby", wait=1),
        Step("write", name="watchdog", wait=15),
        Step("power_cut", clocks=["synchronized", "1970"]),
        gateways=2,
    ),
    "write arrives during a watchdog's repeat": Scenario(
        Step("stall", seconds=40),
        Step("write", name="watchdog"),
        Step("reboot", role="standby"),
        Step("write", name="watchdog", wait=3),
        gateways=2,
    ),
    "write is rejected without a lease": Scenario(Step("failed_write")),
    "write times out before a failover": Scenario(
        Step("write", name="watchdog"),
        Step("failed_write", name="watchdog", code=None, wait=12),
        Step("reboot"),
        gateways=2,
    ),
    "rejected write takes effect during a failover": Scenario(
        Step("write", name="watchdog"),
        Step("failed_write", name="watchdog", applied_after=1.5, wait=12),
        Step("reboot"),
        gateways=2,
    ),
    "clock is synchronized during a write that times out": Scenario(
        Step("power_cut", clocks=["saved_at_power_cut", "saved_earlier"]),
        Step("write", name="watchdog", wait=3),
        Step("failed_write", name="watchdog", wait=12, code=None),
        gateways=2,
    ),
    "one reading is bad as a lease expires": Scenario(
        Step("write"), Step("bad_reading", wait=85), gateways=1
    ),
}
OUTAGE_SCENARIOS = {
    "converter reports a restart with exception 10": Scenario(Step("restart", exception=10)),
    "power cut ends before a leased unit is tried": Scenario(Step("power_cut", unit=6), every=2),
}


@pytest.mark.medium
@pytest.mark.parametrize("name", SCENARIOS)
def test_scenario_violates_no_invariant(name):
    assert gateway.run(SCENARIOS[name]) == {}


@pytest.mark.medium
@pytest.mark.parametrize("name", OUTAGE_SCENARIOS)
def test_outage_scenario_violates_no_invariant(name):
    assert gateway_line.run(OUTAGE_SCENARIOS[name]) == {}
