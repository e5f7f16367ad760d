# SPDX-License-Identifier: Apache-2.0
"""Input dispatch shared by all topologies: messaging, connections, broadcasts and RPC."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, ClassVar, Final
lazy from random import Random

from heliograph.partisan._protocol import inputs
from heliograph.partisan._protocol.acknowledged_messages import OutgoingStream, Verdict
from heliograph.partisan._protocol.config import ProtocolConfig
from heliograph.partisan._protocol.connection import Connection, Phase
from heliograph.partisan._protocol.connection_pool import ConnectionPool
from heliograph.partisan._protocol.counter_changes import Tally
from heliograph.partisan._protocol.effects import (
    Deliver,
    Dropped,
    Effect,
    Refused,
    RequestCanceled,
    SetTimer,
    Undelivered,
    Write,
)
from heliograph.partisan._protocol.failure_detection import DETECTOR
from heliograph.partisan._protocol.failure_detection_driver import Detecting
from heliograph.partisan._protocol.heliograph_marks import is_heliograph
from heliograph.partisan._protocol.inputs import Input, TimerKey
from heliograph.partisan._protocol.peers import Peer
from heliograph.partisan.errors import NotConnectedError, QueueFullError, UnknownNodeError
from heliograph.partisan.wire import Atom, NodeSpec, Term, decode, encode
from heliograph.partisan.wire._messages import (
    UNDEFINED,
    Ack,
    AckedForward,
    BlockCall,
    Broadcast,
    Clock,
    Demonitor,
    Down,
    ErpcCall,
    ErpcCast,
    Forward,
    Graft,
    IgnoredIHave,
    IHave,
    Message,
    Monitor,
    MonitorEnded,
    Prune,
    RawRelay,
    Relay,
    RpcCall,
    parse,
)

MEMBERSHIP: Final = Atom("partisan_membership")
"""The channel that carries membership gossip."""
NAMES: Final = Atom("heliograph_names")
"""Control name on heliograph nodes. `{refused, Number}` reports that a message's destination is not
registered or has a full inbox (see `streams_by_peer`), or cancels a request (see
`request_number`)."""
REFUSED: Final = Atom("refused")
READ: Final = Atom("read")
"""Tag of a read receipt, `{read, Number}`, which is sent to `NAMES` and is cumulative."""
_NS_PER_MS: Final = 1_000_000
RETRANSMIT: Final = TimerKey("retransmit")


@dataclass(slots=True)
class Statistics:
    """Counters for dropped messages."""

    malformed: int = 0
    """Messages with malformed contents."""
    ignored: int = 0
    """Messages of a type that this node doesn't handle."""
    stale_gossip: int = 0
    """Gossip that was not merged because its sender only knows this node as removed."""
    unroutable: int = 0
    """Responses for nodes that are not connected."""


