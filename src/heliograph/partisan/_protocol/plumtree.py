# SPDX-License-Identifier: Apache-2.0
"""Plumtree broadcast: eager push along a spanning tree, and lazy push on all other links.

This implements Leitão, Pereira and Rodrigues, "Epidemic broadcast trees" (SRDS 2007). A node
pushes each message to its eager neighbors and announces it to its lazy neighbors. A node that
receives a duplicate prunes the link it arrived on. A node that is missing an announced message
grafts the link of the announcement. The first broadcast therefore floods the cluster and leaves
behind a tree, which then repairs itself.

| message          | receiver's action                                                            |
| ---------------- | ---------------------------------------------------------------------------- |
| `broadcast`      | if new, forward it; otherwise, make the sender lazy and send `prune`         |
| `prune`          | make the sender lazy                                                         |
| `i_have`         | if known, send `ignored_i_have`; otherwise, `graft` and make it eager        |
| `ignored_i_have` | stop announcing the message to the sender                                    |
| `graft`          | make the sender eager and send it the message                                |

Messages and behavior follow Erlang Partisan: there is one tree per root, and announcements are
repeated on each lazy tick until they are answered. A `BroadcastHandler` interprets the messages
and tracks which have been received. The following differences are compatible with Erlang nodes:

*   A new neighbor is added to the existing trees as eager. Erlang Partisan resets all trees.
*   A root that all neighbors have pruned makes them all eager again. Otherwise, its message would
    wait for the next lazy tick and be lost if the node crashed first.
*   A message announced by several nodes is grafted from one of them at a time.
*   A message is no longer announced to a node that has announced it. If the two announcements
    cross, each serves as the response to the other.
*   Anti-entropy runs with each new neighbor, and with a random one on each exchange tick, by
    announcing the IDs that the handlers' `exchange` returns. These include messages that came
    from that neighbor, because it may have lost them in a restart.
*   If an announcement reveals a path that is at least `threshold` hops shorter, the tree switches
    to it. This is the paper's optimization, which Erlang Partisan lacks.
*   A large backlog of announcements is only repeated after the peer has worked through it; see
    `repeat_pacer`.
*   A root that is connected to every member of a full mesh pushes to all of them, and marks the
    message as *direct* by starting at round 1. Its receivers only forward it to neighbors that have
    grafted from them, and only announce it to their successor in the ring of names. If the root
    fails halfway, some successor therefore grafts the message, and spreads it along the tree. In
    case the ring is broken too, each lazy tick announces the latest one to a random neighbor.
*   The numbers of announcements, trees and remembered messages are bounded.
"""

from __future__ import annotations

from bisect import insort
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from typing import Any, Final, NamedTuple
lazy from random import Random

from heliograph._util.public_classes import set_module
from heliograph.partisan._protocol.broadcast_handlers import PLAIN, BroadcastHandler, key_of
from heliograph.partisan._protocol.repeat_pacer import Destination, RepeatPacer
from heliograph.partisan._protocol.time_units import Nanoseconds, Timed
from heliograph.partisan.overlay import Dropped, kind_of
from heliograph.partisan.wire import Atom, Term
from heliograph.partisan.wire._messages import (
    UNDEFINED,
    Broadcast,
    Graft,
    IgnoredIHave,
    IHave,
    Message,
    Prune,
)

_SECOND: Final = 1_000_000_000
_DIRECT_ROUND: Final = 1
"""The round in which a root sends a direct message. Any other message starts at round 0."""
_MAX_QUEUED_OFFERS: Final = 262_144
"""The length of a peer's exchange queue beyond which further offers are rejected."""


