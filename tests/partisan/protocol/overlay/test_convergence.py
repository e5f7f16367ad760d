# SPDX-License-Identifier: Apache-2.0
"""Active views converge although nodes fail, leave and join while messages are in flight."""

from __future__ import annotations

import heapq
import random
from collections.abc import Callable

import pytest

from heliograph.partisan import overlay as on
from heliograph.partisan._protocol.overlay.history import LEAVING
from heliograph.partisan._protocol.overlay.hyparview import HyParView
from heliograph.partisan._protocol.overlay.settings import HyParViewConfig
from heliograph.partisan.simulator._graphs import components
from heliograph.partisan.wire import Atom
from heliograph.partisan.wire._messages import Disconnect
from tests.partisan.protocol.overlay.support import node_spec
from tests.partisan.protocol.support import SECOND_NS

NODE_COUNT = 24
CONFIG = HyParViewConfig(active=3, passive=8)


class DelayedNetwork:
    """A network with random latency that preserves the order of messages on each link.

    Both ends detect a connection failure, before or after the messages in flight arrive.
    """

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.now = 0
        self.timers_paused = False
        self.nodes: dict[Atom, HyParView] = {}
        self.dead: set[Atom] = set()
        self._heap: list[tuple[int, int, Callable[[], None]]] = []
        self._count = 0
        self._last: dict[tuple[Atom, Atom], int] = {}
        self.noticed: set[tuple[Atom, Atom]] = set()
        """Pairs of a node and a peer that it knows to have failed or left."""
        self.stale_neighbors: list[tuple[Atom, Atom]] = []
        """Those pairs in which the node still added the peer as a neighbor."""
        for number in range(NODE_COUNT):
            spec = node_spec(number)
            self.nodes[spec.name] = HyParView(
                spec, random=self.random, config=CONFIG, seeds=[node_spec(0), node_spec(1)]
            )

    def schedule(self, when: int, action: Callable[[], None]) -> None:
        self._count += 1
        heapq.heappush(self._heap, (when, self._count, action))

    def run(self, until: int) -> None:
        while self._heap and self._heap[0][0] <= until:
            self.now, _, action = heapq.heappop(self._heap)
            action()
        self.now = until

    def handle(self, name: Atom, event: on.Input) -> None:
        if name in self.dead or (self.timers_paused and isinstance(event, on.Fired)):
            return
        match event:
            case on.Lost(peer):
                if peer in self.dead:
                    self.noticed.add((name, peer))
            case on.Received(Atom() as peer, Disconnect(_, number)) if number.number >= LEAVING:
                self.noticed.add((name, peer))
            case on.Received(Atom() as peer, _) if not self.is_gone(peer):
                self.noticed.discard((name, peer))
            case _:
                pass
        for effect in self.nodes[name].handle(event, self.now):
            match effect:
                case on.NeighborUp(neighbor) if (name, neighbor.name) in self.noticed:
                    if self.is_gone(neighbor.name):
                        self.stale_neighbors.append((name, neighbor.name))
                case on.Send(to, message):
                    for recipient in to:
                        self._send(name, recipient.name, on.Received(name, message))
                case on.Check(peers):
                    for peer in peers:
                        if peer in self.dead:
                            self._later(name, on.Lost(peer))
                case on.SetTimer(timer, at):
                    self.schedule(
                        at, lambda name=name, timer=timer: self.handle(name, on.Fired(timer))
                    )  # type: ignore[misc]
                case _:
                    pass

    def is_gone(self, name: Atom) -> bool:
        return name in self.dead or self.nodes[name].left

    def kill(self, name: Atom) -> None:
        self.dead.add(name)
        for other, overlay in self.nodes.items():
            if name in overlay.neighbors:
                self._later(other, on.Lost(name))

    def reset(self, first: Atom, other: Atom) -> None:
        """Break the connection between two live nodes."""
        self._later(first, on.Lost(other))
        self._later(other, on.Lost(first))

    def _send(self, sender: Atom, to: Atom, event: on.Input) -> None:
        when = self.now + self.random.randrange(1, SECOND_NS // 4)
        when = max(when, self._last.get((sender, to), 0) + 1)
        self._last[sender, to] = when

        def arrive() -> None:
            if to in self.dead:
                self.handle(sender, on.Lost(to))
            else:
                self.handle(to, event)

        self.schedule(when, arrive)

    def _later(self, name: Atom, event: on.Input) -> None:
        when = self.now + self.random.randrange(1, SECOND_NS // 4)
        self.schedule(when, lambda: self.handle(name, event))


def run_random_faults(seed: int) -> tuple[DelayedNetwork, set[Atom]]:
    """Inject random faults for a minute, and return the network and the departed nodes."""
    network = DelayedNetwork(seed)
    rng = network.random
    names = [*network.nodes]
    for index, name in enumerate(names):
        network.schedule(
            index * SECOND_NS // 10, lambda name=name: network.handle(name, on.Start())
        )  # type: ignore[misc]
        if index:
            contact = node_spec(rng.randrange(min(index, 2)))
            join = on.Join(contact)
            network.schedule(
                index * SECOND_NS // 10, lambda name=name, join=join: network.handle(name, join)
            )  # type: ignore[misc]
    departed: set[Atom] = set()

    def inject_fault() -> None:
        name = rng.choice(names[2:])
        kind = rng.randrange(5)
        if kind == 0 and len(network.dead) < NODE_COUNT // 3:
            network.kill(name)
        elif kind == 1:
            departed.add(name)
            network.handle(name, on.Leave())
        elif kind == 2:
            departed.discard(name)
            network.handle(name, on.Join(node_spec(rng.randrange(2))))
        elif network.nodes[name].neighbors:
            network.reset(name, rng.choice([*network.nodes[name].neighbors]))

    for _ in range(60):
        network.schedule(3 * SECOND_NS + rng.randrange(60 * SECOND_NS), inject_fault)
    network.run(63 * SECOND_NS)
    return network, departed


@pytest.mark.thorough
@pytest.mark.parametrize("seed", range(25))
def test_views_eventually_agree_after_any_faults(seed: int) -> None:
    network, departed = run_random_faults(seed)
    network.run(150 * SECOND_NS)
    network.timers_paused = True
    network.run(160 * SECOND_NS)
    living = {
        name: node for name, node in network.nodes.items() if name not in network.dead | departed
    }

    for name, node in living.items():
        for other in node.neighbors:
            assert other in living, f"{name} keeps {other}, which has failed or left"
            assert name in living[other].neighbors, f"{name} has {other}, but not the reverse"
    for name in departed - network.dead:
        assert not network.nodes[name].neighbors
    assert network.stale_neighbors == []
    numbers = {name: index for index, name in enumerate(living)}
    graph = [[numbers[other] for other in node.neighbors] for node in living.values()]
    assert components(graph) == [len(living)]
