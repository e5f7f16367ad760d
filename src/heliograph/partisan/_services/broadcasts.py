# SPDX-License-Identifier: Apache-2.0
"""Publish/subscribe on top of Plumtree broadcast: topics, subscriptions and custom handlers."""

from __future__ import annotations

from collections import Counter, defaultdict
from itertools import chain, pairwise
from operator import attrgetter
from typing import Any, Final, NamedTuple
from weakref import WeakSet

import anyio

from heliograph._util.flags import parse_flag_argument
from heliograph.partisan._limits import Limits
from heliograph.partisan._local.inbox import Inbox, Overflow, TopicInbox, Traced
from heliograph.partisan._local.recently_closed import RecentlyClosed
from heliograph.partisan._protocol import inputs
from heliograph.partisan._protocol.broadcast_handlers import BroadcastHandler, Heartbeats
from heliograph.partisan._protocol.broadcast_ids import (
    DEFAULT_POSITION,
    MAX_CONTEXT_BYTES,
    POSITION,
    READ_RANGE,
    Stamp,
    context_of,
)
from heliograph.partisan._protocol.broadcast_streams import Missed
from heliograph.partisan._protocol.read_positions import ReadPositions
from heliograph.partisan._protocol.topics import Listener, Snapshot
from heliograph.partisan._services.guarded_handler import GuardedHandler
from heliograph.partisan._services.trace_context import carrier_of, context_pairs
from heliograph.partisan._transport.framing import encode_checked
from heliograph.partisan.errors import DecodeError, NameTakenError, NodeClosedError
from heliograph.partisan.events import BROADCAST_SEND
from heliograph.partisan.wire import Atom, Term, decode, encode
from heliograph.partisan.wire._messages import UNDEFINED
from heliograph.partisan.wire._names import name_to_atom
lazy from heliograph.partisan._local.event_reporter import EventReporter
lazy from heliograph.partisan._protocol.broadcast_trees import Trees
lazy from heliograph.partisan._services.runtime import Runtime
lazy from heliograph.partisan._transport.link import Link

_HEARTBEATS: Final = Atom("partisan_plumtree_backend")
_MAX_BACKPRESSURE_WAIT_S: Final = 1.0
"""How long a broadcast waits for slow neighbors. This matches Plumtree's lazy tick."""
BROADCASTS_PER_CHECKPOINT: Final = 256
"""How often a publisher yields even without backpressure. A loop of broadcasts would otherwise
block the event loop for as long as the node has no neighbors, or only stalled ones."""
_CLOCK_SKEW_NS: Final = 1_000_000_000
"""How far a sender's clock may lag before `replay=False` mistakes new messages for old ones."""


class _ClosedTopic(NamedTuple):
    """A topic's last subscriptions, and how far the node had received it when they closed."""

    inboxes: list[TopicInbox]
    positions: ReadPositions
    snapshot: Snapshot


