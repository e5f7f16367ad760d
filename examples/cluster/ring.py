# SPDX-License-Identifier: Apache-2.0
"""A custom overlay: a ring in which each node connects to its two successors.

The hash of a node's name determines its position. A new node introduces itself to one member, and
each node gossips a newly discovered member to its neighbors once. Every node thus learns about all
others. `main` starts six nodes, fails one, and prints the ring before and after.

`main` delivers the messages itself. To run the ring on sockets, create each node with
`Node(name, manager=CustomOverlay(lambda spec, random: Ring(spec)))`.
"""

from __future__ import annotations

from collections import deque
from hashlib import sha256
from typing import TYPE_CHECKING

from heliograph.partisan.protocol.overlay.interface import (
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
    from heliograph.partisan.protocol.overlay.interface import Effect, Input
    from heliograph.partisan.wire import Term

SECOND_NS = 1_000_000_000
TIMER = "tell"
MAX_KNOWN_NODES = 1_000


def place(name: str) -> bytes:
    """Return a node's position on the ring."""
    return sha256(name.encode()).digest()


class Ring(Overlay):
    """One node of the ring. Its neighbors are its nearest successors."""

    def __init__(self, spec: NodeSpec, follow: int = 2) -> None:
        self.spec = spec
        self.neighbors: dict[Atom, NodeSpec] = {}
        self._known: dict[Atom, NodeSpec] = {}
        self._failed: set[Atom] = set()  # gossip about these failed nodes is ignored
        self._follow = follow

    def state(self) -> Term:
        """Return what a connecting node receives."""
        return Atom("ring"), [each.term() for each in (self.spec, *self._known.values())]

    def handle(self, happened: Input, now: int) -> list[Effect]:
        match happened:
            case Start():
                return [SetTimer(TIMER, now + 10 * SECOND_NS)]
            case Join(contact):
                return [Send((contact,), self._told(self.spec)), *self._learn([contact])]
            case Received(peer, message):
                self._failed.discard(peer or self.spec.name)
                return self._received(Custom.of(message))
            case Lost(peer, reason):
                self._known.pop(peer, None)
                self._failed.add(peer)
                return self._choose(reason)
            case Fired():  # periodic gossip repairs missed updates
                told = self._told(self.spec, *self._known.values())
                again = SetTimer(TIMER, now + 10 * SECOND_NS)
                return [again, Send(tuple(self.neighbors.values()), told)]
            case _:
                return []

    def _told(self, *specs: NodeSpec) -> Custom:
        return Custom((Atom("known"), [each.term() for each in specs]))

    def _received(self, message: Custom | None) -> list[Effect]:
        match message:
            case Custom(("known", list(terms))) if len(terms) <= MAX_KNOWN_NODES:
                try:
                    return self._learn([NodeSpec.parse(term) for term in terms])
                except ValueError:
                    return []  # messages come from the network, so ignore malformed ones
            case _:
                return []

    def _learn(self, specs: list[NodeSpec]) -> list[Effect]:
        known = {self.spec.name, *self._known, *self._failed}
        new = [each for each in specs if each.name not in known]
        if not new:
            return []
        others = tuple(self._known.values())
        self._known |= {each.name: each for each in new}
        effects: list[Effect] = [Send(tuple(new), self._told(self.spec, *others))]
        if others:
            effects.append(Send(others, self._told(*new)))
        return [*effects, *self._choose("evicted")]

    def _choose(self, reason: str) -> list[Effect]:
        """Select the successors as neighbors, and report the changes."""
        mine = place(self.spec.name)
        order = sorted(self._known, key=lambda name: (place(name) < mine, place(name)))
        chosen = {name: self._known[name] for name in order[: self._follow]}
        before, self.neighbors = self.neighbors, chosen
        gone = [NeighborDown(each, reason) for name, each in before.items() if name not in chosen]
        come = [NeighborUp(each) for name, each in chosen.items() if name not in before]
        return [*gone, *come]


def deliver(nodes: dict[Atom, Ring], name: Atom, happened: Input) -> None:
    """Deliver an input to a node, and its resulting messages to the other nodes."""
    queue: deque[tuple[Atom, Input]] = deque([(name, happened)])
    while queue:
        at, what = queue.popleft()
        for effect in nodes[at].handle(what, 0):
            if isinstance(effect, Send):
                for to in effect.to:
                    reached = to.name in nodes
                    queue.append(
                        (to.name, Received(at, effect.message)) if reached else (at, Lost(to.name))
                    )


def main() -> None:
    """Form the ring, fail one node, and print the result."""
    specs = [
        NodeSpec(Atom(f"n{n}@127.0.0.1"), (ListenAddr("127.0.0.1", 10_000 + n),), ())
        for n in range(1, 7)
    ]
    nodes = {spec.name: Ring(spec) for spec in specs}
    for name in nodes:
        deliver(nodes, name, Join(specs[0]))
    del nodes[specs[2].name]
    for name in nodes:
        deliver(nodes, name, Lost(specs[2].name))
    for name in sorted(nodes, key=place):
        print(name, "is followed by", ", ".join(nodes[name].neighbors))


if __name__ == "__main__":
    main()
