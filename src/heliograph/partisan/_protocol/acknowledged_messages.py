# SPDX-License-Identifier: Apache-2.0
"""Acknowledged delivery on a single stream: send window, retransmission and deduplication.

Delivery to an Erlang node is at-least-once, as in Erlang Partisan. Each message carries a clock
and is acknowledged individually. An unacknowledged message is retransmitted unchanged, so it can
arrive twice.

Between heliograph nodes (see `heliograph_marks`), a *stream* is an ordered sequence of numbered
messages from one incarnation of a node to one incarnation of another, on one lane of one channel:

*   The receiver delivers each sequence number once and in order. It buffers out-of-order messages
    and drops duplicates. Acknowledgments are cumulative: they carry the last number delivered and
    cover all earlier messages. An Erlang node would read the same frame as acknowledging only
    that message.
*   The sender keeps at most one window of unacknowledged messages, which provides flow control.

Terms:

| term            | meaning                                                                  |
| --------------- | ------------------------------------------------------------------------ |
| sequence number | a message's position in its stream, starting at 1                        |
| message number  | the stream's `base` plus the sequence number; this is what peers see     |
| serial number   | orders all of a node's messages; unlike the other two, it never changes  |
| refusal         | the receiver's notice that a name is not registered or its inbox is full |
| read receipt    | the receiver's notice that its application has read a message            |
| shared stream   | the stream that carries a lane's messages by default                     |
| per-name stream | carries the messages for one refused name, so that they block no others  |

These classes are on the per-message hot path, so they return values instead of effects and set no
timers. The caller chooses the payload type: a term, or encoded bytes.
"""

from __future__ import annotations

import itertools
from bisect import bisect_left, bisect_right
from collections import OrderedDict
from collections.abc import Callable, Hashable, Iterable, Iterator
from dataclasses import dataclass, field
from enum import IntEnum
from operator import itemgetter
from typing import Any, Final

from heliograph._util.backoff import exponential_backoff
from heliograph._util.public_classes import set_module
from heliograph.partisan._protocol.heliograph_marks import SEQUENCE_MASK, has_per_name_stream
from heliograph.partisan._protocol.time_units import Nanoseconds, Timed
from heliograph.partisan.wire import Atom

__all__ = ["DeliveryConfig", "IncomingStream", "OutgoingStream", "Verdict"]


_FIRST_ITEM: Final = itemgetter(0)
_MAX_BACKOFF_DOUBLINGS: Final = 16
_TRANSFER_NS_PER_BYTE: Final = 1_000
"""Transfer time allowed per byte before a message is retransmitted, which assumes 1 MB/s."""
_MAX_TRANSFER_DOUBLINGS: Final = 4
"""Maximum number of times that allowance doubles, which assumes about 60 kB/s."""
_PER_NAME_IN_FLIGHT_BYTES: Final = 262_144
"""How much is in flight to an inbox that was full, and so by how much it can exceed its capacity.
This is two socket reads, so that the receiver can process one while the sender replaces the other.
"""
_PER_NAME_IN_FLIGHT_MESSAGES: Final = 512
"""The same limit for small messages, thousands of which would fit in those bytes."""


@set_module("heliograph.partisan")
@dataclass(frozen=True, slots=True)
class DeliveryConfig(Timed):
    """Window sizes and timing of acknowledged delivery. Times are `timedelta` or nanoseconds."""

    window_messages: int = 16_384
    """Maximum number of unacknowledged messages per stream; about 20 ms of a fast sender."""
    window_bytes: int = 32 * 1024 * 1024
    """Maximum total size of the unacknowledged messages of a stream."""
    retransmit_interval: Nanoseconds = 1_000_000_000
    """Initial retransmission timeout. Erlang Partisan also uses 1 s."""
    retransmit_limit: Nanoseconds = 8_000_000_000
    """Upper bound of the retransmission backoff. Erlang Partisan doesn't back off."""
    retransmit_burst: int = 256
    """Maximum number of messages per stream retransmitted together. Erlang Partisan has no
    limit."""
    reorder_buffer_messages: int = 16_384
    """Maximum number of out-of-order messages buffered per stream; equal to the send window."""
    reorder_buffer_bytes: int = 64 * 1024 * 1024
    """Maximum size of that buffer, which a single message may exceed; twice the send window."""
    incoming_streams: int = 4_096
    """Maximum number of incoming streams per peer. Closed and old streams are evicted. If you raise
    it, do so on all nodes, because senders reuse the numbers of evicted streams."""
    incoming_sources: int = 4_096
    """Maximum number of peers with incoming streams. Peers that have left are evicted."""
    max_per_name_streams: int = 1_024
    """Maximum number of per-name streams per lane. A name gets its own stream when the peer refuses
    a message for it. Beyond this limit, refused messages are dropped."""


