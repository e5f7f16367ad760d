# SPDX-License-Identifier: Apache-2.0
"""A fast simulator for overlays with thousands of nodes, using the production state machines.

Time advances in ticks of one millisecond. Pending events are stored in a timing wheel with one
bucket per tick, so nothing needs sorting, and a multicast takes a single entry if the latency is
fixed. All randomness comes from one generator and no iteration order depends on hashes, so a seed
fully determines a run.

Connections are not modeled. Sending to a failed node produces a connection loss one latency
later, and keep-alive pings detect failures on idle links. With `detection="reset"`, all neighbors
of a failed node notice after one latency, as they do when a process is killed and its host closes
the sockets.

`Cluster.step` and the methods that it calls run millions of times in an experiment. They trade some
plainness for speed: events are plain tuples, and deliveries are written directly into the wheel.
"""

from __future__ import annotations

import gc
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from random import Random
from typing import Any, Final, Literal

from heliograph.partisan import overlay as interface
from heliograph.partisan._protocol.broadcast_handlers import BroadcastHandler
from heliograph.partisan._protocol.plumtree import Plumtree, PlumtreeConfig, Push, TreeEffect, Wake
from heliograph.partisan.overlay import Effect, Overlay
from heliograph.partisan.wire import Atom, ListenAddr, NodeSpec, Term, encode
from heliograph.partisan.wire._messages import (
    UNDEFINED,
    Broadcast,
    Graft,
    IgnoredIHave,
    IHave,
    Message,
    NeighborAccepted,
    NeighborRejected,
    NeighborRequest,
    Prune,
    Shuffle,
    ShuffleReply,
)

MILLISECOND: Final = 1_000_000
"""The length of a tick in nanoseconds, the unit of the state machines."""
MODULE: Final = Atom("simulated")
"""The handler's name on the wire."""

_PAYLOAD: Final = b"x" * 100
_PORT: Final = 10_200
_LENGTH_PREFIX_BYTES: Final = 4
_WHEEL_TICKS: Final = 2_048
"""The span of the timing wheel. It must exceed the maximum latency, which scenarios limit."""

_MESSAGES_WITH_NODE_LIST: Final = frozenset(
    {Shuffle, ShuffleReply, NeighborRequest, NeighborAccepted, NeighborRejected}
)
"""The messages whose sizes depend on how many nodes their `exchange` field names."""

type Detection = Literal["send", "reset"]

type _Event = tuple[Any, Any, Any]
"""An entry of the timing wheel, in one of three forms:

    (recipients, sender, message)   Deliver a message. The recipients and the sender are `Name`s.
    (node, failed_peer, None)       A `Node` detects that a peer has failed.
    (node, None, None)              A `Node`'s lazy tick, Plumtree's only timer, is due.
"""

type _SizeClass = tuple[type, int]
"""An overlay message's type and the length of its node list, which determine its size."""


def _wire_size(message: Message) -> int:
    """Return a message's size on the wire in bytes, including its length prefix."""
    return _LENGTH_PREFIX_BYTES + len(encode(message.term()))


def _measure_tree_messages() -> dict[type, int]:
    """Return the wire size of a typical message of each Plumtree type."""
    name = Atom("n00000@10.0.0.0")
    message_id = 1_000
    hops = 10
    messages = (
        Broadcast(message_id, _PAYLOAD, MODULE, hops, name, name),
        Prune(name, name),
        IHave(message_id, MODULE, hops, name, name),
        IgnoredIHave(message_id, MODULE, hops, name, name),
        Graft(message_id, MODULE, hops, name, name),
    )
    return {type(message): _wire_size(message) for message in messages}


_TREE_MESSAGE_SIZES: Final = _measure_tree_messages()


class Name(Atom):
    """A node name that references its node, which saves a lookup."""

    __slots__ = ("node",)

    node: Node


def _as_name(name: Atom) -> Name:
    assert isinstance(name, Name)  # the state machines only pass on the names from `spec_of`
    return name


def spec_of(index: int) -> NodeSpec:
    """Return the spec for a node index, with a zero-padded name and a unique address."""
    host = f"10.{index >> 16}.{(index >> 8) & 0xFF}.{index & 0xFF}"
    return NodeSpec(Name(f"n{index:05}@{host}"), (ListenAddr(host, _PORT),), ())