class Broadcasts(Listener):
    """The broadcast handlers and subscriptions of one node."""

    def __init__(
        self, name: Atom, limits: Limits, reporter: EventReporter, *, traced: bool
    ) -> None:
        self.name = name
        self._limits = limits
        self._reporter = reporter
        self._traced = traced
        self._handlers: dict[Atom, BroadcastHandler] = {_HEARTBEATS: Heartbeats()}
        self._inboxes: dict[Atom, list[TopicInbox]] = {}
        self._channels: dict[Atom, Atom] = {}  # of the subscribed topics
        # What preceded each inbox, because the predecessor's positions may arrive after it opens.
        self._unresumed: dict[Inbox, Snapshot] = {}
        self._resumed_counts: Counter[Atom] = Counter()  # of the inboxes of each topic
        self._just_filled: set[TopicInbox] = set()  # by the read that is being processed
        self._stalled_links: WeakSet[Link] = WeakSet()  # a broadcast timed out waiting for these
        self._published_count = 0
        self._runtime: Runtime | None = None
        self._trees: Trees
        self._closing = False
        self._closed_topics: RecentlyClosed[_ClosedTopic] = RecentlyClosed()
        # The subscriptions that closed while their topic had others; see `_slot_key`.
        self._closed_early: RecentlyClosed[_ClosedTopic] = RecentlyClosed()

    def begin(self, runtime: Runtime, trees: Trees) -> None:
        """Register the handlers and subscriptions with the protocol when the node starts."""
        self._runtime = runtime
        self._trees = trees
        topics = trees.topics
        topics.listener = self
        for name, channel in self._channels.items():
            topics.subscribe(name, channel)
        for name, handler in self._handlers.items():
            runtime.dispatch(inputs.AddHandler(name, handler))

    def add(self, name: str, handler: BroadcastHandler) -> None:
        """Add a handler for a topic; see `Node.handle_broadcasts`."""
        atom = name_to_atom(name)
        if atom in self._handlers or atom in self._inboxes:
            raise NameTakenError(f"{self.name} already has a handler for broadcasts {name!r}")
        encode(atom)  # an invalid name would otherwise fail in the node's first exchange
        handler = GuardedHandler(handler, self._limits.frame)
        self._handlers[atom] = handler
        if self._runtime is not None and not self._runtime.scheduler.stopped:
            self._runtime.dispatch(inputs.AddHandler(atom, handler))

    # -- Subscriptions ----------------------------------------------------------------------------

    def subscribe(
        self,
        name: str,
        channel: str | None,
        capacity: int | None,
        overflow: Overflow,
        *,
        gaps: bool,
        replay: bool | None,
    ) -> Inbox:
        """Subscribe to a topic; see `Node.subscribe`."""
        atom = name_to_atom(name)
        encode(atom)  # rejects an overlong name now, instead of failing the node's shutdown
        if atom in self._handlers:
            raise NameTakenError(f"{self.name} already has a handler for broadcasts {name!r}")
        if replay is not None:
            replay = bool(parse_flag_argument(replay))
        inbox = TopicInbox(
            name,
            node=self.name,
            capacity=self._limits.inbox if capacity is None else capacity,
            overflow=overflow,
            on_drop=self._reporter.inbox_full,
            on_close=self._unsubscribe,
        )
        if replay is not False and not self._closing:
            self._closed_early.discard(_slot_key(atom, self._inboxes.get(atom, [])))
        self._inboxes.setdefault(atom, []).append(inbox)
        self._channels[atom] = (
            name_to_atom(channel) if channel else self._channels.get(atom, UNDEFINED)
        )
        since = 0
        if self._runtime is not None:
            topics = self._trees.topics
            topics.subscribe(atom, self._channels[atom])
            since = max(0, topics.uptime(self._runtime.scheduler.now()) - _CLOCK_SKEW_NS)
        inbox.configure(gaps=gaps, replay=replay, since=since)
        if self._closing:
            inbox.close()
        elif replay is not False:
            self._catch_up(atom, inbox)
        return inbox

    def _catch_up(self, name: Atom, inbox: TopicInbox) -> None:
        """Give a new subscription its share of the messages that reached the node before it."""
        topic = None if self._runtime is None else self._trees.topics.get(name)
        if topic is None:
            self._unresumed[inbox] = {}
        else:
            self._unresumed[inbox] = topic.snapshot()
            if inbox.replays:
                for entry in topic.cached():
                    self._put(inbox, entry.encoded, entry.id, entry.stamp)
        if self._runtime is not None:
            self.resume(name)

    def resume(self, topic: Atom) -> None:
        """Let a topic's inboxes take over from the predecessor's, one for one.

        Any further subscription counts as opened on demand, so it gets no old messages.
        """
        available = self._trees.topics.predecessor.count_subscriptions(topic)
        for inbox in self._inboxes.get(topic, ()):
            if inbox in self._unresumed and self._resumed_counts[topic] < available:
                self._resumed_counts[topic] += 1
                self._deliver_unread(topic, inbox, self._unresumed.pop(inbox))

    def _deliver_unread(self, name: Atom, inbox: TopicInbox, snapshot: Snapshot) -> None:
        """Deliver the unread messages that preceded a subscription, or report them as a gap."""
        topics = self._trees.topics
        topic = topics.get(name)
        if topic is None:
            return
        entries, missed = topic.find_unread(snapshot)
        if inbox.replays:  # it already has them
            missed -= len(entries)
        elif inbox.since < topics.config.retention:  # an inbox that opens later only gets a gap
            missed -= len(entries)
            for entry in entries:
                if not (entry.stamp and topics.predecessor.has_seen(name, entry.stamp)):
                    self._put(inbox, entry.encoded, entry.id, entry.stamp)
        if missed:
            inbox.count_missed(missed, _first_unread(topics.predecessor, name, snapshot))
            self._reporter.gap(name, missed)

    def inboxes(self) -> list[Inbox]:
        """Return the inboxes of all open subscriptions."""
        return list(chain.from_iterable(self._inboxes.values()))

    def close_inboxes(self) -> None:
        """Close all current and future subscriptions, because the node is shutting down."""
        self._closing = True
        self._closed_topics.stop_expiring()
        self._closed_early.stop_expiring()
        for topic, inboxes in self._inboxes.items():
            self._remember_closed(topic, inboxes)
        for inbox in self.inboxes():
            inbox.close()

    def _remember_closed(self, topic: Atom, inboxes: list[TopicInbox]) -> None:
        if self._runtime is not None:
            positions = self._trees.topics.positions(topic, _count_resumable(inboxes))
            state = self._trees.topics.get(topic)
            snapshot = {} if state is None else state.snapshot()
            self._closed_topics.add(topic, _ClosedTopic(inboxes.copy(), positions, snapshot))

    def _remember_closed_early(self, topic: Atom, remaining: list[TopicInbox]) -> None:
        (inbox,) = set(self._inboxes[topic]).difference(remaining)
        if inbox.replays is not False:
            positions = self._trees.topics.positions(topic, _count_resumable(remaining) + 1)
            closed_topic = _ClosedTopic([inbox], positions, snapshot={})
            self._closed_early.add(_slot_key(topic, remaining), closed_topic)

    def recent_inboxes(self) -> list[Inbox]:
        """Return the open inboxes, and the closed ones that the application may still read."""
        closed = [inbox for topic in self._closed_topics.values() for inbox in topic.inboxes]
        return [*self.inboxes(), *closed]

    def read_positions(self) -> ReadPositions:
        """Return how far the application has read its open and recently closed topics."""
        # `leave` keeps subscriptions open. Their entries are replaced when they do close.
        for topic, inboxes in self._inboxes.items():
            self._remember_closed(topic, inboxes)
        positions = ReadPositions()
        for closed_topic in self._closed_early.values():
            topic = name_to_atom(closed_topic.inboxes[0].name)
            if (state := self._trees.topics.get(topic)) is not None:
                # The other subscriptions have positions in the streams that have begun since.
                for stamp in _first_unread(closed_topic.positions, topic, state.snapshot()):
                    positions.add(topic, stamp)
        # The last default of a topic applies, and the earliest one counts the most subscriptions.
        for closed_topic in chain(
            self._closed_topics.values(), reversed(self._closed_early.values())
        ):
            for topic, stamp in closed_topic.positions:
                positions.add(topic, stamp)
            for inbox in closed_topic.inboxes:
                topic = name_to_atom(inbox.name)
                for stamp in inbox.unread_stamps():
                    positions.add(topic, stamp._replace(kind=POSITION))
        closed_early = {closed.inboxes[0].name for closed in self._closed_early.values()}
        for closed_topic in self._closed_topics.values():
            if closed_topic.inboxes[0].name not in closed_early:
                _add_read_ranges(positions, closed_topic)
        self._pass_on_positions(positions)
        return positions

    def _pass_on_positions(self, positions: ReadPositions) -> None:
        """Add the predecessor's positions in the topics that a short run has not subscribed to."""
        assert self._runtime is not None
        topics = self._trees.topics
        if topics.uptime(self._runtime.scheduler.now()) >= topics.config.retention:
            return
        for topic, stamp in topics.predecessor:
            if positions.has_topic(topic) or self._resumed_counts[topic]:
                continue
            if stamp.kind != DEFAULT_POSITION:
                positions.add(topic, stamp)
            else:  # a default names the node whose own messages are not unread
                positions.add(topic, stamp._replace(incarnation=topics.incarnation))

    def _unsubscribe(self, inbox: Inbox) -> None:
        self._unresumed.pop(inbox, None)
        topic = name_to_atom(inbox.name)
        remaining = [other for other in self._inboxes[topic] if other is not inbox]
        if remaining:
            if self._runtime is not None and not self._closing:
                self._remember_closed_early(topic, remaining)
            self._inboxes[topic] = remaining
            return
        if not self._closing:
            self._remember_closed(topic, self._inboxes[topic])
        del self._inboxes[topic]
        del self._channels[topic]
        if self._runtime is not None:
            self._trees.topics.unsubscribe(topic)

    def deliver(self, topic: Atom, encoded: bytes, message_id: Term, stamp: Stamp | None) -> None:
        """Put a separate copy of a message into each of the topic's inboxes."""
        topics = self._trees.topics
        is_repeat = stamp is not None and topics.predecessor.has_seen(topic, stamp)
        for inbox in self._inboxes.get(topic, ()):
            if inbox.replays is False and stamp and stamp.sent < topics.started + inbox.since:
                inbox.skipped += 1
            elif inbox.replays or not is_repeat:
                self._put(inbox, encoded, message_id, stamp)
                if inbox.is_full:
                    self._just_filled.add(inbox)

    def _put(self, inbox: TopicInbox, encoded: bytes, id_: Term, stamp: Stamp | None) -> None:
        message: Any = decode(encoded)
        if stamp and isinstance(id_, bytes) and (context := context_of(id_)):
            message = Traced(message, _decode_context(context), None)
        inbox.deliver(message, stamp)

    def missed(self, topic: Atom, missed: Missed, first: Stamp) -> None:
        """Report a gap to the subscribers that it affects."""
        counts = {
            inbox: missed.since_start if inbox.replays is False else missed.total
            for inbox in self._inboxes.get(topic, ())
        }
        for inbox, count in counts.items():
            inbox.count_missed(count, [first] if count else [])
        if any(counts.values()):
            self._reporter.gap(topic, max(counts.values()))

    def paused_channels(self) -> set[str]:
        """Return the channels on which a full inbox has paused a connection."""
        assert self._runtime is not None
        links = self._runtime.connections.links.values()
        return {link.channel for link in links if link.channel and link.held}

    def receiving_channels(self) -> set[str]:
        """Return the channels on which a frame has partly arrived, and is still making progress."""
        assert self._runtime is not None
        since = self._runtime.scheduler.now() - self._runtime.setup.protocol.broadcast.gap_timeout
        links = self._runtime.connections.links.values()
        return {link.channel for link in links if link.channel and link.is_receiving_frame(since)}

    # -- Publishing -------------------------------------------------------------------------------

    async def broadcast(self, runtime: Runtime, name: str, message: Any) -> None:
        """Broadcast a message; see `Node.broadcast`."""
        topic = name_to_atom(name)
        if not self._traced:
            await self._publish(runtime, inputs.Broadcast(topic, message))
            return
        with BROADCAST_SEND(node=str(self.name), topic=str(topic)):
            await self._publish(runtime, inputs.Broadcast(topic, message, _encode_context()))

    def is_plain(self, topic: Atom) -> bool:
        """Return whether a topic's messages need neither a span nor a custom handler."""
        return not self._traced and topic not in self._handlers

    async def _publish(self, runtime: Runtime, broadcast: inputs.Broadcast) -> None:
        if broadcast.module not in self._handlers:  # `GuardedHandler` checks the others
            encode(broadcast.module)  # an invalid name must not get into the cache
            encode_checked(broadcast.broadcast, self._limits.frame)
        channel = self._trees.topics.channel(broadcast.module, UNDEFINED)
        link = self._congested_link(runtime, channel)
        if link is not None:
            with anyio.move_on_after(_MAX_BACKPRESSURE_WAIT_S):
                while link is not None:
                    await link.wait_writable()
                    link = self._congested_link(runtime, channel)
            if link is not None:
                self._stalled_links.add(link)
        if runtime.scheduler.stopping:  # the connections are closing
            raise NodeClosedError(f"{self.name} is stopping and cannot broadcast")
        runtime.dispatch(broadcast)
        self._published_count += 1
        if self._published_count % BROADCASTS_PER_CHECKPOINT == 0:
            await runtime.loop.checkpoint()

    def _congested_link(self, runtime: Runtime, channel: Atom) -> Link | None:
        """Return a link to an eager neighbor whose send buffer is full, or None.

        A link that has already caused a timeout is ignored until it drains. Otherwise, an
        unresponsive neighbor would delay every broadcast.
        """
        for peer in self._trees.plumtree.eager(self.name):
            link = runtime.routes.link_to(peer, channel)
            if link is None:
                continue
            if link.unsent < self._limits.send_buffer:
                self._stalled_links.discard(link)
            elif link not in self._stalled_links:
                return link
        return None

    def hold(self, link: Link) -> None:
        """Pause a link whose last read has delivered broadcasts to a full subscription.

        Links that carry other traffic stay open, so that a dedicated channel protects the others.
        """
        while self._just_filled:
            inbox = self._just_filled.pop()
            if inbox.is_full:
                link.hold_for(inbox)


