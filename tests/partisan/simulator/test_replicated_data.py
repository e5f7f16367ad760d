# SPDX-License-Identifier: Apache-2.0
"""The replicated map from the messaging guide converges after restarts and partitions."""

from __future__ import annotations

import random
import re
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from heliograph.partisan.protocol import MEMBERSHIP, inputs
from heliograph.partisan.protocol.plumtree import PlumtreeConfig
from heliograph.partisan.simulator.network import SECOND, Network, NetworkConditions
from heliograph.partisan.wire import Atom, ChannelSpec, ListenAddr, NodeSpec
from heliograph.partisan.wire.messages import UNDEFINED

CHANNELS = (ChannelSpec(UNDEFINED), ChannelSpec(MEMBERSHIP))
SETTINGS = Atom("settings")
PAGE = Path(__file__).parents[3] / "docs" / "clustering" / "messaging.md"


class Replicas:
    """Nodes that keep settings, each in memory alone."""

    def __init__(self, seed: int) -> None:
        self.chance = random.Random(seed)
        self.network = Network(seed)
        code = next(
            block
            for block in re.findall(r"```python\n(.*?)```", PAGE.read_text("utf-8"), re.DOTALL)
            if "class Settings" in block
        )
        self.names: dict[str, Any] = {}
        exec(code.split("async def settings")[0], self.names)
        self.names["time"] = SimpleNamespace(time_ns=lambda: 10**18 + self.network.now)
        self.names["secrets"] = SimpleNamespace(token_bytes=self.chance.randbytes)
        self.kept: dict[Atom, Any] = {}
        self.written = 0
        self.specs = {
            name: NodeSpec(name, (ListenAddr("127.0.0.1", port),), CHANNELS)
            for port in range(1, self.chance.randint(3, 6))
            for name in [Atom(f"n{port}@127.0.0.1")]
        }
        for name in self.specs:
            self.start(name)
        self.network.run(5 * SECOND)

    def start(self, name: Atom) -> None:
        self.kept[name] = self.names["Settings"]()
        self.network.start(self.specs[name], remember=self.chance.random() < 0.5)
        self.network.tell(name, inputs.AddHandler(SETTINGS, self.kept[name]))
        for other in self.specs:
            self.network.tell(name, inputs.Join(other, self.specs[other].listen_addrs))

    def write(self) -> None:
        name = self.chance.choice([*self.kept])
        for _ in range(self.chance.choice([1, 1, 20])):
            self.written += 1
            change = self.kept[name].change(self.chance.randrange(30), self.written)
            self.network.tell(name, inputs.Broadcast(SETTINGS, change))

    def crash(self) -> None:
        if len(self.kept) > 1:
            name = self.chance.choice([*self.kept])
            self.network.crash(name)
            del self.kept[name]

    def restart(self) -> None:
        down = [name for name in self.specs if name not in self.kept]
        if down:
            self.start(self.chance.choice(down))

    def split(self) -> None:
        names = self.chance.sample([*self.specs], len(self.specs))
        middle = self.chance.randrange(1, len(names))
        self.network.partition(names[:middle], names[middle:])

    def heal(self) -> None:
        self.network.heal()

    def cut(self) -> None:
        self.network.cut(self.chance.getrandbits(16))

    def spoil(self) -> None:
        bad = self.chance.choice([0.0, 0.1])
        self.network.conditions = NetworkConditions(loss=bad, reordering=bad, half_open=5 * bad)

    def newest(self) -> dict[Any, Any]:
        """Return the newest value of each key that any running node has."""
        found: dict[Any, Any] = {}
        for each in self.kept.values():
            for key, known in each.known.items():
                found[key] = max(known, found.get(key, known))
        return found


def converged(seed: int) -> Replicas:
    """Run a random schedule, and check that all nodes have the same data after it."""
    replicas = Replicas(seed)
    steps = [replicas.write] * 4 + [replicas.crash, replicas.restart, replicas.restart]
    steps += [replicas.split, replicas.heal, replicas.cut, replicas.spoil]
    for _ in range(replicas.chance.randint(10, 40)):
        replicas.chance.choice(steps)()
        replicas.network.run(int(replicas.chance.expovariate(1) * SECOND))
    replicas.network.conditions = NetworkConditions()
    replicas.heal()
    while len(replicas.kept) < len(replicas.specs):
        replicas.restart()
    newest = replicas.newest()
    replicas.network.run(180 * SECOND)  # also half-open connections are noticed by then

    for name, kept in replicas.kept.items():
        assert kept.known == newest, (seed, name)
    return replicas


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(10))
def test_replicas_converge_after_restarts_and_partitions(seed: int) -> None:
    converged(seed)


@pytest.mark.slow
def test_replicas_converge_for_many_seeds() -> None:
    assert sum(converged(seed).written for seed in range(10, 110)) > 1_000


@pytest.mark.medium
def test_a_restarted_node_gets_back_more_than_is_announced_at_once() -> None:
    replicas = Replicas(1)
    first, *_ = replicas.specs
    for key in range(300):
        change = replicas.kept[first].change(key, key)
        replicas.network.tell(first, inputs.Broadcast(SETTINGS, change))
    replicas.network.run(SECOND)
    for name in [*replicas.specs][1:]:
        core = replicas.network.nodes[name].core
        assert core is not None
        core.trees.plumtree.config = PlumtreeConfig(announcements=400)
    replicas.network.crash(first)
    replicas.network.run(SECOND)
    replicas.start(first)
    replicas.network.run(5 * SECOND)

    assert len(replicas.kept[first].known) == 300