@contextmanager
def collector_off() -> Iterator[None]:
    """Disable the cyclic garbage collector, which would repeatedly traverse every node."""
    gc_was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if gc_was_enabled:
            gc.enable()


@dataclass(slots=True)
class Spread:
    """The measurements of one broadcast."""

    id: int
    living: int
    """Number of live nodes when the broadcast was sent."""
    reached: int = 0
    """Number of nodes that received it, including the sender."""
    payloads: int = 0
    """Number of times that its payload was transmitted."""
    hops: int = 0
    """The last delivery hop: the length of the longest delivery path."""
    control: int = 0
    """Number of Plumtree control messages sent during the broadcast."""
    control_bytes: int = 0
    """Their size on the wire."""

    @property
    def reliability(self) -> float:
        """The fraction of live nodes that received the broadcast."""
        return self.reached / self.living

    @property
    def redundancy(self) -> float:
        """Relative message redundancy (RMR): the number of redundant payloads per receiver."""
        receivers = self.reached - 1
        if receivers <= 0:
            return 0.0
        return self.payloads / receivers - 1


class _BitmaskHandler(BroadcastHandler):
    """Tracks which broadcasts a node has seen. Bit `n` stands for the broadcast with the ID `n`."""

    __slots__ = ("_cluster", "_seen_bits")

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._seen_bits = 0

    def broadcast_data(self, broadcast: Any) -> tuple[Term, Term]:
        message_id = broadcast  # `Cluster.broadcast` passes nothing but the ID
        self._seen_bits |= 1 << message_id
        return message_id, _PAYLOAD

    def merge(self, message_id: Any, payload: Term) -> bool:  # noqa: ARG002 - fixed payload
        if (self._seen_bits >> message_id) & 1:  # `is_stale`, inlined for speed
            return False
        self._seen_bits |= 1 << message_id
        self._cluster.delivered(message_id)
        return True

    def is_stale(self, message_id: Any) -> bool:
        return bool((self._seen_bits >> message_id) & 1)

    def graft(self, message_id: Any) -> Term:  # noqa: ARG002 - fixed payload
        return _PAYLOAD

    def exchange(self, peer: Atom) -> Iterable[Term]:  # noqa: ARG002 - same for all peers
        next_id = self._cluster.broadcasts
        recent_ids = range(max(0, next_id - self._cluster.exchanged), next_id)
        return [message_id for message_id in recent_ids if self.is_stale(message_id)]


class Flood:
    """Floods each new message to all neighbors. This is the baseline for `Plumtree`."""

    def __init__(self, name: Atom, handler: BroadcastHandler) -> None:
        self.name = name
        self.neighbors: tuple[Atom, ...] = ()
        self._handler = handler

    def neighbor_up(self, peer: Atom, now: int) -> list[TreeEffect]:  # noqa: ARG002 - like Plumtree
        """Add a neighbor."""
        self.neighbors = (*self.neighbors, peer)
        return []

    def neighbor_down(self, peer: Atom) -> None:
        """Forget a neighbor."""
        self.neighbors = tuple([name for name in self.neighbors if name != peer])

    def broadcast(
        self,
        module: Atom,
        broadcast: Any,
        now: int,  # noqa: ARG002 - like Plumtree
    ) -> list[TreeEffect]:
        """Broadcast a value from this node."""
        message_id, payload = self._handler.broadcast_data(broadcast)
        message = Broadcast(message_id, payload, module, 0, self.name, self.name)
        return [Push(self.neighbors, message, UNDEFINED)]

    def received(
        self,
        peer: Atom | None,
        message: Any,
        now: int,  # noqa: ARG002 - like Plumtree
    ) -> list[TreeEffect]:
        """Handle a broadcast message, and forward it if it is new."""
        if not self._handler.merge(message.id, message.payload):
            return []
        next_hops = tuple([name for name in self.neighbors if name != peer])
        next_round = message.round + 1
        forwarded = Broadcast(
            message.id, message.payload, message.module, next_round, message.root, self.name
        )
        return [Push(next_hops, forwarded, UNDEFINED)]


