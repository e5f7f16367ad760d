# SPDX-License-Identifier: Apache-2.0
"""The receive path: decodes incoming frames, then delivers and acknowledges their messages.

Application messages go to inboxes. Control messages are passed to the protocol core, in one batch
per read.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from struct import Struct
from typing import Any, Final

from heliograph.erlang._decode import decode_forward_to_pid
from heliograph.partisan._local.inbox import Arrival, Inbox
from heliograph.partisan._protocol.acknowledged_messages import IncomingStream, Verdict
from heliograph.partisan._protocol.base_core import NAMES, REFUSED, BaseCore
from heliograph.partisan._protocol.effects import Effect
from heliograph.partisan._protocol.heliograph_marks import is_heliograph
from heliograph.partisan._transport.connection_manager import ConnectionManager
from heliograph.partisan._transport.connection_table import ConnectionTable
from heliograph.partisan._transport.framing import build_frame, inflated_size, registered_name
from heliograph.partisan._transport.link import Link
from heliograph.partisan._transport.membership_frames import FRAMES, membership
from heliograph.partisan._transport.node_setup import Services, Setup
from heliograph.partisan._transport.read_receipts import ReadReceipts
from heliograph.partisan._transport.routes import Routes
from heliograph.partisan._transport.scheduler import Scheduler
from heliograph.partisan.errors import DecodeError
from heliograph.partisan.events import SOCKET_RECV, SOCKET_TAG_MSG
from heliograph.partisan.wire import Atom, Term, decode, decode_forward, encode
from heliograph.partisan.wire._messages import (
    Ack,
    AckedForward,
    Clock,
    Forward,
    Message,
    parse,
    parse_forward,
)
from heliograph.partisan.wire._refs import Target
lazy from heliograph.partisan._local.event_reporter import EventReporter

_LENGTH_BYTES: Final = 4
_length: Final = Struct(">I").unpack_from
_MAX_MESSAGES_BEFORE_HELLO: Final = 64
"""How many application messages are buffered from a peer that has not identified itself."""
_MAX_HELD_MESSAGES: Final = 256
"""How many causal messages may wait for their predecessors before their inbox counts as full."""
_MAX_PENDING_ACKS: Final = 16_384
"""How many acknowledgments are queued for an Erlang peer while there is no connection to it."""


class Receiver:
    """Decodes, dispatches and acknowledges the incoming frames of one node."""

    def __init__(
        self,
        setup: Setup,
        core: BaseCore,
        scheduler: Scheduler,
        table: ConnectionTable,
        routes: Routes,
        manager: ConnectionManager,
        reporter: EventReporter,
        services: Services,
        execute: Callable[[Effect], None],
    ) -> None:
        self._emulate_erlang = setup.emulate_erlang
        self._core = core
        self._scheduler = scheduler
        self._table = table
        self._routes = routes
        self._manager = manager
        self._reporter = reporter
        self._execute = execute
        self._inboxes = services.inboxes
        self._deliver_other = services.deliver
        self._erlang_acks = _ErlangAcks(routes.link_to)
        # The stream of each refusal that is due or awaits a connection, by message number.
        self._refusals_due: dict[int, IncomingStream[Any]] = {}
        # Streams from heliograph nodes whose acknowledgments are due or await a connection.
        self._acks_due: dict[IncomingStream[Any], None] = {}
        self._acks_pending = False  # whether to send acknowledgments after the current read
        self.receipts: ReadReceipts = ReadReceipts(
            core, scheduler, table, routes, services.recent_inboxes
        )

    def take_frames(self, link: Link, data: bytes) -> int:
        """Process all complete frames, and return the offset of the first incomplete one."""
        if link.number not in self._table.live:
            self._manager.on_untracked_data(link)
            return len(data)
        self._core.connections[link.number].touched = self._scheduler.now()
        owner = link.owner
        control: list[Message] = []
        start = 0
        data_length = len(data)
        while data_length - start >= _LENGTH_BYTES:
            (size,) = _length(data, start)
            payload_start = start + _LENGTH_BYTES
            end = payload_start + size
            if end > data_length:
                break
            owner.reply_expected = end - start == data_length  # the read is exactly this frame
            try:
                self._dispatch_frame(link, data, payload_start, end, control)
            except DecodeError as error:
                self._flush_control(link, control)
                self._manager.on_undecodable(link, data[payload_start:end], error)
            if link.early is not None:
                # Admit the peer now, so that the messages behind its hello needn't be buffered.
                self._flush_control(link, control)
            start = end
            if link.close_reason is not None:
                break
        if link.close_reason is None:
            if control:
                self._manager.control(link, tuple(control))
            if self._acks_pending:
                self._acknowledge()
        if SOCKET_RECV.handlers or SOCKET_TAG_MSG.handlers:
            self._reporter.read(link, data[:start])
        return start

    def _flush_control(self, link: Link, control: list[Message]) -> None:
        if control:
            self._manager.control(link, tuple(control))
            control.clear()

    def _acknowledge(self) -> None:
        """Send the acknowledgments and rejections that are due."""
        self._acks_pending = False
        due = self._acks_due
        self._acks_due = {}
        for stream in due:
            if stream.withheld or not stream.last_delivered:
                continue
            link = self.receipts.link_for(stream)
            if link is None:
                self._acks_due[stream] = None  # until there is a connection
            else:
                number = stream.acknowledgement
                link.write(_ack_frame(Clock(Atom("undefined"), ((stream.source, number),))))
        rejected = self._refusals_due
        self._refusals_due = {}
        for number, stream in rejected.items():
            frame = build_frame(encode(Forward(NAMES, (REFUSED, number)).term()))
            link = self.receipts.link_for(stream)  # a refusal acknowledges the earlier messages
            if link is not None:
                link.write(frame)
            elif stream.closed:
                self._refusals_due[number] = stream  # until there is a connection

    # -- Backpressure -----------------------------------------------------------------------------

    def _refuse_if_full(self, stream: IncomingStream[Any], to: Term) -> bool:
        """Reject a stream's next message if its name is not registered or its inbox is full."""
        if not stream.closed:
            name = registered_name(to)
            if name is None:
                return False
            inbox = self._inboxes.get(name)
            if inbox is not None:
                is_full = inbox._is_full or inbox._held_count > _MAX_HELD_MESSAGES
                if stream.is_per_name or not is_full:
                    return False
            self._core.delivery.defer_eviction(stream)
        stream.refuse()
        self._refusals_due[stream.base + stream.last_delivered + 1] = stream
        return True

    def _withhold_acks(self, stream: IncomingStream[Any], arrival: Arrival) -> None:
        """Pause a per-name stream while its inbox is full, or its message awaits a predecessor.

        A full inbox doesn't pause the whole connection. Instead, the next message for the inbox is
        refused, and the sender moves that name to a per-name stream.
        """
        if arrival.inbox._is_full:
            stream.withheld = True
            arrival.inbox._capacity_callbacks.append(partial(self._send_withheld_ack, stream))
        elif arrival.position is None:
            stream.withheld = True
            arrival.on_release = partial(self._send_withheld_ack, stream)

    def connected(self, peer: Atom) -> None:
        """Send the acknowledgments that were waiting for a connection to a peer."""
        self._acknowledge()
        self.receipts.connected(peer)
        self._erlang_acks.connected(peer)

    def ended(self, peer: str) -> None:
        """Discard an Erlang peer's pending acknowledgments, since a restart reuses the numbers."""
        self._erlang_acks.ended(peer)

    def _send_withheld_ack(self, stream: IncomingStream[Any]) -> None:
        stream.withheld = False
        self._acks_due[stream] = None
        self._acknowledge()
        self.receipts.repeat(stream)

    # -- Frame dispatch ---------------------------------------------------------------------------

    def _dispatch_frame(
        self, link: Link, data: bytes, start: int, end: int, control: list[Message]
    ) -> None:
        """Deliver the frame `data[start:end]`, or append it to the batch of control messages."""
        # Only admitted peers may fill the caches of `membership`.
        if data.startswith(FRAMES, start) and self._core.whole and link.peer is not None:
            membership_message = membership(data[start:end])
            if membership_message is not None:
                control.append(membership_message)
                return
        if link.side == "client":
            # On an outgoing connection, the peer only sends control frames.
            control.append(parse(decode(data[start:end])))
            return
        forward = decode_forward(data, start, end)  # the fast path for messages to a name
        if forward is None:
            if self._may_bypass_core(link) and (reply := decode_forward_to_pid(data, start, end)):
                pid, payload = reply
                self._deliver(link, Target("pid", pid), payload)
                return
            message = parse(decode(data[start:end]))
        else:
            name, payload = forward
            if name in self._inboxes:
                self._deliver(link, name, payload)
                return
            if name == NAMES and link.early is None and self._handle_receipt(link, payload):
                return
            message = parse_forward(name, payload)
        if type(message) is Forward and (
            link.early is not None or (type(message.to) is not Atom and self._may_bypass_core(link))
        ):
            self._deliver(link, message.to, message.message)
        elif type(message) is AckedForward:
            self._handle_acked(link, message, inflated_size(data, start, end))
        elif type(message) is Ack:
            self._handle_ack(link, message)
        else:
            control.append(message)

    def _may_bypass_core(self, link: Link) -> bool:
        """Return whether a message for a PID can bypass the protocol's monitor handling."""
        return link.peer is not None and not self._core.remote.asking

    def _handle_receipt(self, link: Link, receipt: Term) -> bool:
        """Process a peer's cumulative read receipt. Return False if the term is not one.

        Receipts bypass the batch of control messages, because the initial receipt must take effect
        before the acknowledgments that follow it.
        """
        match receipt:
            case ("read", int(number)) if link.peer is not None:
                self._core.delivery.on_read_receipt(Atom(link.peer), number)
                return True
            case _:
                return False

    def _deliver(self, link: Link, to: Term, message: Term) -> None:
        if link.early is not None:
            if len(link.early) < _MAX_MESSAGES_BEFORE_HELLO:
                link.early.append((to, message))
            else:
                self._reporter.dropped("before_hello")
            return
        inbox = self._direct_inbox(to, message)
        if inbox is not None:
            inbox._put(message)
        elif arrival := self._deliver_other(link.peer, to, message):
            inbox = arrival.inbox
        if inbox is not None and inbox._is_full:
            link.hold_for(inbox)

    def _direct_inbox(self, to: Term, message: Term) -> Inbox | None:
        """Return the inbox of a message that needs no unwrapping, which is the fast path."""
        if type(message) is not tuple and type(to) is Atom:
            return self._inboxes.get(to)
        return None

    def _handle_acked(self, link: Link, message: AckedForward, size: int) -> None:
        if link.early is not None:
            return  # the sender retransmits it, by which time it has been admitted
        number = _sole_counter(message.clock, message.source)
        if number is None or self._emulate_erlang or not is_heliograph(number):
            self._handle_acked_from_erlang(link, message, size)
            return
        self._acks_pending = True
        channel = Atom(link.channel or "undefined")
        stream = self._core.delivery.incoming(message.source, channel, number)
        if stream is None:
            return
        self._deliver_in_order(link, stream, number, (message.to, message.message), size)

    def _handle_acked_from_erlang(self, link: Link, message: AckedForward, size: int) -> None:
        name = registered_name(message.to)
        if name is not None and name not in self._inboxes:
            return  # without an acknowledgment, the sender retransmits it
        if not self._erlang_acks.is_duplicate(message, link.channel):
            if arrival := self._deliver_other(link.peer, message.to, message.message):
                arrival.mark_unretained()
                arrival.count_bytes(size)
                if arrival.inbox._is_full:
                    link.hold_for(arrival.inbox)
            self._erlang_acks.send(message, link.channel)

    def _deliver_in_order(
        self,
        link: Link,
        stream: IncomingStream[Any],
        number: int,
        item: tuple[Term, Term],
        size: int,
    ) -> None:
        """Deliver an acknowledged message from a heliograph node, in order and at most once."""
        to, _ = item
        is_next = number == stream.base + stream.last_delivered + 1
        if is_next and self._refuse_if_full(stream, to):
            return
        verdict = stream.accept(number, item, size)
        if verdict is not Verdict.REFUSED:
            self._acks_due[stream] = None
        if verdict is not Verdict.DELIVER:
            if verdict is Verdict.DUPLICATE:  # its acknowledgment was lost
                self.receipts.repeat(stream)
            return
        self._deliver_acked(link, stream, item)
        # Deliver the messages that had arrived out of order and were waiting for this one.
        while (held := stream.next_buffered) is not None:
            to, _ = held
            if self._refuse_if_full(stream, to):
                break
            stream.release()
            self._deliver_acked(link, stream, held)

    def _deliver_acked(
        self, link: Link, stream: IncomingStream[Any], item: tuple[Term, Term]
    ) -> None:
        to, message = item
        inbox = self._direct_inbox(to, message)
        arrival: Arrival | None
        if inbox is not None:
            arrival = Arrival.enqueue(inbox, message)
        else:
            arrival = self._deliver_other(link.peer, to, message)
        self._acks_due[stream] = None
        self._acks_pending = True
        self.receipts.add(stream, arrival)
        if arrival is not None:
            arrival.count_bytes(stream.last_size)
            if stream.is_per_name and not stream.withheld:
                self._withhold_acks(stream, arrival)

    def _handle_ack(self, link: Link, message: Ack) -> None:
        number = _sole_counter(message.clock, self._core.name)
        if number is not None:
            self._on_acknowledged(number)
        elif link.peer is not None:
            match message.clock:
                case ("read", ((_, first), (_, last))):
                    self._core.delivery.on_selective_receipt(Atom(link.peer), first, last)
                case _:
                    pass

    def _on_acknowledged(self, number: int) -> None:
        """Process an acknowledgment, and wake the senders that wait for capacity."""
        now = self._scheduler.now()
        self._scheduler.notify_progress()
        stream = self._core.delivery.on_acknowledgment(number, now)
        if stream is None:
            return
        if stream.name is not None:
            for effect in self._core.go_on(stream, now):
                self._execute(effect)
        self._routes.wake_senders(stream)