@dataclass(slots=True, eq=False, repr=False)
class Entry[T]:
    """The record of one message, which follows it from stream to stream."""

    serial: int
    payload: T
    size: int
    sent_at: int | None
    """When the message was last sent, or None while it is waiting to be sent."""


def _total_size(entries: Iterable[Entry[Any]]) -> int:
    return sum(entry.size for entry in entries)


class _UnreadMessages[T]:
    """Acknowledged messages that the peer's application has not read yet, by message number.

    These messages would be lost if the peer crashed, so the sender retains them until it gets a
    read receipt, and resends them to the peer's next incarnation. The capacity of the peer's
    inboxes bounds their number, and by default their size.
    """

    __slots__ = ("_entries", "_numbers")

    def __init__(self) -> None:
        self._entries: list[Entry[T]] = []
        self._numbers: list[int] = []  # ascending

    def __len__(self) -> int:
        """Return the number of retained messages."""
        return len(self._entries)

    def __iter__(self) -> Iterator[Entry[T]]:
        return iter(self._entries)

    def add(self, first_number: int, entries: list[Entry[T]]) -> None:
        """Retain the consecutive messages that an acknowledgment covered."""
        start = bisect_left(self._numbers, first_number)  # a reused stream index can be lower
        self._entries[start:start] = entries
        self._numbers[start:start] = range(first_number, first_number + len(entries))

    def numbers(self) -> Iterator[int]:
        """Iterate over the numbers of the retained messages."""
        return iter(self._numbers)

    def discard(self, first_number: int, last_number: int) -> None:
        """Discard an inclusive range of messages."""
        start = bisect_left(self._numbers, first_number)
        end = bisect_right(self._numbers, last_number)
        del self._entries[start:end]
        del self._numbers[start:end]


