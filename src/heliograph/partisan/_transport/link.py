# SPDX-License-Identifier: Apache-2.0
"""A single connection: length-prefixed framing, write batching and flow control.

*   A link is an asyncio protocol. On other event loops, `heliograph.partisan._transport.anyio_loop`
    emulates the transport, so that this code is the same everywhere.
*   Reading: all links of a node share one buffer, because each read is processed immediately. A
    trailing partial frame is copied and retained until the rest arrives.
*   Fairness: a link that filled the buffer probably has more to read, so it pauses for one loop
    iteration to let other links run.
*   Writing: frames are batched until the next loop iteration, or until there are 32 small ones.
    After a read that contained a single frame, the next small frame is written immediately, because
    it is probably the reply.
*   Backpressure: while the transport's buffer is full, frames queue in the link, and senders wait
    in `wait_writable()`.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Hashable
from struct import Struct
from typing import Final, Literal, NamedTuple, Protocol, cast

import anyio

from heliograph._util.hosts import format_address
from heliograph.partisan._channels import MEMBERSHIP_CHANNEL
from heliograph.partisan._transport.dial_failures import Stage
from heliograph.partisan._transport.erlang_frames import frame_for_erlang
from heliograph.partisan._transport.framing import count_lost_messages, is_lost_if_unsent
from heliograph.partisan.events import SOCKET_SEND, SOCKET_TAG_MSG
from heliograph.partisan.wire import Term
lazy from heliograph.partisan._local.inbox import Inbox

READ_SIZE: Final = 131_072
"""Maximum number of bytes that a link reads before other links get their turn."""
WRITE_SIZE: Final = 65_536
"""Number of queued bytes at which a sender yields to the event loop, so that they are written."""
_MAX_BATCH_FRAMES: Final = 32
"""Small frames are flushed in batches of this size, so that the peer can start on them early."""
_MEMBERSHIP_HEADROOM_MESSAGES: Final = 1_024
"""How far the membership channel may fill an inbox beyond twice its capacity before it pauses."""

_LENGTH_BYTES: Final = 4
_length: Final = Struct(">I").unpack_from


class _Progress(NamedTuple):
    """A snapshot of the byte counters that show whether a large transfer advances."""

    missing: int
    """Bytes that the incoming frame still lacks."""
    buffered: int
    """Bytes in the transport's write buffer."""
    sent: int
    """Total bytes that have left the transport's write buffer."""


class FrameReceiver(Protocol):
    """Consumes the frames that links read."""

    def take_frames(self, link: Link, data: bytes) -> int:
        """Process all complete frames, and return the offset of the first incomplete one."""


class LinkManager(Protocol):
    """Admits links and cleans up after them."""

    def link_opened(self, link: Link) -> None:
        """Handle an established connection."""

    def link_closed(self, link: Link, failure: BaseException | None) -> None:
        """Handle a closed connection. `failure` is None if either side closed it deliberately."""

    def link_oversized(self, link: Link, size: int) -> None:
        """Reject a frame whose announced size exceeds `max_frame`."""


class LinkOwner(Protocol):
    """What all links of a node share."""

    @property
    def manager(self) -> LinkManager:
        """The manager of the link's lifecycle."""

    @property
    def receiver(self) -> FrameReceiver:
        """The consumer of the link's frames."""

    max_frame: int
    """Maximum frame size in bytes."""
    max_unsent: int
    """Number of queued bytes in a link at which senders have to wait."""
    reply_expected: bool
    """Whether the last read contained exactly one frame, and no reply was written since."""
    read_buffer: memoryview
    """The read buffer of `READ_SIZE` bytes that all links of the node share."""

    @property
    def call_soon(self) -> Callable[[Callable[[], object]], object]:
        """Schedules a callback for the next loop iteration."""

    @property
    def now(self) -> Callable[[], int]:
        """Returns the monotonic time in nanoseconds."""

    def link_transport(self, link: Link, transport: asyncio.Transport) -> asyncio.Transport:
        """Return the transport to write to, which may be wrapped for fault injection."""

    def link_held(self, link: Link) -> None:
        """Handle a link that has paused reading until an inbox has capacity; see `Link.held`."""

    def link_ended(self, link: Link) -> None:
        """Handle a closing link that has flushed all of its data."""

    def link_lost(self, link: Link, count: int) -> None:
        """Report messages without `ack` that were still unsent when the connection closed."""

    def may_be_erlang(self, peer: str | None) -> bool:
        """Return False if a peer is known to run heliograph."""

    def link_writes(self, link: Link, data: bytes) -> None:
        """Report sent frames. Only called if their events have handlers."""


