# SPDX-License-Identifier: Apache-2.0
"""The topics of a node: its message cache, anti-entropy and the repair of gaps.

A node relays every topic, whether it subscribes or not. It caches the encoded messages for
`PlumtreeConfig.retention`, within a node-wide size limit that evicts from the largest topic first.

The latest ID of each stream outlives its message, so that a node that was unreachable for longer
than the retention still learns that it has missed something. Each neighbor is only offered what has
changed since its last exchange, so an idle topic causes no traffic.

Messages expire by the monotonic clock. The timestamps in their IDs are compared across nodes, so
they use the wall clock, and follow it when it is corrected.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterator
from heapq import heapify, heapreplace
from itertools import islice, takewhile
from typing import Any, Final, NamedTuple

from heliograph.partisan._protocol.broadcast_handlers import BroadcastHandler, key_of
from heliograph.partisan._protocol.broadcast_ids import (
    DEFAULT_POSITION,
    EVICTED,
    MESSAGE,
    POSITION,
    RepairRequest,
    Stamp,
    parse_stamp,
)
from heliograph.partisan._protocol.broadcast_streams import Missed, Progress, Stream
from heliograph.partisan._protocol.plumtree import PlumtreeConfig
from heliograph.partisan._protocol.read_positions import ReadPositions
from heliograph.partisan.wire import Atom, Term, decode, encode

_STREAM_LIFETIME_NS: Final = 3_600 * 1_000_000_000
"""How long an idle stream is still announced, and may be continued by its sender. Receivers
remember it for twice as long, so that they never mistake a known stream for a new one."""
_RECENT_MESSAGES: Final = 16
"""How many of each topic's latest messages are offered in an exchange."""
_ENTRY_OVERHEAD_BYTES: Final = 512
"""The approximate memory that a cached message needs in addition to its payload."""
_MAX_RECORDS: Final = 65_536
"""Node-wide limit on streams plus remembered IDs that have no sequence number."""

type Snapshot = dict[tuple[bytes, int], Progress]
"""The progress of a topic's streams, by their incarnation and start time."""


class Listener:
    """Receives the messages and gaps of all topics. This base class discards them."""

    def deliver(self, topic: Atom, encoded: bytes, message_id: Term, stamp: Stamp | None) -> None:
        """Handle a new message from another node. `stamp` is None for a foreign ID."""

    def missed(self, topic: Atom, missed: Missed, first: Stamp) -> None:
        """Handle a gap."""

    def resume(self, topic: Atom) -> None:
        """Handle the arrival of the predecessor's positions in a topic."""

    def paused_channels(self) -> set[str]:
        """Return the channels on which backpressure keeps the node from reading a connection."""
        return set()

    def receiving_channels(self) -> set[str]:
        """Return the channels on which a frame has partly arrived, and is still making progress."""
        return set()


class Entry(NamedTuple):
    """A cached message."""

    id: Term
    stamp: Stamp | None
    encoded: bytes
    arrived: int


