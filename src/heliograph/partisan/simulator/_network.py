# SPDX-License-Identifier: Apache-2.0
"""A deterministic discrete-event simulation of nodes and their TCP connections.

The nodes are the same `NodeCore` and `OverlayCore` classes that run on sockets. Like TCP, a
connection delivers frames once and in order, unless the `NetworkConditions` specify
loss or reordering. A partition holds frames back until it heals, and dials across it time out. A
crashed node loses everything except its persisted state. Its peers either see their connections
close or are left with half-open connections.
"""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from hashlib import sha256
from heapq import heappop, heappush
from itertools import count
from typing import Final

from heliograph._util.public_classes import set_module
from heliograph.partisan._limits import as_tuple
from heliograph.partisan._protocol import MembershipState, NodeCore, ProtocolConfig, inputs
from heliograph.partisan._protocol.base_core import NAMES, BaseCore
from heliograph.partisan._protocol.effects import (
    CancelTimer,
    Deliver,
    Dial,
    Effect,
    Hangup,
    Judged,
    LeftCluster,
    Persist,
    SetTimer,
    Suspected,
    Transmit,
    Undelivered,
    Write,
    WriteAll,
)
from heliograph.partisan._protocol.failure_detection import DETECTOR
from heliograph.partisan._protocol.overlay_core import Footing, OverlayCore
from heliograph.partisan.errors import PartisanError
from heliograph.partisan.faults import Faults
from heliograph.partisan.overlay import Overlay
from heliograph.partisan.wire import Atom, ListenAddr, NodeSpec, Term
from heliograph.partisan.wire._messages import AckedForward, Forward, Message

MILLISECOND: Final = 1_000_000
SECOND: Final = 1_000_000_000
_STATE_CACHE_SIZE: Final = 100
_REORDERING_LATENCY_FACTOR: Final = 10  # the extra delay of a reordered frame, in latencies