_GRACEFUL_REASONS: Final = frozenset({"leave", "evicted", "refused", "closed", "shutdown"})
"""Close reasons for which the peer is given time to read the remaining data."""


class Link(asyncio.BufferedProtocol):
    """One connection of a node, from the moment it is initiated or accepted.

    Attributes:
        number: The connection ID, which the node never reuses.
        side: `"client"` for an outgoing connection, `"server"` for an incoming one.
        peer: The peer's name, once it is known.
        early: Messages buffered until the peer is admitted, or None if they needn't be buffered.
        channel: The channel name, once it is known.
        intercept: Receives all data instead of the frame decoder while the peer is authenticating.
        defer_loss: Lets fault injection postpone `connection_lost`, by returning True.
        authenticated_name: The name under which the peer has authenticated, if it had to.
        peer_addr: The remote address.
        stage: How far the handshake of an outgoing connection has come.
        opened: The creation time, in monotonic nanoseconds.
        close_reason: Why the link is closing or closed, or None while it is open.
        ending: Whether the link closes as soon as its data is flushed.
        unsent: Number of queued bytes that have not been passed to the transport.
        limit: The value of `unsent` at which senders wait. It is 0 while any sender is waiting, so
            that new senders queue behind it.
        paused: Whether the transport can't accept data at the moment.
    """

    transport: asyncio.Transport

    def __init__(
        self,
        owner: LinkOwner,
        number: int,
        side: Literal["client", "server"],
        opened: int,
        *,
        peer: str | None = None,
        channel: str | None = None,
    ) -> None:
        self.owner: LinkOwner = owner
        self.number: int = number
        self.side: Literal["client", "server"] = side
        self.opened: int = opened
        self.peer: str | None = peer
        self.channel: str | None = channel
        self.intercept: Callable[[bytes | memoryview], None] | None = None
        self.defer_loss: Callable[[BaseException | None], bool] | None = None
        self.authenticated_name: str | None = None
        self.peer_addr: str = ""
        self.stage: Stage = Stage.TCP
        self.close_reason: str | None = None
        self.connected: bool = False  # stays True after the connection is lost
        self.unsent: int = 0
        self.limit: int = owner.max_unsent
        self.paused: bool = True  # until there is a transport
        self.early: list[tuple[Term, Term]] | None = None
        self._send_queue: list[bytes] = []
        self._newest: dict[Hashable, int] = {}  # the queue index of each destination's last frame
        self._flush_due = False
        self.ending: bool = False
        self._waiting_senders: deque[anyio.Event] = deque()
        self._blocking_inboxes: set[Inbox] = set()
        self._partial_frame: list[bytes] = []  # chunks of an incomplete frame
        self._missing_bytes = 0  # bytes needed to complete that frame, or its length prefix
        self._partial_read_at = 0  # when a read last ended in the middle of a frame
        self._written = 0  # total bytes passed to the transport
        self._buffered_message_ends: deque[int] = deque()  # as offsets in the written bytes
        self._last_progress = _Progress(0, 0, 0)  # at the last call of `made_progress`
        self._yielding = False  # reading is paused for one iteration, for fairness
        self._reading = True
        self._may_be_erlang = True

    # -- Lifecycle --------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = self.owner.link_transport(self, cast("asyncio.Transport", transport))
        self.transport.set_write_buffer_limits(high=4 * WRITE_SIZE, low=WRITE_SIZE)
        address = transport.get_extra_info("peername")
        if address:
            host, port, *_ = address
            self.peer_addr = format_address(host, port)
        self.paused = False
        self.connected = True
        self.stage = Stage.HELLO
        self.owner.manager.link_opened(self)

    def connection_lost(self, exc: BaseException | None) -> None:
        if self.defer_loss is not None and self.defer_loss(exc):
            return
        self.paused = True
        self.ending = False
        lost = count_lost_messages(self._send_queue)
        self._send_queue.clear()
        self._newest.clear()
        self._buffered_message_ends.clear()
        self.unsent = 0
        if self.close_reason is None:
            self.close_reason = "closed" if exc is None else "failure"
        if lost:
            self.owner.link_lost(self, lost)
        self._wake_all_senders()
        self.owner.manager.link_closed(self, exc)

    def close(self, reason: str) -> None:
        """Close the link after flushing it. `partisan.socket.close` reports the reason."""
        if self.close_reason is None:
            self.close_reason = reason
            self.ending = self.connected
            self.flush()
            self._wake_all_senders()

    def _finish_close(self) -> None:
        """Close or half-close the transport, once its data is flushed."""
        transport = self.transport
        if (
            self.close_reason in _GRACEFUL_REASONS
            and self.side == "client"
            and transport.can_write_eof()
        ):
            # Half-close, and let the peer close after it has read everything. A full close with
            # unread incoming data would reset the connection and discard what the peer hasn't read.
            if transport.get_write_buffer_size():
                transport.set_write_buffer_limits(high=0)  # calls `resume_writing` once it is empty
                return
            try:
                transport.write_eof()
            except OSError:  # the peer has reset the connection
                transport.abort()
        else:
            transport.close()
        self.ending = False
        self.owner.link_ended(self)

    def give_up(self, reason: str) -> None:
        """Stop accepting frames. The caller is responsible for closing the link."""
        self.close_reason = reason
        self._wake_all_senders()

    def abort(self, reason: str) -> None:
        """Close the link immediately, discarding unsent data."""
        if self.close_reason is None:
            self.close_reason = reason
        if self.connected:
            lost = self._count_buffered_messages()
            self.transport.abort()
            if lost:
                self.owner.link_lost(self, lost)

    def _track_buffered_messages(self, frames: list[bytes], size: int) -> None:
        """Record where the messages end that the transport has buffered, for `abort` to count.

        `frames` are the last `size` bytes written. Retaining the frames themselves would delay
        other channels during bulk transfers.
        """
        sent = self._written - self.transport.get_write_buffer_size()
        ends = self._buffered_message_ends
        while ends and ends[0] <= sent:
            ends.popleft()
        if sent == self._written:
            return
        end = self._written - size
        for frame in frames:
            end += len(frame)
            if end > sent and is_lost_if_unsent(frame):
                ends.append(end)

    def count_unsent_messages(self) -> int:
        """Count the messages without `ack` that the socket has not completely accepted."""
        buffered = sum(end > self.sent_bytes for end in self._buffered_message_ends)
        return buffered + count_lost_messages(self._send_queue)

    def _count_buffered_messages(self) -> int:
        """Count and stop tracking the messages that the transport has not completely sent."""
        ends = self._buffered_message_ends
        if not ends:
            return 0
        sent = self.sent_bytes
        count = sum(end > sent for end in ends)
        ends.clear()
        return count

    # -- Writing ----------------------------------------------------------------------------------

    def write(self, frame: bytes) -> bool:
        """Queue a length-prefixed frame.

        Return True if so much data is queued that the caller should yield to the event loop.
        """
        if self._may_be_erlang:
            frame = self._adapt_to_peer(frame)
        self._send_queue.append(frame)
        if self.owner.reply_expected and len(frame) < WRITE_SIZE:
            # This is probably a reply that the peer is waiting for, so skip batching.
            self.owner.reply_expected = False
            self.unsent += len(frame)
            self.flush()
            return False
        should_yield = self._count_unsent(len(frame))
        if len(self._send_queue) == _MAX_BATCH_FRAMES and not should_yield:
            unsent = self.unsent
            self.flush()
            self.unsent = unsent  # count it until the next iteration, so that senders still yield
        return should_yield

    @property
    def has_heliograph_peer(self) -> bool:
        """Whether a frame was written while the peer was known to run heliograph."""
        return not self._may_be_erlang

    def _adapt_to_peer(self, frame: bytes) -> bytes:
        """Make a frame safe for Erlang, unless the peer has identified itself as heliograph."""
        self._may_be_erlang = self.owner.may_be_erlang(self.peer)
        return frame_for_erlang(frame) if self._may_be_erlang else frame

    def _count_unsent(self, size: int) -> bool:
        # Even large messages wait for the next loop iteration. If they were written immediately,
        # their senders would never find the link full, and would starve other links.
        self.unsent += size
        if not self._flush_due:
            self._flush_due = True
            self.owner.call_soon(self._flush_soon)
        return self.unsent >= WRITE_SIZE

    def write_newest(self, frame: bytes, destination: Hashable) -> bool:
        """Queue a frame. Return whether it replaced an unsent one to the same destination."""
        if self._may_be_erlang:
            frame = self._adapt_to_peer(frame)
        newest = self._newest.get(destination)
        if newest is None:
            self._newest[destination] = len(self._send_queue)
            self._send_queue.append(frame)
            self._count_unsent(len(frame))
            return False
        self.unsent += len(frame) - len(self._send_queue[newest])
        self._send_queue[newest] = frame
        return True

    @property
    def destination_count(self) -> int:
        """The number of destinations for which `write_newest` has an unsent frame."""
        return len(self._newest)

    def flush(self) -> None:
        """Pass the queued frames to the transport, unless writing is paused."""
        if self.paused:
            return
        frames = self._send_queue
        if not frames:
            self.unsent = 0
            if self.ending:
                self._finish_close()
            return
        if self.transport.is_closing():
            return  # `connection_lost` follows, and asyncio would log each write until then
        self._newest.clear()
        self.unsent = 0
        data = b"".join(frames)
        self._send_queue = []
        if SOCKET_SEND.handlers or SOCKET_TAG_MSG.handlers:
            self.owner.link_writes(self, data)
        self._written += len(data)
        self.transport.write(data)
        self._track_buffered_messages(frames, len(data))
        if self.ending and not self.paused:
            self._finish_close()
        if self._waiting_senders:
            self._wake_next_sender()

    def _flush_soon(self) -> None:
        self._flush_due = False
        self.flush()

    def made_progress(self) -> bool:
        """Return whether a large transfer has advanced in either direction since the last call.

        Progress shows that the peer is alive even if its heartbeats are stuck behind the message.
        Data that the kernel accepted immediately proves nothing, so only buffered data counts.
        """
        buffered = self.transport.get_write_buffer_size()
        previous = self._last_progress
        current = _Progress(self._missing_bytes, buffered, sent=self._written - buffered)
        self._last_progress = current
        is_sending = previous.buffered > 0 and current.sent > previous.sent
        is_receiving = current.missing > 0 and current.missing != previous.missing
        return is_sending or is_receiving

    @property
    def sent_bytes(self) -> int:
        """The total number of bytes that the socket has accepted."""
        return self._written - self.transport.get_write_buffer_size()

    def count_pending_bytes(self) -> int:
        """Count the queued and buffered bytes that an open link has yet to send."""
        if not self.connected or self.close_reason is not None:
            return 0
        return sum(map(len, self._send_queue)) + self.transport.get_write_buffer_size()

    @property
    def has_written(self) -> bool:
        """Whether any data has been passed to the transport."""
        return self._written > 0

    @property
    def full(self) -> bool:
        """Whether senders must wait, because the queue is full or others are already waiting."""
        return self.unsent >= self.limit

    async def wait_writable(self) -> None:
        """Wait for a turn to write, in FIFO order. Return immediately if the link is closed."""
        if self.close_reason is not None:
            return
        waiter = anyio.Event()
        self._waiting_senders.append(waiter)
        self.limit = 0
        try:
            await waiter.wait()
        except BaseException:
            if waiter in self._waiting_senders:
                self._waiting_senders.remove(waiter)
            self._wake_next_sender()
            raise
        # After this sender has written, there may be capacity for the next one.
        self.owner.call_soon(self._wake_next_sender)

    def pause_writing(self) -> None:
        self.paused = True

    def resume_writing(self) -> None:
        self.paused = False
        if self.ending:
            # Defer the flush. If the transport is closed within this callback, asyncio calls
            # `connection_lost` twice and logs a traceback.
            self.owner.call_soon(self.flush)
        else:
            self.flush()
        self._wake_next_sender()

    def _wake_next_sender(self) -> None:
        """Wake the longest-waiting sender if there is capacity."""
        max_unsent = self.owner.max_unsent
        if self._waiting_senders and self.unsent < max_unsent:
            self._waiting_senders.popleft().set()
        if not self._waiting_senders:
            self.limit = max_unsent

    def _wake_all_senders(self) -> None:
        while self._waiting_senders:
            self._waiting_senders.popleft().set()
        self.limit = self.owner.max_unsent

    # -- Reading ----------------------------------------------------------------------------------

    def get_buffer(self, sizehint: int) -> memoryview:  # noqa: ARG002 - asyncio's signature
        return self.owner.read_buffer

    def buffer_updated(self, nbytes: int) -> None:
        self.feed(self.owner.read_buffer[:nbytes])

    def feed(self, data: bytes | memoryview) -> None:
        """Process data that the transport has read."""
        if self.intercept is not None:
            self.intercept(data)
            return
        self._reassemble(data)
        if self._partial_frame:
            self._partial_read_at = self.owner.now()
        if len(data) >= READ_SIZE and self.close_reason is None:
            self._pause_until_next_turn()

    def _reassemble(self, data: bytes | memoryview) -> None:
        chunks = self._partial_frame
        if chunks:
            self._missing_bytes -= len(data)
            if self._missing_bytes > 0:
                if len(chunks[-1]) < READ_SIZE:
                    chunks[-1] += data  # merge small chunks, in case the peer sends byte by byte
                else:
                    chunks.append(bytes(data))
                return
        data = b"".join((*chunks, data))
        chunks.clear()
        offset = self.owner.receiver.take_frames(self, data)
        remaining = len(data) - offset
        if self.close_reason is not None or not remaining:
            return
        chunks.append(data[offset:])
        self._missing_bytes = _LENGTH_BYTES - remaining
        if remaining >= _LENGTH_BYTES:
            (size,) = _length(data, offset)
            self._missing_bytes += size
            if size > self.owner.max_frame:
                self.owner.manager.link_oversized(self, size)

    def is_receiving_frame(self, since: int) -> bool:
        """Return whether a frame is incomplete, and some of it has arrived since the given time."""
        return bool(self._partial_frame) and self._partial_read_at >= since

    def eof_received(self) -> bool:
        return False  # the transport closes itself

    def _pause_until_next_turn(self) -> None:
        if not self._yielding:
            self._yielding = True
            self._set_reading()
            self.owner.call_soon(self._next_turn)

    def _next_turn(self) -> None:
        self._yielding = False
        self._set_reading()

    def hold_for(self, inbox: Inbox) -> None:
        """Apply backpressure by pausing reads until an inbox has free capacity.

        The membership channel gets extra headroom, because it carries replies (see
        `Routes.reply_channel`). It only fills an inbox if an application sends messages on it.
        """
        if (
            self.channel == MEMBERSHIP_CHANNEL
            and len(inbox) < 2 * inbox.capacity + _MEMBERSHIP_HEADROOM_MESSAGES
        ):
            return
        if inbox not in self._blocking_inboxes:
            if not self._blocking_inboxes:
                self.owner.link_held(self)
            self._blocking_inboxes.add(inbox)

            def resume() -> None:
                self._blocking_inboxes.discard(inbox)
                self._set_reading()

            inbox._capacity_callbacks.append(resume)
            self._set_reading()

    @property
    def held(self) -> bool:
        """Whether reading is paused because an inbox is full."""
        return bool(self._blocking_inboxes)

    @property
    def blocking_inboxes(self) -> list[Inbox]:
        """The full inboxes for which reading is paused."""
        return list(self._blocking_inboxes)

    def _set_reading(self) -> None:
        reading = not (self._yielding or self._blocking_inboxes)
        if reading is self._reading or self.close_reason is not None:
            return
        self._reading = reading
        if reading:
            self.transport.resume_reading()
        else:
            self.transport.pause_reading()
