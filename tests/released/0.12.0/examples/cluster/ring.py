# SPDX-License-Identifier: Apache-2.0
"""A custom overlay: a ring in which each node connects to its two successors.

The hash of a node's name determines its position. A new node introduces itself to one member, and
each node gossips a newly discovered member to its neighbors once. Every node thus learns about all
others. For brevity, the ring ignores the `Leave` input, so `Node.leave()` has no effect.

`main` starts six nodes, fails one, and prints the repaired ring. It delivers the messages itself.
To run the ring on sockets, create each node with
`Node(name, manager=CustomOverlay(lambda spec, random: Ring(spec)))`.
"""

from __future__ import annotations

from collections import deque
from hashlib import sha256
from typing import TYPE_CHECKING

from heliograph.partisan.overlay import (
    Custom,
    Fired,
    Join,
    Lost,
    NeighborDown,
    NeighborUp,
    Overlay,
    Received,
    Send,
    SetTimer,
    Start,
)
from heliograph.partisan.wire import Atom, ListenAddr, NodeSpec

if TYPE_CHECKING:
    from heliograph.partisan.overlay import Effect, Input
    from heliograph.partisan.wire import Term

GOSSIP_INTERVAL_NS = 10_000_000_000
GOSSIP_TIMER = "gossip"
MAX_KNOWN_NODES = 1_000


def position(name: str) -> bytes:
    """Return a node's position on the ring."""
    return sha256(name.encode()).digest()


class Ring(Overlay):
    """One node of the ring. Its neighbors are its nearest successors."""

    def __init__(self, spec: NodeSpec, successor_count: int = 2) -> None:
        self.spec = spec
        self.neighbors: dict[Atom, NodeSpec] = {}
        self._known: dict[Atom, NodeSpec] = {}
        self._failed: set[Atom] = set()  # gossip about these failed nodes is ignored
        self._successor_count = successor_count

    def state(self) -> Term:
        """Return the state that this node sends in handshakes."""
        return Atom("ring"), [spec.term() for spec in (self.spec, *self._known.values())]

    def handle(self, happened: Input, now: int) -> list[Effect]:
        match happened:
            case Start():
                return [SetTimer(GOSSIP_TIMER, now + GOSSIP_INTERVAL_NS)]
            case Join(contact):
                return [Send((contact,), self._announcement(self.spec)), *self._learn([contact])]
            case Received(peer, message):
                self._failed.discard(peer or self.spec.name)
                return self._on_message(Custom.of(message))
            case Lost(peer, reason):
                self._known.pop(peer, None)
                self._failed.add(peer)
                return self._select_neighbors(reason)
            case Fired():  # periodic gossip repairs missed updates
                announcement = self._announcement(self.spec, *self._known.values())
                next_timer = SetTimer(GOSSIP_TIMER, now + GOSSIP_INTERVAL_NS)
                return [next_timer, Send(tuple(self.neighbors.values()), announcement)]
            case _:
                return []

    def _announcement(self, *specs: NodeSpec) -> Custom:
        return Custom((Atom("known"), [spec.term() for spec in specs]))

    def _on_message(self, message: Custom | None) -> list[Effect]:
        match message:
            case Custom(("known", list(terms))) if len(terms) <= MAX_KNOWN_NODES:
                try:
                    return self._learn([NodeSpec.parse(term) for term in terms])
                except ValueError:
                    return []  # messages come from the network, so ignore malformed ones
            case _:
                return []

    def _learn(self, specs: list[NodeSpec]) -> list[Effect]:
        """Record new members, introduce them and the existing ones to each other, and reselect."""
        ignored = {self.spec.name, *self._known, *self._failed}
        new = [spec for spec in specs if spec.name not in ignored]
        if not new:
            return []
        others = tuple(self._known.values())
        self._known |= {spec.name: spec for spec in new}
        effects: list[Effect] = [Send(tuple(new), self._announcement(self.spec, *others))]
        if others:
            effects.append(Send(others, self._announcement(*new)))
        return [*effects, *self._select_neighbors("evicted")]

    def _select_neighbors(self, reason: str) -> list[Effect]:
        """Select the successors as neighbors, and report the changes."""
        own_position = position(self.spec.name)
        order = sorted(
            self._known, key=lambda name: (position(name) < own_position, position(name))
        )
        successors = {name: self._known[name] for name in order[: self._successor_count]}
        previous = self.neighbors
        self.neighbors = successors
        removed = [
            NeighborDown(spec, reason) for name, spec in previous.items() if name not in successors
        ]
        added = [NeighborUp(spec) for name, spec in successors.items() if name not in previous]
        return [*removed, *added]


def deliver(nodes: dict[Atom, Ring], name: Atom, first_event: Input) -> None:
    """Deliver an input to a node, and its resulting messages to the other nodes."""
    queue: deque[tuple[Atom, Input]] = deque([(name, first_event)])
    while queue:
        node_name, event = queue.popleft()
        for effect in nodes[node_name].handle(event, 0):
            if isinstance(effect, Send):
                for recipient in effect.to:
                    if recipient.name in nodes:
                        queue.append((recipient.name, Received(node_name, effect.message)))
                    else:
                        queue.append((node_name, Lost(recipient.name)))


def main() -> None:
    """Form the ring, fail one node, and print the result."""
    specs = [
        NodeSpec(Atom(f"n{number}@127.0.0.1"), (ListenAddr("127.0.0.1", 10_000 + number),), ())
        for number in range(1, 7)
    ]
    nodes = {spec.name: Ring(spec) for spec in specs}
    for name in nodes:
        deliver(nodes, name, Join(specs[0]))
    del nodes[specs[2].name]
    for name in nodes:
        deliver(nodes, name, Lost(specs[2].name))
    for name in sorted(nodes, key=position):
        print(name, "is followed by", ", ".join(nodes[name].neighbors))


if __name__ == "__main__":
    main()