@set_module("heliograph.partisan.simulator")
@dataclass(frozen=True, slots=True)
class NetworkConditions:
    """Network conditions. Probabilities are per frame, and times are in nanoseconds."""

    latency: tuple[int, int] = (MILLISECOND // 5, 5 * MILLISECOND)
    """Minimum and maximum one-way latency, uniformly distributed."""
    loss: float = 0.0
    """Probability that a frame is lost while the connection stays open."""
    reordering: float = 0.0
    """Probability that a frame is delayed so that later frames overtake it."""
    cut: float = 0.0
    """Probability that sending a frame breaks the connection."""
    half_open: float = 0.0
    """Probability that a crashed node's connection is left half-open at its peer."""
    dial_timeout: int = SECOND
    """Time until a dial across a partition fails; the same as in Erlang Partisan."""


@dataclass(slots=True)
class _Endpoint:
    """One side of a connection."""

    node: SimulatedNode
    number: int
    """The connection ID on `node`."""
    peer: Atom
    """The name at the other end."""
    other: _Endpoint | None = None
    """The opposite endpoint, or None before connecting and after it has closed."""
    silent: bool = False
    """Whether the connection is half-open, so that writes produce no error."""
    clear_at: int = 0
    """Arrival time of the last frame sent. Later frames don't arrive before it."""
    backlog: deque[Message | None] = field(default_factory=deque)
    """Incoming frames that a partition or a stall holds back. None is the end of the stream."""

    @property
    def is_open(self) -> bool:
        """Whether the node still has this connection."""
        return self.node.ends.get(self.number) is self


@set_module("heliograph.partisan.simulator")
class SimulatedNode:
    """A simulated node, which keeps its identity across restarts.

    Attributes:
        name: The node's name.
        spec: The spec of its current incarnation.
        core: Its protocol core, or None while it is down.
        life: Number of times it has been started.
        persisted: Its persisted membership state.
        received: The messages delivered to it, as (life, sender, message).
        lost: Messages that were reported as undelivered.
        left: Number of times it has left a cluster or been removed from one.
        lag: Extra delay in nanoseconds before it handles each frame, to model a slow node.
        stalled: The time until which it handles no frames or timers.
        suspected: The suspicions it has raised, as (time, node name).
        judged: The outcomes of those suspicions, as (time, effect).
    """

    def __init__(self, spec: NodeSpec) -> None:
        self.name: Atom = spec.name
        self.spec = spec
        self.core: BaseCore | None = None
        self.life = 0
        self.persisted: Term = None
        self.received: list[tuple[int, Atom | None, Term]] = []
        self.lost: list[Term] = []
        self.left = 0
        self.lag = 0
        self.stalled = 0
        self.suspected: list[tuple[int, Atom]] = []
        self.judged: list[tuple[int, Judged]] = []
        self.ends: dict[int, _Endpoint] = {}
        self.timers: dict[inputs.TimerKey, int] = {}

    @property
    def members(self) -> list[Atom]:
        """Names of the members in its view, in order, with one name per membership entry."""
        assert self.core is not None, f"{self.name} is down"
        return [spec.name for spec in self.core.specs()]


@set_module("heliograph.partisan.simulator")
class Network:
    """A simulated network with its nodes, connections and clock.

    Args:
        seed: The random seed.
        conditions: The network conditions, which may be changed at any time.
        config: The protocol settings of all nodes.
        overlay: The overlay factory, or None for a full mesh.

    Attributes:
        now: The simulated time, in nanoseconds.
        nodes: All nodes, by name.
        chance: The random number generator.
        faults: The fault script passed to `harm`.
    """

    # Tests assign to the attributes, so a wrong name must raise instead of being ignored.
    __slots__ = (
        "_groups",
        "_order",
        "_overlay",
        "_parsed",
        "_queue",
        "_trace",
        "chance",
        "conditions",
        "config",
        "faults",
        "nodes",
        "now",
    )

    def __init__(
        self,
        seed: int,
        conditions: NetworkConditions | None = None,
        config: ProtocolConfig | None = None,
        overlay: Callable[[Footing], Overlay] | None = None,
    ) -> None:
        self.chance: random.Random = random.Random(seed)  # noqa: S311 - not cryptographic
        self.conditions: NetworkConditions = conditions or NetworkConditions()
        self.config: ProtocolConfig = config if config is not None else ProtocolConfig()
        self.now: int = 0
        self.nodes: dict[Atom, SimulatedNode] = {}
        self.faults: Faults | None = None
        self._overlay = overlay
        self._queue: list[tuple[int, int, Callable[[], None]]] = []
        self._order = count()
        self._groups: dict[Atom, int] = {}
        self._trace = sha256()
        self._parsed: dict[int, tuple[Term, MembershipState]] = {}

    # --- simulation control ---

    def start(self, spec: NodeSpec, *, remember: bool = True) -> SimulatedNode:
        """Start or restart a node.

        Args:
            spec: The node's spec, which may differ from that of its previous incarnation.
            remember: Whether to restore its persisted state.
        """
        node = self.nodes.get(spec.name)
        if node is None:
            node = self.nodes[spec.name] = SimulatedNode(spec)
        assert node.core is None, f"{spec.name} is already running"
        node.spec = spec
        node.life += 1
        rng = random.Random(self.chance.getrandbits(64))  # noqa: S311 - not cryptographic
        if self._overlay is not None:
            node.core = OverlayCore(
                spec, self._overlay, config=self.config, random=rng, now=self.now
            )
        else:
            node.core = NodeCore(
                spec,
                config=self.config,
                random=rng,
                state=node.persisted if remember else None,
                parse=self._parse,
            )
        self._handle(node, inputs.Start())
        return node

    def crash(self, name: Atom) -> None:
        """Kill a node immediately, like `SIGKILL`."""
        node = self.nodes[name]
        node.core = None
        node.stalled = 0
        node.timers.clear()
        endpoints = list(node.ends.values())
        node.ends.clear()
        for end in endpoints:
            other = end.other
            if other is not None:
                other.other = None
                other.silent = self.chance.random() < self.conditions.half_open
                if self._is_partitioned(name, end.peer):
                    other.backlog.clear()  # the crashed node can't retransmit these frames
                elif not other.silent:
                    self._reset_later(other)

    def stop(self, name: Atom) -> None:
        """Shut a node down gracefully, without leaving the cluster."""
        self.tell(name, inputs.Stop())
        self.crash(name)

    def tell(self, name: Atom, happened: inputs.Input) -> bool:
        """Pass an application input to a node, and return whether it was accepted."""
        node = self.nodes[name]
        if node.core is None:
            return False
        try:
            self._handle(node, happened)
        except PartisanError:
            return False  # unknown node, not connected, or window full
        return True

    def partition(self, *groups: Iterable[Atom]) -> None:
        """Partition the network into groups. Unlisted nodes form one additional group."""
        self._groups = {
            name: index for index, group in enumerate(groups, 1) for name in as_tuple(group)
        }
        self._release()

    def heal(self) -> None:
        """End all partitions."""
        self._groups = {}
        self._release()

    def stall(self, name: Atom, duration: int) -> None:
        """Pause a node for `duration` nanoseconds. Incoming frames are queued in order."""
        self.nodes[name].stalled = self.now + duration

    def cut(self, chosen: int) -> None:
        """Break the open connection at index `chosen`, modulo the number of endpoints."""
        pairs = [
            (end, end.other)
            for node in self.nodes.values()
            for end in node.ends.values()
            if end.other is not None
        ]
        if pairs:
            for end in pairs[chosen % len(pairs)]:
                self._reset_later(end)

    def harm(self, faults: Faults) -> None:
        """Start a fault injection script, in addition to the network conditions."""
        self.faults = faults
        faults.begin(self.now)
        for change_at in faults.changes():
            self._schedule(max(change_at, self.now), self._release)

    def run(self, duration: int) -> None:
        """Advance simulated time by `duration` nanoseconds."""
        until = self.now + duration
        queue = self._queue
        while queue and queue[0][0] <= until:
            self.now, _, action = heappop(queue)
            action()
        self.now = until

    def digest(self) -> str:
        """Return a hash of the event trace so far, which is equal for identical runs."""
        return self._trace.hexdigest()

    # --- node effects ---

    def _handle(self, node: SimulatedNode, event: inputs.Input) -> None:
        assert node.core is not None, f"{node.name} is down"
        self._record_trace(node.name, type(event).__name__)
        self._apply_effects(node, node.core.handle(event, self.now))

    def _apply_effects(self, node: SimulatedNode, effects: Iterable[Effect]) -> None:
        core = node.core
        assert core is not None
        for effect in effects:
            match effect:
                case Write(number, message):
                    self._send(node, number, message)
                case WriteAll(numbers, message):
                    for number in numbers:
                        self._send(node, number, message)
                case Transmit(_, _, _, messages, number):
                    for sequence_number, payload in messages:
                        self._send(node, number, core.numbered(sequence_number, payload))
                case Dial(number, peer, _, address):
                    self._dial(node, number, peer, address)
                case Hangup(number):
                    self._hang_up(node, number)
                case SetTimer(key, at):
                    node.timers[key] = at
                    self._schedule(at, self._timer_callback(node, node.life, key, at))
                case CancelTimer(key):
                    node.timers.pop(key, None)
                case Persist(state):
                    node.persisted = state
                case Deliver(_, content, source):
                    node.received.append((node.life, source, content))
                    self._record_trace(node.name, "deliver", repr(content))
                case Undelivered(_, _, payloads):
                    node.lost.extend(content for _, content in payloads)
                case LeftCluster():
                    node.left += 1
                case Suspected(peer):
                    node.suspected.append((self.now, peer))
                case Judged():
                    node.judged.append((self.now, effect))
                case _:
                    self._record_trace(node.name, type(effect).__name__)

    def _parse(self, state: Term) -> MembershipState:
        """Parse a state, cached by identity, since simulated nodes share terms instead of bytes."""
        if id(state) not in self._parsed:
            if len(self._parsed) == _STATE_CACHE_SIZE:
                self._parsed.clear()
            # The entry references the term, so that its ID can't be reused.
            self._parsed[id(state)] = (state, MembershipState.parse(state))
        _, parsed = self._parsed[id(state)]
        return parsed

    def _timer_callback(
        self, node: SimulatedNode, life: int, key: inputs.TimerKey, at: int
    ) -> Callable[[], None]:
        def fire() -> None:
            if node.stalled > self.now:
                self._schedule(node.stalled, fire)
            elif node.life == life and node.timers.get(key) == at:
                del node.timers[key]
                self._handle(node, inputs.Fired(key))

        return fire

    # --- connections ---

    def _dial(self, node: SimulatedNode, number: int, peer: Atom, address: ListenAddr) -> None:
        end = node.ends[number] = _Endpoint(node, number, peer)

        def arrive() -> None:
            if not end.is_open:
                return
            target = next(
                (
                    candidate
                    for candidate in self.nodes.values()
                    if candidate.core is not None and address in candidate.spec.listen_addrs
                ),
                None,
            )
            if target is None or self._is_partitioned(node.name, target.name):
                del node.ends[number]
                self._handle(node, inputs.DialFailed(number))
                return
            assert target.core is not None
            accepted = target.core.new_connection()
            other = target.ends[accepted] = _Endpoint(target, accepted, node.name, end)
            end.other = other
            self._handle(node, inputs.Dialled(number))
            self._handle(target, inputs.Accepted(accepted))

        partitioned = self._is_partitioned(node.name, peer)
        delay = self.conditions.dial_timeout if partitioned else 2 * self._sample_latency()
        self._schedule(self.now + delay, arrive)

    def _send(self, node: SimulatedNode, number: int, message: Message) -> None:
        end = node.ends[number]  # nodes never write to a closed connection
        if end.other is None:
            # The peer has closed its end. Its host responds with a reset if it is reachable.
            if not end.silent and not self._is_partitioned(node.name, end.peer):
                self._reset_later(end)
            return
        if self.faults is not None:
            self._send_with_faults(self.faults, end, message)
            return
        self._transmit(end, message)

    def _send_with_faults(self, faults: Faults, end: _Endpoint, message: Message) -> None:
        delivery = faults.way(
            end.node.name,
            end.peer,
            self.now,
            message=isinstance(message, Forward | AckedForward)
            and message.to not in (NAMES, DETECTOR),
        )
        for delay in delivery.delays:
            self._transmit(end, message, delay, overtaken=delivery.overtaken)

    def _transmit(
        self, end: _Endpoint, message: Message, delay: int = 0, *, overtaken: bool = False
    ) -> None:
        assert end.other is not None
        conditions = self.conditions
        if conditions.loss and self.chance.random() < conditions.loss:
            return
        if conditions.cut and self.chance.random() < conditions.cut:
            self._reset_later(end.other)
            self._reset_later(end)
            return
        arrives_at = self.now + self._sample_latency() + delay + end.other.node.lag
        if not overtaken:
            if conditions.reordering and self.chance.random() < conditions.reordering:
                arrives_at += _REORDERING_LATENCY_FACTOR * self._sample_latency()
            else:
                arrives_at = end.clear_at = max(arrives_at, end.clear_at)
        self._schedule(arrives_at, partial(self._arrive, end.other, message))

    def _hang_up(self, node: SimulatedNode, number: int) -> None:
        """Close a connection gracefully, so that the peer first receives the frames in flight."""
        end = node.ends.pop(number, None)
        if end is None or end.other is None:
            return
        end.other.other = None
        arrives_at = max(self.now + self._sample_latency() + end.other.node.lag, end.clear_at)
        self._schedule(arrives_at, partial(self._arrive, end.other, None))

    def _arrive(self, end: _Endpoint, frame: Message | None) -> None:
        end.backlog.append(frame)
        self._drain(end)

    def _drain(self, end: _Endpoint) -> None:
        """Pass an endpoint's backlog to its node, unless a partition or a stall prevents that."""
        node = end.node
        while end.backlog and end.is_open and not self._is_partitioned(node.name, end.peer):
            if node.stalled > self.now:
                self._schedule(node.stalled, partial(self._drain, end))
                return
            frame = end.backlog.popleft()
            if frame is None:
                self._close(end, "closed")
            else:
                self._record_trace(node.name, type(frame).__name__)
                self._handle(node, inputs.Received(end.number, (frame,)))

    def _release(self) -> None:
        """Deliver the frames held back by a partition, as TCP does once the path recovers."""
        for node in self.nodes.values():
            for end in node.ends.values():
                if end.backlog:
                    self._schedule(self.now + self._sample_latency(), partial(self._drain, end))

    def _reset_later(self, end: _Endpoint) -> None:
        """Break a connection at one endpoint after one latency, discarding unread frames."""
        self._schedule(self.now + self._sample_latency(), partial(self._close, end, "failure"))

    def _close(self, end: _Endpoint, reason: str) -> None:
        if not end.is_open:
            return
        del end.node.ends[end.number]
        if end.other is not None:
            end.other.other = None
        self._handle(end.node, inputs.Disconnected(end.number, reason))

    def _is_partitioned(self, first: Atom, other: Atom) -> bool:
        if self.faults is not None and self.faults.apart(first, other, self.now):
            return True
        return self._groups.get(first, 0) != self._groups.get(other, 0)

    def _sample_latency(self) -> int:
        return self.chance.randint(*self.conditions.latency)

    def _schedule(self, time: int, action: Callable[[], None]) -> None:
        heappush(self._queue, (time, next(self._order), action))

    def _record_trace(self, *description: str) -> None:
        self._trace.update(f"{self.now} {' '.join(description)}\n".encode())