class Node:
    """One simulated node.

    Attributes:
        spec: The node's name and address.
        name: The node's name.
        overlay: The state machine that chooses the node's neighbors.
        tree: The state machine that forwards broadcasts to them.
        alive: False once the node has failed.
        hear: `overlay.received`, bound in advance for speed.
        take: `tree.received`, bound in advance for speed.
    """

    __slots__ = ("alive", "hear", "name", "overlay", "spec", "take", "tree")

    def __init__(self, spec: NodeSpec, overlay: Overlay, tree: Plumtree | Flood) -> None:
        self.spec: NodeSpec = spec
        self.name: Atom = spec.name
        self.overlay: Overlay = overlay
        self.tree: Plumtree | Flood = tree
        self.alive: bool = True
        self.hear: Callable[[Atom | None, Message, int], list[Effect]] = overlay.received
        self.take: Callable[[Atom | None, Any, int], list[TreeEffect]] = tree.received


class Cluster:
    """Simulated nodes and the messages in flight between them.

    Args:
        random: The run's random number generator.
        latency: Minimum and maximum one-way latency in milliseconds, uniformly distributed.
        detection: How node failures are detected.
        keep_alive: Ping interval of idle connections in milliseconds; 0 disables pings.
        exchanged: Number of recent messages announced to a new neighbor.

    Attributes:
        nodes: The nodes, by index.
        now: The current tick.
        events: Number of simulated events: deliveries, detected failures and timers.
        broadcasts: Number of broadcasts so far.
    """

    def __init__(
        self,
        *,
        random: Random,
        latency: tuple[int, int] = (10, 10),
        detection: Detection = "send",
        keep_alive: int = 20_000,
        exchanged: int = 2,
    ) -> None:
        self.random = random
        self.nodes: list[Node] = []
        self.now: int = 0
        self.events: int = 0
        self.broadcasts: int = 0
        self.exchanged = exchanged
        self._min_latency, self._max_latency = latency
        self._detection = detection
        self._keep_alive_ms = keep_alive

        # The events of a tick are in the bucket `tick % _WHEEL_TICKS`, or else in `_distant_events`
        # if they were scheduled further ahead than the wheel spans.
        self._wheel: list[list[_Event]] = [[] for _ in range(_WHEEL_TICKS)]
        self._distant_events: dict[int, list[_Event]] = {}
        self._pending_count = 0

        self._latest_spread = Spread(id=-1, living=0)  # a placeholder until the first broadcast
        self._delivery_round = 0  # the `round` of the `Broadcast` that is being delivered
        self._tree_counts: dict[type, int] = dict.fromkeys(_TREE_MESSAGE_SIZES, 0)
        self._overlay_counts: dict[_SizeClass, int] = {}
        self._overlay_sizes: dict[_SizeClass, int] = {}  # measured on the first message of each

    # -- Nodes -------------------------------------------------------------------------------------

    def add(
        self,
        make_overlay: Callable[[NodeSpec], Overlay],
        tree: PlumtreeConfig | None,
        *,
        spec: NodeSpec | None = None,
    ) -> Node:
        """Add a node, whose initial neighbors are those of its overlay.

        Args:
            make_overlay: The overlay factory.
            tree: The Plumtree settings, or None for flooding.
            spec: The spec to reuse from the node with the same index in a previous cluster.
        """
        if spec is None:
            spec = spec_of(len(self.nodes))
        handler = _BitmaskHandler(self)
        broadcaster: Plumtree | Flood
        if tree is None:
            broadcaster = Flood(spec.name, handler)
        else:
            broadcaster = Plumtree(spec.name, {MODULE: handler}, random=self.random, config=tree)
        node = Node(spec, make_overlay(spec), broadcaster)
        _as_name(spec.name).node = node
        self.nodes.append(node)
        for neighbor in node.overlay.neighbors:
            broadcaster.neighbor_up(neighbor, now=0)
        return node

    @property
    def living(self) -> list[Node]:
        """The live nodes."""
        return [node for node in self.nodes if node.alive]

    def fail(self, nodes: Sequence[Node]) -> None:
        """Crash the given nodes simultaneously."""
        for node in nodes:
            node.alive = False
        for node in self.living:
            for neighbor in node.overlay.neighbors:
                if not _as_name(neighbor).node.alive:
                    self._schedule_idle_detection(node, neighbor)

    def _schedule_idle_detection(self, node: Node, failed_peer: Atom) -> None:
        """Schedule when `node` notices a failure without sending anything, if it ever does."""
        if self._detection == "reset":
            self._schedule_loss(node, failed_peer)
        elif self._keep_alive_ms:
            until_next_ping = int(self.random.random() * self._keep_alive_ms)
            detected_at = self.now + until_next_ping + self._min_latency
            self._schedule(detected_at, (node, failed_peer, None))

    def tell(self, node: Node, happened: interface.Input) -> None:
        """Pass an input to a node's overlay, and apply the effects."""
        effects = node.overlay.handle(happened, self.now * MILLISECOND)
        self._apply_overlay_effects(node, effects)

    def cycle(self, timers: Sequence[str] = ("shuffle", "promotion")) -> None:
        """Fire each of the periodic timers on all live nodes, and wait for quiescence."""
        for timer in timers:
            for node in self.living:
                self.tell(node, interface.Fired(timer))
            self.settle()

    def close(self) -> None:
        """Break the reference cycles, so that memory is freed without the garbage collector."""
        for node in self.nodes:
            del _as_name(node.name).node
        self.nodes.clear()
        self._wheel.clear()
        self._distant_events.clear()

    # -- Broadcasts --------------------------------------------------------------------------------

    def broadcast(self, sender: Node, living: int, interval: int | None = None) -> Spread:
        """Broadcast a message, and count the nodes that it reaches.

        Args:
            sender: The node that sends it.
            living: The number of live nodes.
            interval: Milliseconds to simulate, or None to run until quiescence.
        """
        spread = Spread(id=self.broadcasts, living=living, reached=1)
        self._latest_spread = spread
        self.broadcasts += 1
        counts_before = dict(self._tree_counts)

        effects = sender.tree.broadcast(MODULE, spread.id, self.now * MILLISECOND)
        self._apply_tree_effects(sender, effects)
        if interval is None:
            self.settle()
        else:
            self.run(interval)

        for message_type, total in self._tree_counts.items():
            count = total - counts_before[message_type]
            if message_type is Broadcast:
                spread.payloads += count
            else:
                spread.control += count
                spread.control_bytes += count * _TREE_MESSAGE_SIZES[message_type]
        return spread

    def delivered(self, message_id: int) -> None:
        """Record the first delivery of a message to a node, unless a newer broadcast has begun."""
        spread = self._latest_spread
        if message_id == spread.id:
            spread.reached += 1
            hops = self._delivery_round + 1  # rounds count from 0
            if hops > spread.hops:  # noqa: PLR1730 - faster than `max`
                spread.hops = hops

    # -- Time --------------------------------------------------------------------------------------

    def settle(self) -> None:
        """Run until no message is in flight and no timer is pending."""
        while self._pending_count:
            self.step()

    def run(self, ticks: int) -> None:
        """Run for the given number of milliseconds."""
        for _ in range(ticks):
            self.step()

    def step(self) -> None:
        """Advance by one tick and process its events."""
        self.now += 1
        slot = self.now % _WHEEL_TICKS
        due_events = self._wheel[slot]
        self._wheel[slot] = []
        due_events += self._distant_events.pop(self.now, ())
        self._pending_count -= len(due_events)
        now_ns = self.now * MILLISECOND
        for target, peer, message in due_events:  # see `_Event`
            if message is not None:
                self._deliver(target, peer, message, now_ns)
            elif peer is not None:
                self._report_loss(target, peer, now_ns)
            else:
                self._run_lazy_tick(target, now_ns)

    def _deliver(
        self, recipients: tuple[Name, ...], sender: Name, message: Any, now_ns: int
    ) -> None:
        """Pass a message to its live recipients. The sender detects those that have failed."""
        self.events += len(recipients)
        message_type = type(message)
        if message_type is Broadcast:
            self._delivery_round = message.round
        for recipient in recipients:
            node = recipient.node
            if not node.alive:
                self._schedule_loss(sender.node, recipient)
            elif message_type in _TREE_MESSAGE_SIZES:
                effects = node.take(sender, message, now_ns)
                if effects:  # saves a call if there are none
                    self._apply_tree_effects(node, effects)
            else:
                self._apply_overlay_effects(node, node.hear(sender, message, now_ns))

    def _report_loss(self, node: Node, failed_peer: Atom, now_ns: int) -> None:
        self.events += 1
        if node.alive:
            effects = node.overlay.handle(interface.Lost(failed_peer), now_ns)
            self._apply_overlay_effects(node, effects)

    def _run_lazy_tick(self, node: Node, now_ns: int) -> None:
        self.events += 1
        if node.alive:
            assert isinstance(node.tree, Plumtree)  # flooding never sets a timer
            self._apply_tree_effects(node, node.tree.lazy_tick(now_ns))

    # -- Effects -----------------------------------------------------------------------------------

    def _apply_tree_effects(self, node: Node, effects: Iterable[TreeEffect]) -> None:
        for effect in effects:
            if isinstance(effect, Push):
                self._tree_counts[type(effect.message)] += len(effect.to)
                self._schedule_delivery(node.name, effect.to, effect.message)
            else:
                assert isinstance(effect, Wake)  # simulated nodes send no invalid messages
                tick = (effect.at + MILLISECOND - 1) // MILLISECOND  # rounded up
                self._schedule(tick, (node, None, None))

    def _apply_overlay_effects(self, node: Node, effects: list[Effect]) -> None:
        """Apply an overlay's effects. Its timers are ignored, because `cycle` fires them."""
        for effect in effects:
            if isinstance(effect, interface.Send):
                self._send_overlay_message(node.name, effect.to, effect.message)
            elif isinstance(effect, interface.Check):
                self._check_liveness(node, effect.peers)
            elif isinstance(effect, interface.NeighborUp):
                tree_effects = node.tree.neighbor_up(effect.spec.name, self.now * MILLISECOND)
                self._apply_tree_effects(node, tree_effects)
            elif isinstance(effect, interface.NeighborDown):
                node.tree.neighbor_down(effect.spec.name)

    def _send_overlay_message(
        self, sender: Atom, specs: tuple[NodeSpec, ...], message: Any
    ) -> None:
        """Count a message for `sent`, and schedule its delivery."""
        # A single recipient is the usual case, and is faster without a comprehension.
        recipients = (specs[0].name,) if len(specs) == 1 else tuple([spec.name for spec in specs])
        message_type = type(message)
        node_count = len(message.exchange) if message_type in _MESSAGES_WITH_NODE_LIST else 0
        size_class = (message_type, node_count)
        try:
            self._overlay_counts[size_class] += len(recipients)
        except KeyError:
            self._overlay_counts[size_class] = len(recipients)
            self._overlay_sizes[size_class] = _wire_size(message)
        self._schedule_delivery(sender, recipients, message)

    def _check_liveness(self, node: Node, peers: tuple[Atom, ...]) -> None:
        for peer in peers:
            if not _as_name(peer).node.alive:
                self._schedule_loss(node, peer)

    # -- Scheduling --------------------------------------------------------------------------------

    def _schedule_delivery(
        self, sender: Atom, recipients: tuple[Atom, ...], message: Message
    ) -> None:
        """Schedule a message's arrival. This bypasses `_schedule`, as latencies fit the wheel."""
        earliest_tick = self.now + self._min_latency
        if self._min_latency == self._max_latency:
            self._wheel[earliest_tick % _WHEEL_TICKS].append((recipients, sender, message))
            self._pending_count += 1
            return
        possible_latencies = self._max_latency - self._min_latency + 1
        for recipient in recipients:
            tick = earliest_tick + int(self.random.random() * possible_latencies)
            self._wheel[tick % _WHEEL_TICKS].append(((recipient,), sender, message))
            self._pending_count += 1

    def _schedule_loss(self, node: Node, failed_peer: Atom) -> None:
        """Schedule `node` to detect the failure of a peer after the minimum latency."""
        self._schedule(self.now + self._min_latency, (node, failed_peer, None))

    def _schedule(self, tick: int, event: _Event) -> None:
        self._pending_count += 1
        if tick - self.now < _WHEEL_TICKS:
            self._wheel[tick % _WHEEL_TICKS].append(event)
        else:
            self._distant_events.setdefault(tick, []).append(event)

    # -- Statistics --------------------------------------------------------------------------------

    def sent(self) -> dict[str, tuple[int, int]]:
        """Return the number of messages and bytes sent so far, sorted by message type."""
        message_counts: Counter[str] = Counter()
        byte_counts: Counter[str] = Counter()
        for message_type, count in self._tree_counts.items():
            if count:
                message_counts[message_type.__name__] += count
                byte_counts[message_type.__name__] += count * _TREE_MESSAGE_SIZES[message_type]
        for size_class, count in self._overlay_counts.items():
            message_type, _ = size_class
            message_counts[message_type.__name__] += count
            byte_counts[message_type.__name__] += count * self._overlay_sizes[size_class]
        return {name: (message_counts[name], byte_counts[name]) for name in sorted(message_counts)}
