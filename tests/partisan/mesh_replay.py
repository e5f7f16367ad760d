# SPDX-License-Identifier: Apache-2.0
"""Replays a recorded full mesh, with a heliograph node in place of one of the Erlang nodes.

The references, random tokens and message IDs that our node generates are mapped one to one to the
recorded ones. Ping timestamps are not compared. A frame that the recording proxy dropped must be
sent, but is not delivered. These differences from Erlang's Partisan are allowed:

*   Erlang may send data before its hello. Our node must send the hello first.
*   Erlang keeps sending to a node that has left. Our node disconnects, and dials again with a
    synthetic handshake if that node rejoins.
*   Erlang may respond to a hello with a state that lacks its latest merge, so any state that our
    node had during the scene is accepted.
*   An acknowledgment may use any connection of its channel.
*   Erlang holds gossip until the membership channel is connected. Our node sends it on the default
    channel until then, so that a peer knows the node before its first message.
*   Pings are timed, so their position among other frames is not compared. A pong without a ping
    implies a ping before the scene, and a ping without a pong implies a pong after it.
"""

from __future__ import annotations

import random
from collections.abc import Iterable, Sequence
from typing import Any

from heliograph.erlang._terms import same
from heliograph.erlang._text import format_term
from heliograph.partisan._protocol import MEMBERSHIP, MembershipState, NodeCore, inputs
from heliograph.partisan._protocol.effects import (
    CallRequested,
    CancelTimer,
    Dial,
    Effect,
    Hangup,
    LeftCluster,
    SetTimer,
    Transmit,
    Write,
)
from heliograph.partisan._protocol.heliograph_marks import new_identity
from heliograph.partisan.wire import Atom, Term, exact
from heliograph.partisan.wire._messages import (
    UNDEFINED,
    Ack,
    AckedForward,
    ClientHello,
    Demonitor,
    Down,
    Forward,
    Gossip,
    Hello,
    Message,
    Monitor,
    Ping,
    Pong,
    RpcCall,
    RpcResponse,
    State,
    parse,
    parse_payload,
)
from heliograph.partisan.wire._refs import RemoteRef
from tests.partisan.player import Player
from tests.partisan.recording import ANONYMOUS_NODE, Record, ReplayError, Scene, wire_term
from tests.partisan.term_unifier import TermUnifier

__all__ = ["MeshPlayer"]

_TIMER_STEP_NS = 60_000_000_000
"""How far the clock advances to fire a timer. It exceeds every timer's interval."""

_MONITOR_REQUESTS = (Monitor, Demonitor)


def _abbreviate(term: Term) -> str:
    return format_term(term, limit=300)


def _tag(caller: Term) -> Term:
    match caller:
        case (_, tag):
            return tag
        case _:
            return None


class MeshPlayer(Player):
    """Uses a new node for each scene, because a scene implies its nodes' initial state."""

    def make_machine(self) -> None:
        """Do nothing, because `play` creates the node."""

    def play(self, records: Sequence[Record]) -> int:
        return _MeshNode(Scene(records), self.name).play()


