# SPDX-License-Identifier: Apache-2.0
"""The scenario tools themselves, since a harness that detects nothing would always pass."""

import asyncio
import logging
import random

import pytest

from heliograph.partisan._protocol.acknowledged_messages import OutgoingStream
from heliograph.partisan._protocol.causal import CausalOrder
from heliograph.partisan._protocol.membership import OrSet
from tests.scenarios import cluster, modbus
from tests.scenarios.scenario import Scenario, Step, minimize
from tests.scenarios.simulation import Simulation


class DefectiveSimulation(Simulation):
    async def main(self):
        await self.run_steps()
        await self.finish_calls(60)

    async def do_hang(self):
        self.start_call(asyncio.Event().wait())

    async def do_leak(self):
        self.task = asyncio.create_task(asyncio.Event().wait())

    async def do_raise(self):
        raise KeyError

    async def do_log(self):
        logging.getLogger(__name__).error("failed", exc_info=OSError())

    async def do_race(self):
        later_timer = asyncio.Event()
        asyncio.get_running_loop().call_later(1.06, later_timer.set)
        await asyncio.sleep(1.05)
        self.check(not later_timer.is_set(), "timers-coincide")


@pytest.mark.parametrize(
    ("action", "invariant"),
    [
        ("hang", "call-never-ends"),
        ("leak", "task-leaked"),
        ("raise", "unexpected-KeyError"),
        ("log", "unexpected-OSError"),
    ],
)
def test_simulation_reports_the_violated_invariant(action, invariant):
    assert list(DefectiveSimulation(Scenario(Step(action))).run()) == [invariant]


def test_coarse_tick_fires_nearby_timers_in_one_turn():
    assert not DefectiveSimulation(Scenario(Step("race"))).run()
    assert "timers-coincide" in DefectiveSimulation(Scenario(Step("race"), tick=0.1)).run()


def test_minimize_keeps_only_what_the_failure_needs():
    def fails(scenario):
        return "tick" in scenario.settings and any(
            "unit" in step.options for step in scenario.steps
        )

    steps = [Step("read"), Step("write", unit=2, wait=1), Step("poll")]
    minimal = minimize(Scenario(*steps, tick=0.1, over="udp"), fails)
    assert repr(minimal) == "Scenario(Step('write', unit=2), tick=0.1)"


def test_seed_determines_the_scenario():
    first, repeated, other = (repr(modbus.generate(random.Random(seed))) for seed in (1, 1, 2))
    assert first == repeated != other


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(3))
def test_cluster_scenario_has_the_same_trace_in_every_run(seed, capsys):
    scenario = cluster.generate(random.Random(seed))
    cluster.run(scenario)
    first_trace = capsys.readouterr().out
    cluster.run(scenario)
    assert "read message" in first_trace
    assert capsys.readouterr().out == first_trace


@pytest.mark.medium
def test_cluster_harness_detects_an_unreported_loss(monkeypatch):
    scenario = Scenario(Step("pause"), Step("send", count=3), Step("restart", wait=1, how="kill"))
    assert not cluster.run(scenario)
    monkeypatch.setattr(OutgoingStream, "requeue_unread", lambda *_: None)
    assert "lost-without-report" in cluster.run(scenario)


@pytest.mark.medium
def test_cluster_harness_detects_an_overtaken_causal_predecessor(monkeypatch):
    scenario = Scenario(Step("delay", peer="c"), Step("chain", path="abc"), nodes=3)
    assert not cluster.run(scenario)
    monkeypatch.setattr(CausalOrder, "received", lambda _order, message, *_: [message])
    assert "causal-order" in cluster.run(scenario)


@pytest.mark.medium
def test_cluster_harness_detects_a_revived_former_member(monkeypatch):
    def remove_without_tombstone(members, removed):
        return OrSet({spec: tokens for spec, tokens in members.entries() if spec != removed})

    scenario = Scenario(Step("replace", how="kill"), nodes=3)
    assert not cluster.run(scenario)
    monkeypatch.setattr(OrSet, "remove", remove_without_tombstone)
    assert "former-member-remains" in cluster.run(scenario)