def _sole_counter(clock: Clock, node: Atom) -> int | None:
    """Return the counter of a vector clock whose only entry is this node's, or else None."""
    if len(clock.counts) != 1:
        return None
    ((owner, counter),) = clock.counts
    return counter if owner == node else None


def _ack_frame(clock: Clock) -> bytes:
    """Return the frame that acknowledges the message with this clock."""
    return build_frame(encode(Ack(clock).term()))


class _ErlangAcks:
    """Acknowledges messages from Erlang nodes individually.

    While there is no connection to the sender, acknowledgments are queued. The sender keeps
    retransmitting in the meantime, so the queue also serves to deduplicate those messages.
    """

    def __init__(self, link_to: Callable[[str, str | None], Link | None]) -> None:
        self._link_to = link_to
        self._waiting: dict[str, dict[Clock, tuple[str | None, Term]]] = {}

    def is_duplicate(self, message: AckedForward, channel: str | None) -> bool:
        """Return whether a message was already delivered and its acknowledgment is still queued."""
        waiting = self._waiting.get(message.source, {})
        return waiting.get(message.clock) == (channel, message.message)

    def send(self, message: AckedForward, channel: str | None) -> None:
        """Acknowledge a message, or queue the acknowledgment if there is no connection."""
        link = self._link_to(message.source, channel)
        if link is not None:
            link.write(_ack_frame(message.clock))
            return
        waiting = self._waiting.setdefault(message.source, {})
        if len(waiting) < _MAX_PENDING_ACKS:
            waiting[message.clock] = channel, message.message

    def connected(self, peer: str) -> None:
        """Send the acknowledgments that were waiting for a connection to a peer."""
        for clock, (channel, message) in self._waiting.pop(peer, {}).items():
            link = self._link_to(peer, channel)
            if link is not None:
                link.write(_ack_frame(clock))
            else:
                self._waiting.setdefault(peer, {})[clock] = channel, message

    def ended(self, peer: str) -> None:
        """Discard a peer's pending acknowledgments, since a restart reuses the numbers."""
        self._waiting.pop(peer, None)
