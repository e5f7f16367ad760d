# SPDX-License-Identifier: Apache-2.0
"""The core of a node with a partial view; the counterpart of `NodeCore` for overlays.

It has the same inputs and effects as `NodeCore`. An `Overlay` selects the neighbors without
knowing about connections. This module opens the connections that the overlay needs, and reports
their state changes to it.

| effect         | result                                                                 |
| -------------- | ---------------------------------------------------------------------- |
| `Send`         | the message is written, after dialing the node if necessary            |
| `Connect`      | the node is dialed; the overlay gets `Met` or `Lost`                   |
| `NeighborUp`   | all channels are connected, and reconnected when they fail             |
| `NeighborDown` | they are closed                                                        |
| `Hangup`       | the same, once everything is written                                   |
| `Peek`         | a separate connection fetches the node's state                         |
| `Check`        | all connections to neighbors are pinged, and closed if no answer comes |

A peer's state follows from its `Partner` record in `peers`:

| state     | record                                | purpose                                      |
| --------- | ------------------------------------- | -------------------------------------------- |
| absent    | none                                  |                                              |
| temporary | not `neighbor`; connected or dialing  | one connection for the overlay's messages    |
| neighbor  | `neighbor`                            | all channels stay connected                  |
| closing   | `pending_close_reason`; dialing       | the outbox is written before disconnecting   |
| retained  | not `neighbor`; no connection or dial | messages are kept in case the peer returns   |

| from                | event                                                  | to        |
| ------------------- | ------------------------------------------------------ | --------- |
| absent, retained    | `Send` or `Connect`                                    | temporary |
| any                 | `NeighborUp`                                           | neighbor  |
| neighbor, temporary | `NeighborDown` or `Hangup` while the outbox has        | closing   |
|                     | messages and a dial is pending                         |           |
| neighbor            | any other `NeighborDown`                               | released  |
| temporary           | any other `Hangup`, idle timeout, or no address works  | released  |
| closing             | the dial completes, or no address works                | released  |
| closing             | `Send`                                                 | temporary |
| retained            | the `forget` timer, if the overlay keeps dialing it    | temporary |
| retained            | any other `forget` timer, or its removal               | absent    |

A *released* peer is retained if it has unacknowledged or unread messages, or if the overlay keeps
dialing it. Otherwise, or if it is disconnected because of a leave, it becomes absent.

| timer     | set when                          | action                                           |
| --------- | --------------------------------- | ------------------------------------------------ |
| `join`    | a join is attempted               | repeat the join, unless it has completed         |
| `connect` | connections are missing           | dial a neighbor, or a peer with queued messages  |
| `lost`    | a neighbor disconnects            | report `Lost`, unless it is connected or dialed  |
| `linger`  | a temporary connection opens      | close the connection if it is idle               |
| `forget`  | a peer's messages are retained    | drop them, unless it is connected or dialed      |
| `evicted` | the overlay evicts a peer         | close its inbound, non-default channels          |
| `parted`  | this node leaves                  | close all inbound connections, unless it rejoins |

Invariants:

*   Only the overlay decides who is a neighbor. A failed connection is just reported to it.
*   A record is only removed when it has no outbound connection and no pending dial.
*   A timer may outlive the state that set it, so each handler checks the state again. In
    particular, `linger`, `forget` and `evicted` do nothing to a neighbor.
*   Each side first closes only the connections that it dialed, because a peer's last message
    arrives on the peer's outbound connection and would be lost if this side closed it. For the
    same reason, `lost`, `evicted` and `parted` give the peer a grace period.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import ClassVar, Final, NamedTuple
lazy from random import Random

from heliograph.partisan import overlay as on
from heliograph.partisan._protocol import effects as out
from heliograph.partisan._protocol.base_core import MEMBERSHIP, RETRANSMIT, BaseCore
from heliograph.partisan._protocol.broadcast_trees import TREE
from heliograph.partisan._protocol.config import ProtocolConfig
from heliograph.partisan._protocol.connection import Connection
from heliograph.partisan._protocol.counter_changes import Tally
from heliograph.partisan._protocol.effects import Effect
from heliograph.partisan._protocol.heliograph_marks import mark_tag, new_epoch, read_tag
from heliograph.partisan._protocol.inputs import TimerKey
from heliograph.partisan._protocol.node_states import announced, manager_of, other_channels, run_of
from heliograph.partisan._protocol.overlay.scamp import crashes_erlang_v1
from heliograph.partisan._protocol.peers import ADDRESSES, Partner, Peer
from heliograph.partisan.errors import UnknownNodeError
from heliograph.partisan.overlay import Overlay
from heliograph.partisan.wire import Atom, Message, NodeSpec, Term
from heliograph.partisan.wire._messages import (
    UNDEFINED,
    Ack,
    AckedForward,
    BlockCall,
    BootstrapRemoveSubscription,
    Demonitor,
    Down,
    ErpcCall,
    ErpcCast,
    Forward,
    ForwardSubscription,
    Gossip,
    KeepSubscription,
    Monitor,
    MonitorEnded,
    RawRelay,
    Relay,
    RemoveSubscription,
    ReplaceSubscription,
    RpcCall,
    ScampPing,
)
lazy from heliograph.partisan._protocol import inputs

_NS_PER_MS: Final = 1_000_000
_PEER_TIMERS: Final = frozenset({"join", "lost", "linger", "forget", "evicted"})
_LEAVE_TIMER: Final = TimerKey("parted")
_LEAVE_GRACE_NS: Final = 1_000 * _NS_PER_MS  # for peers to disconnect after a leave
_MAX_TRACKED_NODES: Final = 10_000  # limits the `PeerJoined` history and the latency table
# Messages sent on the membership channel. HyParView's messages use the default channel.
_MEMBERSHIP_MESSAGES: Final = (
    on.Custom,
    ForwardSubscription,
    ScampPing,
    RemoveSubscription,
    BootstrapRemoveSubscription,
    KeepSubscription,
    ReplaceSubscription,
)
# Every manager handles these in the same way.
_COMMON_MESSAGES: Final = (
    Forward,
    AckedForward,
    Ack,
    RpcCall,
    ErpcCall,
    BlockCall,
    ErpcCast,
    Monitor,
    Demonitor,
    Down,
    MonitorEnded,
    Relay,
    RawRelay,
    *TREE,
)
_MANAGERS_WITHOUT_ACKS: Final = frozenset({"hyparview", "list"})  # in Erlang Partisan
_LOST_REASONS: Final = frozenset({"failure", "timeout", "closed", "refused", "shutdown"})
# The overlay's counters, and the outcome that an increase in each is reported as.
_PROMOTION_COUNTERS: Final[dict[str, out.Answer]] = {
    "promotions": "requested",
    "accepted": "accepted",
    "rejected": "rejected",
}
_OPTIMIZATION_COUNTERS: Final[dict[str, out.Answer]] = {
    "optimizations": "requested",
    "optimized": "accepted",
    "unoptimized": "rejected",
}


class Footing(NamedTuple):
    """The arguments passed to an overlay factory."""

    spec: NodeSpec
    """The node's own specification."""
    random: Random
    actor: bytes
    """Identifies this incarnation to heliograph nodes, for overlays whose state has an actor."""
    epoch: int
    """Identifies this incarnation to heliograph nodes, for overlays whose state has an epoch. It is
    greater than that of any previous incarnation."""
    system_offset: int
    """Unix time in nanoseconds at which `now` is 0."""
    distance: Callable[[NodeSpec], float | None]
    """Returns the latest round-trip time to a node in nanoseconds, or None if it is unknown."""