@dataclass(slots=True, eq=False, repr=False)
class OutgoingStream[T]:
    """The send window for one lane of one channel to one peer.

    A lane has one *shared* stream, which owns a *per-name* stream for each destination that the
    peer has refused (see `streams_by_peer`). `ledger` describes the states of a message.

    Invariants:

    *   The window is in the order of both sequence and serial numbers. If acknowledgments are
        cumulative, its sequence numbers are consecutive and end just before `next_sequence`.
    *   `bytes` is the total size of the unacknowledged messages, including `unsent_bytes`.
    *   Only a shared stream has `per_name_streams` and `idle_streams`. Only a per-name stream has
        `shared`, and it has a `name` unless it is idle.
    """

    peer: Atom
    channel: Atom
    lane: int
    """The lane within the channel. Messages with the same partition key use the same lane."""
    base: int
    """Offset that is added to a sequence number to form the message number."""
    config: DeliveryConfig
    cumulative: bool = field(default=False, kw_only=True)
    """Whether an acknowledgment also covers all earlier messages."""
    serials: Iterator[int] = field(default_factory=itertools.count, kw_only=True)
    """The source of serial numbers, which all streams of a node share."""
    next_sequence: int = field(default=1, init=False)
    """Sequence number of the next message. Add `base` to get its message number."""
    bytes: int = field(default=0, init=False)
    """Total size of the unacknowledged messages."""
    accepted: int = field(default=0, init=False)
    """Number of messages accepted so far."""
    delivered: int = field(default=0, init=False)
    """Number of messages acknowledged so far."""
    delivered_bytes: int = field(default=0, init=False)
    retransmitted: int = field(default=0, init=False)
    """Number of retransmissions so far."""
    retransmitted_bytes: int = field(default=0, init=False)
    unsent: int = field(default=0, init=False)
    """Number of messages in the window that are waiting to be sent."""
    unsent_bytes: int = field(default=0, init=False)
    per_name_streams: dict[Hashable, OutgoingStream[T]] = field(default_factory=dict, init=False)
    """Per-name streams for the names that the peer has refused."""
    idle_streams: list[OutgoingStream[T]] = field(default_factory=list, init=False)
    """Idle per-name streams that can be reused."""
    name: Hashable = field(default=None, init=False)
    """The destination name, if this is a per-name stream."""
    shared: OutgoingStream[T] | None = field(default=None, init=False)
    """The parent stream, if this is a per-name stream."""
    refused: bool = field(default=False, init=False)
    """Whether the peer has refused the first message."""
    recovered: int = field(default=0, init=False)
    """Number of acknowledged but unread messages resent to the peer's next incarnation."""
    unread: _UnreadMessages[T] | None = field(default=None, init=False)
    """Acknowledged messages that the peer's application has not read yet, or None if the peer sends
    no read receipts."""
    _window: OrderedDict[int, Entry[T]] = field(default_factory=OrderedDict, init=False)
    """The unacknowledged messages, by sequence number."""
    _last_read_number: int = field(default=0, init=False)
    _progress_at: int = field(default=0, init=False)
    _retries: int = field(default=0, init=False)
    """Number of retransmission rounds since the last acknowledgment."""

    def __len__(self) -> int:
        """Return the number of unacknowledged messages."""
        return len(self._window)

    @property
    def free_slots(self) -> int:
        """Number of messages that still fit in the window."""
        slots = self.config.window_messages - len(self._window)
        return slots if slots > 0 and self.bytes < self.config.window_bytes else 0

    @property
    def read_count(self) -> int:
        """Number of leading messages that have a read receipt, but whose acknowledgment is late."""
        sequence = self._last_read_number - self.base
        return sequence - next(iter(self._window)) + 1 if sequence in self._window else 0

    @property
    def oldest(self) -> T:
        """The first unacknowledged message."""
        return next(self.entries()).payload

    def entries(self) -> Iterator[Entry[T]]:
        """Iterate over the records of the unacknowledged messages, oldest first."""
        return iter(self._window.values())

    def unacknowledged(self) -> Iterator[tuple[int, T]]:
        """Yield the number and payload of each unacknowledged message, oldest first."""
        for sequence, entry in self._window.items():
            yield self.base + sequence, entry.payload

    # --- sending ---

    def offer(self, payload: T, size: int, now: int, *, sent: bool = True) -> int:
        """Add a message to the window and return its number, or 0 if the window is full.

        Args:
            payload: The message to store for retransmission.
            size: Size in bytes to charge against the window.
            now: Monotonic time in nanoseconds.
            sent: Whether the caller sends the message immediately. Otherwise, `resend` returns it
                once there is a connection.
        """
        if not self.free_slots:
            return 0
        return self.add(payload, size, now, sent=sent)

    def add(self, payload: T, size: int, now: int, *, sent: bool) -> int:
        """Like `offer`, for a caller that has already checked the window's capacity."""
        return self._append(Entry(next(self.serials), payload, size, now if sent else None), now)

    def _append(self, entry: Entry[T], now: int) -> int:
        if not self._window:
            self._progress_at = now
        sequence = self.next_sequence
        self.next_sequence = sequence + 1
        self._window[sequence] = entry
        self.bytes += entry.size
        self.accepted += 1
        if self.unsent or entry.sent_at is None:
            entry.sent_at = None
            self.unsent += 1
            self.unsent_bytes += entry.size
        return self.base + sequence

    def next_batch(self, now: int) -> list[tuple[int, T]]:
        """Return the next batch of a per-name stream, oldest first, and mark it as sent.

        A batch only replaces what has been acknowledged, because the inbox may be nearly full.
        """
        unsent = [sequence for sequence, entry in self._sendable() if entry.sent_at is None]
        return self._mark_sent(unsent, now)

    def _sendable(self) -> Iterator[tuple[int, Entry[T]]]:
        """Yield the start of a per-name stream's window: the messages that may be in flight."""
        size = 0
        for sequence, entry in itertools.islice(self._window.items(), _PER_NAME_IN_FLIGHT_MESSAGES):
            yield sequence, entry
            size += entry.size
            if size >= _PER_NAME_IN_FLIGHT_BYTES or self.refused:
                return

    def resend(self, now: int) -> list[tuple[int, T]]:
        """Return the messages to send on a new connection, oldest first, and mark them as sent.

        A heliograph peer drops duplicates, so it gets all unacknowledged messages. An Erlang peer
        only gets those that were never sent. The others wait for their retransmission timeout,
        which reduces duplicates.
        """
        if self.shared is not None:
            batch = self._mark_sent([sequence for sequence, _ in self._sendable()], now)
            # The rest must follow in batches too, instead of waiting for retransmission timeouts.
            self._mark_unsent(itertools.islice(self.entries(), len(batch), None))
            return batch
        sequences = [
            sequence
            for sequence, entry in self._window.items()
            if self.cumulative or entry.sent_at is None
        ]
        return self._mark_sent(sequences, now)

    def due_retransmissions(self, now: int) -> list[tuple[int, T]]:
        """Return the messages due for retransmission, oldest first, and mark them as resent.

        For a heliograph peer, the oldest messages are due once the timeout passes without any
        acknowledgment. For an Erlang peer, each message has its own timeout.
        """
        overdue_since = now - self._retransmit_timeout()
        if self.cumulative and self._progress_at > overdue_since:
            return []
        sequences = (
            sequence
            for sequence, entry in self._window.items()
            if self.cumulative or entry.sent_at is None or entry.sent_at <= overdue_since
        )
        burst = 1 if self.refused else self.config.retransmit_burst
        if self.shared is not None:
            # Unsent messages wait for their batch. If they counted as sent although the connection
            # can't take them, that batch would wait for acknowledgments that never come.
            burst = min(burst, max(len(self) - self.unsent, 1))
        retransmissions = self._mark_sent(itertools.islice(sequences, burst), now)
        if retransmissions:
            self._retries += 1
        return retransmissions

    def _retransmit_timeout(self) -> int:
        """Return the timeout in nanoseconds. It backs off until an acknowledgment arrives."""
        config = self.config
        doublings = min(self._retries, _MAX_BACKOFF_DOUBLINGS)
        limit = max(config.retransmit_limit, config.retransmit_interval)
        timeout = int(exponential_backoff(config.retransmit_interval, doublings, limit))
        oldest_is_in_flight = len(self) > self.unsent and not self.refused
        if self.cumulative and oldest_is_in_flight:
            # A large message needs time to arrive, and copies would delay everything else.
            transfer_time = next(self.entries()).size * _TRANSFER_NS_PER_BYTE
            return max(timeout, transfer_time << min(doublings, _MAX_TRANSFER_DOUBLINGS))
        return timeout

    def _mark_sent(self, sequences: Iterable[int], now: int) -> list[tuple[int, T]]:
        """Mark messages as sent, and return their numbers and payloads."""
        messages = []
        for sequence in sequences:
            entry = self._window[sequence]
            messages.append((self.base + sequence, entry.payload))
            if entry.sent_at is None:
                self.unsent -= 1
                self.unsent_bytes -= entry.size
            else:
                self.retransmitted += 1
                self.retransmitted_bytes += entry.size
            entry.sent_at = now
        self._progress_at = now
        return messages

    def _mark_unsent(self, entries: Iterable[Entry[T]]) -> None:
        for entry in entries:
            if entry.sent_at is not None:
                entry.sent_at = None
                self.unsent += 1
                self.unsent_bytes += entry.size

    # --- the peer's responses ---

    def acknowledge(self, number: int, now: int) -> int:
        """Remove the messages covered by an acknowledgment and return their count."""
        window = self._window
        last = number - self.base
        if last not in window:
            return 0
        first = self.next_sequence - len(window) if self.cumulative else last
        entries = []
        size = 0
        for sequence in range(first, last + 1):
            entry = window.pop(sequence)
            entries.append(entry)
            size += entry.size
            if entry.sent_at is None:  # a copy from before a reconnect has arrived
                self.unsent -= 1
                self.unsent_bytes -= entry.size
        if self.unread is not None:
            self.unread.add(self.base + first, entries)
            if self._last_read_number >= self.base + first:  # the acknowledgment was withheld
                self.unread.discard(self.base, self._last_read_number)
        self.bytes -= size
        self.delivered += len(entries)
        self.delivered_bytes += size
        self._progress_at = now
        self._retries = 0
        return len(entries)

    def refuse(self, number: int, now: int) -> bool:
        """Record that the peer refused a message, and return whether it is still in the window.

        A refusal implicitly acknowledges all earlier messages.
        """
        self.acknowledge(number - 1, now)
        if not self.cumulative or number - self.base not in self._window:
            return False
        if self.shared is not None:
            # The peer has discarded all later messages. Only the first message is retransmitted
            # until the peer accepts it.
            self.refused = True
            self._mark_unsent(self.entries())
            self._progress_at = now
            self._retries = 0
        return True

    def apply_read_receipt(self, number: int) -> None:
        """Apply a read receipt, which covers message `number` and all earlier messages.

        The first receipt carries the stream's base and only signals that the peer sends receipts.
        """
        if number - self.base in self._window:
            self._last_read_number = number
        if self.unread is not None:
            self.unread.discard(number & ~SEQUENCE_MASK, number)
        elif self.cumulative:
            self.unread = _UnreadMessages()

    # --- moving messages ---

    def move_matching(
        self, matches: Callable[[T], bool], into: OutgoingStream[T] | None, now: int
    ) -> int:
        """Move the matching messages to `into`, or drop them if it is None. Return their count."""
        remaining = []
        for entry in self.entries():
            if not matches(entry.payload):
                remaining.append(entry)
            elif into is not None:
                entry.sent_at = None
                into._append(entry, now)
        count = len(self) - len(remaining)
        self.accepted -= count
        self._replace_window(remaining, self.next_sequence - len(self))
        return count

    def requeue_unread(self, name_of: Callable[[Any], Hashable] = _FIRST_ITEM) -> None:
        """Requeue the messages that the peer's previous incarnation acknowledged but never read.

        Call this on a shared stream, and then `renumber`. It covers the per-name streams too,
        because a name's messages may have alternated between them. Each message returns to the
        stream that now carries its name.

        Args:
            name_of: Returns the destination name of a payload.
        """
        by_name = self.per_name_streams
        for stream in by_name.values():
            # A full inbox withholds even the acknowledgments of messages that have been read.
            stream.acknowledge(stream._last_read_number, stream._progress_at)
        windows = {stream: list(stream.entries()) for stream in (self, *by_name.values())}
        for stream in (*windows, *self.idle_streams):
            for entry in stream.unread or ():
                carrier = by_name.get(name_of(entry.payload), self) if by_name else self
                carrier.recovered += 1
                windows[carrier].append(entry)
            stream.unread = None  # until the new incarnation sends its first receipt
        for stream, entries in windows.items():
            entries.sort(key=lambda entry: entry.serial)
            stream._replace_window(entries, stream.next_sequence - len(entries))

    def renumber(self, base: int, *, cumulative: bool) -> None:
        """Renumber the unacknowledged messages from `base`, so that they form a new stream."""
        self._replace_window(list(self.entries()), 1)
        self.base = base
        self._last_read_number = 0
        self.cumulative = cumulative
        self.refused = False

    def drop(self) -> list[T]:
        """Drop all unacknowledged messages and return them, because their receiver has left."""
        payloads = [entry.payload for entry in self.entries()]
        self._replace_window([], self.next_sequence)
        return payloads

    def _replace_window(self, entries: list[Entry[T]], first_sequence: int) -> None:
        unsent = [entry for entry in entries if entry.sent_at is None]
        self._window = OrderedDict(enumerate(entries, first_sequence))
        self.next_sequence = first_sequence + len(entries)
        self.bytes = _total_size(entries)
        self.unsent = len(unsent)
        self.unsent_bytes = _total_size(unsent)


