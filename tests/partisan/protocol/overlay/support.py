# SPDX-License-Identifier: Apache-2.0
"""Utilities for the tests of overlays: effect filters, and a network without latency."""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Callable, Iterable

from heliograph.partisan import overlay as on
from heliograph.partisan._protocol.overlay.hyparview import HyParView
from heliograph.partisan._protocol.overlay.settings import HyParViewConfig
from heliograph.partisan.overlay import Effect, Overlay
from heliograph.partisan.simulator._graphs import components
from heliograph.partisan.wire import Atom, ListenAddr, NodeSpec
from heliograph.partisan.wire._messages import Message, NeighborRequest
from tests.partisan.protocol.support import SECOND_NS


def node_spec(number: int, port: int = 0) -> NodeSpec:
    """Return the spec of the node `n<number>`. The default port is derived from the number."""
    address = ListenAddr("127.0.0.1", port or 10_000 + number)
    return NodeSpec(Atom(f"n{number}@127.0.0.1"), (address,), ())


def node_numbers(names: Iterable[str]) -> set[int]:
    """Return the numbers of the nodes in a view."""
    return {int(name.partition("@")[0][1:]) for name in names}


def receive(overlay: Overlay, sender: int, message: Message, now: int = 0) -> list[Effect]:
    """Deliver a message from the node with the number `sender`, and return the effects."""
    return overlay.handle(on.Received(node_spec(sender).name, message), now)


def sent_messages(effects: Iterable[Effect]) -> list[tuple[str, str]]:
    """Return the recipient and the type name of each message that `effects` send."""
    return [
        (recipient.name, type(effect.message).__name__)
        for effect in effects
        if isinstance(effect, on.Send)
        for recipient in effect.to
    ]


def neighbor_requests(effects: Iterable[Effect]) -> list[tuple[str, str]]:
    """Return the recipient and the priority of each `NeighborRequest` that `effects` send."""
    return [
        (effect.to[0].name, effect.message.priority)
        for effect in effects
        if isinstance(effect, on.Send) and isinstance(effect.message, NeighborRequest)
    ]


def neighbor_changes(effects: Iterable[Effect]) -> list[tuple[str, str]]:
    """Return the name of each added or removed neighbor, with "up" or the reason for removal."""
    return [
        (effect.spec.name, "up" if isinstance(effect, on.NeighborUp) else effect.reason)
        for effect in effects
        if isinstance(effect, on.NeighborUp | on.NeighborDown)
    ]


class OverlayNetwork:
    """Connects overlays, and delivers all messages that an input causes before the next input.

    Attributes:
        nodes: The overlay of each node, including dead ones.
        dead: The nodes that have been killed.
        cut_links: The pairs of nodes that can't reach each other.
        now: The current time in nanoseconds.
        log: Every effect so far, with the node that returned it.
    """

    def __init__(
        self, make_overlay: Callable[[NodeSpec, random.Random], Overlay], seed: int = 1
    ) -> None:
        self.random = random.Random(seed)
        self.nodes: dict[Atom, Overlay] = {}
        self.dead: set[Atom] = set()
        self.cut_links: set[frozenset[Atom]] = set()
        self.now = 0
        self.log: list[tuple[Atom, Effect]] = []
        self._make_overlay = make_overlay
        self._queue: deque[tuple[Atom, on.Input]] = deque()

    def add(self, number: int) -> NodeSpec:
        """Create a node that has not joined yet, and return its spec."""
        spec = node_spec(number)
        self.nodes[spec.name] = self._make_overlay(spec, self.random)
        return spec

    def handle(self, name: Atom, event: on.Input) -> None:
        """Pass an input to a node, and deliver messages until none is left."""
        self._queue.append((name, event))
        while self._queue:
            self._dispatch(*self._queue.popleft())

    def kill(self, name: Atom) -> None:
        """Crash a node, and notify the nodes that have it as a neighbor."""
        self.dead.add(name)
        for other, overlay in self.nodes.items():
            if name in overlay.neighbors and other not in self.dead:
                self.handle(other, on.Lost(name))

    def fire(self, *timers: str) -> None:
        """Fire each timer on every live node."""
        for timer in timers:
            for name in self.nodes:
                if name not in self.dead:
                    self.handle(name, on.Fired(timer))

    def views(self) -> dict[Atom, set[Atom]]:
        """Return the neighbors of each live node."""
        return {
            name: set(overlay.neighbors)
            for name, overlay in self.nodes.items()
            if name not in self.dead
        }

    def _dispatch(self, name: Atom, event: on.Input) -> None:
        for effect in self.nodes[name].handle(event, self.now):
            self.log.append((name, effect))
            match effect:
                case on.Send(recipients, message):
                    for recipient in recipients:
                        if self._can_reach(name, recipient.name):
                            self._queue.append((recipient.name, on.Received(name, message)))
                        else:
                            self._queue.append((name, on.Lost(recipient.name)))
                case on.Check(peers):
                    for peer in peers:
                        if not self._can_reach(name, peer):
                            self._queue.append((name, on.Lost(peer)))
                case on.Peek(spec):
                    is_reachable = self._can_reach(name, spec.name)
                    state = self.nodes[spec.name].state() if is_reachable else None
                    self._queue.append((name, on.Peeked(spec.name, state)))
                case _:
                    pass

    def _can_reach(self, source: Atom, target: Atom) -> bool:
        return (
            target in self.nodes
            and target not in self.dead
            and frozenset({source, target}) not in self.cut_links
        )


def hyparview_network(size: int, seed: int) -> OverlayNetwork:
    """Return a settled network of HyParView nodes that have all joined through node 0."""
    config = HyParViewConfig()
    network = OverlayNetwork(lambda spec, rng: HyParView(spec, random=rng, config=config), seed)
    contact = network.add(0)
    for number in range(1, size):
        network.handle(network.add(number).name, on.Join(contact))
    settle(network)
    return network


def settle(network: OverlayNetwork, rounds: int = 6) -> None:
    """Run rounds of HyParView's shuffles and promotions, ten seconds apart."""
    for _ in range(rounds):
        network.now += 10 * SECOND_NS
        network.fire("shuffle", "promotion")


def is_connected(network: OverlayNetwork) -> bool:
    """Return whether the live nodes form a single component."""
    views = network.views()
    indexes = {name: index for index, name in enumerate(views)}
    graph = [[indexes[peer] for peer in view if peer in indexes] for view in views.values()]
    return len(components(graph)) == 1


def is_symmetric(network: OverlayNetwork) -> bool:
    """Return whether every live node is a neighbor of each of its neighbors."""
    views = network.views()
    return all(name in views.get(peer, ()) for name, view in views.items() for peer in view)
