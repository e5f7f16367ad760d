# SPDX-License-Identifier: Apache-2.0
"""Minimized Modbus scenarios, each of which has found a defect, and a few generated ones."""

import random

import pytest

from tests.scenarios import modbus, modbus_blocking
from tests.scenarios.scenario import Scenario, Step

SCENARIOS = {
    "caller's timeout coincides with the device's": Scenario(
        Step("fault"), Step("write", deadline=1), Step("read"), tick=0.01
    ),
    "loop stalls across both timeouts": Scenario(
        Step("read", deadline=0.01),
        Step("toggle_server"),
        Step("stall", seconds=1),
        Step("read"),
        over="udp",
    ),
    "disconnect at the end of the connect delay": Scenario(
        Step("read"), Step("drop_connections", wait=0.01), Step("stall"), message_spacing=0.1
    ),
    "caller's timeout is shorter than the learned connect delay": Scenario(
        Step("read_total"), Step("toggle_server"), caller_timeout=0.5
    ),
    "cancellation coincides with a pymodbus response": Scenario(
        Step("read", cancel_after=0, cancel_turns=5), pymodbus="async"
    ),
    "polling stops during a pymodbus request": Scenario(
        Step("read", deadline=1, names=["w20", "h2"]),
        Step("write", turns=1, deadline=0.02),
        Step("stall"),
        Step("poll"),
        Step("fault", turns=1, unit=2),
        message_spacing=0.5,
        close_early=1,
        pymodbus="async",
    ),
    "late response on a synchronous pymodbus client": Scenario(
        Step("fault", fault="just in time"),
        Step("read", names=["w27", "echo", "energy", "h7", "w21"]),
        over="rtu+tcp",
        pymodbus="sync",
    ),
    "late response on an async pymodbus client": Scenario(
        Step("fault", fault="just in time"),
        Step("read_total"),
        Step("read", names=["energy", "i11"]),
        over="ascii+tcp",
        pymodbus="async",
    ),
    "write is canceled before the pymodbus thread sends it": Scenario(
        Step("write", cancel_after=0), pymodbus="sync"
    ),
    "long backlog at a device without transaction IDs": Scenario(
        Step("fault", fault="very late"),
        Step("set_bit"),
        Step("write", unit=2, cancel_after=3),
        Step("set_bit"),
        Step("write"),
        Step("poll", every=None),
        Step("write"),
        Step("fault", wait=2, unit=2, fault="late", times=6),
        Step("read", unit=2),
        Step("poll", wait=1, names=["w22", "echo"]),
        Step("poll", names=["i12"]),
        Step("fault", fault="paused"),
        zero_ids=True,
        latency=0.01,
        over="udp",
    ),
    "device ignores every probe": Scenario(
        Step("fault", times=6), Step("write"), ignores_unmapped=True
    ),
    "late response resembles an echo": Scenario(
        Step("read", names=["w27", "w21", "h3", "h1", "echo"]),
        Step("poll"),
        Step("fault", fault="busy"),
        Step("read"),
        Step("poll", wait=0.01, every=1),
        Step("fault", times=6),
        Step("read", wait=3),
        Step("fault", wait=1.5, only="write"),
        Step("read", wait=3),
        Step("stop_poll", restart=True),
        Step("fault", fault="just in time", times=12),
        on_refusal="split",
        resembles_echo=True,
        over="rtu",
    ),
    "neighbor stalls the connection while a register is reread": Scenario(
        Step("read", unit=2),
        Step("fault", fault="very late", times=12),
        Step("read"),
        Step("read", wait=1, unit=2, retry=False),
        Step("set_bit", wait=2),
        on_refusal="split",
    ),
    "device closes the connection after each response": Scenario(
        Step("fault", fault="respond and close", times=12),
        Step("read", names=["echo", "h0"]),
        on_refusal="split",
        pymodbus="sync",
    ),
    "response resembles an echo": Scenario(resembles_echo=True, over="rtu"),
    "first response of every poll resembles an echo": Scenario(
        Step("poll", names=["echo"]),
        Step("read"),
        close_after=0.5,
        resembles_echo=True,
        over="rtu+tcp",
    ),
    "ignored probes of several polls keep a unit out of sync": Scenario(
        Step("toggle_server"),
        Step("poll", names=["w22"]),
        Step("read"),
        Step("poll", names=["i17"]),
        Step("poll", names=["i11", "w22", "h0", "energy", "h2"]),
        over="udp",
        ignores_unmapped=True,
    ),
    "stray bytes surround every response": Scenario(over="rtu", stray_bytes="ff response ff"),
    "isolated glitches of a counter": Scenario(Step("read_total", readings="FFF0FF")),
    "concurrent reads of a counter": Scenario(
        Step("read", names=["w22", "i11", "h2", "energy", "i17"]),
        Step("read", names=["h3", "energy"]),
    ),
    "read-back of one value is rejected": Scenario(
        Step("write", names=["w21", "w27", "w20"], verify=True),
        on_refusal="split",
        unreadable="w21",
    ),
    "one poll fails on a shared link": Scenario(
        Step("poll", unit=2),
        Step("poll", every=1),
        Step("poll", wait=2),
        Step("fault", fault="wrong count"),
        Step("fault", wait=1.2),
    ),
}


@pytest.mark.parametrize("name", SCENARIOS)
def test_scenario_violates_no_invariant(name):
    assert modbus.run(SCENARIOS[name]) == {}


@pytest.mark.thorough
@pytest.mark.parametrize("seed", range(10))
def test_generated_scenario_for_synchronous_devices_violates_no_invariant(seed):
    assert modbus_blocking.run(modbus_blocking.generate(random.Random(seed))) == {}