@dataclass(slots=True)
class _PendingJoin:
    """A join that is retried until it completes or is abandoned."""

    contact: NodeSpec
    has_responded: bool = False
    """Whether a handshake with the contact has completed, and the overlay has not rejected it."""


class OverlayCore(BaseCore):
    """The protocol state of a node whose neighbors are selected by an overlay.

    Args:
        spec: The node's own spec.
        make: The overlay factory.
        config: Timing and limits.
        random: Used for references, backoff jitter and the overlay.
        system_offset: Unix time in nanoseconds at which `now` is 0.

    Attributes:
        overlay: The overlay.
        latencies: Latest round-trip time to each peer in nanoseconds, from a ping or handshake.
    """

    whole: ClassVar[bool] = False
    peers: dict[Atom, Partner]  # type: ignore[assignment] # only holds this subclass

    def __init__(
        self,
        spec: NodeSpec,
        make: Callable[[Footing], Overlay],
        *,
        config: ProtocolConfig | None = None,
        random: Random,
        system_offset: int = 0,
        now: int = 0,
    ) -> None:
        super().__init__(spec, config, random, system_offset)
        self.latencies: dict[Atom, int] = {}
        epoch = new_epoch(self.identity, (system_offset + now) // _NS_PER_MS)
        self.overlay: Overlay = make(
            Footing(spec, random, self.identity.actor, epoch, system_offset, self._latency_to)
        )
        self.tag: Atom = getattr(self.overlay, "tag", UNDEFINED)
        if run_of(self.state()) is None:
            self.tag = mark_tag(self.tag, self.identity.actor)
        self._manager = manager_of(self.overlay.state())
        self.trees.raw = self._manager == "hyparview"
        self._joins: dict[Atom, _PendingJoin] = {}
        self._closing_locally = False
        self._peek_connections: set[int] = set()
        statistics = getattr(self.overlay, "statistics", None)
        self._overlay_tally = Tally(
            statistics, ("shuffles", *_PROMOTION_COUNTERS, *_OPTIMIZATION_COUNTERS)
        )

    # --- for drivers ---

    def state(self) -> Term:
        """Return the membership state that this node sends in handshakes."""
        return announced(self.overlay.state(), self.identity.actor)

    def specs(self) -> list[NodeSpec]:
        """Return this node and its neighbors."""
        return [self.spec, *self.overlay.neighbors.values()]

    def permanent_peers(self) -> list[Atom]:
        """Return the current and former neighbors that the overlay redials instead of replacing."""
        return [name for name in self._joined if self.overlay.reconnects_to(name)]

    def is_member(self, name: Atom) -> bool:
        """Return whether a node is this one or a neighbor."""
        return name in self.overlay.neighbors or name == self.name

    def passes_on(self, name: Atom) -> bool:
        """Return whether a peer forwards messages; with SCAMP, only heliograph nodes do."""
        return not self._manager.startswith("scamp") or super().passes_on(name)

    @property
    def reaches_all(self) -> bool:
        """Whether the node may open a temporary connection to any other node."""
        return self.overlay.reaches_all

    def acknowledges(self, name: Atom) -> bool:
        """Return False if the peer is known not to support acknowledgments.

        Erlang Partisan's HyParView, client-server and static managers crash on a message that
        requests an acknowledgment.
        """
        if self._manager not in _MANAGERS_WITHOUT_ACKS or self.is_heliograph(name):
            return True
        partner = self.peers.get(name)
        return partner is None or not partner.connected

    def lane_route(self, peer: Atom, channel: Atom) -> tuple[int, ...]:
        """Return the connections for acknowledged messages; none if those would crash the peer."""
        return super().lane_route(peer, channel) if self.acknowledges(peer) else ()

    def is_opening(self, name: Atom) -> bool:
        """Also return True for a contact, whose channels are dialed once it is a neighbor."""
        return super().is_opening(name) or (name in self._joins and not self.is_member(name))

    def joined(self, name: Atom) -> bool:
        """Return whether the contact has responded and a neighbor is connected."""
        join = self._joins.get(name)
        if join is not None and not join.has_responded:
            return False
        return any(peer.neighbor and peer.connected for peer in self.peers.values())

    # --- inputs ---

    def _start(self, now: int) -> list[Effect]:
        retransmit_at = now + self.config.delivery.retransmit_interval
        return [
            out.SetTimer(RETRANSMIT, retransmit_at),
            *([] if self.detecting is None else self.detecting.start(now)),
            *self._notify_overlay(on.Start(), now),
        ]

    def _stop(self, now: int) -> list[Effect]:
        neighbors = [partner.spec for partner in self.peers.values() if partner.neighbor]
        with self._intentional_close():
            close_effects = self.hang_up(list(self.connections.values()), "shutdown", now)
        detector_effects = [] if self.detecting is None else self.detecting.stop()
        downs = [out.NeighborDown(spec, "shutdown") for spec in neighbors]
        return [out.CancelTimer(RETRANSMIT), *detector_effects, *close_effects, *downs]

    def _join(self, join: inputs.Join, now: int) -> list[Effect]:
        partner = self.peers.get(join.name)
        if join.name == self.name:
            return []
        if partner is not None and partner.neighbor and partner.connected:
            if not self._is_reconnecting_to(join.name):
                return []
            # The peer may have moved before its former connections have timed out.
            addresses = tuple(dict.fromkeys([*join.listen_addrs, *partner.addresses]))
            moved = NodeSpec(join.name, addresses, partner.spec.channels)
            self._joins.pop(join.name, None)  # its retry would restore the former addresses
            return self._notify_overlay(on.Join(moved), now)
        contact = NodeSpec(join.name, join.listen_addrs, self.spec.channels)
        self._joins[join.name] = _PendingJoin(contact)
        return self._attempt_join(contact, now)

    def _attempt_join(self, contact: NodeSpec, now: int) -> list[Effect]:
        retry_timer = out.SetTimer(
            TimerKey("join", contact.name), now + self.config.connection_interval
        )
        return [retry_timer, *self._notify_overlay(on.Join(contact), now)]

    def _abandon_join(self, name: Atom, now: int) -> list[Effect]:
        if name not in self._joins or self.is_member(name):
            return []
        del self._joins[name]
        partner = self.peers.get(name)
        if partner is None or self._is_reconnecting_to(name):
            return []
        return self._disconnect_peer(partner, "leave", now)

    def _leave(self, name: Atom, now: int) -> list[Effect]:
        if name == self.name:
            self._joins.clear()
            return self._notify_overlay(on.Leave(), now)
        pending_join = self._joins.pop(name, None)
        spec = self.overlay.neighbors.get(name)
        if spec is not None:
            return self._notify_overlay(on.Leave(spec), now)
        if self._is_reconnecting_to(name):
            spec = self._joined.pop(name)
            return [*self._notify_overlay(on.Leave(spec), now), out.PeerLeft(spec)]
        partner = self.peers.get(name)
        is_retained = partner is not None and partner.retain_until
        if pending_join is None and not is_retained:
            raise UnknownNodeError(
                f"{name} is not a neighbor of this node; remove it at one of its neighbors"
            )
        return [] if partner is None else self._disconnect_peer(partner, "leave", now)

    def _is_reconnecting_to(self, name: Atom) -> bool:
        """Return whether a node is a former neighbor that the overlay keeps dialing."""
        return name in self._joined and self.overlay.reconnects_to(name)

    def _on_timer(self, key: TimerKey, now: int) -> list[Effect]:
        if key == _LEAVE_TIMER:
            return self._on_leave_timeout(now)
        if key.kind == "overlay":
            return self._notify_overlay(on.Fired(str(key.of)), now)
        if key.kind == "connect":
            partner = self.peers.get(Atom(str(key.of)))
            if partner is None or not (partner.neighbor or partner.outbox):
                return []
        if key.kind not in _PEER_TIMERS:
            return super()._on_timer(key, now)
        return self._on_peer_timer(Atom(str(key.of)), key.kind, now)

    def _on_peer_timer(self, name: Atom, kind: str, now: int) -> list[Effect]:
        """Handle one of `_PEER_TIMERS`; see the table of timers in the module's docstring."""
        partner = self.peers.get(name)
        if kind == "join":
            join = self._joins.get(name)
            if join is None or self.joined(name):
                self._joins.pop(name, None)
                return []
            if partner is not None and partner.dialling:
                return [out.SetTimer(TimerKey("join", name), now + self.config.connection_interval)]
            return self._attempt_join(join.contact, now)
        if kind == "lost":
            if partner is None or partner.connected or partner.dialling:
                return []
            return self._report_lost(partner, "closed", now)
        if partner is not None and partner.neighbor:
            return []  # it has become a neighbor since the timer was set
        if kind == "evicted":
            inbound = [
                connection
                for connection in self.connections.values()
                if connection.peer == name
                and not connection.dialled
                and connection.channel != UNDEFINED
            ]
            return self.hang_up(inbound, "evicted", now)
        if partner is None:
            return []
        if kind == "forget":
            return self._on_retention_expired(partner, now)
        return self._close_if_idle(partner, now)

    def _on_retention_expired(self, partner: Partner, now: int) -> list[Effect]:
        """Drop a retained peer and its messages."""
        if not partner.retain_until:
            return []  # the timer is from an earlier outage
        effects = self._remove_peer(partner)
        if effects and self._is_reconnecting_to(partner.name):
            # This creates a new record, without which the application couldn't send to the peer.
            effects += self.reach_out(partner.spec, now)
        return effects

    def _close_if_idle(self, partner: Partner, now: int) -> list[Effect]:
        """Close the connection to a non-neighbor if it has been idle for long enough."""
        deadline = partner.last_used_at + self.config.linger
        if now < deadline:
            return [out.SetTimer(TimerKey("linger", partner.name), deadline)]
        was_down = partner.is_down
        effects = self._disconnect_peer(partner, "closed", now)
        partner.is_down = was_down  # this close is not a failure
        return effects

    # --- connections and incoming messages ---

    def _on_received(self, number: int, messages: tuple[Message, ...], now: int) -> list[Effect]:
        connection = self.connections.get(number)
        effects = super()._on_received(number, messages, now)
        if connection is not None and connection.peer is not None:
            for effect in effects:
                if isinstance(effect, out.Heartbeat):
                    self._record_latency(connection.peer, effect.latency)
        return effects

    def _record_latency(self, name: Atom, latency: int) -> None:
        self.latencies.pop(name, None)
        self.latencies[name] = latency
        if len(self.latencies) > _MAX_TRACKED_NODES:
            del self.latencies[next(iter(self.latencies))]

    def _ready_messages(self, connection: Connection, messages: list[Message]) -> list[Message]:
        """Buffer messages until the peer's hello, because the overlay needs the sender's name."""
        if connection.peer is None:
            connection.early += messages[: self.config.handshake_backlog - len(connection.early)]
            return []
        early_messages = connection.early
        connection.early = []
        return [*early_messages, *messages]

    def _on_message(self, connection: Connection, message: Message, now: int) -> list[Effect]:
        if isinstance(message, _COMMON_MESSAGES):
            return super()._on_message(connection, message, now)
        if isinstance(message, Gossip):
            self.statistics.ignored += 1  # full-mesh gossip doesn't apply to overlays
            return []
        return self._apply_effects(self.overlay.received(connection.peer, message, now), now)

    def _on_established(self, connection: Connection, now: int) -> list[Effect]:
        """Handle a completed handshake. Only outbound connections are added to a peer's record."""
        name = connection.peer
        channel = connection.channel
        assert name is not None
        assert channel is not None
        connected = out.Connected(connection.number, name, channel, connection.dialled)
        partner = self.peers.get(name)
        if not connection.dialled:
            effects: list[Effect] = [connected]
            if partner is not None and not partner.connected and self._is_reconnecting_to(name):
                # The peer is back, so skip the backoff, during which responses would be dropped.
                effects += self._dial_peer(partner, now)
            # If an outbound dial is pending, `Met` is sent when it completes and the tag is known.
            dialling = partner is not None and partner.dialling
            if self.detecting is not None and partner is not None:
                effects += self.detecting.connected(name, now)
            return effects if dialling else [*effects, *self._notify_overlay(on.Met(name), now)]
        if connection.number in self._peek_connections:
            return [connected, *self.hang_up([connection], "closed", now)]
        assert partner is not None

        # Check the peer's manager and incarnation, and register the connection.
        peer_manager = manager_of(connection.state)
        if peer_manager != self._manager:
            mismatch = out.Mismatched(name, "manager", self._manager, peer_manager)
            return [mismatch, *connection.hangup("protocol_error")]
        peer_tag, incarnation = read_tag(connection.peer_tag)
        if incarnation is None:
            incarnation = run_of(connection.state)
        effects = self._close_stale_connections(partner, incarnation, now)
        announcement = self._meet_incarnation(name, incarnation)
        was_connected = partner.connected
        if not was_connected:
            # The handshake takes two round trips: one for the hello and one for the state.
            self._record_latency(name, (now - connection.began) // 2)
        effects += [*announcement, connected, *partner.opened(connection.number, channel)]
        if not self.acknowledges(name):
            effects += self._drop_undelivered(partner)  # it would crash on them
        is_first_of_channel = self._reroute(name, channel) == 1
        partner.failed_address_count = 0
        partner.spec = self.overlay.neighbors.get(name, partner.spec)  # it may have moved
        if self.detecting is not None:
            effects += self.detecting.met(name, now)
        if name in self._joins:
            self._joins[name].has_responded = True

        # Write what was queued, and then continue according to the peer's state.
        effects += self._flush_outbox(partner, now)
        effects += self._flush_backlog(partner)
        if partner.pending_close_reason:
            return [*effects, *self._disconnect_peer(partner, partner.pending_close_reason, now)]
        if not was_connected:
            effects += self._notify_overlay(on.Met(name, peer_tag), now)
        if name not in self.peers:  # the overlay rejected the peer
            if name in self._joins:
                self._joins[name].has_responded = False
            return effects
        if partner.neighbor:
            if not was_connected:
                effects += self.trees.reached(name, now, self.delivery.incarnation_of(name))
            effects += self._connect(partner, now)
        else:
            effects.append(out.SetTimer(TimerKey("linger", name), now + self.config.linger))
        # A retained peer may only become a neighbor after its connection has opened.
        if announcement:
            effects += self._resend(name, None, now)
        elif is_first_of_channel:
            effects += self._resend(name, channel, now)
        return effects

    def _schedule_reconnect(self, peer: Peer, reason: str, now: int) -> list[Effect]:
        """After a connection or dial has ended, retry, wait for a reason, or report the loss."""
        if self._closing_locally or peer.dialling:
            return []
        assert isinstance(peer, Partner)
        if peer.connected:
            retry_timer = out.SetTimer(TimerKey("connect", peer.name), peer.retry_at)
            return [retry_timer] if peer.neighbor else []
        if reason == "closed" and peer.neighbor:
            deadline = now + self.config.disconnect_grace
            return [out.SetTimer(TimerKey("lost", peer.name), deadline)]
        peer.failed_address_count += 1
        if peer.failed_address_count < len(peer.addresses):
            peer.retry_at = now
            return self._connect(peer, now)
        return self._report_lost(peer, reason, now)

    def _report_lost(self, partner: Partner, reason: str, now: int) -> list[Effect]:
        """Report an unreachable peer to the overlay, and release it unless that still needs it."""
        partner.outbox.clear()
        effects = self._notify_overlay(
            on.Lost(partner.name, reason if reason in _LOST_REASONS else "failure"), now
        )
        if self.peers.get(partner.name) is not partner or partner.neighbor:
            return effects
        if partner.connected or partner.dialling:
            return effects  # the overlay is already reconnecting
        if partner.pending_close_reason == "leave":
            return [*effects, *self._remove_peer(partner)]
        return [*effects, *self._retain_or_remove(partner, now)]

    # --- overlay effects ---

    def _notify_overlay(self, event: on.Input, now: int) -> list[Effect]:
        """Pass an input to the overlay, and carry out its effects."""
        return self._apply_effects(self.overlay.handle(event, now), now)

    def _apply_effects(self, overlay_effects: list[on.Effect], now: int) -> list[Effect]:
        effects: list[Effect] = []
        for overlay_effect in overlay_effects:
            effects += self._apply_effect(overlay_effect, now)
        if any(type(effect) is on.Left for effect in overlay_effects):
            effects = [
                out.PeerLeft(effect.spec, remains=True) if type(effect) is out.PeerLeft else effect
                for effect in effects
            ]
        for name, count in self._overlay_tally.changes():
            if name == "shuffles":
                effects.append(out.Shuffled())
            elif name in _OPTIMIZATION_COUNTERS:
                effects.append(out.Optimized(_OPTIMIZATION_COUNTERS[name], count))
            else:
                effects.append(out.Promoted(_PROMOTION_COUNTERS[name], count))
        return effects

    def _apply_effect(self, overlay_effect: on.Effect, now: int) -> list[Effect]:
        match overlay_effect:
            case on.Send(to, message):
                return [
                    effect
                    for spec in to
                    for effect in self._send_overlay_message(spec, message, now)
                ]
            case on.NeighborUp(spec):
                return self._neighbor_up(spec, now)
            case on.NeighborDown(spec, reason):
                return self._neighbor_down(spec, reason, now)
            case on.Hangup(name, reason):
                return self._disconnect_after_flush(name, reason, now)
            case on.SetTimer(timer, at):
                return [out.SetTimer(TimerKey("overlay", timer), at)]
            case on.CancelTimer(timer):
                return [out.CancelTimer(TimerKey("overlay", timer))]
            case on.Peek(spec):
                return self._peek(spec, now)
            case on.Connect(to, keep):
                return [effect for spec in to for effect in self.reach_out(spec, now, keep)]
            case on.Check(peers):
                timestamp = self._timestamp(now)
                return [
                    effect
                    for name in peers
                    if (partner := self.peers.get(name)) is not None
                    for numbers in partner.slots.values()
                    for number in numbers
                    for effect in self.connections[number].check(now, timestamp)
                ]
            case on.Dropped(peer, message, why):
                return [out.Dropped("membership", why, 1, peer, message)]
            case _:
                return self._on_left(removed=overlay_effect.removed, now=now)

    def _disconnect_after_flush(self, name: Atom, reason: str, now: int) -> list[Effect]:
        """Carry out `Hangup`, deferring it while queued messages wait for a dial."""
        effects: list[Effect] = []
        if reason == "evicted":
            # A peer that misses the disconnect message finds out when its connections close.
            deadline = now + self.config.linger
            effects.append(out.SetTimer(TimerKey("evicted", name), deadline))
        partner = self.peers.get(name)
        if partner is None:
            return effects
        if partner.outbox and partner.dialling:
            partner.pending_close_reason = reason
            return effects
        return [*effects, *self._disconnect_peer(partner, reason, now)]

    def _get_or_add_peer(self, spec: NodeSpec, *, neighbor: bool = False) -> Partner | None:
        """Get or create a peer record. Return None for a non-neighbor if the limit is reached."""
        partner = self.peers.get(spec.name)
        if partner is None:
            limit = self.config.max_non_neighbors + len(self.overlay.neighbors)
            if not neighbor and len(self.peers) >= limit:
                return None
            partner = self.peers[spec.name] = Partner(spec, self.config)
        elif not partner.connected and spec.listen_addrs:
            partner.addresses = spec.listen_addrs[:ADDRESSES]
        return partner

    def _send_overlay_message(self, spec: NodeSpec, message: Message, now: int) -> list[Effect]:
        """Write a message of the overlay, or queue it in the outbox and dial the peer."""
        partner = self._get_or_add_peer(spec)
        if partner is None or spec.name == self.name:
            return [out.Dropped("membership", "crowded", 1, spec.name)]
        partner.last_used_at = now
        channel = MEMBERSHIP if isinstance(message, _MEMBERSHIP_MESSAGES) else UNDEFINED
        connections = self.route(spec.name, channel)
        if connections:
            is_erlang_v1 = self._manager == "scamp_v1" and not self.is_heliograph(spec.name)
            if is_erlang_v1 and crashes_erlang_v1(message, spec.name):
                return []
            return [out.Write(connections[0], message)]
        partner.outbox.append(message)
        partner.pending_close_reason = ""
        return self._dial_peer(partner, now)

    def reach_out(self, spec: NodeSpec, now: int, keep: int = 0) -> list[Effect]:
        """Connect to any node. The connection to a non-neighbor closes when it becomes idle."""
        partner = self._get_or_add_peer(spec)
        if partner is None:
            return []
        partner.last_used_at = now + keep
        if partner.connected:
            return self._notify_overlay(on.Met(spec.name), now)
        return self._dial_peer(partner, now)

    def _peek(self, spec: NodeSpec, now: int) -> list[Effect]:
        """Open a connection that only fetches a node's state, and belongs to no peer record."""
        if not spec.listen_addrs or spec.name == self.name:
            return self._notify_overlay(on.Peeked(spec.name), now)
        number = self.new_connection()
        self._open(number, spec.name, UNDEFINED)
        self._peek_connections.add(number)
        return [out.Dial(number, spec.name, UNDEFINED, spec.listen_addrs[0])]

    def _remove_connection(
        self, connection: Connection, reason: str, now: int, *, resend: bool = True
    ) -> list[Effect]:
        number = connection.number
        name = connection.peer
        if number not in self._peek_connections:
            return super()._remove_connection(connection, reason, now, resend=resend)
        assert name is not None
        self._peek_connections.discard(number)
        del self.connections[number]
        if self._closing_locally:
            return []
        return self._notify_overlay(on.Peeked(name, connection.state), now)

    def _dial_peer(self, partner: Partner, now: int) -> list[Effect]:
        """Dial a peer without backoff, unless a dial to a current address is pending."""
        stale_dials = [
            self.connections[number]
            for number, (_, address) in partner.dialling.items()
            if address not in partner.addresses
        ]
        with self._intentional_close():  # cancel dials to the peer's old addresses
            effects = self.hang_up(stale_dials, "failure", now)
        partner.expect()
        if partner.dialling:
            return effects
        if not partner.addresses:
            return [*effects, *self._report_lost(partner, "failure", now)]
        partner.retry_at = min(partner.retry_at, now)  # the overlay decides when to try again
        return [*effects, *self._connect(partner, now)]

    def _flush_outbox(self, partner: Partner, now: int) -> list[Effect]:
        queued = [*partner.outbox]
        partner.outbox.clear()
        return [
            effect
            for message in queued
            for effect in self._send_overlay_message(partner.spec, message, now)
        ]

    # --- state transitions ---

    def _neighbor_up(self, spec: NodeSpec, now: int) -> list[Effect]:
        partner = self._get_or_add_peer(spec, neighbor=True)
        assert partner is not None
        name = spec.name
        partner.spec = spec
        partner.neighbor = True
        partner.pending_close_reason = ""
        partner.retain_until = 0
        effects: list[Effect] = []
        if name not in self._joined:
            self._joined[name] = spec
            if len(self._joined) > _MAX_TRACKED_NODES:
                del self._joined[next(iter(self._joined))]
            effects.append(out.PeerJoined(spec))
            effects += other_channels(self.spec, spec)
        effects.append(out.NeighborUp(spec))
        effects += partner.check()
        if partner.connected:
            effects += self.trees.reached(name, now, self.delivery.incarnation_of(name))
        partner.retry_at = min(partner.retry_at, now)
        return [*effects, *self._connect(partner, now)]

    def _neighbor_down(self, spec: NodeSpec, reason: str, now: int) -> list[Effect]:
        name = spec.name
        partner = self.peers.get(name)
        if partner is None:
            return []
        effects: list[Effect] = []
        if partner.connected or partner.dialling:
            if partner.outbox and partner.dialling:
                partner.pending_close_reason = reason
            else:
                effects += self._close_outbound(partner, reason, now)
        partner.neighbor = False
        self.trees.lost(name)
        effects.append(out.NeighborDown(spec, reason))
        if reason == "leave":
            self._joined.pop(name, None)
            effects.append(out.PeerLeft(spec))
            return (
                effects if partner.pending_close_reason else [*effects, *self._remove_peer(partner)]
            )
        if partner.pending_close_reason:
            return effects
        return [*effects, *self._retain_or_remove(partner, now)]

    def _disconnect_peer(self, partner: Partner, reason: str, now: int) -> list[Effect]:
        """Close the outbound connections to a peer, and release it unless it is a neighbor."""
        partner.pending_close_reason = ""
        effects = self._close_outbound(partner, reason, now)
        if partner.neighbor:
            return effects
        if reason == "leave":
            return [*effects, *self._remove_peer(partner)]
        return [*effects, *self._retain_or_remove(partner, now)]

    def _close_outbound(self, partner: Partner, reason: str, now: int) -> list[Effect]:
        """Close the connections and dials to a peer without reporting `Lost`."""
        numbers = [
            *partner.dialling,
            *(number for slot in partner.slots.values() for number in slot),
        ]
        with self._intentional_close():
            return self.hang_up([self.connections[number] for number in numbers], reason, now)

    def _retain_or_remove(self, partner: Partner, now: int) -> list[Effect]:
        """Release a peer: retain its record if it is still needed, and otherwise remove it."""
        ledgers = self.delivery.ledgers(partner.name)
        if not any(ledger.unacknowledged_count for ledger in ledgers):
            if self._is_reconnecting_to(partner.name):
                return []  # the application can send to it, as to a member of a full mesh
            if not any(ledger.has_unread for ledger in ledgers):
                return self._remove_peer(partner)
        partner.retain_until = partner.retain_until or now + self.config.retain
        return [out.SetTimer(TimerKey("forget", partner.name), partner.retain_until)]

    def _remove_peer(self, partner: Partner) -> list[Effect]:
        """Delete a peer's record and drop its messages, unless it is connected or dialed."""
        name = partner.name
        if self.peers.get(name) is not partner or partner.connected or partner.dialling:
            return []
        del self.peers[name]
        effects = self._drop_undelivered(partner)
        timers = [out.CancelTimer(TimerKey(kind, name)) for kind in ("connect", "linger", "lost")]
        return [*effects, *timers, out.Forgotten(name)]

    def _on_left(self, *, removed: bool, now: int) -> list[Effect]:
        """Disconnect from all peers after leaving, and give them time to do the same."""
        effects: list[Effect] = []
        for partner in list(self.peers.values()):
            if not partner.neighbor and not partner.pending_close_reason:
                effects += self._disconnect_peer(partner, "leave", now)
        deadline = now + _LEAVE_GRACE_NS
        return [*effects, out.SetTimer(_LEAVE_TIMER, deadline), out.LeftCluster(removed)]

    def _on_leave_timeout(self, now: int) -> list[Effect]:
        """Close the inbound connections that remain after this node has left."""
        if self._joins or self.overlay.neighbors:
            return []
        inbound = [connection for connection in self.connections.values() if not connection.dialled]
        return self.hang_up(inbound, "leave", now)

    def _latency_to(self, spec: NodeSpec) -> float | None:
        return self.latencies.get(spec.name)

    @contextmanager
    def _intentional_close(self) -> Iterator[None]:
        """Mark connection closures as intentional, so that the overlay receives no `Lost`."""
        self._closing_locally = True
        try:
            yield
        finally:
            self._closing_locally = False
