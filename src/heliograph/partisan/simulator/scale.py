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
"""

from __future__ import annotations

import gc
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from random import Random
from typing import Any, Final, Literal, TypeAlias

from heliograph.partisan.protocol.broadcast_handlers import BroadcastHandler
from heliograph.partisan.protocol.overlay import interface as on
from heliograph.partisan.protocol.overlay.interface import Effect, Overlay
from heliograph.partisan.protocol.plumtree import Plumtree, PlumtreeConfig, Push, TreeEffect, Wake
from heliograph.partisan.wire import Atom, ListenAddr, NodeSpec, Term, encode
from heliograph.partisan.wire.messages import (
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
MODULE: Final = Atom("simulated")
"""The handler's name on the wire."""
_PAYLOAD: Final = b"x" * 100
_WHEEL_SIZE: Final = 1 << 11  # must span more than a lazy tick


def _size(message: Message) -> int:
    """Return a message's size on the wire in bytes, including its length prefix."""
    return 4 + len(encode(message.term()))


def _tree_sizes() -> dict[type, int]:
    name = Atom("n00000@10.0.0.0")
    number = 1_000
    messages = (
        Broadcast(number, _PAYLOAD, MODULE, 10, name, name),
        Prune(name, name),
        IHave(number, MODULE, 10, name, name),
        IgnoredIHave(number, MODULE, 10, name, name),
        Graft(number, MODULE, 10, name, name),
    )
    return {type(message): _size(message) for message in messages}


_TREE_MESSAGE_SIZES: Final = _tree_sizes()
"""The wire size of each Plumtree message type."""

_EXCHANGING: Final = frozenset(
    {Shuffle, ShuffleReply, NeighborRequest, NeighborAccepted, NeighborRejected}
)
"""The messages whose sizes depend on how many nodes they name."""

Detection: TypeAlias = Literal["send", "reset"]


class Name(Atom):
    """A node name that references its node, which saves a lookup."""

    __slots__ = ("node",)

    node: Node


def spec_of(index: int) -> NodeSpec:
    """Return the spec for a node index, with a zero-padded name and a unique address."""
    name = Name(f"n{index:05}@10.{index >> 16}.{index >> 8 & 255}.{index & 255}")
    address = ListenAddr(f"10.{index >> 16}.{index >> 8 & 255}.{index & 255}", 10_200)
    return NodeSpec(name, (address,), ())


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
        return self.payloads / (self.reached - 1) - 1 if self.reached > 1 else 0.0


class _Handler(BroadcastHandler):
    """Tracks a node's received messages, which are numbered from 0, in a bitmask."""

    __slots__ = ("_cluster", "_seen")

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._seen = 0

    def broadcast_data(self, broadcast: Any) -> tuple[Term, Term]:
        self._seen |= 1 << broadcast
        return broadcast, _PAYLOAD

    def merge(self, message_id: Any, payload: Term) -> bool:  # noqa: ARG002 - fixed payload
        seen = self._seen
        if seen >> message_id & 1:
            return False
        self._seen = seen | 1 << message_id
        self._cluster.delivered(message_id)
        return True

    def is_stale(self, message_id: Any) -> bool:
        return bool(self._seen >> message_id & 1)

    def graft(self, message_id: Any) -> Term:  # noqa: ARG002 - fixed payload
        return _PAYLOAD

    def exchange(self, peer: Atom) -> Iterable[Term]:  # noqa: ARG002 - same for all peers
        first = max(0, self._cluster.broadcasts - self._cluster.exchanged)
        return [
            message_id
            for message_id in range(first, self._cluster.broadcasts)
            if self._seen >> message_id & 1
        ]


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
        round_ = message.round + 1
        forwarded = Broadcast(
            message.id, message.payload, message.module, round_, message.root, self.name
        )
        return [Push(next_hops, forwarded, UNDEFINED)]


