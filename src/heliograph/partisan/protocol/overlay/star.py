# SPDX-License-Identifier: Apache-2.0
"""Fixed topologies: a client-server star and a static list of nodes."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Literal

from heliograph.erlang.terms import term_map
from heliograph.partisan.protocol.overlay import interface as on
from heliograph.partisan.protocol.overlay.interface import (
    CancelTimer,
    Connect,
    Custom,
    Hangup,
    Left,
    NeighborDown,
    NeighborUp,
    Overlay,
    Send,
    SetTimer,
)
from heliograph.partisan.wire import Atom, NodeSpec

if TYPE_CHECKING:
    from collections.abc import Iterable

    from heliograph.partisan.protocol.overlay.interface import Effect, Input
    from heliograph.partisan.wire import Term
    from heliograph.partisan.wire.messages import Message

_SECOND: Final = 1_000_000_000
_RECONNECT_INTERVAL_NS: Final = 10 * _SECOND
_CLIENT: Final = Atom("client")
_MAX_CLIENTS: Final = 10_000


class _FixedTopology(Overlay):
    """Maintains connections to a fixed set of nodes, and periodically reconnects to lost ones."""

    def __init__(self, spec: NodeSpec, interval: int) -> None:
        self.spec = spec
        self.neighbors: dict[Atom, NodeSpec] = {}
        self._targets: dict[Atom, NodeSpec] = {}
        self._interval = interval

    def state(self) -> Term:
        """Return the handshake state: the set of this node and its neighbors."""
        return term_map([(each.term(), []) for each in (self.spec, *self.neighbors.values())])

    def handle(self, happened: Input, now: int) -> list[Effect]:
        match happened:
            case on.Join(contact) if contact.name != self.spec.name:
                self._targets[contact.name] = contact
                return self._connect_missing()
            case on.Leave(node):
                return (
                    self._depart() if node is None or node == self.spec else self._drop(node.name)
                )
            case on.Met(peer):
                return self._on_connected(peer)
            case on.Lost(peer, reason):
                return self._on_lost(peer, reason)
            case on.Start() | on.Fired("retry"):
                return [SetTimer("retry", now + self._interval), *self._connect_missing()]
            case _:
                return []

    def reconnects_to(self, peer: Atom) -> bool:
        """Return whether the peer is one of the nodes to stay connected to."""
        return peer in self._targets

    def _connect_missing(self) -> list[Effect]:
        missing = [each for name, each in self._targets.items() if name not in self.neighbors]
        return [Connect(tuple(missing))] if missing else []

    def _on_connected(self, peer: Atom) -> list[Effect]:
        spec = self._targets.get(peer)
        if spec is None or peer in self.neighbors:
            return []
        self.neighbors[peer] = spec
        return [NeighborUp(spec)]

    def _on_lost(self, peer: Atom, reason: str) -> list[Effect]:
        spec = self.neighbors.pop(peer, None)
        return [] if spec is None else [NeighborDown(spec, reason)]

    def _drop(self, peer: Atom) -> list[Effect]:
        self._targets.pop(peer, None)
        return [*self._on_lost(peer, "leave"), Hangup(peer, "leave")]

    def _depart(self) -> list[Effect]:
        effects = [effect for peer in list(self._targets) for effect in self._drop(peer)]
        return [*effects, CancelTimer("retry"), Left()]


class Static(_FixedTopology):
    """A static list of nodes, which only changes through explicit joins and leaves.

    Args:
        spec: The node's own specification.
        nodes: The nodes to stay connected to; the node itself may be among them.
        interval: Interval between reconnect attempts, in nanoseconds.
    """

    def __init__(
        self,
        spec: NodeSpec,
        nodes: Iterable[NodeSpec] = (),
        *,
        interval: int = _RECONNECT_INTERVAL_NS,
    ) -> None:
        super().__init__(spec, interval)
        self._targets = {each.name: each for each in nodes if each.name != spec.name}


class ClientServer(_FixedTopology):
    """A star topology: clients connect to servers, and servers to each other and their clients.

    A node's tag specifies its role. Only the acceptor of a connection sends its tag and state, so
    an Erlang server doesn't learn its clients' addresses. Heliograph clients send their spec in a
    separate message, which Erlang servers drop and heliograph servers use to connect back.

    Args:
        spec: The node's own specification.
        tag: `server` or `client`.
        introduce: Whether a client sends its address to servers.
        interval: Interval between reconnect attempts, in nanoseconds.

    Attributes:
        tag: The node's role as an atom.
    """

    def __init__(
        self,
        spec: NodeSpec,
        tag: Literal["client", "server"],
        *,
        introduce: bool = True,
        interval: int = _RECONNECT_INTERVAL_NS,
    ) -> None:
        super().__init__(spec, interval)
        self.tag: Atom = Atom(tag)
        self._introduce = introduce

    def handle(self, happened: Input, now: int) -> list[Effect]:
        match happened:
            case on.Met(peer, tag):
                return self._on_tagged_peer(peer, tag)
            case on.Received(peer, message):
                return self._on_introduction(peer, message)
            case _:
                return super().handle(happened, now)

    def reconnects_to(self, peer: Atom) -> bool:
        """Return True for a client's servers. A server's clients may be gone for good."""
        return self.tag == _CLIENT and super().reconnects_to(peer)

    def _on_tagged_peer(self, peer: Atom, tag: Atom) -> list[Effect]:
        spec = self._targets.get(peer)
        if spec is None:
            return []
        if self.tag == _CLIENT == tag:
            return self._drop(peer)  # clients do not connect to each other
        effects = self._on_connected(peer)
        if effects and self.tag == _CLIENT and self._introduce:
            effects.append(Send((spec,), Custom((_CLIENT, self.spec.term()))))
        return effects

    def _on_introduction(self, peer: Atom | None, message: Message) -> list[Effect]:
        custom = Custom.of(message)
        if custom is None or self.tag == _CLIENT:
            return []
        match custom.content:
            case ("client", term):
                try:
                    spec = NodeSpec.parse(term)
                except ValueError:
                    return []
            case _:
                return []
        if peer is None or spec.name != peer or len(self._targets) >= _MAX_CLIENTS:
            return []
        self._targets[peer] = spec
        return [Connect((spec,))]
