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

A non-neighbor gets a single connection, which is closed when idle. Each side only closes the
connections that it dialed, because a peer's last message arrives on the peer's outbound
connection and would be lost if this side closed it first. For the same reason, a neighbor that
disconnects gets a grace period in which to send its reason.
"""

from __future__ import annotations

from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING, ClassVar, Final, NamedTuple

from heliograph.partisan.errors import UnknownNodeError
from heliograph.partisan.protocol import effects as out
from heliograph.partisan.protocol.base_core import MEMBERSHIP, RETRANSMIT, BaseCore
from heliograph.partisan.protocol.broadcast_trees import TREE
from heliograph.partisan.protocol.counter_changes import Tally
from heliograph.partisan.protocol.heliograph_marks import mark_tag, new_epoch, read_tag
from heliograph.partisan.protocol.inputs import TimerKey
from heliograph.partisan.protocol.node_states import announced, manager_of, other_channels, run_of
from heliograph.partisan.protocol.overlay import interface as on
from heliograph.partisan.protocol.overlay.scamp import crashes_erlang_v1
from heliograph.partisan.protocol.peers import ADDRESSES, Partner
from heliograph.partisan.wire import Atom, NodeSpec
from heliograph.partisan.wire.messages import (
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

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from random import Random

    from heliograph.partisan.protocol import inputs
    from heliograph.partisan.protocol.config import ProtocolConfig
    from heliograph.partisan.protocol.connection import Connection
    from heliograph.partisan.protocol.effects import Effect
    from heliograph.partisan.protocol.overlay.interface import Overlay
    from heliograph.partisan.protocol.peers import Peer
    from heliograph.partisan.wire import Message, Term

_MILLISECOND: Final = 1_000_000
_LEAVE_TIMER: Final = TimerKey("parted")
_LEAVE_GRACE_NS: Final = 1_000 * _MILLISECOND  # for peers to disconnect after a leave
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
_WITHOUT_ACKS: Final = frozenset({"hyparview", "list"})  # Erlang Partisan's managers
_LOST_REASONS: Final = frozenset({"failure", "timeout", "closed", "refused", "shutdown"})
_PROMOTION: Final[dict[str, out.Answer]] = {
    "promotions": "requested",
    "accepted": "accepted",
    "rejected": "rejected",
}
_OPTIMIZATION: Final[dict[str, out.Answer]] = {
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
        epoch = new_epoch(self.identity, (system_offset + now) // _MILLISECOND)
        self.overlay: Overlay = make(
            Footing(spec, random, self.identity.actor, epoch, system_offset, self._distance)
        )
        self.tag: Atom = getattr(self.overlay, "tag", UNDEFINED)
        if run_of(self.state()) is None:
            self.tag = mark_tag(self.tag, self.identity.actor)
        self._kind = manager_of(self.overlay.state())
        self.trees.raw = self._kind == "hyparview"
        self._joins: dict[Atom, _PendingJoin] = {}
        self._closing_locally = False
        self._peeks: set[int] = set()  # connections of `Peek`
        statistics = getattr(self.overlay, "statistics", None)
        self._overlay_tally = Tally(statistics, ("shuffles", *_PROMOTION, *_OPTIMIZATION))

    # --- for drivers ---

    def state(self) -> Term:
        """Return the membership state that this node sends in handshakes."""
        return announced(self.overlay.state(), self.identity.actor)

    def specs(self) -> list[NodeSpec]:
        """Return this node and its neighbors."""
        return [self.spec, *self.overlay.neighbors.values()]

    def is_member(self, name: Atom) -> bool:
        """Return whether a node is this one or a neighbor."""
        return name in self.overlay.neighbors or name == self.name

    def passes_on(self, name: Atom) -> bool:
        """Return whether a peer forwards messages; with SCAMP, only heliograph nodes do."""
        return not self._kind.startswith("scamp") or super().passes_on(name)

    @property
    def reaches_all(self) -> bool:
        """Whether the node may open a temporary connection to any other node."""
        return self.overlay.reaches_all

    def acknowledges(self, name: Atom) -> bool:
        """Return False if the peer is known not to support acknowledgments.

        Erlang Partisan's HyParView, client-server and static managers crash on a message that
        requests an acknowledgment.
        """
        if self._kind not in _WITHOUT_ACKS or self.is_heliograph(name):
            return True
        partner = self.peers.get(name)
        return partner is None or not partner.connected

    def lane_route(self, peer: Atom, channel: Atom) -> tuple[int, ...]:
        """Return the connections for acknowledged messages; none if those would crash the peer."""
        return super().lane_route(peer, channel) if self.acknowledges(peer) else ()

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
        if join.name == self.name or (
            partner is not None and partner.neighbor and partner.connected
        ):
            return []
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
        if partner is None or self._will_return(name):
            return []
        return self._disconnect_peer(partner, "leave", now)

    def _leave(self, name: Atom, now: int) -> list[Effect]:
        if name == self.name:
            self._joins.clear()
            return self._notify_overlay(on.Leave(), now)
        joining = self._joins.pop(name, None)
        spec = self.overlay.neighbors.get(name)
        if spec is not None:
            return self._notify_overlay(on.Leave(spec), now)
        if self._will_return(name):
            spec = self._joined.pop(name)
            return [*self._notify_overlay(on.Leave(spec), now), out.PeerLeft(spec)]
        if joining is None:
            raise UnknownNodeError(
                f"{name} is not a neighbor of this node; remove it at one of its neighbors"
            )
        partner = self.peers.get(name)
        return [] if partner is None else self._disconnect_peer(partner, "leave", now)

    def _will_return(self, name: Atom) -> bool:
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
        if key.kind not in {"join", "lost", "linger", "forget", "evicted"}:
            return super()._on_timer(key, now)
        return self._on_peer_timer(Atom(str(key.of)), key.kind, now)

    def _on_peer_timer(self, name: Atom, kind: str, now: int) -> list[Effect]:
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
            return self._give_up(partner, "closed", now)
        if partner is not None and partner.neighbor:
            return []
        if kind == "evicted":
            accepted = [
                connection
                for connection in self.connections.values()
                if connection.peer == name
                and not connection.dialled
                and connection.channel != UNDEFINED
            ]
            return self.hang_up(accepted, "evicted", now)
        if partner is None:
            return []
        if kind == "forget":
            return self._remove_peer(partner)
        return self._linger(partner, now)

    def _linger(self, partner: Partner, now: int) -> list[Effect]:
        """Close the connection to a non-neighbor if it has been idle for long enough."""
        until = partner.used + self.config.linger
        if now < until:
            return [out.SetTimer(TimerKey("linger", partner.name), until)]
        return self._disconnect_peer(partner, "closed", now)

    # --- incoming messages ---

    def _on_received(self, number: int, messages: tuple[Message, ...], now: int) -> list[Effect]:
        connection = self.connections.get(number)
        effects = super()._on_received(number, messages, now)
        if connection is not None and connection.peer is not None:
            for effect in effects:
                if isinstance(effect, out.Heartbeat):
                    self._note_latency(connection.peer, effect.latency)
        return effects

    def _note_latency(self, name: Atom, latency: int) -> None:
        self.latencies.pop(name, None)
        self.latencies[name] = latency
        if len(self.latencies) > _MAX_TRACKED_NODES:
            del self.latencies[next(iter(self.latencies))]

    def _ready_messages(self, connection: Connection, messages: list[Message]) -> list[Message]:
        """Buffer messages until the peer's hello, because the overlay needs the sender's name."""
        if connection.peer is None:
            connection.early += messages[: self.config.early - len(connection.early)]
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
        name = connection.peer
        channel = connection.channel
        assert name is not None
        assert channel is not None
        connected = out.Connected(connection.number, name, channel, connection.dialled)
        partner = self.peers.get(name)
        if not connection.dialled:
            # If an outbound dial is pending, `Met` is sent when it completes and the tag is known.
            dialling = partner is not None and partner.dialling
            effects: list[Effect] = [connected]
            if self.detecting is not None and partner is not None:
                effects += self.detecting.connected(name, now)
            return effects if dialling else [*effects, *self._notify_overlay(on.Met(name), now)]
        if connection.number in self._peeks:
            return [connected, *self.hang_up([connection], "closed", now)]
        assert partner is not None
        peer_manager = manager_of(connection.state)
        if peer_manager != self._kind:
            mismatch = out.Mismatched(name, "manager", self._kind, peer_manager)
            return [mismatch, *connection.hangup("protocol_error")]
        peer_tag, run = read_tag(connection.peer_tag)
        if run is None:
            run = run_of(connection.state)
        effects = self._close_stale_connections(partner, run, now)
        announcement = self._meet_incarnation(name, run)
        was_connected = partner.connected
        if not was_connected:
            # The handshake takes two round trips: one for the hello and one for the state.
            self._note_latency(name, (now - connection.began) // 2)
        effects += [connected, *partner.opened(connection.number, channel), *announcement]
        if not self.acknowledges(name):
            effects += self._drop_undelivered(name)  # it would crash on them
        is_first_of_channel = self._reroute(name, channel) == 1
        partner.tried = 0
        partner.spec = self.overlay.neighbors.get(name, partner.spec)  # it may have moved
        if self.detecting is not None:
            effects += self.detecting.met(name, now)
        if name in self._joins:
            self._joins[name].has_responded = True
        effects += self._flush_outbox(partner, now)
        effects += self._flush_backlog(partner)
        if partner.parting:
            return [*effects, *self._disconnect_peer(partner, partner.parting, now)]
        if not was_connected:
            effects += self._notify_overlay(on.Met(name, peer_tag), now)
        if name not in self.peers:  # the overlay rejected the peer
            if name in self._joins:
                self._joins[name].has_responded = False
            return effects
        if not partner.neighbor:
            at = now + self.config.linger
            return [*effects, out.SetTimer(TimerKey("linger", name), at)]
        if not was_connected:
            effects += self.trees.reached(name, now)
        effects += self._connect(partner, now)
        if announcement:
            effects += self._resend(name, None, now)
        elif is_first_of_channel:
            effects += self._resend(name, channel, now)
        return effects

    def _schedule_reconnect(self, peer: Peer, reason: str, now: int) -> list[Effect]:
        if self._closing_locally or peer.dialling:
            return []
        assert isinstance(peer, Partner)
        if peer.connected:
            at = peer.retry_at
            return [out.SetTimer(TimerKey("connect", peer.name), at)] if peer.neighbor else []
        if reason == "closed" and peer.neighbor:
            at = now + self.config.grace
            return [out.SetTimer(TimerKey("lost", peer.name), at)]
        peer.tried += 1
        if peer.tried < len(peer.addresses):
            peer.retry_at = now
            return self._connect(peer, now)
        return self._give_up(peer, reason, now)

    def _give_up(self, partner: Partner, reason: str, now: int) -> list[Effect]:
        partner.outbox.clear()
        effects = self._notify_overlay(
            on.Lost(partner.name, reason if reason in _LOST_REASONS else "failure"), now
        )
        if self.peers.get(partner.name) is not partner or partner.neighbor:
            return effects
        if partner.connected or partner.dialling:
            return effects  # the overlay is already reconnecting
        return [*effects, *self._retain(partner, now)]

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
            elif name in _OPTIMIZATION:
                effects.append(out.Optimized(_OPTIMIZATION[name], count))
            else:
                effects.append(out.Promoted(_PROMOTION[name], count))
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
        effects: list[Effect] = []
        if reason == "evicted":
            # A peer that misses the disconnect message finds out when its connections close.
            at = now + self.config.linger
            effects.append(out.SetTimer(TimerKey("evicted", name), at))
        partner = self.peers.get(name)
        if partner is None:
            return effects
        if partner.outbox and partner.dialling:
            partner.parting = reason
            return effects
        return [*effects, *self._disconnect_peer(partner, reason, now)]

    def _get_or_add_peer(self, spec: NodeSpec, *, neighbor: bool = False) -> Partner | None:
        """Get or create a peer record. Return None for a non-neighbor if the limit is reached."""
        partner = self.peers.get(spec.name)
        if partner is None:
            limit = self.config.partners + len(self.overlay.neighbors)
            if not neighbor and len(self.peers) >= limit:
                return None
            partner = self.peers[spec.name] = Partner(spec, self.config)
        elif not partner.connected and spec.listen_addrs:
            partner.addresses = spec.listen_addrs[:ADDRESSES]
        return partner

    def _send_overlay_message(self, spec: NodeSpec, message: Message, now: int) -> list[Effect]:
        partner = self._get_or_add_peer(spec)
        if partner is None or spec.name == self.name:
            return [out.Dropped("membership", "crowded", 1, spec.name)]
        partner.used = now
        channel = MEMBERSHIP if isinstance(message, _MEMBERSHIP_MESSAGES) else UNDEFINED
        connections = self.route(spec.name, channel)
        if connections:
            is_erlang_v1 = self._kind == "scamp_v1" and not self.is_heliograph(spec.name)
            if is_erlang_v1 and crashes_erlang_v1(message, spec.name):
                return []
            return [out.Write(connections[0], message)]
        partner.outbox.append(message)
        partner.parting = ""
        return self._dial_peer(partner, now)

    def reach_out(self, spec: NodeSpec, now: int, keep: int = 0) -> list[Effect]:
        """Connect to any node. The connection to a non-neighbor closes when it becomes idle."""
        partner = self._get_or_add_peer(spec)
        if partner is None:
            return []
        partner.used = now + keep
        if partner.connected:
            return self._notify_overlay(on.Met(spec.name), now)
        return self._dial_peer(partner, now)

    def _peek(self, spec: NodeSpec, now: int) -> list[Effect]:
        if not spec.listen_addrs or spec.name == self.name:
            return self._notify_overlay(on.Peeked(spec.name), now)
        number = self.new_connection()
        self._open(number, spec.name, UNDEFINED)
        self._peeks.add(number)
        return [out.Dial(number, spec.name, UNDEFINED, spec.listen_addrs[0])]

    def _remove_connection(
        self, connection: Connection, reason: str, now: int, *, resend: bool = True
    ) -> list[Effect]:
        number = connection.number
        name = connection.peer
        if number not in self._peeks:
            return super()._remove_connection(connection, reason, now, resend=resend)
        assert name is not None
        self._peeks.discard(number)
        del self.connections[number]
        if self._closing_locally:
            return []
        return self._notify_overlay(on.Peeked(name, connection.state), now)

    def _dial_peer(self, partner: Partner, now: int) -> list[Effect]:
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
            return [*effects, *self._give_up(partner, "failure", now)]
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

    def _neighbor_up(self, spec: NodeSpec, now: int) -> list[Effect]:
        partner = self._get_or_add_peer(spec, neighbor=True)
        assert partner is not None
        name = spec.name
        partner.spec = spec
        partner.neighbor = True
        partner.parting = ""
        partner.kept = 0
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
            effects += self.trees.reached(name, now)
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
                partner.parting = reason
            else:
                effects += self._close(partner, reason, now)
        partner.neighbor = False
        self.trees.lost(name)
        effects.append(out.NeighborDown(spec, reason))
        if reason == "leave":
            self._joined.pop(name, None)
            effects.append(out.PeerLeft(spec))
            return effects if partner.parting else [*effects, *self._remove_peer(partner)]
        if partner.parting:
            return effects
        return [*effects, *self._retain(partner, now)]

    def _disconnect_peer(self, partner: Partner, reason: str, now: int) -> list[Effect]:
        """Close the outbound connections to a peer, and release it unless it is a neighbor."""
        partner.parting = ""
        effects = self._close(partner, reason, now)
        if partner.neighbor:
            return effects
        if reason == "leave":
            return [*effects, *self._remove_peer(partner)]
        return [*effects, *self._retain(partner, now)]

    def _close(self, partner: Partner, reason: str, now: int) -> list[Effect]:
        numbers = [
            *partner.dialling,
            *(number for slot in partner.slots.values() for number in slot),
        ]
        with self._intentional_close():
            return self.hang_up([self.connections[number] for number in numbers], reason, now)

    def _retain(self, partner: Partner, now: int) -> list[Effect]:
        """Retain a peer's unacknowledged messages for a while, in case it returns."""
        has_unacknowledged = any(len(stream) for stream in self.delivery.streams_to(partner.name))
        if not has_unacknowledged:
            # The application can send to a server that is down, as to a member of a full mesh.
            return [] if self._will_return(partner.name) else self._remove_peer(partner)
        partner.kept = partner.kept or now + self.config.retain
        return [out.SetTimer(TimerKey("forget", partner.name), partner.kept)]

    def _remove_peer(self, partner: Partner) -> list[Effect]:
        name = partner.name
        if self.peers.get(name) is not partner or partner.connected or partner.dialling:
            return []
        del self.peers[name]
        effects = self._drop_undelivered(name)
        timers = [out.CancelTimer(TimerKey(kind, name)) for kind in ("connect", "linger", "lost")]
        return [*effects, *timers, out.Forgotten(name)]

    def _on_left(self, *, removed: bool, now: int) -> list[Effect]:
        """Disconnect from all peers after leaving, and give them time to do the same."""
        effects: list[Effect] = []
        for partner in list(self.peers.values()):
            if not partner.neighbor and not partner.parting:
                effects += self._disconnect_peer(partner, "leave", now)
        at = now + _LEAVE_GRACE_NS
        return [*effects, out.SetTimer(_LEAVE_TIMER, at), out.LeftCluster(removed)]

    def _on_leave_timeout(self, now: int) -> list[Effect]:
        """Close the inbound connections that remain after this node has left."""
        if self._joins or self.overlay.neighbors:
            return []
        accepted = [
            connection for connection in self.connections.values() if not connection.dialled
        ]
        return self.hang_up(accepted, "leave", now)

    def _distance(self, spec: NodeSpec) -> float | None:
        return self.latencies.get(spec.name)

    @contextmanager
    def _intentional_close(self) -> Iterator[None]:
        """Mark connection closures as intentional, so that the overlay receives no `Lost`."""
        self._closing_locally = True
        try:
            yield
        finally:
            self._closing_locally = False