class Topic(BroadcastHandler):
    """The broadcast handler of one topic. Its methods are called at the time `Topics.now`.

    Attributes:
        size: The memory used by the cached messages, in bytes.
        touched: The monotonic time at which any node last mentioned the topic.
        channels_in_use: The channels on which the topic has been sent or received. Each node
            chooses the channel on which it forwards a topic, so there may be several.
    """

    def __init__(self, owner: Topics, name: Atom, channel: Atom) -> None:
        self.name = name
        self.channel = channel
        self.size: int = 0
        self.touched: int = 0
        self.channels_in_use: set[Atom] = set()
        self._owner = owner
        self._cache: OrderedDict[Any, Entry] = OrderedDict()
        self._streams: dict[tuple[bytes, int], Stream] = {}
        self._foreign_ids: dict[Any, None] = {}  # assigned by Erlang nodes
        self._last_sent: Stamp | None = None

    @property
    def records(self) -> int:
        """The number of streams and foreign IDs."""
        return len(self._streams) + len(self._foreign_ids)

    @property
    def last_sent_at(self) -> int:
        """The latest timestamp of any known message, or 0."""
        return max((stream.head.sent for stream in self._streams.values()), default=0)

    def broadcast_data(self, broadcast: Any) -> tuple[Term, Term]:
        """Assign the next ID to a pair of payload and encoded trace context."""
        payload, context = broadcast
        encoded = encode(payload)
        owner = self._owner
        last = self._last_sent
        sent = owner.next_timestamp()
        if last is None or sent - last.sent > _STREAM_LIFETIME_NS:
            stamp = Stamp(MESSAGE, owner.incarnation, sent, 1, sent, 0)
        else:
            stamp = Stamp(
                MESSAGE, owner.incarnation, last.began, last.sequence + 1, sent, last.sent
            )
        self._last_sent = stamp
        message_id = stamp.pack(context)
        self._note(stamp, message_id)
        self._store(Entry(message_id, stamp, encoded, owner.now))
        return message_id, payload

    def merge(self, message_id: Term, payload: Term) -> bool:
        owner = self._owner
        stamp = parse_stamp(message_id)
        if self._is_known(message_id, stamp, arrived=True):
            return False
        encoded = encode(payload)
        # Re-caching old messages would propagate them from each new node to the next, forever.
        if stamp is None or stamp.sent >= owner.started - owner.config.retention // 2:
            self._store(Entry(message_id, stamp, encoded, owner.now))
        owner.listener.deliver(self.name, encoded, message_id, stamp)
        return True

    def is_stale(self, message_id: Term) -> bool:
        return self._is_known(message_id, parse_stamp(message_id), arrived=False)

    def graft(self, message_id: Term) -> Term:
        return decode(self._cache[key_of(message_id)].encoded)

    def _is_known(self, message_id: Term, stamp: Stamp | None, *, arrived: bool) -> bool:
        """Record the announcement or arrival of a message, and return whether it is a duplicate."""
        if stamp is None:
            key = key_of(message_id)
            is_duplicate = key in self._foreign_ids
            if arrived and not is_duplicate:
                self._foreign_ids[key] = None
                self._owner.count_record()
            return is_duplicate
        if stamp.incarnation == self._owner.incarnation:
            return True
        assert isinstance(message_id, bytes)
        stream = self._note(stamp, message_id)
        is_duplicate = stamp.kind == EVICTED or stream.has(stamp.sequence)
        if arrived and not is_duplicate:
            stream.add(stamp.sequence)
        if not stream.is_complete:
            self._owner.start_repair(stream, self.name)
        return is_duplicate

    def _note(self, stamp: Stamp, message_id: bytes) -> Stream:
        key = stamp.incarnation, stamp.began
        stream = self._streams.get(key)
        if stream is None:
            self._owner.count_record()
            stream = self._streams[key] = Stream(stamp, self._owner.started)
            self._skip_read_in(stream)
        stream.note(stamp, message_id, self._owner.now)
        return stream

    def _store(self, entry: Entry) -> None:
        key = key_of(entry.id)
        if key in self._cache:  # its record was evicted
            return
        self._cache[key] = entry
        self._resize(len(entry.encoded) + _ENTRY_OVERHEAD_BYTES)
        if len(self._cache) > self._owner.config.cache_messages:
            self.evict_message()
        self._owner.stored(self)

    def _resize(self, change: int) -> None:
        self.size += change
        self._owner.size += change

    def evict_message(self) -> None:
        """Evict the oldest cached message."""
        _, entry = self._cache.popitem(last=False)
        self._resize(-len(entry.encoded) - _ENTRY_OVERHEAD_BYTES)
        stamp = entry.stamp
        if stamp is not None and (stream := self._streams.get((stamp.incarnation, stamp.began))):
            stream.evicted = stamp, entry.arrived

    def follow_clock_step(self, step: int) -> None:
        """Adjust to a change of the wall clock by `step` nanoseconds."""
        self._last_sent = None  # start a new stream, because a stream's timestamps must increase
        for stream in self._streams.values():
            stream.follow_clock_step(step)

    def evict_records(self) -> None:
        """Evict the older half of the foreign IDs or the streams, whichever set is larger."""
        records: dict[Any, Any] = self._foreign_ids
        oldest_first = [*records]
        if len(self._streams) > len(records):
            records = self._streams
            oldest_first = sorted(records, key=lambda key: self._streams[key].touched)
        for key in oldest_first[: (len(records) + 1) // 2]:
            del records[key]

    def expire(self, now: int) -> None:
        """Evict the messages and streams that are too old."""
        oldest = now - self._owner.config.retention
        if self._cache:
            while self._cache and next(iter(self._cache.values())).arrived <= oldest:
                self.evict_message()
            if not self._cache:
                self._cache.clear()  # releases the hash table
        oldest = now - 2 * _STREAM_LIFETIME_NS
        for key in [key for key, stream in self._streams.items() if stream.touched <= oldest]:
            del self._streams[key]

    def offer(self, changed_since: int, absent_since: int | None) -> Iterator[Term]:
        """Yield the IDs to announce in an exchange; see `Topics.offer`."""
        owner = self._owner
        entries = self._cache.values()
        # Offer nothing that is about to expire, because the neighbor would be left with a gap.
        recent_since = max(changed_since, owner.now - owner.config.retention // 2)
        recent = islice(reversed(entries), _RECENT_MESSAGES)
        offered = [entry.id for entry in recent if entry.arrived >= recent_since]
        if absent_since is not None:
            since = absent_since
            missed = takewhile(lambda entry: entry.arrived >= since, reversed(entries))
            offered = max(offered, [entry.id for entry in missed], key=len)
        yield from reversed(offered)
        for stream in self._streams.values():
            if stream.head.sent < owner.wall_time - _STREAM_LIFETIME_NS:
                continue
            if stream.head_id and stream.changed >= changed_since:
                is_own = stream.head.incarnation == owner.incarnation
                has_head = is_own or stream.has(stream.head.sequence)
                yield stream.head_id if has_head else stream.head.pack_hint()
            if absent_since is not None and stream.evicted is not None:
                evicted_stamp, arrived = stream.evicted
                if arrived >= absent_since:
                    yield evicted_stamp._replace(kind=EVICTED).pack()

    def add_positions(self, positions: ReadPositions) -> None:
        """Record the first message of each other node's stream that has not been received."""
        for stream in self._streams.values():
            if stream.head.incarnation != self._owner.incarnation:
                positions.add(
                    self.name, stream.head._replace(kind=POSITION, sequence=stream.first_missing)
                )

    def offer_unread(self, positions: ReadPositions) -> Iterator[Term]:
        """Yield the IDs that make a neighbor resume where its previous incarnation stopped."""
        first_unread = {}
        for key, stream in self._streams.items():
            head = stream.head
            sequence = positions.first_unread(self.name, head)
            if sequence is not None and sequence <= head.sequence:
                first_unread[key] = sequence
                # The neighbor now expects these messages, and reports any that it can't fetch.
                yield Stamp(EVICTED, *key, sequence, head.began, 0).pack()
        for entry in self._cache.values():
            if (stamp := entry.stamp) is not None:
                sequence = first_unread.get((stamp.incarnation, stamp.began))
                if sequence is not None and stamp.sequence >= sequence:
                    yield entry.id

    def pin_positions(self, positions: ReadPositions) -> None:
        """Turn a default into a position in each known stream, which further restarts preserve."""
        for stream in self._streams.values():
            if sequence := positions.first_unread(self.name, stream.head):
                positions.add(self.name, stream.head._replace(kind=POSITION, sequence=sequence))

    def skip_read(self) -> None:
        """Stop expecting the messages that the predecessor has read."""
        for stream in self._streams.values():
            self._skip_read_in(stream)

    def _skip_read_in(self, stream: Stream) -> None:
        if first := self._owner.predecessor.first_unread(self.name, stream.head):
            stream.skip_to(first)

    def snapshot(self) -> Snapshot:
        """Return how far each other node's stream has been received."""
        return {
            key: stream.progress()
            for key, stream in self._streams.items()
            if stream.head.incarnation != self._owner.incarnation
        }

    def cached(self) -> list[Entry]:
        """Return the cached messages of other nodes, in the order of their arrival."""
        return [
            entry
            for entry in self._cache.values()
            if not entry.stamp or entry.stamp.incarnation != self._owner.incarnation
        ]

    def find_unread(self, snapshot: Snapshot) -> tuple[list[Entry], int]:
        """Return a snapshot's cached messages that the predecessor left unread, and the total."""
        predecessor = self._owner.predecessor
        first_unread = {}
        for key, progress in snapshot.items():
            if first := predecessor.first_unread(self.name, progress.head):
                first_unread[key] = first
        entries = []
        for entry in self._cache.values():
            if (stamp := entry.stamp) is None:
                continue
            key = stamp.incarnation, stamp.began
            is_unread = key in first_unread and stamp.sequence >= first_unread[key]
            if is_unread and snapshot[key].covers(stamp.sequence):
                entries.append(entry)
        return entries, sum(snapshot[key].count_from(first) for key, first in first_unread.items())

    def find(self, request: RepairRequest) -> list[Term]:
        """Return the IDs of the cached messages that a neighbor has requested."""
        return [
            entry.id
            for entry in self._cache.values()
            if entry.stamp and request.covers(entry.stamp)
        ]


class Topics:
    """All topics of a node, and their node-wide limits.

    Args:
        handlers: Plumtree's handlers, to which topics are added and from which they are removed.
        config: The limits.
        incarnation: Identifies this run of the node in message IDs.

    Attributes:
        now: The monotonic time of the current input. The caller keeps it up to date.
        started: When the node started, in nanoseconds since the Unix epoch, according to the
            current setting of the wall clock.
        size: The memory used by all cached messages, in bytes.
        listener: Receives the messages and gaps.
        predecessor: Where this node's previous incarnation stopped reading, if it exited cleanly.
    """

    def __init__(
        self, handlers: dict[Atom, BroadcastHandler], config: PlumtreeConfig, incarnation: int
    ) -> None:
        self.config = config
        self.incarnation: bytes = incarnation.to_bytes(6, "big")
        self.now: int = 0
        self.started: int = 0
        self.size: int = 0
        self.listener: Listener = Listener()
        self.predecessor: ReadPositions = ReadPositions()
        self._handlers = handlers
        self._topics: OrderedDict[Atom, Topic] = OrderedDict()  # least recently used first
        self._subscribed: dict[Atom, Atom] = {}  # the channel of each subscribed topic
        self._repairs: dict[Stream, Atom] = {}
        self._records = 0  # an upper bound, which is corrected when it reaches the limit
        self._system_offset = 0
        self._last_timestamp = 0
        self._evicted_until = -1  # the latest timestamp in any topic that the limit has evicted

    def __len__(self) -> int:
        return len(self._topics)

    def get(self, name: Atom) -> Topic | None:
        """Return a topic, if it is in use."""
        return self._topics.get(name)

    def start(self, now: int, system_offset: int) -> None:
        """Record the node's start, and the offset of the wall clock from the monotonic clock."""
        self.now = now
        self._system_offset = system_offset
        self.started = self.wall_time

    def follow_clock_step(self, system_offset: int) -> None:
        """Adopt a new offset of the wall clock, and correct the times derived from the old one."""
        step = system_offset - self._system_offset
        self._system_offset = system_offset
        self.started += step
        self._last_timestamp += step
        self._evicted_until = min(self._evicted_until, self.wall_time)
        for topic in self._topics.values():
            topic.follow_clock_step(step)

    def uptime(self, now: int) -> int:
        """Return the nanoseconds from the node's start to a monotonic time."""
        return now + self._system_offset - self.started

    @property
    def wall_time(self) -> int:
        """`now`, in nanoseconds since the Unix epoch."""
        return self.now + self._system_offset

    def next_timestamp(self) -> int:
        """Return the wall time, made unique so that it can identify a stream."""
        self._last_timestamp = max(self.wall_time, self._last_timestamp + 1)
        return self._last_timestamp

    # --- topics ---

    def subscribe(self, name: Atom, channel: Atom) -> None:
        """Set a topic's channel, and exempt it from the limit on topics."""
        self._subscribed[name] = channel
        if name in self._topics:
            self._topics[name].channel = channel

    def unsubscribe(self, name: Atom) -> None:
        """Undo `subscribe`. The node keeps relaying the topic."""
        del self._subscribed[name]

    def channel(self, name: Atom, default: Atom) -> Atom:
        """Return the channel that carries a topic or a custom handler's messages."""
        handler = self._handlers.get(name)
        return self._subscribed.get(name, default) if handler is None else handler.channel

    def touch(self, name: Atom, channel: Atom, announced: Term = None) -> None:
        """Mark a topic as in use, and create it unless a custom handler has its name.

        Args:
            name: The topic.
            channel: Its channel, unless it already has one.
            announced: The ID of an announced message. If it may belong to an evicted topic, the
                topic is not recreated, because nodes at the limit would then keep exchanging old
                messages.
        """
        topic = self._topics.get(name)
        if topic is None:
            if name in self._handlers:
                return
            stamp = None if name in self._subscribed else parse_stamp(announced)
            if stamp is not None and stamp.sent <= self._evicted_until:
                return
            if len(self._topics) >= self.config.max_topics:
                self._evict_topic()
            topic = Topic(self, name, self.channel(name, channel))
            self._handlers[name] = self._topics[name] = topic
        topic.touched = self.now
        topic.channels_in_use.add(channel)

    def _evict_topic(self) -> None:
        for _ in range(len(self._topics)):
            name, topic = next(iter(self._topics.items()))
            if name not in self._subscribed:
                sent = min(topic.last_sent_at, self.wall_time)
                self._evicted_until = max(self._evicted_until, sent)
                self.remove(name)
                return
            self._topics.move_to_end(name)

    def remove(self, name: Atom) -> None:
        """Release a topic, if it exists."""
        topic = self._topics.pop(name, None)
        if topic is not None:
            self.size -= topic.size
            del self._handlers[name]

    def expire(self) -> None:
        """Release the messages, streams and topics that are too old."""
        idle_since = self.now - max(2 * _STREAM_LIFETIME_NS, self.config.retention)
        for topic in [*self._topics.values()]:
            if topic.touched <= idle_since:
                self.remove(topic.name)
            else:
                topic.expire(self.now)

    # --- node-wide limits ---

    def stored(self, topic: Topic) -> None:
        """Enforce the size limit after a topic has cached a message."""
        self._topics.move_to_end(topic.name)
        limit = self.config.cache_bytes
        if self.size <= limit:
            return
        largest = [(-candidate.size, name) for name, candidate in self._topics.items()]
        heapify(largest)
        while self.size > limit - limit // 64:  # the headroom amortizes building the heap
            _, name = largest[0]
            victim = self._topics[name]
            victim.evict_message()
            heapreplace(largest, (-victim.size, victim.name))

    def count_record(self) -> None:
        """Count a new stream or foreign ID, and enforce the limit on them."""
        self._records += 1
        if self._records <= _MAX_RECORDS:
            return
        topics = sorted(self._topics.values(), key=lambda topic: topic.records)
        self._records = 1 + sum(topic.records for topic in topics)
        while topics and self._records > _MAX_RECORDS - _MAX_RECORDS // 16:
            largest = topics.pop()
            self._records -= largest.records
            largest.evict_records()
            self._records += largest.records

    # --- anti-entropy and repair ---

    def offer(self, changed_since: int, absent_since: int | None) -> list[tuple[Atom, Term]]:
        """Return the topics and IDs to announce to a neighbor.

        Args:
            changed_since: The time of its last exchange. The latest messages of each topic and the
                head of each stream are offered if they are newer.
            absent_since: If it is reconnecting, the time since which it has missed all messages.
        """
        return [
            (name, message_id)
            for name, topic in self._topics.items()
            if topic.touched >= changed_since
            for message_id in topic.offer(changed_since, absent_since)
        ]

    def positions(self, name: Atom, subscriptions: int) -> ReadPositions:
        """Return how far this node has received a topic that has this many subscriptions."""
        positions = ReadPositions()
        default = Stamp(DEFAULT_POSITION, self.incarnation, self.started, 1, 0, subscriptions)
        positions.add(name, default)
        if name in self._topics:
            self._topics[name].add_positions(positions)
        return positions

    def add_returned(self, name: Atom, stamp: Stamp) -> None:
        """Record an ID of the predecessor. A topic's default follows all of its positions."""
        if stamp.incarnation == self.incarnation:  # this node has left and rejoined
            return
        self.predecessor.advance(name, stamp)
        if stamp.kind == DEFAULT_POSITION:
            if name in self._topics:
                self._topics[name].skip_read()
            self.listener.resume(name)

    def pin_positions(self, positions: ReadPositions) -> None:
        """Complete a neighbor's positions; see `Topic.pin_positions`."""
        for name, topic in self._topics.items():
            if positions.has_topic(name):
                topic.pin_positions(positions)

    def offer_unread(self, positions: ReadPositions) -> list[tuple[Atom, Term]]:
        """Return the topics and IDs that a neighbor's previous incarnation has not read."""
        return [
            (name, message_id)
            for name, topic in self._topics.items()
            if positions.has_topic(name)
            for message_id in topic.offer_unread(positions)
        ]

    def find(self, name: Atom, request: RepairRequest) -> list[tuple[Atom, Term]]:
        """Return the topic and ID of each cached message that a neighbor has requested."""
        topic = self._topics.get(name)
        return [] if topic is None else [(name, message_id) for message_id in topic.find(request)]

    def start_repair(self, stream: Stream, name: Atom) -> None:
        """Include an incomplete stream in subsequent calls to `repair`."""
        self._repairs[stream] = name

    @property
    def is_repairing(self) -> bool:
        """Whether `repair` must be called on the next lazy tick."""
        return bool(self._repairs)

    def repair(self) -> list[tuple[Atom, RepairRequest]]:
        """Report the gaps that could not be repaired, and return the requests for the others."""
        paused_channels = self.listener.paused_channels()
        receiving_channels = self.listener.receiving_channels()
        timeout_ticks = max(2, self.config.gap_timeout // self.config.lazy_tick)
        retention_ticks = self.config.retention // self.config.lazy_tick
        requests = []
        for stream, name in list(self._repairs.items()):
            topic = self._topics.get(name)
            channels = set() if topic is None else topic.channels_in_use
            if channels & paused_channels:
                continue  # the missing messages may be waiting in a socket
            max_grace_ticks = retention_ticks if channels & receiving_channels else 0
            step = stream.repair(timeout_ticks, max_grace_ticks)
            if stream.is_complete:
                del self._repairs[stream]
            if isinstance(step, Missed):
                self.listener.missed(name, step, stream.head._replace(sequence=stream.gap_start))
            elif step is not None:
                requests.append((name, step))
        return requests