class _MeshNode:
    """Drives a `NodeCore` through one scene, simulating its connections and timers."""

    def __init__(self, scene: Scene, name: Atom) -> None:
        self.scene = scene
        self.name = name
        self.unifier = TermUnifier()
        members = scene.initial_members(name)
        rng = random.Random(1)
        state = MembershipState(new_identity(rng.randbytes).actor, members).term()
        self.core = NodeCore(scene.specs[name], random=rng, state=state)
        self.core.remote.processes |= self._monitored_processes()
        self.now = 0
        self.left = False
        self.timers: dict[inputs.TimerKey, int] = {}
        self.dials: list[Dial] = []
        self.calls: list[CallRequested] = []
        self.sent: dict[int, list[Term]] = {}  # by our connection ID
        self.gossip: dict[Atom, list[Term]] = {}  # sent to each peer
        self.recorded = self._group_recorded_frames()
        self.matched: dict[tuple[int, bool], int] = {}  # counts, keyed like `recorded`
        self.states: list[Term] = []  # every state that our node had in the scene
        self.connection_ids: dict[int, int] = {}  # from recorded IDs to ours
        self.pending: dict[int, list[Message]] = {}  # until our node dials the connection
        self.acked: set[Any] = set()  # IDs of acknowledged sends, to detect retransmissions
        self._start()

    def play(self) -> int:
        """Replay the scene, and return the number of compared frames."""
        scene = self.scene
        for record, message in zip(scene.records, scene.messages, strict=True):
            if self.name not in {record.client, record.server}:
                continue
            if record.connection not in self.connection_ids and record.server == self.name:
                self.connection_ids[record.connection] = self.core.new_connection()
                self._handle(inputs.Accepted(self.connection_ids[record.connection]))
            if message is None:
                self._on_close(record)
            elif record.sender == self.name:
                self._compare(record.connection)
                if not self._is_matched(record):
                    self._trigger(record, message)
                    self._compare(record.connection)
            elif not record.dropped:
                self._receive(record)
        return self._finish()

    # --- setup ---

    def _monitored_processes(self) -> set[str]:
        """Return the local processes for which the recorded node granted a monitor."""
        processes: set[str] = set()
        requests: dict[Any, RemoteRef] = {}
        for record, message in zip(self.scene.records, self.scene.messages, strict=True):
            match message:
                case Monitor((_, tag), target) if record.sender != self.name:
                    requests[exact(tag)] = RemoteRef.parse(target)
                case Forward(_, (tag, ("ok", _))) if record.sender == self.name:
                    target_ref = requests.get(exact(tag))
                    if target_ref is not None and target_ref.node == self.name:
                        processes.add(target_ref.id)
        return processes

    def _start(self) -> None:
        """Start the node, and open the connections that predate the scene."""
        self._handle(inputs.Start())
        for name in self.core.peers:
            self._connect(name, self._existing_connections(name))
        for number, (client, server) in sorted(self.scene.endpoints.items()):
            if server == self.name and number not in self.scene.new_connections:
                ours = self.connection_ids[number] = self.core.new_connection()
                self._handle(inputs.Accepted(ours))
                channel = self.scene.channels.get(number, UNDEFINED)
                self._handle(inputs.Received(ours, (ClientHello(client, channel),)))
        self.sent = {}
        self.gossip = {}
        self.dials = [dial for dial in self.dials if dial.connection in self.core.connections]

    def _existing_connections(self, peer: Atom) -> list[int]:
        return [
            number
            for number in self.scene.existing_connections(self.name)
            if self.scene.endpoints[number][1] == peer
        ]

    def _connect(self, name: Atom, wanted: list[int]) -> None:
        """Dial a peer until the connections in `wanted` are open."""
        missing = sorted(
            wanted,
            key=lambda connection: (self.scene.channels[connection] != UNDEFINED, connection),
        )
        includes_default = not missing or self.scene.channels[missing[0]] == UNDEFINED
        if not includes_default and not self.core.peers[name].connected:
            # The recording does not show the default channel, though it is always there.
            first = self._take_dial(name, UNDEFINED)
            if first is None:
                raise ReplayError(f"our node does not dial {name}")
            self._handshake(first)
        for _ in range(len(missing) * len(self.core.peers[name].channels()) + 1):
            for number in list(missing):
                dial = self._take_dial(name, self.scene.channels[number])
                if dial is not None:
                    self.connection_ids[number] = dial.connection
                    missing.remove(number)
                    self._handshake(dial)
            if not missing:
                return
            self._fire("connect", name)
        raise ReplayError(f"our node does not dial {name} for connection {missing[0]}")

    def _handshake(self, dial: Dial) -> None:
        if dial in self.dials:
            self.dials.remove(dial)
        self._handle(inputs.Dialled(dial.connection))
        self._handle(inputs.Received(dial.connection, (Hello(dial.peer),)))
        del self.sent[dial.connection][0]  # the hello was before the scene
        state = State(UNDEFINED, self.core.state())
        self._handle(inputs.Received(dial.connection, (state,)))

    # --- effects ---

    def _handle(self, event: inputs.Input) -> None:
        self.now += 1
        if not self.states or self.states[-1] is not self.core.state():
            self.states.append(self.core.state())
        self._apply(self.core.handle(event, self.now))

    def _apply(self, effects: Iterable[Effect]) -> None:
        for effect in effects:
            match effect:
                case Write(number, message):
                    self._write(number, message)
                case Transmit(_, _, _, messages, number):
                    for message_id, payload in messages:
                        self._apply([Write(number, self.core.numbered(message_id, payload))])
                case Dial():
                    self.dials.append(effect)
                case Hangup(number):
                    self.dials = [dial for dial in self.dials if dial.connection != number]
                case SetTimer(key, deadline):
                    self.timers[key] = deadline
                case CancelTimer(key):
                    self.timers.pop(key, None)
                case CallRequested():
                    self.calls.append(effect)
                case LeftCluster():
                    self.left = True
                case _:
                    pass
        for number in list(self.pending):
            self._open(number)

    def _write(self, number: int, message: Message) -> None:
        term = wire_term(message)
        connection = self.core.connections.get(number)
        peer = (
            None if connection is None else self.core.peers.get(connection.peer or ANONYMOUS_NODE)
        )
        if peer is not None and peer.parallelism(MEMBERSHIP):
            gossip = self.gossip.setdefault(peer.name, [])
            match message:
                case Gossip() if connection.channel == UNDEFINED:
                    gossip.append(term)
                    return
                case ClientHello(_, channel) if channel == MEMBERSHIP:
                    gossip.insert(0, term)
                    self.sent[number] = gossip
                    return
        self.sent.setdefault(number, []).append(term)

    def _fire(self, kind: str, subject: int | str = 0) -> None:
        key = inputs.TimerKey(kind, subject)
        if key in self.timers:
            del self.timers[key]
            self.now += _TIMER_STEP_NS
            self._handle(inputs.Fired(key))

    def _take_dial(self, peer: Atom, channel: Atom) -> Dial | None:
        for dial in self.dials:
            if (dial.peer, dial.channel) == (peer, channel):
                self.dials.remove(dial)
                return dial
        return None

    # --- frames from peers ---

    def _receive(self, record: Record) -> None:
        message = parse(self.unifier.translate(record.term()))
        number = record.connection
        if number in self.connection_ids:
            self._handle(inputs.Received(self.connection_ids[number], (message,)))
            return
        if number not in self.pending:
            self._ensure_peer(record.server)
        self.pending.setdefault(number, []).append(message)
        self._open(number)

    def _ensure_peer(self, server: Atom) -> None:
        """Join `server` unless it is already a peer, so that our node dials it."""
        if server not in self.core.peers:
            self._handle(inputs.Join(server, self.scene.specs[server].listen_addrs))

    def _open(self, number: int) -> None:
        """Open a connection if our node has dialed it, and deliver its pending messages."""
        _client, server = self.scene.endpoints[number]
        channel = self.scene.channels.get(number, UNDEFINED)
        dial = self._take_dial(server, channel)
        if dial is None:
            return
        messages = self.pending.pop(number)
        self.connection_ids[number] = dial.connection
        self._handle(inputs.Dialled(dial.connection))
        for message in messages:
            self._handle(inputs.Received(dial.connection, (message,)))

    def _on_close(self, record: Record) -> None:
        ours = self.connection_ids.get(record.connection)
        if ours is None or ours not in self.core.connections:
            return
        if record.sender == self.name and self.left:
            raise ReplayError(
                f"line {record.line}: our node has left, and connection {record.connection} is open"
            )
        self._handle(inputs.Disconnected(ours, "closed"))

    # --- inferred inputs ---

    def _is_matched(self, record: Record) -> bool:
        """Return whether this record has already been matched."""
        key = (record.connection, isinstance(record.message(), Ping))
        return record in self.recorded[key][: self.matched.get(key, 0)]

    def _trigger(self, record: Record, message: Message) -> None:
        """Supply the input that must have made the recorded node send `message`."""
        peer = record.server if record.from_client else record.client
        if record.from_client and record.connection not in {
            *self.connection_ids,
            *self.scene.new_connections,
        }:
            # Erlang stays connected to a node that left. Our node dials it again if it rejoined.
            if all(item.name != peer for item in self.core.members):
                return
            self._connect(
                peer,
                [
                    item
                    for item in self._existing_connections(peer)
                    if item not in self.connection_ids
                ],
            )
            self._compare(record.connection)
            if self._is_matched(record):
                return
        match message:
            case Gossip():
                self._trigger_gossip(peer, message)
            case Ping():
                self._fire("keep_alive", self.connection_ids.get(record.connection, 0))
            case AckedForward(clock=clock) if exact(clock) in self.acked:
                self._fire("retransmit")
            case AckedForward(_, clock, to, content):
                self.acked.add(exact(clock))
                self._send(record, peer, to, content, ack=True)
            case RpcCall(module, function, arguments, int(timeout), (_, caller)):
                channel = self.scene.channels[record.connection]
                self._handle(
                    inputs.Call(peer, caller, module, function, arguments, timeout, channel)
                )
            case Monitor((caller, _), target, options):
                channels = [item[1] for item in options if isinstance(item, tuple)]
                self._handle(
                    inputs.Monitor(peer, caller, target, channels[0] if channels else None)
                )
            case Demonitor((caller, _), reference):
                self._handle(inputs.Demonitor(peer, caller, self.unifier.translate(reference)))
            case Down(_, _, target, reason):
                self._handle(inputs.EndProcess(RemoteRef.parse(target).id, reason))
            case Forward(to, content):
                self._trigger_forward(record, peer, to, content)
            case Pong(_, name, timestamp):
                # The ping was before the scene.
                self._handle(
                    inputs.Received(
                        self.connection_ids[record.connection], (Ping(peer, name, timestamp),)
                    )
                )
            case Ack() if self._match_on_other_connection(record):
                pass
            case _ if record.connection in self.pending:
                pass  # our node will dial that connection later than Erlang did
            case _:
                raise ReplayError(f"line {record.line}: no earlier input explains this frame")

    def _match_on_other_connection(self, record: Record) -> bool:
        """Accept an acknowledgment that our node sent on another connection of the channel."""
        ends = self.scene.endpoints[record.connection], self.scene.channels[record.connection]
        for number, ours in self.connection_ids.items():
            if (self.scene.endpoints[number], self.scene.channels.get(number)) == ends:
                sent = self.sent.get(ours, [])
                for index in range(self.matched.get((number, False), 0), len(sent)):
                    if same(sent[index], record.term()):
                        self.sent.setdefault(self.connection_ids[record.connection], []).append(
                            sent.pop(index)
                        )
                        return True
        return False

    def _trigger_gossip(self, peer: Atom, message: Gossip) -> None:
        gossiped = MembershipState.parse(message.state).members
        removed = [
            spec.name
            for spec in self.core.members
            if gossiped.tokens(spec) and spec not in gossiped
        ]
        if self.name in removed:
            self._handle(inputs.Leave())
        elif removed:
            self._handle(inputs.Leave(peer if peer in removed else removed[0]))
        elif self.core.routes.get((peer, MEMBERSHIP)) or not self.gossip.get(peer):
            self._fire("gossip")

    def _trigger_forward(self, record: Record, peer: Atom, to: Term, content: Term) -> None:
        response = parse_payload(content)
        if isinstance(response, RpcResponse):
            if not self.calls:
                raise ReplayError(f"line {record.line}: response without a call")
            call = self.calls.pop(0)
            self._handle(inputs.AnswerCall(call.peer, call.caller, response.result, call.channel))
        elif self._is_monitor_reply(content):
            raise ReplayError(f"line {record.line}: no earlier input explains this frame")
        else:
            self._send(record, peer, to, content, ack=False)

    def _is_monitor_reply(self, content: Term) -> bool:
        match content:
            case (tag, _):
                requests = [
                    request
                    for request in self.scene.messages
                    if isinstance(request, _MONITOR_REQUESTS)
                ]
                return any(same(tag, _tag(request.caller)) for request in requests)
            case _:
                return False

    def _send(self, record: Record, peer: Atom, to: Term, content: Term, *, ack: bool) -> None:
        channel = self.scene.channels[record.connection]
        slots = self.core.lane_route(peer, channel)
        ours = self.connection_ids.get(record.connection)
        key = slots.index(ours) if ours in slots else 0
        self._handle(inputs.Send(peer, to, content, channel, key, ack))

    # --- comparing ---

    def _group_recorded_frames(self) -> dict[tuple[int, bool], list[Record]]:
        """Return the recorded node's frames by connection and whether they are pings.

        The hello comes first. Pings are separate because a timer determines their position.
        """
        recorded: dict[tuple[int, bool], list[Record]] = {}
        for record, message in zip(self.scene.records, self.scene.messages, strict=True):
            if message is not None and record.sender == self.name:
                key = (record.connection, isinstance(message, Ping))
                frames = recorded.setdefault(key, [])
                frames.insert(
                    0 if isinstance(message, Hello | ClientHello) else len(frames), record
                )
        return recorded

    def _sent_frames(self, number: int, pings: bool) -> list[Term]:
        sent = self.sent.get(self.connection_ids.get(number, 0), [])
        return [term for term in sent if isinstance(parse(term), Ping) is pings]

    def _compare(self, number: int) -> None:
        """Compare the frames that our node sent on a connection with the recorded ones."""
        for pings in (False, True):
            sent = self._sent_frames(number, pings)
            recorded = self.recorded.get((number, pings), [])
            start = self.matched.get((number, pings), 0)
            for record, ours in list(zip(recorded, sent, strict=False))[start:]:
                if not self._matches(record.term(), ours):
                    raise ReplayError(
                        f"line {record.line}: recorded {_abbreviate(record.term())},"
                        f" our node sent {_abbreviate(ours)}"
                    )
                self.matched[number, pings] = self.matched.get((number, pings), 0) + 1

    def _matches(self, recorded: Term, ours: Term) -> bool:
        if self.unifier.unify(recorded, ours):
            return True
        # Erlang may respond to a hello before it has merged the latest gossip.
        message = parse(ours)
        return isinstance(message, State) and any(
            self.unifier.unify(recorded, State(message.tag, state).term()) for state in self.states
        )

    def _finish(self) -> int:
        for (number, pings), recorded in self.recorded.items():
            self._compare(number)
            missing = recorded[self.matched.get((number, pings), 0) :]
            if missing and not (
                self._has_left(number)
                and all(self._is_own_ping(record.message()) for record in missing)
            ):
                raise ReplayError(
                    f"line {missing[0].line}: our node omitted {_abbreviate(missing[0].term())}"
                )
        for number, ours in self.connection_ids.items():
            for pings in (False, True):
                extra = self._sent_frames(number, pings)[self.matched.get((number, pings), 0) :]
                if extra and not self._is_trailing_pong(number, extra):
                    raise ReplayError(
                        f"connection {number}: our node also sent {_abbreviate(extra[0])}"
                    )
            assert ours not in self.pending
        return sum(self.matched.values())

    def _is_own_ping(self, message: Message) -> bool:
        match message:
            case Ping(node) | Pong(node):
                return node == self.name
            case _:
                return False

    def _has_left(self, number: int) -> bool:
        """Return whether either end has left, in which case only Erlang stays connected."""
        peer = next(node for node in self.scene.endpoints[number] if node != self.name)
        return self.left or all(node.name != peer for node in self.core.members)

    def _is_trailing_pong(self, number: int, extra: list[Term]) -> bool:
        """Return whether the only extra frame is a pong that falls after the scene."""
        received = [
            message
            for record, message in zip(self.scene.records, self.scene.messages, strict=True)
            if record.connection == number and record.sender != self.name
        ]
        match [parse(term) for term in extra], received:
            case [Pong(_, pong_id)], [*_, Ping(_, ping_id)]:
                return same(pong_id, ping_id)
            case _:
                return False
