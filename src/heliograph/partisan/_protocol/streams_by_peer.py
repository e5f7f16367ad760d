# SPDX-License-Identifier: Apache-2.0
"""Manages all of a node's acknowledged streams, including refusals and peer restarts.

Each channel to a peer has a `Ledger`, with one stream for each lane; see `acknowledged_messages`.

*   The receiver may refuse a message because its destination name is not registered or its inbox
    is full. To avoid head-of-line blocking, the sender then moves all messages for that name to a
    per-name stream and renumbers the rest. On a per-name stream, the receiver withholds
    acknowledgments while the inbox is full.
*   A restarted peer has no stream state, so the sender renumbers its unacknowledged messages as a
    new stream and resends them in order.

A per-name stream has these states:

| state   | behavior                         | next state                                    |
| ------- | -------------------------------- | --------------------------------------------- |
| refused | only sends its first message     | sending or idle, when that is acknowledged    |
| sending | keeps up to 256 KiB in flight    | refused on a refusal; idle once it is empty   |
| idle    | is empty and has no name         | refused, when it is reused for a refused name |

Invariants:

*   A name's unacknowledged messages on a lane are all in one stream, which keeps them in order.
*   `_outgoing_by_key` holds every outgoing stream under the `stream_key` of its current base. An
    acknowledgment or refusal from before a renumbering therefore finds no stream and is ignored.
*   `_incoming_keys` lists every key of `_incoming` under the stream's source.
"""

from __future__ import annotations

import itertools
import math
from collections import Counter
from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from operator import itemgetter
from typing import Any, Final

from heliograph.partisan._protocol.acknowledged_messages import (
    DeliveryConfig,
    Entry,
    IncomingStream,
    OutgoingStream,
    Verdict,
)
from heliograph.partisan._protocol.heliograph_marks import (
    SEQUENCE_MASK,
    Identity,
    read_stream_key,
    stream_key,
)
from heliograph.partisan._protocol.ledger import Ledger
from heliograph.partisan._protocol.stream_indexes import StreamIndexes
from heliograph.partisan.wire import Atom

__all__ = [
    "Delivery",
]


_MAX_CLEARED_LEDGERS: Final = 4_096
"""How many ledgers of former peers are kept, so that their totals continue if the peers return."""


@dataclass(slots=True, eq=False)
class _DropCounter:
    before: float
    by_peer: Counter[Atom] = field(default_factory=Counter)


