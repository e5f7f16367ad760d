# SPDX-License-Identifier: Apache-2.0
"""Fixed topologies: a client-server star and a static list of nodes.

With `ClientServer`, a node sends its address to a server that it joins, so that the server can
connect back, and notifies its neighbors when it leaves. Erlang nodes drop both messages.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, Literal

from heliograph.erlang._terms import term_map
from heliograph.partisan import overlay as on
from heliograph.partisan.overlay import (
    CancelTimer,
    Connect,
    Custom,
    Effect,
    Hangup,
    Input,
    Left,
    NeighborDown,
    NeighborUp,
    Overlay,
    Send,
    SetTimer,
)
from heliograph.partisan.wire import Atom, NodeSpec, Term
from heliograph.partisan.wire._messages import Message

_SECOND: Final = 1_000_000_000
_RECONNECT_INTERVAL_NS: Final = 10 * _SECOND
_CLIENT: Final = Atom("client")
_SERVER: Final = Atom("server")
_LEAVE_NOTICE: Final = Custom(Atom("leave"))
_MAX_CLIENTS: Final = 10_000
_MAX_RECONNECT_ATTEMPTS: Final = 30  # for a node that is only known from its introduction


class _FixedTopology(Overlay):
    """Maintains connections to a fixed set of nodes, and periodically reconnects to lost ones."""

    def __init__(self, spec: NodeSpec, interval: int) -> None:
        self.spec = spec
        self.neighbors: dict[Atom, NodeSpec] = {}
        self._targets: dict[Atom, NodeSpec] = {}
        self._interval = interval
        self._has_left = False

    def state(self) -> Term:
        """Return the handshake state: the set of this node and its neighbors."""
        return term_map([(spec.term(), []) for spec in (self.spec, *self.neighbors.values())])

    def handle(self, happened: Input, now: int) -> list[Effect]:
        match happened:
            case on.Join(contact) if contact.name != self.spec.name:
                self._targets[contact.name] = contact
                # Other missing nodes wait for the timer, because they may have left on purpose.
                dials = [] if contact.name in self.neighbors else [Connect((contact,))]
                return [*self._resume(now), *dials]
            case on.Leave(node):
                if node is None or node == self.spec:
                    return self._depart()
                return self._remove(node.name)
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

    def _resume(self, now: int) -> list[Effect]:
        """Restart the reconnect timer if this node has left its previous cluster."""
        if not self._has_left:
            return []
        self._has_left = False
        return [SetTimer("retry", now + self._interval)]

    def _connect_missing(self) -> list[Effect]:
        missing = [spec for name, spec in self._targets.items() if name not in self.neighbors]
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

    def _remove(self, peer: Atom) -> list[Effect]:
        """Drop a node at the application's request."""
        return self._drop(peer)

    def _depart(self) -> list[Effect]:
        self._has_left = True
        effects = [effect for peer in list(self._targets) for effect in self._remove(peer)]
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
        self._targets = {node.name: node for node in nodes if node.name != spec.name}


class ClientServer(_FixedTopology):
    """A star topology: clients connect to servers, and servers to each other and their clients.

    A node's tag specifies its role. Only the acceptor of a connection sends its tag and state, so
    an Erlang server doesn't learn its clients' addresses. A heliograph node introduces itself to a
    server by sending its spec, which the server uses to connect back. It also notifies a neighbor
    that it leaves or removes, which would otherwise reconnect. Erlang nodes drop both messages.

    Args:
        spec: The node's own specification.
        tag: `server` or `client`.
        introduce: Whether to send introductions and leave notices.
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
        # The targets that have introduced themselves, with the attempts since they were connected.
        self._reconnect_attempts: dict[Atom, int] = {}

    def handle(self, happened: Input, now: int) -> list[Effect]:
        match happened:
            case on.Met(peer, tag):
                return self._on_tagged_peer(peer, tag)
            case on.Received(peer, message):
                return self._on_message(peer, message, now)
            case on.Join(contact):
                self._reconnect_attempts.pop(contact.name, None)
                return super().handle(happened, now)
            case on.Fired("retry"):
                self._forget_unreachable()
                return super().handle(happened, now)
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
        # A server can restart so quickly that it never stops being a neighbor, so every outbound
        # handshake with one repeats the introduction. Inbound handshakes have no tag.
        needs_introduction = tag == _SERVER or (bool(effects) and tag != _CLIENT)
        if peer in self._reconnect_attempts:
            self._reconnect_attempts[peer] = 0
        elif needs_introduction and self._introduce:
            # The label `client` marks any introduction, including a server's.
            effects.append(Send((spec,), Custom((_CLIENT, self.spec.term()))))
        return effects

    def _on_message(self, peer: Atom | None, message: Message, now: int) -> list[Effect]:
        custom = Custom.of(message)
        if custom is None or peer is None:
            return []
        match custom.content:
            case "leave" if peer in self._targets:
                return self._drop(peer)
            case ("client", term) if self.tag != _CLIENT:
                return self._on_introduction(peer, term, now)
            case _:
                return []

    def _on_introduction(self, peer: Atom, term: Term, now: int) -> list[Effect]:
        try:
            spec = NodeSpec.parse(term)
        except ValueError:
            return []
        if spec.name != peer or len(self._targets) >= _MAX_CLIENTS:
            return []
        was_joined = peer in self._targets and peer not in self._reconnect_attempts
        if not was_joined:
            self._reconnect_attempts[peer] = 0
        self._targets[peer] = spec
        if peer in self.neighbors:
            self.neighbors[peer] = spec  # its address may have changed
        return [*self._resume(now), Connect((spec,))]

    def _forget_unreachable(self) -> None:
        """Stop dialing introduced nodes that stay down. They introduce themselves on return."""
        for name in self._reconnect_attempts.keys() - self.neighbors.keys():
            self._reconnect_attempts[name] += 1
            if self._reconnect_attempts[name] > _MAX_RECONNECT_ATTEMPTS:
                del self._reconnect_attempts[name]
                del self._targets[name]

    def _remove(self, peer: Atom) -> list[Effect]:
        spec = self.neighbors.get(peer)
        if spec is None or not self._introduce:
            return self._drop(peer)
        return [Send((spec,), _LEAVE_NOTICE), *self._drop(peer)]

    def _drop(self, peer: Atom) -> list[Effect]:
        self._reconnect_attempts.pop(peer, None)
        return super()._drop(peer)