class Node:
    """One simulated node."""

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
        self._latency = latency
        self._detection = detection
        self._keep_alive = keep_alive
        # Events are plain tuples for speed. A delivery is `(recipients, sender, message)`, a
        # detected failure is `(node, failed peer, None)`, and a lazy tick is `(node, None, None)`.
        self._wheel: list[list[tuple[Any, ...]]] = [[] for _ in range(_WHEEL_SIZE)]
        self._overflow: dict[int, list[tuple[Any, ...]]] = {}  # events beyond the wheel's span
        self._pending = 0
        self._spread = Spread(-1, 0)
        self._round = 0
        self._sizes: dict[tuple[type, int], int] = {}
        self._tree_sent: dict[type, int] = dict.fromkeys(_TREE_MESSAGE_SIZES, 0)
        self._sent: dict[tuple[type, int], int] = {}

    # --- nodes ---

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
        handler = _Handler(self)
        broadcasting: Plumtree | Flood = (
            Flood(spec.name, handler)
            if tree is None
            else Plumtree(spec.name, {MODULE: handler}, random=self.random, config=tree)
        )
        node = Node(spec, make_overlay(spec), broadcasting)
        _as_name(spec.name).node = node
        self.nodes.append(node)
        for name in node.overlay.neighbors:
            broadcasting.neighbor_up(name, 0)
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
            for name in node.overlay.neighbors:
                if _as_name(name).node.alive:
                    continue
                if self._detection == "reset":
                    self._schedule_loss(node, name)
                elif self._keep_alive:
                    wait = int(self.random.random() * self._keep_alive)
                    self._schedule(self.now + self._latency[0] + wait, (node, name, None))

    def tell(self, node: Node, happened: on.Input) -> None:
        """Give a node's overlay an input."""
        self._apply_overlay_effects(node, node.overlay.handle(happened, self.now * MILLISECOND))

    def cycle(self, timers: Sequence[str] = ("shuffle", "promotion")) -> None:
        """Fire each of the periodic timers on all live nodes, and wait for quiescence."""
        for timer in timers:
            for node in self.living:
                self.tell(node, on.Fired(timer))
            self.settle()

    # --- broadcasts ---

    def broadcast(self, sender: Node, living: int, interval: int | None = None) -> Spread:
        """Broadcast a message, and count the nodes that it reaches.

        Args:
            sender: The node that sends it.
            living: The number of live nodes.
            interval: Milliseconds to simulate, or None to run until quiescence.
        """
        spread = self._spread = Spread(self.broadcasts, living, reached=1)
        self.broadcasts += 1
        before = dict(self._tree_sent)
        now = self.now * MILLISECOND
        self._apply_tree_effects(sender, sender.tree.broadcast(MODULE, spread.id, now))
        if interval is None:
            self.settle()
        else:
            self.run(interval)
        for kind, count in self._tree_sent.items():
            increment = count - before[kind]
            if kind is Broadcast:
                spread.payloads += increment
            else:
                spread.control += increment
                spread.control_bytes += increment * _TREE_MESSAGE_SIZES[kind]
        return spread

    def delivered(self, message_id: int) -> None:
        """Record the first delivery of a message to a node."""
        spread = self._spread
        if message_id == spread.id:
            spread.reached += 1
            if self._round >= spread.hops:
                spread.hops = self._round + 1

    def close(self) -> None:
        """Break the reference cycles, so that memory is freed without the garbage collector."""
        for node in self.nodes:
            del _as_name(node.name).node
        self.nodes.clear()
        self._wheel.clear()
        self._overflow.clear()

    # --- time ---

    def settle(self) -> None:
        """Run until no message is in flight and no timer is pending."""
        while self._pending:
            self.step()

    def run(self, ticks: int) -> None:
        """Run for the given number of milliseconds."""
        for _ in range(ticks):
            self.step()

    def step(self) -> None:
        """Advance by one tick and process its events."""
        self.now += 1
        slot = self.now & (_WHEEL_SIZE - 1)
        bucket = self._wheel[slot]
        self._wheel[slot] = []
        bucket += self._overflow.pop(self.now, ())
        self._pending -= len(bucket)
        now = self.now * MILLISECOND
        for to, sender, message in bucket:
            if message is None:
                self._on_timer(to, sender, now)
                self.events += 1
                continue
            self.events += len(to)
            kind = type(message)
            if kind is Broadcast:
                self._round = message.round
            for name in to:
                node = name.node
                if not node.alive:
                    self._schedule_loss(sender.node, name)
                elif kind in _TREE_MESSAGE_SIZES:
                    self._apply_tree_effects(node, node.take(sender, message, now))
                else:
                    self._apply_overlay_effects(node, node.hear(sender, message, now))

    def _on_timer(self, node: Node, lost: Atom | None, now: int) -> None:
        if not node.alive:
            return
        if lost is None:
            assert isinstance(node.tree, Plumtree)  # flooding never sets a timer
            self._apply_tree_effects(node, node.tree.lazy_tick(now))
        else:
            self._apply_overlay_effects(node, node.overlay.handle(on.Lost(lost), now))

    # --- node effects ---

    def _apply_tree_effects(self, node: Node, effects: Iterable[TreeEffect]) -> None:
        for effect in effects:
            if isinstance(effect, Push):
                self._tree_sent[type(effect.message)] += len(effect.to)
                self._post(node.name, effect.to, effect.message)
            else:
                assert isinstance(effect, Wake)  # simulated nodes send no invalid messages
                self._schedule(-(-effect.at // MILLISECOND), (node, None, None))

    def _apply_overlay_effects(self, node: Node, effects: list[Effect]) -> None:
        for effect in effects:
            if isinstance(effect, on.Send):
                self._send(node.name, effect.to, effect.message)
            elif isinstance(effect, on.Check):
                self._check_liveness(node, effect.peers)
            elif isinstance(effect, on.NeighborUp):
                up = effect.spec.name
                self._apply_tree_effects(node, node.tree.neighbor_up(up, self.now * MILLISECOND))
            elif isinstance(effect, on.NeighborDown):
                node.tree.neighbor_down(effect.spec.name)

    def _send(self, sender: Atom, specs: tuple[NodeSpec, ...], message: Any) -> None:
        to = (specs[0].name,) if len(specs) == 1 else tuple([spec.name for spec in specs])
        kind = type(message)
        key = (kind, len(message.exchange) if kind in _EXCHANGING else 0)
        try:
            self._sent[key] += len(to)
        except KeyError:
            self._sent[key] = len(to)
            self._sizes[key] = _size(message)
        self._post(sender, to, message)

    def _post(self, sender: Atom, to: tuple[Atom, ...], message: Message) -> None:
        min_latency, max_latency = self._latency
        if min_latency == max_latency:
            self._wheel[(self.now + min_latency) & (_WHEEL_SIZE - 1)].append((to, sender, message))
            self._pending += 1
            return
        span = max_latency - min_latency + 1
        for name in to:
            arrives_at = self.now + min_latency + int(self.random.random() * span)
            self._wheel[arrives_at & (_WHEEL_SIZE - 1)].append(((name,), sender, message))
            self._pending += 1

    def _check_liveness(self, node: Node, peers: tuple[Atom, ...]) -> None:
        for name in peers:
            if not _as_name(name).node.alive:
                self._schedule_loss(node, name)

    def _schedule_loss(self, node: Node, peer: Atom) -> None:
        """Schedule `node` to detect the failure of `peer` after the minimum latency."""
        self._schedule(self.now + self._latency[0], (node, peer, None))

    def _schedule(self, at: int, entry: tuple[Any, ...]) -> None:
        self._pending += 1
        if at - self.now < _WHEEL_SIZE:
            self._wheel[at & (_WHEEL_SIZE - 1)].append(entry)
        else:
            self._overflow.setdefault(at, []).append(entry)

    # --- statistics ---

    def sent(self) -> dict[str, tuple[int, int]]:
        """Return the number of messages and bytes sent so far, sorted by message type."""
        totals: dict[str, tuple[int, int]] = {}
        for kind, count in self._tree_sent.items():
            if count:
                totals[kind.__name__] = (count, count * _TREE_MESSAGE_SIZES[kind])
        for (kind, length), count in self._sent.items():
            messages, size = totals.get(kind.__name__, (0, 0))
            increment = count * self._sizes[kind, length]
            totals[kind.__name__] = (messages + count, size + increment)
        return dict(sorted(totals.items()))


def _as_name(name: Atom) -> Name:
    assert isinstance(name, Name)
    return name
