# SPDX-License-Identifier: Apache-2.0
"""Tells senders which of their acknowledged messages the application has read.

A crash of this process would lose the contents of its inboxes, so a sender retains each message
until it gets a receipt. It never waits for one, because the inboxes' capacity is the bound.

`{read, Number}` covers a stream up to its first unread message. The messages of a stream can go to
several inboxes, so each range that was read behind an unread message gets a selective receipt,
`{ack, {read, [{Node, First}, {Node, Last}]}}`.

The first receipt has the stream's base number, and precedes its first acknowledgment. It tells the
sender to retain acknowledged messages.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any, Final

from heliograph.partisan._channels import MEMBERSHIP_CHANNEL
from heliograph.partisan._local.inbox import Arrival, Inbox
from heliograph.partisan._protocol.acknowledged_messages import IncomingStream
from heliograph.partisan._protocol.base_core import NAMES, READ, BaseCore
from heliograph.partisan._protocol.heliograph_marks import read_message_number
from heliograph.partisan._transport.connection_table import ConnectionTable
from heliograph.partisan._transport.framing import build_frame
from heliograph.partisan._transport.link import Link
from heliograph.partisan._transport.routes import Routes
from heliograph.partisan._transport.scheduler import Scheduler
from heliograph.partisan.wire import Atom, encode
from heliograph.partisan.wire._messages import Ack, Clock, Forward, Message

_INTERVAL_NS: Final = 50_000_000
"""How often receipts are sent. After a crash, the messages read since then are redelivered."""
_MAX_IDLE_INTERVAL_NS: Final = 400_000_000
"""The interval backs off to this value while the application reads nothing."""
_MIN_INTERVAL_PER_MESSAGE_NS: Final = 4_000
"""Each round visits all unread messages, so a very large backlog stretches the interval."""


@dataclass(slots=True)
class _Backlog:
    """The messages of one stream that were unread in the last round, or have arrived since."""

    messages: list[tuple[Arrival, int, int]] = field(default_factory=list)
    """The arrival, sequence number and size of each."""
    reported: set[tuple[int, int]] = field(default_factory=set)
    """The ranges of sequence numbers that have had a receipt."""

    def read_ranges(self, last_delivered: int) -> set[tuple[int, int]]:
        """Remove the read messages, and return the inclusive ranges around the others."""
        self.messages = [message for message in self.messages if not message[0].is_read]
        bounds = [0, *(sequence for _, sequence, _ in self.messages), last_delivered + 1]
        return {(lower + 1, upper - 1) for lower, upper in pairwise(bounds) if upper - lower > 1}


class ReadReceipts:
    """Tracks the unread messages of one node's incoming streams, and sends their receipts."""

    def __init__(
        self,
        core: BaseCore,
        scheduler: Scheduler,
        table: ConnectionTable,
        routes: Routes,
        recent_inboxes: Callable[[], list[Inbox]],
    ) -> None:
        self._core = core
        self._scheduler = scheduler
        self._table = table
        self._routes = routes
        self._recent_inboxes = recent_inboxes
        self._backlogs: dict[IncomingStream[Any], _Backlog] = {}
        self._interval = _INTERVAL_NS

    def link_for(self, stream: IncomingStream[Any]) -> Link | None:
        """Return the link for a stream's acknowledgments and receipts, or None.

        They all use the same link, so that a receipt never overtakes an acknowledgment.
        """
        link = self._table.links.get(stream.ack_connection)
        if link is not None and link.close_reason is None:
            return link
        link = self._routes.link_to(stream.source, MEMBERSHIP_CHANNEL)
        if link is not None:
            stream.ack_connection = link.number
            # An initial receipt tells the sender to retain acknowledged messages. A broken link may
            # have lost it, along with later ones.
            link.write(_receipt_frame(stream, first=1, last=0))
            self.repeat(stream)
        return link

    def add(self, stream: IncomingStream[Any], arrival: Arrival | None) -> None:
        """Track a stream's latest message. One without an arrival went to no inbox."""
        backlog = self._backlogs.get(stream) or self._open_backlog(stream)
        if arrival is not None:
            backlog.messages.append((arrival, stream.last_delivered, stream.last_size))

    def repeat(self, stream: IncomingStream[Any]) -> None:
        """Send a stream's receipts again, because they were lost or preceded an acknowledgment."""
        backlog = self._backlogs.get(stream) or self._open_backlog(stream)
        backlog.reported.clear()

    def _open_backlog(self, stream: IncomingStream[Any]) -> _Backlog:
        if not self._backlogs:
            self._interval = _INTERVAL_NS
            self._scheduler.call_later(_INTERVAL_NS, self._on_timer)
        backlog = self._backlogs[stream] = _Backlog()
        return backlog

    def send(self) -> None:
        """Send receipts for the messages that were read since the previous round."""
        for stream, backlog in list(self._backlogs.items()):
            if self._is_connecting_to(stream.source):
                continue
            ranges = backlog.read_ranges(stream.last_delivered)
            if ranges != backlog.reported and (link := self.link_for(stream)) is not None:
                self._interval = _INTERVAL_NS
                for first, last in sorted(ranges - backlog.reported):
                    link.write(_receipt_frame(stream, first, last))
                backlog.reported = ranges
            if not backlog.messages:
                del self._backlogs[stream]

    def _on_timer(self) -> None:
        self._interval = min(2 * self._interval, _MAX_IDLE_INTERVAL_NS)
        self.send()
        if self._backlogs:
            self._limit_abandoned()
            count = sum(len(backlog.messages) for backlog in self._backlogs.values())
            interval = max(self._interval, count * _MIN_INTERVAL_PER_MESSAGE_NS)
            self._scheduler.call_later(interval, self._on_timer)

    def _limit_abandoned(self) -> None:
        """Release all but the newest window of the messages in inboxes that closed long ago.

        No capacity bounds these, because an application can close any number of inboxes unread.
        """
        config = self._core.config.delivery
        recent = set(self._recent_inboxes())
        count = 0
        total_size = 0
        for backlog in reversed(self._backlogs.values()):
            released = set()
            for arrival, _, size in reversed(backlog.messages):
                if arrival.inbox not in recent:
                    count += 1
                    total_size += size
                    if count > config.window_messages or total_size > config.window_bytes:
                        arrival.mark_unretained()
                        released.add(arrival)
            if released:
                backlog.messages = [item for item in backlog.messages if item[0] not in released]

    def connected(self, peer: Atom) -> None:
        """Repeat the receipts that a peer's broken connection may have lost."""
        for stream in self._core.delivery.streams_from(peer):
            if stream.ack_connection not in self._table.live:
                self.repeat(stream)

    def peer_left(self, peer: Atom) -> None:
        """Record that a former member has discarded its copies of the unread messages."""
        for stream, backlog in self._backlogs.items():
            if stream.source == peer:
                for arrival, _, _ in backlog.messages:
                    arrival.mark_unretained()

    def unread_arrivals(self) -> Iterator[Arrival]:
        """Yield the unread messages of all streams, after checking that a sender retains each."""
        for stream, backlog in self._backlogs.items():
            peer = self._core.peers.get(stream.source)
            incarnation = self._core.delivery.incarnation_of(stream.source)
            is_sender_connected = (
                peer is not None
                and peer.connected
                and incarnation == read_message_number(stream.base)
            )
            for arrival, _, _ in backlog.messages:
                if not is_sender_connected:
                    arrival.mark_unretained()
                if not arrival.is_read:
                    yield arrival

    @property
    def are_deferred(self) -> bool:
        """Whether acknowledgments and receipts await the first connection to their peer."""
        return any(self._is_connecting_to(stream.source) for stream in self._backlogs)

    def _is_connecting_to(self, name: Atom) -> bool:
        peer = self._core.peers.get(name)
        return peer is not None and peer.is_expected


def _receipt_frame(stream: IncomingStream[Any], first: int, last: int) -> bytes:
    """Return the receipt for an inclusive range of sequence numbers."""
    receipt: Message
    if first == 1:
        receipt = Forward(NAMES, (READ, stream.base + last))
    else:
        counts = (stream.source, stream.base + first), (stream.source, stream.base + last)
        receipt = Ack(Clock(READ, counts))
    return build_frame(encode(receipt.term()))