class BaseCore(ConnectionPool, ABC):
    """The topology-independent part of a node. `Mesh` and `OverlayCore` add peer selection."""

    whole: ClassVar[bool]
    """Whether the topology is a full mesh."""

    def __init__(
        self, spec: NodeSpec, config: ProtocolConfig | None, random: Random, system_offset: int
    ) -> None:
        super().__init__(spec, config if config is not None else ProtocolConfig(), random)
        self.statistics: Statistics = Statistics()
        self.detecting: Detecting | None = None
        if self.config.detection is not None:
            self.detecting = Detecting(self, self.config.detection)
        self.system_offset: int = system_offset
        self._tally: Tally = Tally(self.statistics, ("malformed", "ignored"))
        self._joined: dict[Atom, NodeSpec] = {}  # members for which `PeerJoined` was emitted

    # --- topology hooks ---

    @abstractmethod
    def state(self) -> Term:
        """Return the membership state that this node sends in handshakes."""

    def state_for(self, peer: Atom | None, now: int) -> Term:  # noqa: ARG002 - used by Mesh
        """Return the handshake state for a specific peer that has connected to this node."""
        return self.state()

    @abstractmethod
    def specs(self) -> list[NodeSpec]:
        """Return the known members of the cluster, including this node."""

    @abstractmethod
    def is_member(self, name: Atom) -> bool:
        """Return whether `name` is a known member of the cluster."""

    @abstractmethod
    def joined(self, name: Atom) -> bool:
        """Return whether the join through the contact node `name` has completed."""

    @property
    def reaches_all(self) -> bool:
        """Whether the node may dial non-members, which a full mesh never needs to do."""
        return False

    def reach_out(self, spec: NodeSpec, now: int) -> list[Effect]:  # noqa: ARG002 - overlays do
        """Open a temporary connection to a non-member. Only overlays implement this."""
        return []

    @abstractmethod
    def _start(self, now: int) -> list[Effect]: ...

    @abstractmethod
    def _stop(self, now: int) -> list[Effect]: ...

    @abstractmethod
    def _join(self, join: inputs.Join, now: int) -> list[Effect]: ...

    @abstractmethod
    def _abandon_join(self, name: Atom, now: int) -> list[Effect]: ...

    @abstractmethod
    def _leave(self, name: Atom, now: int) -> list[Effect]: ...

    @abstractmethod
    def _on_established(self, connection: Connection, now: int) -> list[Effect]: ...

    # --- inputs ---

    def handle(self, happened: Input, now: int) -> list[Effect]:
        """Process one input and return the resulting effects.

        Args:
            happened: The input.
            now: Monotonic time in nanoseconds.

        Raises:
            UnknownNodeError: The request names a node that is not a member.
            NotConnectedError: The node is currently unreachable. Acknowledged messages are queued
                instead, unless the peer doesn't support acknowledgments.
            QueueFullError: The send window for the node is full.
        """
        match happened:
            case inputs.Received(number, messages):
                return self._on_received(number, messages, now)
            case inputs.Fired(key):
                return self._on_timer(key, now)
            case inputs.Send():
                return self._send(happened, now)
            case inputs.Accepted(number):
                return self._open(number).opened(now)
            case inputs.Dialled(number):
                dialled = self.connections.get(number)
                return [] if dialled is None else dialled.opened(now)
            case inputs.DialFailed(number):
                return self._on_closed(number, "failure", now)
            case inputs.Disconnected(number, reason):
                return self._on_closed(number, reason, now)
            case inputs.Join():
                return self._join(happened, now)
            case inputs.AbandonJoin(name):
                return self._abandon_join(name, now)
            case inputs.Leave(name):
                return self._leave(self.name if name is None else name, now)
            case inputs.Start():
                self.trees.topics.start(now, self.system_offset)
                return self._start(now)
            case inputs.Stop():
                return self._stop(now)
            case inputs.ClockStepped(system_offset):
                self.system_offset = system_offset
                self.trees.topics.follow_clock_step(system_offset)
                return []
            case inputs.PingAll():
                timestamp = self._timestamp(now)
                return [
                    effect
                    for connection in self.connections.values()
                    if connection.dialled
                    for effect in connection.send_barrier(now, timestamp)
                ]
            case inputs.AnswerCall():
                return self._answer_call(happened)
            case inputs.EndProcess(process, reason):
                return self._send_responses(self.remote.ended(process, reason))
            case inputs.Broadcast(module, broadcast, context):
                return self.trees.broadcast(module, broadcast, now, context)
            case inputs.AddHandler(module, handler):
                return self.trees.add(module, handler, now)
            case inputs.SharePositions(positions):
                return self.trees.share_positions(positions)
            case inputs.Relay(name, to, message, ttl):
                return self.trees.relay(name, to, message, ttl, now)
            case _:
                return self._request(happened)

    def _on_timer(self, key: TimerKey, now: int) -> list[Effect]:
        if key.kind == "retransmit":
            next_timer = SetTimer(key, now + self.config.delivery.retransmit_interval)
            return [next_timer, *self._retransmit(now), *self.remote.fire_overdue(now)]
        if key.kind in {"lazy", "exchange", "topics", "repair"}:
            return self.trees.fired(key, now)
        if key.kind == "connect":
            peer = self.peers.get(Atom(key.of))
            return [] if peer is None else self._connect(peer, now)
        if key.kind in {"suspect", "health", "acquaint"}:
            assert self.detecting is not None
            return self.detecting.fired(key, now, self._timestamp(now))
        connection = self.connections.get(int(key.of))
        if connection is None:
            return []
        if key.kind == "keep_alive" and self.detecting is not None:
            effects = self.detecting.keep_alive(connection, now, self._timestamp(now))
        else:
            effects = connection.fired(key.kind, now, self._timestamp(now))
        return effects + self._remove_if_closed(connection, now)

    def _timestamp(self, now: int) -> int:
        return (self.system_offset + now) // _NS_PER_MS

    # --- application requests ---

    def _request(self, request: inputs.Request) -> list[Effect]:
        self._require_route(request.peer, UNDEFINED)
        # A monitor has no deadline, so it would wait forever for a confirmation that is dropped.
        if isinstance(request, inputs.Monitor) and self.is_lost_by(request.peer):
            raise NotConnectedError(
                f"{request.peer} has lost its connections to this node; retry after it reconnects"
            )
        peer, message, channel = self.remote.request(request, self.random)
        connections = self._require_route(peer, channel)
        return [Write(connections[0], message)]

    def _answer_call(self, answer: inputs.AnswerCall) -> list[Effect]:
        peer, message, channel = self.remote.request(answer, self.random)
        must_wait = not self.route(peer, channel) and self._is_handshaking(peer)
        # An Erlang caller could mistake a delayed response for the result of its next call.
        if must_wait and self.is_heliograph(peer):
            copy = parse(decode(encode(message.term())))  # the application may change its result
            return self._send_responses([(peer, copy, channel)])
        return [Write(self._require_route(peer, channel)[0], message)]

    def _send(self, send: inputs.Send, now: int) -> list[Effect]:
        name = send.peer
        channel = send.channel
        if not send.ack:
            connections = self._require_route(name, channel)
            key = send.partition_key
            if key is None:
                key = self.random.randrange(len(connections))
            return [Write(connections[key % len(connections)], Forward(send.target, send.message))]
        self._require_member(name)
        if not self.acknowledges(name):
            raise NotConnectedError(f"{name} cannot acknowledge messages; send with ack=False")
        lanes = self.lanes(name, channel)
        key = send.partition_key
        lane = self.random.randrange(lanes) if key is None else key % lanes
        stream = self.delivery.outgoing(name, channel, lane)
        connections = self.lane_route(name, channel)
        payload = (send.target, send.message)
        number = stream.offer(payload, send.size, now, sent=bool(connections))
        if not number:
            raise QueueFullError(
                f"{len(stream)} messages to {name} on channel {channel} are unacknowledged:"
                " send more slowly, or increase the window size"
            )
        if not connections:
            return []
        return [Write(connections[lane % len(connections)], self.numbered(number, payload))]

    def _require_member(self, name: Atom) -> Peer:
        peer = self.peers.get(name)
        if peer is None:
            raise UnknownNodeError(
                f"{name} is not a member of the cluster; join it, or check the name"
            )
        return peer

    def _require_route(self, name: Atom, channel: Atom) -> tuple[int, ...]:
        self._require_member(name)
        connections = self.route(name, channel)
        if not connections:
            raise NotConnectedError(f"not connected to {name}; reconnecting")
        return connections

    def _send_responses(self, responses: Iterable[tuple[Atom, Message, Atom]]) -> list[Effect]:
        """Send responses to reachable nodes. Disconnected nodes are no longer waiting for them."""
        effects: list[Effect] = []
        for peer, message, channel in responses:
            connections = self.route(peer, channel)
            recipient = self.peers.get(peer)
            if connections:
                effects.append(Write(connections[0], message))
            elif (
                recipient is not None
                and (recipient.is_expected or self._is_handshaking(peer))
                and len(recipient.responses) < self.config.max_monitors
            ):
                recipient.responses.append(message)
            else:
                self.statistics.unroutable += 1
        return effects

    def _flush_backlog(self, peer: Peer) -> list[Effect]:
        """Send the gossip and responses that have waited for a connection to a peer."""
        # A new peer only has the default channel so far, and it must learn about this node before
        # the first message arrives.
        connections = self.route(peer.name, MEMBERSHIP)
        if not connections:
            return []
        effects: list[Effect] = [Write(connections[0], message) for message in peer.backlog]
        peer.backlog.clear()
        # A monitor's confirmation must use the connection that will carry its `'DOWN'`.
        if default_route := self.route(peer.name, UNDEFINED):
            effects += [Write(default_route[0], message) for message in peer.responses]
            peer.responses.clear()
        return effects

    # --- incoming messages ---

    def _on_received(self, number: int, messages: tuple[Message, ...], now: int) -> list[Effect]:
        connection = self.connections.get(number)
        if connection is None:
            return []  # the connection has already been closed
        previous_phase = connection.phase
        effects, others = connection.received(
            messages, now, lambda: self.state_for(connection.peer, now)
        )
        others = self._ready_messages(connection, others)
        if self.detecting is not None:
            effects += self.detecting.received(connection, effects, now)
        if previous_phase is not Phase.READY and connection.phase is Phase.READY:
            effects += self._on_established(connection, now)
            self._set_monitor_deadlines(connection, now)
        for message in others:
            if number in self.connections:
                effects += self._on_message(connection, message, now)
        effects += self._remove_if_closed(connection, now)
        # A driver that handles acknowledged messages itself also acknowledges them.
        if any(type(message) is AckedForward for message in others):
            effects += self._acknowledge()
        return effects + self._report_drops(connection.peer)

    def _ready_messages(
        self,
        connection: Connection,  # noqa: ARG002 - used by OverlayCore
        messages: list[Message],
    ) -> list[Message]:
        """Return the messages to process now: by default all, even before the peer's hello."""
        return messages

    def _report_drops(self, peer: Atom | None) -> list[Effect]:
        return [
            Dropped("membership", reason, count, peer) for reason, count in self._tally.changes()
        ]

    def _on_message(self, connection: Connection, message: Message, now: int) -> list[Effect]:
        channel = connection.channel or UNDEFINED
        match message:
            case Forward(to, content) if to == DETECTOR:
                if self.detecting is None:
                    return []
                timestamp = self._timestamp(now)
                return self.detecting.message(connection.peer, content, now, timestamp)
            case Forward(to, ("refused", int(refused))) if to == NAMES:
                return (
                    self._handle_refusal(refused, now)
                    if is_heliograph(refused)
                    else [RequestCanceled(refused, connection.peer)]
                )
            case Forward(to, content):
                replied = self.remote.replied(content, connection.number)
                if replied is not None:
                    return replied
                return [Deliver(to, _strip_padding(content), connection.peer)]
            case AckedForward():
                return self._receive_acked(message, channel)
            case Ack(Clock(_, counts)):
                streams = [self.delivery.on_acknowledgment(number, now) for _, number in counts]
                return [
                    effect
                    for stream in streams
                    if stream is not None
                    for effect in self.go_on(stream, now)
                ]
            case Broadcast() | Prune() | IHave() | IgnoredIHave() | Graft():
                return self.trees.received(connection.peer, message, channel, now)
            case Relay() | RawRelay():
                return self.trees.relayed(connection.peer, message, self._connected_peers(), now)
            case (
                RpcCall()
                | ErpcCall()
                | BlockCall()
                | ErpcCast()
                | Monitor()
                | Demonitor()
                | Down()
                | MonitorEnded()
            ):
                peer = connection.peer
                effects, responses = self.remote.received(message, channel, self.random, peer)
                return [*effects, *self._send_responses(responses)]
            case _:
                self.statistics.ignored += 1
                return []

    def go_on(self, stream: OutgoingStream[Any], now: int) -> list[Effect]:
        """Send the next batch of a per-name stream after an acknowledgment."""
        if stream.name is None:
            return []
        messages = self.delivery.advance_per_name_stream(stream, now)
        connections = self.lane_route(stream.peer, stream.channel)
        return [self._transmit(stream, connections, messages)] if messages and connections else []

    def _handle_refusal(self, number: int, now: int) -> list[Effect]:
        """Move the messages for a refused name to a per-name stream, and resend the others."""
        streams, dropped = self.delivery.apply_refusal(number, now)
        if not streams:
            return []
        shared = streams[0]
        connections = self.lane_route(shared.peer, shared.channel)
        undelivered = Undelivered(shared.peer, shared.channel, dropped, "unknown_name")
        return [
            Refused(shared.peer, shared.channel, [*shared.per_name_streams], len(dropped)),
            *([undelivered] if dropped else []),
            *(
                self._transmit(stream, connections, messages)
                for stream in streams
                if connections and (messages := stream.resend(now))
            ),
        ]

    def _connected_peers(self) -> set[Atom]:
        return {name for name, peer in self.peers.items() if peer.connected}

    def _receive_acked(self, message: AckedForward, channel: Atom) -> list[Effect]:
        source = message.source
        payload = (message.to, message.message)
        number = message.clock.counts[0][1] if len(message.clock.counts) == 1 else 0
        if not is_heliograph(number):
            deliver = Deliver(message.to, _strip_padding(message.message), source)
            return [deliver, *self._send_responses([(source, Ack(message.clock), channel)])]
        if self.delivery.accept(source, channel, number, payload) is not Verdict.DELIVER:
            return []
        stream = self.delivery.incoming(source, channel, number)
        assert stream is not None
        return [
            Deliver(to, _strip_padding(content), source)
            for to, content in (payload, *stream.released())
        ]

    def _acknowledge(self) -> list[Effect]:
        return self._send_responses(
            [
                (peer, Ack(Clock(UNDEFINED, ((peer, number),))), channel)
                for peer, channel, number in self.delivery.acknowledgements()
            ]
        )


def _strip_padding(message: Term) -> Term:
    match message:
        case tuple(("$partisan_padded", _, inner)):
            return inner
        case _:
            return message
