# SPDX-License-Identifier: Apache-2.0
"""The connection pool: dialing, reconnecting, routing and resending after a failure.

On each pass, the node dials one missing connection per channel of a peer. When a connection is
lost, the node reconnects, and resends unacknowledged messages on the channel's other connections.
"""

from __future__ import annotations

from typing import Any, Final
lazy from random import Random

from heliograph.partisan._protocol.acknowledged_messages import OutgoingStream
from heliograph.partisan._protocol.broadcast_trees import Trees
from heliograph.partisan._protocol.config import ProtocolConfig
from heliograph.partisan._protocol.connection import Connection, Phase
from heliograph.partisan._protocol.effects import (
    Dial,
    Effect,
    NewIncarnation,
    SetTimer,
    Transmit,
    Undelivered,
)
from heliograph.partisan._protocol.heliograph_marks import Identity, new_identity
from heliograph.partisan._protocol.inputs import TimerKey
from heliograph.partisan._protocol.monitors_and_calls import Remote
from heliograph.partisan._protocol.peers import UNEXPECTED_REASONS, Peer, Reachability
from heliograph.partisan._protocol.streams_by_peer import Delivery
from heliograph.partisan.wire import Atom, NodeSpec, Term
from heliograph.partisan.wire._messages import UNDEFINED, AckedForward, Clock

_DOWN_REASONS: Final = frozenset({"leave", "evicted", "closed", "failure", "timeout", "shutdown"})
# Close reasons after which the node doesn't reconnect.
_FINAL_REASONS: Final = frozenset({"leave", "evicted", "refused", "shutdown"})