def _count_resumable(inboxes: list[TopicInbox]) -> int:
    return sum(inbox.replays is not False for inbox in inboxes)


def _slot_key(topic: Atom, others: list[TopicInbox]) -> str:
    """Return a key under which a new subscription takes the place of the one that closed last."""
    return f"{_count_resumable(others)}:{topic}"


def _first_unread(positions: ReadPositions, topic: Atom, snapshot: Snapshot) -> list[Stamp]:
    """Return the known positions in the streams of a snapshot."""
    return [
        progress.head._replace(kind=POSITION, sequence=first)
        for progress in snapshot.values()
        if (first := positions.first_unread(topic, progress.head))
    ]


def _add_read_ranges(positions: ReadPositions, closed: _ClosedTopic) -> None:
    """Add the messages beyond each stream's position that all subscriptions have read."""
    if any(inbox.overflow != "wait" or (inbox.dropped and len(inbox)) for inbox in closed.inboxes):
        return  # a message that has arrived and isn't in the inbox may not have been read
    topic = name_to_atom(closed.inboxes[0].name)
    unread = defaultdict(list)
    for inbox in closed.inboxes:
        for stamp in inbox.unread_stamps():
            unread[stamp.incarnation, stamp.began].append(range(stamp.sequence, stamp.sequence + 1))
    for stream, (head, holes) in closed.snapshot.items():
        unsent = range(head.sequence + 1, head.sequence + 2)
        gaps = sorted([*holes, *unread[stream], unsent], key=attrgetter("start"))
        first_unread = positions.first_unread(topic, head) or 0
        for before, after in pairwise(gaps):
            if first_unread < before.stop < after.start:
                stamp = Stamp(READ_RANGE, *stream, before.stop, head.sent, after.start - 1)
                positions.add(topic, stamp)


def _encode_context() -> bytes:
    """Encode the current trace context, omitting its largest entries if it exceeds the limit."""
    pairs: dict[Any, Any] = context_pairs()
    while pairs and len(encode(pairs)) > MAX_CONTEXT_BYTES:
        del pairs[max(pairs, key=lambda key: len(pairs[key]))]
    return encode(pairs) if pairs else b""


def _decode_context(context: bytes) -> dict[str, str]:
    """Decode trace context to a carrier, which is empty if the context is malformed."""
    try:
        pairs = decode(context)
    except DecodeError:
        return {}
    return carrier_of(pairs) if isinstance(pairs, dict) else {}