@set_module("heliograph.partisan")
@dataclass(frozen=True, slots=True)
class PlumtreeConfig(Timed):
    """Plumtree timing and limits. Times are `timedelta` or nanoseconds."""

    lazy_tick: Nanoseconds = _SECOND
    """Interval for repeating unanswered announcements; Erlang Partisan's `lazy_tick_period`."""
    exchange_tick: Nanoseconds = 10 * _SECOND
    """Interval between anti-entropy exchanges; Erlang Partisan's `exchange_tick_period`."""
    graft_timeout: Nanoseconds = _SECOND
    """How long to wait for a grafted message before grafting it from another neighbor."""
    threshold: int | None = 7
    """Number of hops that an announced path must save for the tree to switch to it, as in the
    paper. None disables this optimization."""
    shared: bool = False
    """Whether all roots share one tree, as in the paper. Erlang Partisan has one per root."""
    max_trees: int = 1_024
    """Maximum number of trees. The oldest is evicted."""
    max_announcements: int = 16_384
    """Maximum number of unanswered announcements. The oldest is evicted. An exchange uses at most a
    quarter of them, so that an unresponsive peer can't crowd out the others."""
    cache_messages: int = 4_096
    """Maximum number of cached messages per topic, and of recent messages whose path is
    recorded."""
    max_hops: int = 65_536
    """Maximum hop count accepted in a message."""
    skip_redundant_ihave: bool = True
    """Whether to skip announcing a message to a node that has announced it. Erlang Partisan
    announces it anyway, and responds to every announcement."""
    retention: Nanoseconds = 300 * _SECOND
    """How long messages are cached for neighbors that have missed them."""
    cache_bytes: int = 64 * 1024 * 1024
    """Maximum total size of the cached messages. Eviction starts with the largest topic's."""
    max_topics: int = 10_000
    """Maximum number of topics. Beyond it, the least recently used unsubscribed one is evicted."""
    gap_timeout: Nanoseconds = 5 * _SECOND
    """How long missing messages are requested without success before a gap is reported. Time
    during which the topic's channel is paused, or is still receiving a message, doesn't count."""


@dataclass(slots=True)
class PlumtreeStatistics:
    """Cumulative counters."""

    delivered: int = 0
    """New messages received."""
    duplicates: int = 0
    """Duplicate messages received."""
    grafts: int = 0
    """Links grafted by this node."""
    prunes: int = 0
    """Links pruned by this node."""
    optimizations: int = 0
    """Links replaced with a shorter path."""
    dropped: int = 0
    """Announcements dropped because there were too many."""
    forged: int = 0
    """Messages dropped because their sender field didn't match the connection's peer."""
    malformed: int = 0
    """Messages dropped because of an invalid hop count."""
    unknown: int = 0
    """Messages dropped because their handler or type is unknown."""
    failed: int = 0
    """Calls of handlers that raised an exception."""


# --- effects ---


class Push(NamedTuple):
    """Send a message to the given neighbors on a channel."""

    to: tuple[Atom, ...]
    message: Message
    channel: Atom


class Wake(NamedTuple):
    """Call `Plumtree.lazy_tick` at the given time, in nanoseconds."""

    at: int


type TreeEffect = Push | Wake | Dropped
"""The effects; a `Dropped` is only for telemetry."""


# --- the state machine ---


class _Tree:
    """The eager and lazy peers for one root."""

    __slots__ = ("eager", "grafted_by", "last_delivery", "lazy")

    def __init__(self, eager: tuple[Atom, ...]) -> None:
        self.eager = eager
        self.lazy: tuple[Atom, ...] = ()
        self.grafted_by: tuple[Atom, ...] = ()  # the eager peers that have requested a message
        self.last_delivery = -inf

    def make_eager(self, peer: Atom) -> None:
        if peer not in self.eager:
            self.eager = (*self.eager, peer)
            self.lazy = _without_peer(self.lazy, peer)

    def make_lazy(self, peer: Atom) -> None:
        if peer not in self.lazy:
            self.lazy = (*self.lazy, peer)
            self.eager = _without_peer(self.eager, peer)
            self.grafted_by = _without_peer(self.grafted_by, peer)


class _Arrival(NamedTuple):
    """How and when a message reached this node."""

    root: Atom
    round: int
    sender: Atom | None
    """None for a local message, whose round is -1."""

    @property
    def is_direct(self) -> bool:
        """Whether the root has pushed the message to every member."""
        return self.round == _DIRECT_ROUND and self.sender == self.root


class _PendingGraft(NamedTuple):
    """A request for a message that has not arrived yet."""

    peer: Atom
    deadline: int
    push: Push


class _Announcement:
    """An `IHave` message and the peers that have not responded to it."""

    __slots__ = ("channel", "is_postponed", "message", "peers", "sent")

    def __init__(self, message: IHave, peers: list[Atom], channel: Atom) -> None:
        self.message = message
        self.peers = peers
        self.channel = channel
        self.sent = 0  # the first `sent` peers have been sent the announcement
        self.is_postponed = False  # whether it replaces a push to a congested peer

    def add(self, peers: list[Atom]) -> None:
        self.peers.extend([peer for peer in peers if peer not in self.peers])