class ConnectionPool:
    """A node's connections to its peers. This is the base class of `BaseCore`.

    Attributes:
        identity: The node's current incarnation.
        peers: Members and pending contacts by name, excluding this node.
        connections: All open or opening connections, by ID.
        routes: Connections that can carry data, by peer and channel, in slot order. The tuples
            are replaced whenever a route changes.
        delivery: State of acknowledged delivery. Drivers call it directly.
        remote: Process monitors. Drivers register live processes there.
        trees: Broadcasts and relays.
        tag: The node's Partisan tag, such as `client` or `server`.
    """

    def __init__(self, spec: NodeSpec, config: ProtocolConfig, random: Random) -> None:
        self.spec = spec
        self.name: Atom = spec.name
        self.config: ProtocolConfig = config
        self.random: Random = random
        self.identity: Identity = new_identity(random.randbytes)
        self.peers: dict[Atom, Peer] = {}
        self.connections: dict[int, Connection] = {}
        self.routes: dict[tuple[Atom, Atom], tuple[int, ...]] = {}
        self.delivery: Delivery[Any] = Delivery(self.identity, self.config.delivery)
        self.remote: Remote = Remote(
            self.name, self.config.reference_format, self.config.max_monitors
        )
        self.trees: Trees = Trees(
            self.name,
            random=random,
            config=self.config,
            route=self.route,
            passes_on=self.passes_on,
            is_ours=self.is_heliograph,
            incarnation=self.identity.incarnation,
        )
        self.tag: Atom = UNDEFINED
        self._next_connection = 1

    # --- for drivers ---

    def new_connection(self) -> int:
        """Allocate a unique connection ID."""
        number = self._next_connection
        self._next_connection += 1
        return number

    def touch(self, connection: int, now: int) -> None:
        """Record activity on a connection whose data the driver handled itself."""
        self.connections[connection].touched = now

    def route(self, peer: Atom, channel: Atom) -> tuple[int, ...]:
        """Return the connections for a channel, falling back to the default channel."""
        return self.routes.get((peer, channel)) or self.routes.get((peer, UNDEFINED), ())

    def unread(self, since: int) -> bool:
        """Return whether any peer has yet to answer the `PingAll` barrier sent at `since`."""
        return any(
            connection.answered < since <= connection.barrier_sent_at
            for connection in self.connections.values()
        )

    def is_connecting_back(self) -> bool:
        """Return whether a peer that has connected to this node is still being dialed."""
        callers = {link.peer for link in self.connections.values() if not link.dialled}
        return any(
            name in callers and peer.dialling and not peer.connected
            for name, peer in self.peers.items()
        )

    def lanes(self, peer: Atom, channel: Atom) -> int:
        """Return the number of lanes across which a channel's partition keys are distributed.

        This is the channel's parallelism. If the peer changes it, the old value applies until all
        messages are acknowledged, because messages with the same key could otherwise be
        reordered.
        """
        recipient = self.peers[peer]
        parallelism = recipient.parallelism(channel) or recipient.parallelism(UNDEFINED)
        return self.delivery.lane_count(peer, channel, parallelism)

    def lane_route(self, peer: Atom, channel: Atom) -> tuple[int, ...]:
        """Return the connections that can carry acknowledged messages.

        If the peer declares the channel but it is not open yet, there is no fallback to the
        default channel, because that could reorder messages.
        """
        recipient = self.peers.get(peer)
        connections = self.routes.get((peer, channel))
        # Messages may be retained for a former peer that is expected to return.
        if connections is None and recipient is not None and not recipient.parallelism(channel):
            connections = self.routes.get((peer, UNDEFINED))
        return connections or ()

    def numbered(self, number: int, payload: tuple[Term, Term]) -> AckedForward:
        """Return the frame of an acknowledged message."""
        clock = Clock(UNDEFINED, ((self.name, number),))
        return AckedForward(self.name, clock, *payload)

    def passes_on(self, name: Atom) -> bool:
        """Return whether a peer relays messages for other nodes. Erlang nodes don't."""
        return self.is_heliograph(name)

    def acknowledges(self, name: Atom) -> bool:  # noqa: ARG002 - used by OverlayCore
        """Return False if the peer is known not to support acknowledgments."""
        return True

    def is_heliograph(self, name: Atom) -> bool:
        """Return whether a peer is known to run heliograph."""
        return self.delivery.incarnation_of(name) is not None

    def is_erlang(self, name: Atom) -> bool:
        """Return whether a peer is connected and has not identified itself as heliograph."""
        peer = self.peers.get(name)
        return peer is not None and peer.connected and not self.is_heliograph(name)

    def is_expected(self, name: Atom) -> bool:
        """Return whether a connection to a new or restarted peer is about to open."""
        peer = self.peers.get(name)
        return peer is not None and peer.is_expected

    def is_opening(self, name: Atom) -> bool:
        """Return whether this node is about to have more connections to a peer."""
        peer = self.peers.get(name)
        return peer is not None and bool(peer.dialling)

    def is_lost_by(self, name: Atom) -> bool:
        """Return whether a connected peer has lost the connections on which it responds."""
        peer = self.peers.get(name)
        if peer is None or not peer.has_closed_incoming:
            return False
        return not self._has_incoming(name, UNDEFINED if self.is_heliograph(name) else None)

    def reference(self) -> Term:
        """Create a unique remote reference."""
        return self.remote.new_reference(self.random)

    # --- connections ---

    def _open(
        self, number: int, peer: Atom | None = None, channel: Atom | None = None
    ) -> Connection:
        connection = Connection(
            number, self.name, self.config, self.reference, peer, channel, self.tag
        )
        self.connections[number] = connection
        return connection

    def _connect_all(self, now: int) -> list[Effect]:
        return [effect for peer in self.peers.values() for effect in self._connect(peer, now)]

    def _connect(self, peer: Peer, now: int) -> list[Effect]:
        """Dial one missing connection per channel of a peer, or schedule the next attempt."""
        missing = peer.missing()
        if not missing:
            return []
        timer = TimerKey("connect", peer.name)
        if now < peer.retry_at:
            return [SetTimer(timer, peer.retry_at)]
        effects: list[Effect] = []
        for channel in missing:
            number = self.new_connection()
            connection = self._open(number, peer.name, channel)
            connection.patience = peer.patience
            connection.began = now
            effects.append(Dial(number, peer.name, channel, peer.dial(number, channel)))
        return [*effects, SetTimer(timer, now + self.config.connection_interval)]

    def _meet_incarnation(self, name: Atom, incarnation: int | None) -> list[Effect]:
        """Record the incarnation in a peer's handshake, and announce it if it is new.

        This is the only place where a peer's incarnation changes. Acknowledged messages are
        renumbered here, and the caller resends them. Services react to the announcement.

        An Erlang node has no incarnation, so it may have restarted whenever it reconnects.
        """
        has_changed = self.delivery.update_incarnation(name, incarnation)
        may_have_restarted = incarnation is None and not self.peers[name].connected
        return [NewIncarnation(name)] if has_changed or may_have_restarted else []

    def _close_stale_connections(self, peer: Peer, run: int | None, now: int) -> list[Effect]:
        """Close the stale connections to a previous incarnation of a heliograph peer."""
        former = self.delivery.incarnation_of(peer.name)
        if former is None or run is None or former == run:
            return []
        stale = [self.connections[number] for slots in peer.slots.values() for number in slots]
        return self.hang_up(stale, "failure", now, resend=False)

    def hang_up(
        self, connections: list[Connection], reason: str, now: int, *, resend: bool = True
    ) -> list[Effect]:
        """Close connections. With `resend`, resend their unacknowledged messages on the rest."""
        effects: list[Effect] = []
        for connection in connections:
            effects += connection.hangup(reason)
            effects += self._remove_connection(connection, reason, now, resend=resend)
        return effects

    def _on_closed(self, number: int, reason: str, now: int) -> list[Effect]:
        connection = self.connections.get(number)
        if connection is None:
            return []
        return [*connection.closed(reason), *self._remove_connection(connection, reason, now)]

    def _remove_if_closed(self, connection: Connection, now: int) -> list[Effect]:
        if connection.phase is not Phase.CLOSED or connection.number not in self.connections:
            return []
        return self._remove_connection(connection, connection.reason, now)

    def _remove_connection(
        self, connection: Connection, reason: str, now: int, *, resend: bool = True
    ) -> list[Effect]:
        """Remove a closed connection from the pool, and reconnect if appropriate."""
        del self.connections[connection.number]
        name = connection.peer
        channel = connection.channel
        if name is None or channel is None:
            return []
        self._set_monitor_deadlines(connection, now)
        if not connection.dialled:
            return self._on_incoming_closed(name)
        peer = self.peers[name]
        down_reason = reason if reason in _DOWN_REASONS else "failure"
        if reason not in _FINAL_REASONS:
            peer.failed(connection.number, now, self.random)
        effects = peer.lost(connection.number, channel, down_reason, now)
        has_connections = self._reroute(name, channel)
        if not peer.connected:
            self.trees.lost(name, _unread_since(connection, down_reason, now))
        if peer.reachability is Reachability.UNREACHABLE:
            if self._is_handshaking(name):  # the peer may still rely on its own monitors
                effects += self.remote.fire_monitors_on(name)
            else:
                effects += self.remote.node_down(name)
            if not peer.dialling:
                peer.backlog.clear()
                peer.responses.clear()
        if reason not in _FINAL_REASONS:
            effects += self._schedule_reconnect(peer, reason, now)
            if has_connections and resend:
                effects += self._resend(name, channel, now)
        return effects

    def _set_monitor_deadlines(self, connection: Connection, now: int) -> None:
        """Handle a connection that has opened or closed, so that a response may have been lost.

        Heliograph nodes respond on one connection of the default channel.
        """
        name = connection.peer
        if name is not None and connection.channel == UNDEFINED and self.is_heliograph(name):
            self.remote.set_deadlines(name, connection.number, now + self.config.handshake_timeout)

    def _on_incoming_closed(self, name: Atom) -> list[Effect]:
        """Fire the monitors on a peer that has lost this node, because it has discarded them."""
        peer = self.peers.get(name)
        if peer is not None and peer.connected:
            peer.has_closed_incoming = True
        has_monitors = len(self.remote) > 0 or self.remote.asking
        if has_monitors and not self._has_incoming(name):
            return self.remote.fire_monitors_on(name)
        return []

    def _is_handshaking(self, name: Atom) -> bool:
        """Return whether a dial that the peer considers open still awaits its last frame."""
        dials = self.peers[name].dialling if name in self.peers else ()
        return any(self.connections[number].phase is Phase.JOINING for number in dials)

    def _has_incoming(self, name: Atom, channel: Atom | None = None) -> bool:
        return any(
            connection.peer == name and not connection.dialled and connection.phase is Phase.READY
            for connection in self.connections.values()
            if channel in {None, connection.channel}
        )

    def _schedule_reconnect(self, peer: Peer, reason: str, now: int) -> list[Effect]:  # noqa: ARG002
        """Schedule a reconnect after a connection has failed."""
        return [SetTimer(TimerKey("connect", peer.name), peer.retry_at)]

    def _reroute(self, name: Atom, channel: Atom) -> int:
        """Rebuild a channel's route and return its number of connections."""
        connections = self.peers[name].slots.get(channel)
        if connections:
            self.routes[name, channel] = tuple(connections)
            return len(connections)
        self.routes.pop((name, channel), None)
        return 0

    # --- acknowledged messages ---

    def count_undelivered(self, name: Atom) -> int:
        """Return how many messages would be dropped if a peer were removed now."""
        return sum(
            len(ledger.undelivered(self.delivery.name_of, is_down=self.peers[name].is_down))
            for ledger in self.delivery.ledgers(name)
        )

    def drop_all_undelivered(self) -> list[Effect]:
        """Clear all ledgers. Call this after `Stop`, once no more messages are accepted."""
        return [
            effect
            for peer in self.peers.values()
            for effect in self._drop_undelivered(peer, "shutdown")
        ]

    def _drop_undelivered(self, peer: Peer, reason: str = "departed") -> list[Effect]:
        """Clear a peer's ledgers, and report the messages that this drops."""
        return [
            Undelivered(peer.name, channel, payloads, reason)
            for channel, payloads in self.delivery.forget(peer.name, is_down=peer.is_down).items()
        ]

    def _resend(self, name: Atom, channel: Atom | None, now: int) -> list[Effect]:
        """Resend unacknowledged messages on one channel, or on all if `channel` is None."""
        return [
            self._transmit(stream, connections, messages)
            for stream in self.delivery.streams_to(name)
            if channel is None or channel in {stream.channel, UNDEFINED}
            if (connections := self.lane_route(name, stream.channel))
            if (messages := stream.resend(now))
        ]

    @staticmethod
    def _transmit(
        stream: OutgoingStream[Any],
        connections: tuple[int, ...],
        messages: list[tuple[int, Any]],
        *,
        whole: bool = True,
    ) -> Transmit:
        connection = connections[stream.lane % len(connections)]
        return Transmit(stream.peer, stream.channel, stream.lane, messages, connection, whole)

    def _retransmit(self, now: int) -> list[Effect]:
        return [
            self._transmit(stream, connections, messages, whole=False)
            for ledger in self.delivery.ledgers()
            if (connections := self.lane_route(ledger.peer, ledger.channel))
            for stream, messages in ledger.due_retransmissions(now)
        ]


def _unread_since(connection: Connection, reason: str, now: int) -> int | None:
    """Return the time since which a lost peer may have missed data, or None if it wasn't lost.

    A connection closed by the peer is detected immediately. A failure is only detected after a
    delay, so the peer is only known to have read what preceded the last answered ping.
    """
    if reason == "closed":
        return now
    return max(connection.began, connection.answered) if reason in UNEXPECTED_REASONS else None
