# SPDX-License-Identifier: Apache-2.0
"""Connects the failure detector to a node's connections and timers.

With a detector, an unanswered keep-alive ping makes the peer a suspect, unless data has arrived
on another of its connections. A suspect's connections stay open until the suspicion is resolved.
If only some connections to a peer are unresponsive, they stay open for the maximum suspicion
timeout.

With partial views, the detector may need to contact nodes that are not neighbors. It opens
temporary connections to them, and only sends messages once it knows that they run heliograph.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, Protocol
lazy from random import Random

from heliograph.partisan._protocol.config import ProtocolConfig
from heliograph.partisan._protocol.connection import Connection, Phase
from heliograph.partisan._protocol.effects import (
    CancelTimer,
    Effect,
    Heartbeat,
    Judged,
    SetTimer,
    Suspected,
    Write,
)
from heliograph.partisan._protocol.failure_detection import (
    DETECTOR,
    Action,
    DetectionConfig,
    Detector,
    Probe,
    Suspect,
    Tell,
)
from heliograph.partisan._protocol.inputs import TimerKey
from heliograph.partisan._protocol.streams_by_peer import Delivery
from heliograph.partisan._protocol.witnesses import Witnesses
from heliograph.partisan.wire import Atom, NodeSpec, Term
from heliograph.partisan.wire._messages import UNDEFINED, Forward

_HEALTH_TIMER: Final = TimerKey("health")
_ADVERTISE_TIMER: Final = TimerKey("acquaint")


class DetectorHost(Protocol):
    """The part of a node that the failure detector uses: connections and membership."""

    name: Atom
    spec: NodeSpec
    config: ProtocolConfig
    random: Random
    connections: dict[int, Connection]
    delivery: Delivery[Any]

    @property
    def whole(self) -> bool:
        """Whether the topology is a full mesh."""

    @property
    def reaches_all(self) -> bool:
        """Whether the node may open temporary connections to non-members."""

    @property
    def peers(self) -> Mapping[Atom, object]:
        """Members and pending contacts, by name."""

    def route(self, peer: Atom, channel: Atom) -> tuple[int, ...]:
        """Return the connections that can carry messages to a node."""

    def is_member(self, name: Atom) -> bool:
        """Return whether a node is a member of the cluster."""

    def specs(self) -> list[NodeSpec]:
        """Return the known members of the cluster, including this node."""

    def hang_up(self, connections: list[Connection], reason: str, now: int) -> list[Effect]:
        """Close connections."""

    def reach_out(self, spec: NodeSpec, now: int) -> list[Effect]:
        """Open a temporary connection to a non-member."""


class Detecting:
    """Runs a `Detector`: manages its timers and turns its actions into effects.

    Args:
        mesh: The node's protocol core.
        config: Detector settings.

    Attributes:
        detector: See `heliograph.partisan._protocol.failure_detection`.
        witnesses: Selects the nodes to query about a suspect. None in a full mesh, where all
            nodes are queried.
    """

    def __init__(self, mesh: DetectorHost, config: DetectionConfig) -> None:
        self.detector: Detector = Detector(mesh.name, config, mesh.config.ping_timeout)
        self.witnesses: Witnesses | None = None
        if not mesh.whole:
            self.witnesses = Witnesses(config.witnesses, mesh.random)
            self.detector.introduction = mesh.spec.term()
        self._host = mesh
        self._period = mesh.config.idle_timeout
        self._timer_deadlines: dict[TimerKey, int] = {}

    def start(self, now: int) -> list[Effect]:
        """Start the periodic timer that measures local health."""
        return [self._set_timer(_HEALTH_TIMER, now + self._period)]

    def stop(self) -> list[Effect]:
        """Cancel all of the detector's timers."""
        effects: list[Effect] = [CancelTimer(key) for key in self._timer_deadlines]
        self._timer_deadlines.clear()
        return effects

    def met(self, peer: Atom, now: int) -> list[Effect]:
        """Send the messages queued for a newly connected peer. Only applies to partial views."""
        if self.witnesses is None or not self._is_heliograph(peer):
            return []
        effects: list[Effect] = []
        for message in self.witnesses.dequeue(peer, now):
            effects += self._send(peer, message, now)
        return effects + self.connected(peer, now)

    def connected(self, peer: Atom, now: int) -> list[Effect]:
        """Schedule a neighbor advertisement after a connection to or from a peer has opened.

        If the peer was fully disconnected, it has discarded this node's neighbor list.
        """
        assert self.witnesses is not None
        self.witnesses.met(peer)
        if _ADVERTISE_TIMER in self._timer_deadlines:
            return []
        # Debounce, because a neighbor opens its connections one by one and others may be new too.
        return [self._set_timer(_ADVERTISE_TIMER, now + self._host.config.connection_interval)]

    def keep_alive(self, connection: Connection, now: int, timestamp: int) -> list[Effect]:
        """Ping an idle connection, and suspect its peer if the previous ping was missed."""
        detector = self.detector
        peer = connection.peer
        late = detector.was_late(connection.due, now)
        if late:
            connection.discount_last_ping()
        # One stuck connection does not mean that the peer is down; it may only be slow.
        _, max_timeout = detector.timeout_range(len(self._host.peers))
        max_suspicion = detector.health.scaled(max_timeout)
        stalled = now - connection.touched > self._host.config.idle_timeout + max_suspicion
        effects = connection.fired(
            "keep_alive",
            now,
            timestamp,
            wait=detector.pong_timeout(),
            patient=late or peer in detector.suspects or not stalled,
        )
        if (
            connection.missed
            and not late
            and peer is not None
            and peer not in detector.suspects
            and connection.phase is Phase.READY
            and now - self._last_touched(peer) >= detector.pong_timeout()
        ):
            peer_count = len(self._host.peers)
            witnesses = self._select_witnesses(peer)
            if self._host.whole:
                peer_count = len(witnesses)
            missed = detector.on_missed_ping(peer, witnesses, now, among=peer_count)
            effects += self._execute(missed, now, timestamp)
        return effects

    def _select_witnesses(self, suspect: Atom) -> list[Atom]:
        """Return the witnesses to query about a suspect."""
        if self.witnesses is None:
            # A member that is down can't confirm, so waiting for it would prolong the suspicion.
            return [
                name
                for name in self._host.peers
                if self._is_heliograph(name) and self._host.route(name, UNDEFINED)
            ]
        if not self._host.is_member(suspect):
            return []  # no other node needs to know
        return self.witnesses.select(
            suspect,
            self.detector.reporters_of(suspect),
            self._neighbors(),
            dialling=self._host.reaches_all,
        )

    def _neighbors(self) -> dict[Atom, NodeSpec]:
        """Return the neighbors that run heliograph and are connected."""
        return {
            spec.name: spec
            for spec in self._host.specs()
            if self._is_heliograph(spec.name) and self._host.route(spec.name, UNDEFINED)
        }

    def fired(self, key: TimerKey, now: int, timestamp: int) -> list[Effect]:
        """Handle one of the detector's timers."""
        detector = self.detector
        late = detector.was_late(self._timer_deadlines.pop(key, now), now)
        if key == _HEALTH_TIMER:
            if not late:
                detector.health.recover()
            next_timer = self._set_timer(_HEALTH_TIMER, now + self._period)
            return [next_timer, *self._advance_deadlines(now), *self._advertise_neighbors(now)]
        if key == _ADVERTISE_TIMER:
            return self._advertise_neighbors(now)
        peer = next((name for name in detector.suspects if name == key.of), None)
        if peer is None:
            return []
        if not self._connections(peer):
            return self._execute(detector.on_disconnected(peer, now), now, timestamp)
        if self._last_touched(peer) > detector.suspects[peer].began:
            return self._execute(detector.on_alive(peer, now), now, timestamp)
        if late:  # give the node time to read what the suspect may have sent
            return [self._set_timer(key, now + detector.pong_timeout())]
        judged = detector.judge(peer, now)
        if not judged:
            return [self._set_timer(key, detector.deadline(peer))]
        return self._execute(judged, now, timestamp)

    def received(self, connection: Connection, effects: Sequence[Effect], now: int) -> list[Effect]:
        """Record incoming data on a connection, given the effects that the data produced."""
        if any(isinstance(effect, Heartbeat) for effect in effects):
            self.detector.on_pong()
        if connection.peer is None:
            return []
        return self._execute(self.detector.on_alive(connection.peer, now), now, 0)

    def message(self, by: Atom | None, content: Term, now: int, timestamp: int) -> list[Effect]:
        """Handle a message from another node's detector."""
        if by is None or not self._accepts(by, content):
            return []
        match content:
            case (_, about, *_) if isinstance(about, Atom):
                can_observe = self._host.whole or bool(self._connections(about))
            case _:
                return []
        actions = self.detector.on_message(by, content, now, knows=can_observe)
        effects = self._execute(actions, now, timestamp)
        if about in self.detector.suspects:
            key = TimerKey("suspect", about)
            effects.append(self._set_timer(key, max(now, self.detector.deadline(about))))
        return effects

    def _accepts(self, by: Atom, content: Term) -> bool:
        """Return whether to pass a message to the detector. Neighbor lists are consumed here."""
        if self.witnesses is None:
            return by in self._host.peers
        match content:
            case ("neighbors", list(terms)):
                if by in self._host.peers:  # the outbound connection may not be open yet
                    self.witnesses.store_advertisement(by, terms)
                return False
            case (_, _, introduction):
                return self.witnesses.store_requester(by, introduction)
            case _:
                return True

    # --- actions ---

    def _execute(self, actions: Iterable[Action], now: int, timestamp: int) -> list[Effect]:
        effects: list[Effect] = []
        for action in actions:
            match action:
                case Tell(peer, message):
                    effects += self._send(peer, message, now)
                case Probe(peer):
                    for connection in self._connections(peer):
                        effects += connection.probe(now, timestamp, self.detector.pong_timeout())
                case Suspect(peer, timeout):
                    effects.append(Suspected(peer, timeout))
                    key = TimerKey("suspect", str(peer))
                    effects.append(self._set_timer(key, self.detector.deadline(peer)))
                case _:
                    peer, outcome, duration, confirmations = action
                    key = TimerKey("suspect", str(peer))
                    if self._timer_deadlines.pop(key, None) is not None:
                        effects.append(CancelTimer(key))
                    effects.append(Judged(peer, outcome, duration, confirmations))
                    if outcome == "down":
                        effects += self._host.hang_up(self._connections(peer), "timeout", now)
        return effects

    def _send(self, peer: Atom, message: Term, now: int) -> list[Effect]:
        connections = self._host.route(peer, UNDEFINED)
        if connections:
            if not self._is_heliograph(peer):
                return []
            return [Write(connections[0], Forward(DETECTOR, message))]
        spec = None if self.witnesses is None else self.witnesses.find(peer)
        if self.witnesses is None or spec is None:
            return []
        self.witnesses.enqueue(peer, message, now)
        return self._host.reach_out(spec, now)

    def _advertise_neighbors(self, now: int) -> list[Effect]:
        """Advertise this node's other neighbors to each neighbor."""
        if self.witnesses is None:
            return []
        advertisements = self.witnesses.changed_advertisements(self._neighbors(), self._host.peers)
        return [
            effect
            for peer, advertisement in advertisements
            for effect in self._send(peer, advertisement, now)
        ]

    def _advance_deadlines(self, now: int) -> list[Effect]:
        """Move suspicion timers forward after local health has improved."""
        effects: list[Effect] = []
        for peer in self.detector.suspects:
            key = TimerKey("suspect", str(peer))
            at = max(now, self.detector.deadline(peer))
            if at < self._timer_deadlines.get(key, at):
                effects.append(self._set_timer(key, at))
        return effects

    def _set_timer(self, key: TimerKey, at: int) -> SetTimer:
        self._timer_deadlines[key] = at
        return SetTimer(key, at)

    # --- queries ---

    def _connections(self, peer: Atom) -> list[Connection]:
        return [
            connection for connection in self._host.connections.values() if connection.peer == peer
        ]

    def _last_touched(self, peer: Atom) -> int:
        # Only completed handshakes count, because the OS also accepts connections for a stopped
        # process.
        ready = (
            connection for connection in self._connections(peer) if connection.phase is Phase.READY
        )
        return max((connection.touched for connection in ready), default=0)

    def _is_heliograph(self, peer: Atom) -> bool:
        return self._host.delivery.incarnation_of(peer) is not None