class Plumtree:
    """The Plumtree state machine of one node.

    The driver reports neighbors and messages, calls `lazy_tick` as requested by `Wake`, and calls
    `exchange_tick` periodically.

    Args:
        name: The node's name.
        handlers: Broadcast handlers by their name on the wire (a module name in Erlang).
        random: Selects peers for anti-entropy exchanges.
        config: Timing and limits.

    Attributes:
        neighbors: The neighbors, in the order in which they were added.
        statistics: Counters.
    """

    __slots__ = (
        "_announced",
        "_arrivals",
        "_exchanges",
        "_expected_duplicates",
        "_grafted",
        "_latest_direct",
        "_max_round",
        "_pacer",
        "_random",
        "_ring",
        "_tick_scheduled",
        "_trees",
        "config",
        "handlers",
        "name",
        "neighbors",
        "statistics",
    )

    def __init__(
        self,
        name: Atom,
        handlers: dict[Atom, BroadcastHandler],
        *,
        random: Random,
        config: PlumtreeConfig | None = None,
    ) -> None:
        self.name: Atom = name
        self.handlers: dict[Atom, BroadcastHandler] = handlers
        self.config: PlumtreeConfig = config if config is not None else PlumtreeConfig()
        self.neighbors: tuple[Atom, ...] = ()
        self.statistics: PlumtreeStatistics = PlumtreeStatistics()
        self._random = random
        self._ring: list[Atom] = []  # the neighbors by name, starting after this node
        self._trees: dict[Atom, _Tree] = {}
        self._announced: dict[tuple[Atom, Any], _Announcement] = {}
        self._pacer = RepeatPacer()
        self._exchanges: dict[Atom, deque[tuple[Atom, Term]]] = {}  # IDs left to announce
        self._arrivals: dict[tuple[Atom, Any], _Arrival] = {}
        self._grafted: dict[tuple[Atom, Any], _PendingGraft] = {}
        self._expected_duplicates: dict[tuple[Atom, Any], Atom] = {}  # the sender of each
        self._latest_direct: tuple[Atom, Any] | None = None
        self._max_round = 0  # the highest hop count seen so far
        self._tick_scheduled = False

    # --- queries ---

    def eager(self, root: Atom) -> tuple[Atom, ...]:
        """Return the neighbors that a root's messages are pushed to."""
        return self._tree_for(root).eager

    def lazy(self, root: Atom) -> tuple[Atom, ...]:
        """Return the neighbors that a root's messages are announced to."""
        return self._tree_for(root).lazy

    def last_delivery(self, root: Atom) -> float:
        """Return when a root's tree last delivered a message, or -inf if it never has."""
        return self._tree_for(root).last_delivery

    @property
    def roots(self) -> tuple[Atom, ...]:
        """The roots whose trees have been pruned or grafted at least once."""
        return tuple(self._trees)

    @property
    def outstanding(self) -> int:
        """Number of messages with an unanswered announcement."""
        return len(self._announced)

    # --- inputs ---

    def neighbor_up(self, peer: Atom, now: int) -> list[TreeEffect]:
        """Add a new neighbor, and repeat the grafts for what it has already announced."""
        if peer in self.neighbors or peer == self.name:
            return []
        self.neighbors = (*self.neighbors, peer)
        insort(self._ring, peer, key=lambda name: (name < self.name, name))
        for tree in self._trees.values():
            tree.make_eager(peer)
        # Its connection to this node may have opened first, when grafts could not be sent yet.
        grafts = [graft.push for graft in self._grafted.values() if graft.peer == peer]
        return [*grafts, *self._exchange(peer, now)]

    def neighbor_down(self, peer: Atom) -> None:
        """Remove a neighbor, so that pending grafts from it can be retried elsewhere."""
        if peer not in self.neighbors:
            return
        self.neighbors = _without_peer(self.neighbors, peer)
        self._ring.remove(peer)
        self._exchanges.pop(peer, None)
        for tree in self._trees.values():
            tree.eager = _without_peer(tree.eager, peer)
            tree.lazy = _without_peer(tree.lazy, peer)
            tree.grafted_by = _without_peer(tree.grafted_by, peer)
        for key in [
            key for key, announcement in self._announced.items() if peer in announcement.peers
        ]:
            if (arrival := self._arrivals.get(key)) and arrival.is_direct:
                self._announced[key].add(self._successor(arrival.root))
            self._cancel_announcement(key, peer)
        for key in [key for key, graft in self._grafted.items() if graft.peer == peer]:
            del self._grafted[key]

    def broadcast(
        self, module: Atom, broadcast: Any, now: int, *, is_direct: bool = False
    ) -> list[TreeEffect]:
        """Broadcast something from this node. `is_direct` requires every member to be a neighbor.

        Raises:
            KeyError: No handler of this name is registered.
            Exception: Whatever the handler's `broadcast_data` raises.
        """
        handler = self.handlers[module]
        message_id, payload = handler.broadcast_data(broadcast)
        tree = self._tree_for(self.name)
        key = (module, key_of(message_id))
        self._record_arrival(key, _Arrival(self.name, -1, None))
        effects: list[TreeEffect] = []
        if is_direct or not tree.eager:
            tree.eager += tree.lazy
            tree.lazy = ()
        if tree.eager:
            round_ = _DIRECT_ROUND if is_direct else 0
            message = Broadcast(message_id, payload, module, round_, self.name, self.name)
            effects.append(Push(tree.eager, message, handler.channel))
        self._announce(key, message_id, 0, self.name, [*tree.lazy], handler.channel, now, effects)
        return effects

    def received(self, peer: Atom | None, message: Any, now: int) -> list[TreeEffect]:
        """Handle a Plumtree message.

        Args:
            peer: The sender according to the connection's handshake, or None if it is unknown.
            message: One of the five Plumtree messages.
            now: Monotonic time in nanoseconds.
        """
        receive = _HANDLERS.get(type(message))
        if receive is None:
            self.statistics.unknown += 1
            return [Dropped(peer, kind_of(message), "unknown")]
        sender = message.sender
        if sender is not peer and peer is not None and sender != peer:
            self.statistics.forged += 1
            return [Dropped(peer, kind_of(message), "forged")]
        return receive(self, message, now)

    def lazy_tick(self, now: int) -> list[TreeEffect]:
        """Continue pending exchanges, send new announcements, and repeat unanswered ones."""
        effects: list[TreeEffect] = []
        for peer in [*self._exchanges]:
            self._continue_exchange(peer, now)
        if self._latest_direct in self._announced:
            self._announced[self._latest_direct].add([self._random.choice(self.neighbors)])
        probes = self._pacer.tick(self._backlogs())
        for key, announcement in self._announced.items():
            recipients = []
            for index, peer in enumerate(announcement.peers):
                is_new = index >= announcement.sent
                probe = probes.get((peer, announcement.channel))
                if is_new or probe is None or probe == key:
                    recipients.append(peer)
            announcement.sent = len(announcement.peers)
            if recipients:
                effects.append(Push(tuple(recipients), announcement.message, announcement.channel))
        self._tick_scheduled = bool(self._announced)
        if self._tick_scheduled:
            effects.append(Wake(now + self.config.lazy_tick))
        return effects

    def exchange_tick(self, now: int) -> list[TreeEffect]:
        """Start an anti-entropy exchange with a random neighbor."""
        if not self.neighbors:
            return []
        return self._exchange(self._random.choice(self.neighbors), now)

    def is_exchanging(self, peer: Atom) -> bool:
        """Return whether announcements are still queued for a peer."""
        return peer in self._exchanges

    def is_announcing(self, peer: Atom) -> bool:
        """Return whether a peer has yet to answer an announcement."""
        return any(peer in announcement.peers for announcement in self._announced.values())

    def count_postponed(self) -> int:
        """Count this node's own broadcasts that a congested neighbor has yet to fetch."""
        return sum(
            announcement.is_postponed and announcement.message.root == self.name
            for announcement in self._announced.values()
        )

    def offer(self, peer: Atom, ids: list[tuple[Atom, Term]], now: int) -> list[TreeEffect]:
        """Announce pairs of handler name and ID to a neighbor, ahead of any queued ones."""
        if not ids or len(self._exchanges.get(peer, ())) > _MAX_QUEUED_OFFERS:
            return []
        self._exchanges.setdefault(peer, deque()).extendleft(reversed(ids))
        return self._continue_exchange(peer, now)

    def postpone(self, peer: Atom, message: Broadcast, channel: Atom, now: int) -> list[Wake]:
        """Use lazy push for a message that can't be pushed to a congested neighbor."""
        effects: list[TreeEffect] = []
        key = (message.module, key_of(message.id))
        self._announce(key, message.id, message.round, message.root, [peer], channel, now, effects)
        if key in self._announced:  # unless the limit has evicted it
            self._announced[key].is_postponed = True
        return [effect for effect in effects if isinstance(effect, Wake)]

    def record_unsent_announcement(self, peer: Atom, channel: Atom) -> None:
        """Record that an announcement of this lazy tick was not sent to a congested neighbor."""
        self._pacer.record_unsent((peer, channel))

    # --- messages ---

    def _on_broadcast(self, message: Broadcast, now: int) -> list[TreeEffect]:
        module = message.module
        sender = message.sender
        root = message.root
        handler = self.handlers.get(module)
        if handler is None:
            return self._drop_unknown(message)
        if not 0 <= message.round <= self.config.max_hops:
            return self._drop_malformed(message)
        try:
            is_new = handler.merge(message.id, message.payload)
        except Exception:  # noqa: BLE001 - a failing handler must not break the tree
            self.statistics.failed += 1
            is_new = False
        message_id = message.id
        key = (module, message_id if type(message_id) in PLAIN else key_of(message_id))
        if not is_new:
            self.statistics.duplicates += 1
            if self.config.skip_redundant_ihave:
                self._cancel_announcement(key, sender)
            if self._expected_duplicates.pop(key, None) == sender:
                return []
            self._make_lazy(root, sender)
            self.statistics.prunes += 1
            return [Push((sender,), Prune(root, self.name), handler.channel)]
        self.statistics.delivered += 1
        if self._grafted:
            self._grafted.pop(key, None)
        round_ = message.round + 1
        tree = self._tree_for(root)
        tree.last_delivery = now
        if sender in tree.lazy:
            tree.make_eager(sender)
        effects: list[TreeEffect] = []
        arrival = _Arrival(root, message.round, sender)
        if arrival.is_direct:
            # A graft shows that the root's link to that peer is slow, or has failed unnoticed.
            eager_peers = _without_peer(tree.grafted_by, sender)
            lazy_peers = self._successor(root)
            self._latest_direct = key
        else:
            eager_peers = _without_peer(tree.eager, sender)
            lazy_peers = [*tree.lazy]  # without the sender, which is eager
        if eager_peers:
            forwarded = Broadcast(message_id, message.payload, module, round_, root, self.name)
            effects.append(Push(eager_peers, forwarded, handler.channel))
        self._record_arrival(key, arrival)
        if lazy_peers:
            self._announce(key, message_id, round_, root, lazy_peers, handler.channel, now, effects)
        return effects

    def _on_prune(self, message: Prune, now: int) -> list[TreeEffect]:  # noqa: ARG002
        self._make_lazy(message.root, message.sender)
        return []

    def _on_i_have(self, message: IHave, now: int) -> list[TreeEffect]:
        module = message.module
        sender = message.sender
        message_id = message.id
        handler = self.handlers.get(module)
        if handler is None:  # respond, or the sender would repeat the announcement forever
            reply = Push((sender,), _build_ignored_i_have(message, self.name), UNDEFINED)
            return [reply, *self._drop_unknown(message)]
        if not 0 <= message.round <= self.config.max_hops:
            return self._drop_malformed(message)
        try:
            is_known = handler.is_stale(message_id)
        except Exception:  # noqa: BLE001 - a failing handler must not break the tree
            self.statistics.failed += 1
            is_known = True
        if is_known:
            effects: list[TreeEffect] = []
            # If this node has just announced the same message, that serves as the response.
            crossed = False
            if self._announced and self.config.skip_redundant_ihave:
                crossed = self._cancel_announcement((module, key_of(message_id)), sender)
            if not crossed:
                effects.append(
                    Push((sender,), _build_ignored_i_have(message, self.name), handler.channel)
                )
            threshold = self.config.threshold
            if threshold is not None and message.round + threshold <= self._max_round:
                self._optimize(message, threshold, handler.channel, effects)
            return effects
        key = (module, key_of(message_id))
        if self._is_awaiting_graft(key, sender, now):
            return []  # the announcement is repeated, in case the pending graft fails
        push = self._graft_from(message, handler.channel)
        graft = _PendingGraft(sender, deadline=now + self.config.graft_timeout, push=push)
        _put_bounded(self._grafted, key, graft, self.config.max_announcements)
        return [push]

    def _is_awaiting_graft(self, key: tuple[Atom, Any], announcer: Atom, now: int) -> bool:
        """Return whether a message was requested too recently to request it from `announcer`."""
        pending = self._grafted.get(key)
        if pending is None or pending.peer not in self.neighbors:
            return False
        if announcer == pending.peer:
            # By default, its next repeat is due at the deadline, and may arrive slightly earlier.
            return now < pending.deadline - self.config.graft_timeout // 2
        return now < pending.deadline

    def _graft_from(self, message: IHave, channel: Atom) -> Push:
        self.statistics.grafts += 1
        self._make_eager(message.root, message.sender)
        graft = Graft(message.id, message.module, message.round, message.root, self.name)
        return Push((message.sender,), graft, channel)

    def _optimize(
        self, message: IHave, threshold: int, channel: Atom, effects: list[TreeEffect]
    ) -> None:
        """Switch the tree to the announced path if it is at least `threshold` hops shorter."""
        key = (message.module, key_of(message.id))
        arrival = self._arrivals.get(key)
        if arrival is None or arrival.sender is None or arrival.round - message.round < threshold:
            return
        tree = self._tree_for(message.root)
        parent = arrival.sender
        if parent not in tree.eager or message.sender not in tree.lazy:
            return
        self.statistics.optimizations += 1
        self.statistics.prunes += 1
        _put_bounded(self._expected_duplicates, key, message.sender, self.config.cache_messages)
        effects.append(self._graft_from(message, channel))
        tree.make_lazy(parent)
        effects.append(Push((parent,), Prune(message.root, self.name), channel))

    def _on_ignored_i_have(self, message: IgnoredIHave, now: int) -> list[TreeEffect]:  # noqa: ARG002
        self._cancel_announcement((message.module, key_of(message.id)), message.sender)
        return []

    def _on_graft(self, message: Graft, now: int) -> list[TreeEffect]:  # noqa: ARG002
        module = message.module
        sender = message.sender
        root = message.root
        handler = self.handlers.get(module)
        if handler is None:  # its topic was evicted after the announcement
            self._cancel_announcement((module, key_of(message.id)), sender)
            return self._drop_unknown(message)
        if not 0 <= message.round <= self.config.max_hops:
            return self._drop_malformed(message)
        try:
            payload = handler.graft(message.id)
        except Exception as error:  # noqa: BLE001 - a failing handler must not break the tree
            if not isinstance(error, LookupError):  # which only means that the message is gone
                self.statistics.failed += 1
            self._cancel_announcement((module, key_of(message.id)), sender)
            return []
        self._pacer.record_response((sender, handler.channel), (module, key_of(message.id)))
        if sender in self.neighbors:
            tree = self._stored_tree_for(root)
            tree.make_eager(sender)
            tree.grafted_by = (*_without_peer(tree.grafted_by, sender), sender)
        retransmission = Broadcast(message.id, payload, module, message.round, root, self.name)
        return [Push((sender,), retransmission, handler.channel)]

    def _drop_unknown(self, message: Broadcast | IHave | Graft) -> list[TreeEffect]:
        self.statistics.unknown += 1
        return [Dropped(message.sender, kind_of(message), "unknown")]

    def _drop_malformed(self, message: Broadcast | IHave | Graft) -> list[TreeEffect]:
        self.statistics.malformed += 1
        return [Dropped(message.sender, kind_of(message), "malformed")]

    # --- announcements ---

    def _announce(
        self,
        key: tuple[Atom, Any],
        message_id: Term,
        round_: int,
        root: Atom,
        peers: list[Atom],
        channel: Atom,
        now: int,
        effects: list[TreeEffect],
    ) -> None:
        """Queue an announcement, to be sent from the next lazy tick on."""
        if not peers:
            return
        existing = self._announced.get(key)
        if existing is not None:
            existing.add(peers)
        else:
            message = IHave(message_id, key[0], round_, root, self.name)
            self._announced[key] = _Announcement(message, peers, channel)
            if len(self._announced) > self.config.max_announcements:
                self.statistics.dropped += 1
                del self._announced[next(iter(self._announced))]
        if not self._tick_scheduled:
            self._tick_scheduled = True
            effects.append(Wake(now + self.config.lazy_tick))

    def _successor(self, root: Atom) -> list[Atom]:
        """Return the next neighbor in the ring other than `root`, or nothing if there is none."""
        return [peer for peer in self._ring[:2] if peer != root][:1]

    def _backlogs(self) -> dict[Destination, list[tuple[Atom, Any]]]:
        """Return the keys of the unanswered announcements for each peer and channel."""
        backlogs: dict[Destination, list[tuple[Atom, Any]]] = {}
        for key, announcement in self._announced.items():
            for peer in announcement.peers:
                backlogs.setdefault((peer, announcement.channel), []).append(key)
        return backlogs

    def _cancel_announcement(self, key: tuple[Atom, Any], peer: Atom) -> bool:
        """Stop announcing a message to a peer, and return whether it had been announced."""
        existing = self._announced.get(key)
        if existing is None or peer not in existing.peers:
            return False
        self._pacer.record_response((peer, existing.channel), key)
        peers = existing.peers
        was_sent = peers.index(peer) < existing.sent
        if was_sent:
            existing.sent -= 1
        peers.remove(peer)
        if not peers:
            del self._announced[key]
        return was_sent

    def _exchange(self, peer: Atom, now: int) -> list[TreeEffect]:
        """Announce the messages that the handlers select for a peer."""
        if peer not in self._exchanges:  # otherwise, continue the previous exchange
            ids = self._exchanges[peer] = deque()
            for module, handler in self.handlers.items():
                try:
                    ids.extend([(module, message_id) for message_id in handler.exchange(peer)])
                except Exception:  # noqa: BLE001 - a failing handler must not break the tree
                    self.statistics.failed += 1
        return self._continue_exchange(peer, now)

    def _continue_exchange(self, peer: Atom, now: int) -> list[TreeEffect]:
        """Queue an exchange's next announcements, up to the per-peer limit."""
        effects: list[TreeEffect] = []
        ids = self._exchanges[peer]
        limit = max(1, self.config.max_announcements // 4)
        in_flight = sum(peer in announcement.peers for announcement in self._announced.values())
        while ids and in_flight < limit:
            module, message_id = ids.popleft()
            if module not in self.handlers:  # its topic was evicted
                continue
            in_flight += 1
            key = (module, key_of(message_id))
            # A message whose path is no longer recorded is announced as a local one.
            arrival = self._arrivals.get(key, _Arrival(self.name, -1, None))
            round_ = arrival.round + 1
            channel = self.handlers[module].channel
            self._announce(key, message_id, round_, arrival.root, [peer], channel, now, effects)
        if not ids:
            del self._exchanges[peer]
        return effects

    # --- trees ---

    def _tree_for(self, root: Atom) -> _Tree:
        """Return the tree of a root, or a temporary all-eager tree if the root is unknown."""
        tree = self._trees.get(UNDEFINED if self.config.shared else root)
        return tree if tree is not None else _Tree(self.neighbors)

    def _stored_tree_for(self, root: Atom) -> _Tree:
        """Return the tree of a root, and store it if it is new, so that changes to it persist."""
        tree = self._tree_for(root)
        key = UNDEFINED if self.config.shared else root
        _put_bounded(self._trees, key, tree, self.config.max_trees)
        return tree

    def _make_eager(self, root: Atom, peer: Atom) -> None:
        if peer in self.neighbors:
            self._tree_for(root).make_eager(peer)

    def _make_lazy(self, root: Atom, peer: Atom) -> None:
        if peer in self.neighbors:
            self._stored_tree_for(root).make_lazy(peer)

    def _record_arrival(self, key: tuple[Atom, Any], arrival: _Arrival) -> None:
        self._max_round = max(self._max_round, arrival.round)
        _put_bounded(self._arrivals, key, arrival, self.config.cache_messages)


_HANDLERS: Final[dict[type, Callable[[Plumtree, Any, int], list[TreeEffect]]]] = {
    Broadcast: Plumtree._on_broadcast,
    Prune: Plumtree._on_prune,
    IHave: Plumtree._on_i_have,
    IgnoredIHave: Plumtree._on_ignored_i_have,
    Graft: Plumtree._on_graft,
}


def _without_peer(peers: tuple[Atom, ...], peer: Atom) -> tuple[Atom, ...]:
    return tuple([other for other in peers if other != peer]) if peer in peers else peers


def _build_ignored_i_have(message: IHave, name: Atom) -> IgnoredIHave:
    return IgnoredIHave(message.id, message.module, message.round, message.root, name)


def _put_bounded(items: dict[Any, Any], key: Any, value: Any, limit: int) -> None:
    """Insert an item, evicting the oldest one if the dictionary exceeds `limit`."""
    items[key] = value
    if len(items) > limit:
        del items[next(iter(items))]