class Verdict(IntEnum):
    """The action to take for an incoming message."""

    DELIVER = 0
    """Deliver the message, followed by those that `IncomingStream.released` yields."""
    HELD = 1
    """The message arrived out of order and is buffered until the gap is filled."""
    DUPLICATE = 2
    """The message was already delivered. Drop it and repeat the acknowledgment, which was lost."""
    REFUSED = 3
    """The message can't be buffered. Drop it unacknowledged, so that the sender retransmits it."""


@dataclass(slots=True, eq=False, repr=False)
class IncomingStream[T]:
    """The receiving side of a stream, which deduplicates and reorders messages.

    `accept` compares a message's sequence number with `last_delivered`:

    | sequence number      | result                                                            |
    | -------------------- | ----------------------------------------------------------------- |
    | `last_delivered + 1` | `DELIVER`                                                         |
    | lower                | `DUPLICATE`                                                       |
    | higher               | `HELD`, or `REFUSED` if the buffer is full or a refusal is active |

    A refusal is active from `refuse` until the refused message is accepted.
    """

    source: Atom
    """The sender's name."""
    channel: Atom
    """The channel of its last message."""
    base: int
    """Offset that is added to a sequence number to form the message number."""
    config: DeliveryConfig
    last_delivered: int = field(default=0, init=False)
    """Sequence number of the last delivered message, or 0 if there is none."""
    last_size: int = field(default=0, init=False)
    """Uncompressed size of the last delivered message, in bytes."""
    duplicates: int = field(default=0, init=False)
    """Number of duplicates received."""
    is_per_name: bool = field(init=False)
    """Whether this is a per-name stream."""
    withheld: bool = field(default=False, init=False)
    """Whether acknowledgments are withheld until a full inbox has free capacity."""
    closed: bool = field(default=False, init=False)
    """Whether the stream has been closed by a refusal, after which the sender renumbers the
    remaining messages. Per-name streams are never closed."""
    ack_connection: int = field(default=0, init=False)
    """ID of the connection that carries the acknowledgments, or 0 if none was sent yet."""
    _refusing: bool = field(default=False, init=False)
    _held: dict[int, tuple[T, int]] = field(default_factory=dict, init=False)
    _bytes: int = field(default=0, init=False)

    def __post_init__(self) -> None:
        self.is_per_name = has_per_name_stream(self.base)

    @property
    def held(self) -> int:
        """Number of buffered out-of-order messages."""
        return len(self._held)

    def accept(self, number: int, payload: T, size: int = 0) -> Verdict:
        """Decide how to handle a message. The stream only stores it if the result is `HELD`.

        Args:
            number: The message number.
            payload: The message.
            size: Its uncompressed size, in bytes.
        """
        sequence = number - self.base
        last_delivered = self.last_delivered
        if sequence == last_delivered + 1:
            self.last_delivered = sequence
            self.last_size = size
            self._refusing = False
            return Verdict.DELIVER
        if sequence <= last_delivered:
            self.duplicates += 1
            return Verdict.DUPLICATE
        if sequence in self._held:
            self.duplicates += 1
            return Verdict.HELD
        config = self.config
        if (
            self._refusing
            or len(self._held) >= config.reorder_buffer_messages
            or (self._held and self._bytes + size > config.reorder_buffer_bytes)
        ):
            return Verdict.REFUSED
        self._held[sequence] = payload, size
        self._bytes += size
        return Verdict.HELD

    def refuse(self) -> None:
        """Refuse the next message, and reject all later ones until it has been accepted."""
        self._refusing = True
        self.closed = not self.is_per_name
        self._held.clear()
        self._bytes = 0

    @property
    def next_buffered(self) -> T | None:
        """The buffered message that is next in sequence, or None."""
        held = self._held.get(self.last_delivered + 1)
        return None if held is None else held[0]

    def release(self) -> T:
        """Remove `next_buffered` from the buffer, mark it as delivered and return it."""
        self.last_delivered += 1
        payload, self.last_size = self._held.pop(self.last_delivered)
        self._bytes -= self.last_size
        return payload

    def released(self) -> Iterator[T]:
        """Yield the buffered messages that are now in sequence. Call this after each `DELIVER`."""
        while self.last_delivered + 1 in self._held:
            yield self.release()

    @property
    def acknowledgement(self) -> int:
        """The number to send in a cumulative acknowledgment, or 0 if nothing was delivered."""
        return self.base + self.last_delivered if self.last_delivered else 0
