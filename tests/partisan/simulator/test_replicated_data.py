# SPDX-License-Identifier: Apache-2.0
"""The replicated map from the messaging guide converges after restarts and partitions."""

from __future__ import annotations

import random
import re
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from heliograph.partisan._protocol import MEMBERSHIP, inputs
from heliograph.partisan._protocol.plumtree import PlumtreeConfig
from heliograph.partisan.simulator._network import SECOND, Network, NetworkConditions
from heliograph.partisan.wire import Atom, ChannelSpec, ListenAddr, NodeSpec
from heliograph.partisan.wire._messages import UNDEFINED

CHANNELS = (ChannelSpec(UNDEFINED), ChannelSpec(MEMBERSHIP))
SETTINGS = Atom("settings")
PAGE = Path(__file__).parents[3] / "docs" / "clustering" / "messaging.md"


class Replicas:
    """Simulated nodes that each hold an in-memory replica of the settings."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.network = Network(seed)
        code = next(
            block
            for block in re.findall(r"```python\n(.*?)```", PAGE.read_text("utf-8"), re.DOTALL)
            if "class Settings" in block
        )
        self.namespace: dict[str, Any] = {}
        exec(code.split("async def settings")[0], self.namespace)
        self.namespace["time"] = SimpleNamespace(time_ns=lambda: 10**18 + self.network.now)
        self.namespace["secrets"] = SimpleNamespace(token_bytes=self.rng.randbytes)
        self.running: dict[Atom, Any] = {}
        self.written = 0
        self.specs = {
            name: NodeSpec(name, (ListenAddr("127.0.0.1", port),), CHANNELS)
            for port in range(1, self.rng.randint(3, 6))
            for name in [Atom(f"n{port}@127.0.0.1")]
        }
        for name in self.specs:
            self.start(name)
        self.network.run(5 * SECOND)

    def start(self, name: Atom) -> None:
        self.running[name] = self.namespace["Settings"]()
        self.network.start(self.specs[name], remember=self.rng.random() < 0.5)
        self.network.tell(name, inputs.AddHandler(SETTINGS, self.running[name]))
        for other in self.specs:
            self.network.tell(name, inputs.Join(other, self.specs[other].listen_addrs))

    def write(self) -> None:
        name = self.rng.choice([*self.running])
        for _ in range(self.rng.choice([1, 1, 20])):
            self.written += 1
            change = self.running[name].change(self.rng.randrange(30), self.written)
            self.network.tell(name, inputs.Broadcast(SETTINGS, change))

    def crash(self) -> None:
        if len(self.running) > 1:
            name = self.rng.choice([*self.running])
            self.network.crash(name)
            del self.running[name]

    def restart(self) -> None:
        down = [name for name in self.specs if name not in self.running]
        if down:
            self.start(self.rng.choice(down))

    def split(self) -> None:
        names = self.rng.sample([*self.specs], len(self.specs))
        middle = self.rng.randrange(1, len(names))
        self.network.partition(names[:middle], names[middle:])

    def heal(self) -> None:
        self.network.heal()

    def cut(self) -> None:
        self.network.cut(self.rng.getrandbits(16))

    def randomize_network(self) -> None:
        failure_rate = self.rng.choice([0.0, 0.1])
        self.network.conditions = NetworkConditions(
            loss=failure_rate, reordering=failure_rate, half_open=5 * failure_rate
        )

    def newest(self) -> dict[Any, Any]:
        """Return the newest value of each key that any running node has."""
        newest: dict[Any, Any] = {}
        for replica in self.running.values():
            for key, entry in replica.known.items():
                newest[key] = max(entry, newest.get(key, entry))
        return newest


def assert_convergence(seed: int) -> Replicas:
    """Run a random schedule, and check that all nodes have the same data after it."""
    replicas = Replicas(seed)
    steps = [replicas.write] * 4 + [replicas.crash, replicas.restart, replicas.restart]
    steps += [replicas.split, replicas.heal, replicas.cut, replicas.randomize_network]
    for _ in range(replicas.rng.randint(10, 40)):
        replicas.rng.choice(steps)()
        replicas.network.run(int(replicas.rng.expovariate(1) * SECOND))
    replicas.network.conditions = NetworkConditions()
    replicas.heal()
    while len(replicas.running) < len(replicas.specs):
        replicas.restart()
    newest = replicas.newest()
    replicas.network.run(180 * SECOND)  # long enough to detect half-open connections

    for name, replica in replicas.running.items():
        assert replica.known == newest, (seed, name)
    return replicas


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(10))
def test_replicas_converge_after_restarts_and_partitions(seed: int) -> None:
    assert_convergence(seed)


@pytest.mark.slow
def test_replicas_converge_for_many_seeds() -> None:
    assert sum(assert_convergence(seed).written for seed in range(10, 110)) > 1_000


@pytest.mark.medium
def test_restarted_replica_recovers_all_of_a_large_map() -> None:
    replicas = Replicas(1)
    first, *_ = replicas.specs
    for key in range(300):
        change = replicas.running[first].change(key, key)
        replicas.network.tell(first, inputs.Broadcast(SETTINGS, change))
    replicas.network.run(SECOND)
    for name in [*replicas.specs][1:]:
        core = replicas.network.nodes[name].core
        assert core is not None
        core.trees.plumtree.config = PlumtreeConfig(max_announcements=400)
    replicas.network.crash(first)
    replicas.network.run(SECOND)
    replicas.start(first)
    replicas.network.run(5 * SECOND)

    assert len(replicas.running[first].known) == 300
