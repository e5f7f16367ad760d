# SPDX-License-Identifier: Apache-2.0
"""Random causal traffic among restarting nodes, checked against a happens-before oracle."""

from __future__ import annotations

import itertools
import random
from dataclasses import dataclass, field

import pytest

from heliograph.partisan._protocol.causal import CausalOrder
from heliograph.partisan.wire import Atom
from heliograph.partisan.wire._messages import Causal

NAMES = [Atom(name) for name in "abcde"]
LABEL, SINK, BASELINE = Atom("label"), Atom("sink"), Atom("baseline")


@dataclass
class Incarnation:
    """What a node loses when it stops. A message is identified by its payload, a number."""

    order: CausalOrder
    past: set[int] = field(default_factory=set)
    retained: dict[int, Causal] = field(default_factory=dict)
    in_flight: list[tuple[Atom, Causal]] = field(default_factory=list)  # to this node
    held: set[int] = field(default_factory=set)
    inbox: list[int] = field(default_factory=list)


class Model:
    """A full mesh that reorders messages, and resends the unread ones after a restart."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.time = itertools.count(1_000, 1_000)
        self.nodes: dict[Atom, Incarnation] = {}
        self.causes: dict[int, set[int]] = {}
        self.lost: dict[Atom, set[int]] = {name: set() for name in NAMES}

    def start(self, name: Atom) -> None:
        peers = list(self.nodes)
        self.nodes[name] = Incarnation(CausalOrder(name, LABEL))
        self.lost[name].clear()
        for peer in peers:
            self.connect(peer, name)
            self.connect(name, peer)

    def connect(self, sender: Atom, receiver: Atom) -> None:
        node = self.nodes[sender]
        queued = [message for message in node.retained.values() if message.node == receiver]
        baseline = node.order.baseline(receiver, BASELINE, queued, self.nodes, next(self.time))
        self.nodes[receiver].in_flight += [(sender, message) for message in (baseline, *queued)]

    def stop(self, name: Atom) -> None:
        """Stop a node. Its baselines still arrive, and each other message may be lost."""
        for receiver, node in self.nodes.items():
            for sender, message in [item for item in node.in_flight if item[0] == name]:
                if message.to == BASELINE or self.rng.random() < 0.8:
                    self.arrive(node, sender, message)
                else:
                    node.in_flight.remove((sender, message))
                    self.lost[receiver].add(message.message)
        del self.nodes[name]

    def send(self, sender: Atom) -> None:
        node = self.nodes[sender]
        receiver = self.rng.choice([name for name in NAMES if name != sender])
        number = next(self.time)
        self.causes[number] = set(node.past)
        node.past.add(number)
        node.retained[number] = node.order.emit(receiver, SINK, number, number)
        if receiver in self.nodes:
            self.nodes[receiver].in_flight.append((sender, node.retained[number]))

    def arrive(self, node: Incarnation, sender: Atom, message: Causal) -> None:
        node.in_flight.remove((sender, message))
        if message.to == BASELINE:
            delivered = node.order.received_baseline(message)
        else:
            node.held.add(message.message)
            delivered = node.order.received(message, 0, sender)
        expected = {other.message for _, other in node.in_flight if other.to == SINK}
        for number in (ready.message for ready in delivered):
            node.held.remove(number)
            assert not self.causes[number] & (expected | node.held), "overtook a predecessor"
            node.past |= self.causes[number] | {number}
            node.inbox.append(number)
        if all(other.to == SINK for _, other in node.in_flight):
            missing = expected | self.lost[node.order.node]
            assert all(self.causes[number] & missing for number in node.held), "needless wait"

    def step(self) -> None:
        name = self.rng.choice(NAMES)
        node = self.nodes.get(name)
        roll = self.rng.random()
        if node is None:
            if roll < 0.2:
                self.start(name)
        elif roll < 0.04:
            self.stop(name)
        elif roll < 0.3:
            self.send(name)
        elif roll < 0.5 and node.inbox:
            number = node.inbox.pop(self.rng.randrange(len(node.inbox)))  # as with several inboxes
            for sender in self.nodes.values():
                sender.retained.pop(number, None)
        elif node.in_flight:
            self.arrive(node, *self.rng.choice(node.in_flight))


@pytest.mark.parametrize("seed", [*range(30), 620])  # 620: both ends of a held message restart
def test_message_waits_exactly_for_its_outstanding_predecessors(seed: int) -> None:
    model = Model(seed)

    for _ in range(600):
        model.step()

    assert model.causes