class Delivery[T]:
    """One node's state for acknowledged delivery, in both directions.

    Args:
        identity: The node's current incarnation.
        config: Limits and timing.

    Attributes:
        name_of: Returns the destination name of a payload. Drivers must set it if their payloads
            are not `(target, message)` pairs.
        drop_count: The total number of dropped messages.
        reported_drop_count: How many of them `Node.flush` has reported.
        undelivered: The number of messages that `forget` has dropped, by peer and channel.
        undelivered_bytes: The total size of those messages.
    """

    __slots__ = (
        "_cleared_ledgers",
        "_config",
        "_departed",
        "_drop_counters",
        "_identity",
        "_incarnations",
        "_incoming",
        "_incoming_keys",
        "_indexes",
        "_ledgers",
        "_outgoing_by_key",
        "_pending_acks",
        "_serials",
        "drop_count",
        "name_of",
        "reported_drop_count",
        "undelivered",
        "undelivered_bytes",
    )

    def __init__(self, identity: Identity, config: DeliveryConfig | None = None) -> None:
        self._identity = identity
        self._config = config if config is not None else DeliveryConfig()
        self._indexes = StreamIndexes(self._config.incoming_streams, self._numbers_in_use)
        self._serials = itertools.count()
        self._ledgers: dict[Atom, dict[Atom, Ledger[T]]] = {}  # by peer and channel
        self._cleared_ledgers: dict[tuple[Atom, Atom], Ledger[T]] = {}  # oldest first
        self.name_of: Callable[[Any], Hashable] = itemgetter(0)
        self._outgoing_by_key: dict[int, OutgoingStream[T]] = {}
        self._incarnations: dict[Atom, int | None] = {}  # peer -> heliograph incarnation
        self._incoming: dict[int, IncomingStream[T]] = {}
        self._incoming_keys: dict[Atom, list[int]] = {}  # by source, oldest first
        self._departed: dict[Atom, None] = {}  # sources that have left, in order
        self._pending_acks: dict[int, IncomingStream[T]] = {}
        self._drop_counters: set[_DropCounter] = set()
        self.drop_count: int = 0
        self.reported_drop_count: int = 0
        self.undelivered: dict[tuple[Atom, Atom], int] = {}
        self.undelivered_bytes: dict[tuple[Atom, Atom], int] = {}

    # --- sending ---

    def ledgers(self, peer: Atom | None = None) -> list[Ledger[T]]:
        """Return the ledgers that are in use, for one peer or for all."""
        peers = self._ledgers.values() if peer is None else [self._ledgers.get(peer, {})]
        return [ledger for channels in peers for ledger in channels.values() if ledger.streams]

    def _ledger(self, peer: Atom, channel: Atom) -> Ledger[T]:
        channels = self._ledgers.setdefault(peer, {})
        if channel not in channels:
            channels[channel] = self._cleared_ledgers.pop((peer, channel), Ledger(peer, channel))
        return channels[channel]

    def next_serial(self) -> int:
        """Return a serial number that separates the messages so far from all later ones."""
        return next(self._serials)

    @contextmanager
    def counting_drops(self, before: float = math.inf) -> Iterator[Counter[Atom]]:
        """Count the messages that are dropped during a block, by peer.

        Args:
            before: Only messages with a lower serial number are counted.
        """
        counter = _DropCounter(before)
        self._drop_counters.add(counter)
        try:
            yield counter.by_peer
        finally:
            self._drop_counters.remove(counter)

    def _count_drops(self, peer: Atom, entries: list[Entry[T]]) -> None:
        self.drop_count += len(entries)
        for counter in self._drop_counters:
            counter.by_peer[peer] += sum(entry.serial < counter.before for entry in entries)

    def outgoing(self, peer: Atom, channel: Atom, lane: int) -> OutgoingStream[T]:
        """Return the stream of a lane, creating it on first use. Callers may cache it."""
        try:
            return self._ledgers[peer][channel].lanes[lane]
        except KeyError:
            stream = self._new_stream(peer, channel, lane)
            self._ledger(peer, channel).lanes[lane] = stream
            return stream

    def find_outgoing(self, peer: Atom, channel: Atom, lane: int) -> OutgoingStream[T] | None:
        """Return the stream of a lane, or None if it hasn't been used."""
        ledger = self._ledgers.get(peer, {}).get(channel)
        return None if ledger is None else ledger.lanes.get(lane)

    def lane_count(self, peer: Atom, channel: Atom, wanted: int) -> int:
        """Return a channel's lane count, which only changes to `wanted` once it has drained."""
        ledger = self._ledger(peer, channel)
        if not ledger.lane_count or not ledger.unacknowledged_count:
            ledger.lane_count = wanted
        return ledger.lane_count

    def streams(self) -> Iterator[OutgoingStream[T]]:
        """Yield the streams to all peers."""
        for ledger in self.ledgers():
            yield from ledger.streams

    def streams_to(self, peer: Atom) -> list[OutgoingStream[T]]:
        """Return the streams to one peer."""
        return [stream for ledger in self.ledgers(peer) for stream in ledger.streams]

    def on_acknowledgment(self, number: int, now: int) -> OutgoingStream[T] | None:
        """Apply an acknowledgment, and return the stream if this freed window capacity."""
        stream = self._outgoing_by_key.get(stream_key(number))
        if stream is None or not stream.acknowledge(number, now):
            return None
        return stream

    def on_read_receipt(self, peer: Atom, number: int) -> None:
        """Apply a read receipt, which covers message `number` and earlier ones in its stream."""
        for stream in self.streams_to(peer):
            stream.apply_read_receipt(number)

    def on_selective_receipt(self, peer: Atom, first_number: int, last_number: int) -> None:
        """Apply a receipt for a range of messages that were read behind an unread one."""
        for stream in self.streams_to(peer):
            if stream.unread is not None:
                stream.unread.discard(first_number, last_number)

    def apply_refusal(self, number: int, now: int) -> tuple[list[OutgoingStream[T]], list[T]]:
        """Handle a peer's refusal of a message.

        Returns:
            The streams that must be resent, and the payloads that were dropped. The streams are
            the renumbered shared stream and the per-name stream. Messages are dropped if the
            limit on per-name streams has been reached.
        """
        stream = self._outgoing_by_key.get(stream_key(number))
        if stream is None or not stream.refuse(number, now) or stream.shared is not None:
            return [], []
        name = self.name_of(stream.oldest)
        per_name = self._assign_per_name_stream(stream, name)
        refused = [entry for entry in stream.entries() if self.name_of(entry.payload) == name]
        stream.move_matching(lambda payload: self.name_of(payload) == name, per_name, now)
        incarnation = self._incarnations[stream.peer]
        assert incarnation is not None  # the stream is cumulative
        self._indexes.record_refused(incarnation, stream.base)
        self._renumber(stream, cumulative=True)
        if per_name is None:
            self._count_drops(stream.peer, refused)
            return [stream], [entry.payload for entry in refused]
        return [stream, per_name], []

    def _assign_per_name_stream(
        self, shared: OutgoingStream[T], name: Hashable
    ) -> OutgoingStream[T] | None:
        """Get, reuse or create the stream for a refused name. Return None at the limit."""
        if name in shared.per_name_streams:
            return shared.per_name_streams[name]
        if shared.idle_streams:
            stream = shared.idle_streams.pop()
        elif len(shared.per_name_streams) < self._config.max_per_name_streams:
            stream = self._new_stream(shared.peer, shared.channel, shared.lane, shared)
        else:
            return None
        stream.name = name
        stream.refused = True  # only the first message is sent, until the peer accepts it
        shared.per_name_streams[name] = stream
        return stream

    def _renumber(self, stream: OutgoingStream[T], *, cumulative: bool) -> None:
        """Give a stream new message numbers, so that the peer treats it as a new one."""
        base = self._new_base(per_name=stream.shared is not None)
        del self._outgoing_by_key[stream_key(stream.base)]
        stream.renumber(base, cumulative=cumulative)
        self._outgoing_by_key[stream_key(base)] = stream

    def _new_stream(
        self, peer: Atom, channel: Atom, lane: int, shared: OutgoingStream[T] | None = None
    ) -> OutgoingStream[T]:
        base = self._new_base(per_name=shared is not None)
        cumulative = self._incarnations.get(peer) is not None
        stream: OutgoingStream[T] = OutgoingStream(
            peer, channel, lane, base, self._config, cumulative=cumulative, serials=self._serials
        )
        stream.shared = shared
        self._ledger(peer, channel).streams.append(stream)
        self._outgoing_by_key[stream_key(base)] = stream
        return stream

    def advance_per_name_stream(self, stream: OutgoingStream[T], now: int) -> list[tuple[int, T]]:
        """Return the next batch of a per-name stream after an acknowledgment.

        Once the stream has drained, messages for the name use the shared stream again.
        """
        stream.refused = False
        if len(stream):
            return stream.next_batch(now)
        assert stream.shared is not None
        del stream.shared.per_name_streams[stream.name]
        stream.shared.idle_streams.append(stream)
        stream.name = None
        return []

    def update_incarnation(self, peer: Atom, incarnation: int | None) -> bool:
        """Record a peer's incarnation. Call this before sending anything to the peer.

        Returns:
            True if the incarnation has changed. The peer's streams have then been renumbered, and
            all their messages must be resent.
        """
        self._departed.pop(peer, None)
        previous = self._incarnations.get(peer)
        self._incarnations[peer] = incarnation
        if previous == incarnation:
            return False
        # Streams from before the first identification may have reached this same incarnation.
        self._abandon_streams(peer, incarnation if previous is None else previous)
        if incarnation is not None:
            self._indexes.record_connected(incarnation)
        streams = self.streams_to(peer)
        for stream in streams:
            if stream.shared is None:
                stream.requeue_unread(self.name_of)
        for stream in streams:
            self._renumber(stream, cumulative=incarnation is not None)
        return True

    def _abandon_streams(self, peer: Atom, incarnation: int | None) -> None:
        bases = [stream.base for stream in self.streams_to(peer)]
        if incarnation is not None:  # an Erlang node keeps no stream state
            self._indexes.record_abandoned(incarnation, bases)

    def incarnation_of(self, peer: Atom) -> int | None:
        """Return a peer's incarnation, or None if it is an Erlang node or not known yet."""
        return self._incarnations.get(peer)

    def forget(self, peer: Atom, *, is_down: bool = False) -> dict[Atom, list[T]]:
        """Clear a peer's ledgers, and return the dropped messages by channel; see `ledger`.

        Incoming streams are retained until other peers need the capacity, so they can resume if
        the same incarnation returns.
        """
        self._abandon_streams(peer, self._incarnations.pop(peer, None))
        dropped: dict[Atom, list[T]] = {}
        for ledger in self.ledgers(peer):
            key = (peer, ledger.channel)
            entries = ledger.undelivered(self.name_of, is_down=is_down)
            if entries:
                self._count_drops(peer, entries)
                dropped[ledger.channel] = [entry.payload for entry in entries]
                size = sum(entry.size for entry in entries)
                self.undelivered[key] = self.undelivered.get(key, 0) + len(entries)
                self.undelivered_bytes[key] = self.undelivered_bytes.get(key, 0) + size
            for stream in ledger.streams:
                del self._outgoing_by_key[stream_key(stream.base)]
        for channel, ledger in self._ledgers.pop(peer, {}).items():
            ledger.clear()
            if ledger.totals.delivered or ledger.totals.retransmitted:
                self._cleared_ledgers[peer, channel] = ledger
        while len(self._cleared_ledgers) > _MAX_CLEARED_LEDGERS:
            del self._cleared_ledgers[next(iter(self._cleared_ledgers))]
        if peer in self._incoming_keys:
            self._departed[peer] = None
        return dropped

    # --- receiving ---

    def accept(
        self, source: Atom, channel: Atom, number: int, payload: T, size: int = 0
    ) -> Verdict:
        """Decide how to handle a message from a heliograph node; see `IncomingStream.accept`.

        `number` must satisfy `is_heliograph`. Messages from Erlang nodes don't use streams and
        are acknowledged individually.
        """
        stream = self.incoming(source, channel, number)
        if stream is None:
            return Verdict.REFUSED
        verdict = stream.accept(number, payload, size)
        if verdict is not Verdict.REFUSED:
            self._pending_acks[stream_key(number)] = stream
        return verdict

    def incoming(self, source: Atom, channel: Atom, number: int) -> IncomingStream[T] | None:
        """Get or create the stream of a message number. Return None if a limit is reached."""
        key = stream_key(number)
        stream = self._incoming.get(key)
        if stream is None:
            if not self._admit_stream(source, key):
                return None
            base = number & ~SEQUENCE_MASK
            stream = IncomingStream(source, channel, base, self._config)
            self._incoming[key] = stream
        stream.channel = channel
        return stream

    def streams_from(self, peer: Atom) -> list[IncomingStream[T]]:
        """Return the incoming streams from a peer's current incarnation."""
        incarnation = self._incarnations.get(peer)
        keys = self._incoming_keys.get(peer, ())
        return [self._incoming[key] for key in keys if read_stream_key(key) == incarnation]

    @property
    def duplicates(self) -> int:
        """Number of duplicates dropped by the streams that are still tracked."""
        return sum(stream.duplicates for stream in self._incoming.values())

    def acknowledgements(self) -> list[tuple[Atom, Atom, int]]:
        """Return the peer, channel and number of each pending acknowledgment, and mark it sent.

        Call this once per socket read, after all its messages have been handled.
        """
        streams = [stream for stream in self._pending_acks.values() if stream.last_delivered]
        self._pending_acks.clear()
        return [(stream.source, stream.channel, stream.acknowledgement) for stream in streams]

    def defer_eviction(self, stream: IncomingStream[T]) -> None:
        """Treat a stream as the newest, because its sender still needs it if a refusal is lost."""
        key = stream_key(stream.base)
        keys = self._incoming_keys[stream.source]
        keys.remove(key)
        keys.append(key)

    def _admit_stream(self, source: Atom, key: int) -> bool:
        keys = self._incoming_keys.get(source)
        if keys is None:
            if (
                len(self._incoming_keys) >= self._config.incoming_sources
                and not self._evict_departed()
            ):
                return False
            keys = self._incoming_keys[source] = []
        self._departed.pop(source, None)
        if len(keys) >= self._config.incoming_streams:
            evicted = self._stream_to_evict(keys, read_stream_key(key))
            keys.remove(evicted)
            del self._incoming[evicted]
            self._pending_acks.pop(evicted, None)
        keys.append(key)
        return True

    def _stream_to_evict(self, keys: list[int], incarnation: int) -> int:
        """Return the key of a stream that its sender no longer uses. `keys` are oldest first.

        A refusal closes a stream, and so does a restart. A sender also abandons all its streams
        when it forgets this node, which it doesn't announce, so the fallback is the oldest stream.
        """
        for key in keys:
            if self._incoming[key].closed or read_stream_key(key) != incarnation:
                return key
        return keys[0]

    def _evict_departed(self) -> bool:
        """Evict the streams of the peer that left first. Return False if no peer has left."""
        departed = next(iter(self._departed), None)
        if departed is None:
            return False
        del self._departed[departed]
        for key in self._incoming_keys.pop(departed):
            del self._incoming[key]
            self._pending_acks.pop(key, None)
        return True

    def _new_base(self, *, per_name: bool = False) -> int:
        return self._identity.stream(self._indexes.allocate(), per_name=per_name)

    def _numbers_in_use(self) -> Iterator[int]:
        for stream in self._outgoing_by_key.values():
            yield stream.base
            if stream.unread is not None:  # their receipts carry the numbers of earlier streams
                yield from stream.unread.numbers()
