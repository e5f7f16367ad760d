# SPDX-License-Identifier: Apache-2.0
"""Inboxes: bounded message queues (mailboxes) that apply backpressure to senders.

A connection delivers with `_put`, which never blocks, and then checks whether the inbox is full. If
so, it pauses reading until its callback in `_capacity_callbacks` runs, so a slow consumer
slows down its senders. Messages that the connection has already read are still delivered, so an
inbox can slightly exceed its capacity.

Only the node's thread adds messages, but a `ThreadedReader` removes them from other threads. The
inbox's lock therefore guards every removal that depends on a preceding check. Appending to a deque
is atomic, so the hot path needs no lock.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from contextlib import AbstractContextManager, asynccontextmanager, contextmanager
from dataclasses import dataclass
from heapq import heappop, heappush
from itertools import islice
from math import inf
from typing import Any, Final, Literal, NamedTuple, Protocol, Self, TypeAlias

import anyio
import anyio.lowlevel

from heliograph import propagator
from heliograph._util.public_classes import set_module
from heliograph.partisan._limits import check_seconds
from heliograph.partisan._local.consumer import Consumer, Receivers, current_coroutine
from heliograph.partisan._protocol.broadcast_ids import Stamp
from heliograph.partisan.errors import InboxClosedError, InboxEmpty
from heliograph.partisan.events import MESSAGE_PROCESS

_SHORT_BACKLOG: Final = 16
"""`receive` identifies its callers as a backlog runs out. Doing so for every message would add a
fifth to the CPU time of a burst."""
_UNCOUNTED_SHARE: Final = 0.05
"""How far small messages may take an inbox beyond its limit in bytes. They aren't counted, which
keeps that limit off their hot path."""

Overflow: TypeAlias = Literal["wait", "drop_new", "drop_old"]
"""The overflow policy of an inbox.

`"wait"` applies backpressure: connections that deliver to a full inbox are not read until it has
free capacity, so nothing is lost. `"drop_new"` drops the incoming message, and `"drop_old"` drops
the oldest. Every drop, even of an acknowledged message, is counted and reported by the event
`partisan.message.dropped`.
"""

# About one second of work for a fast consumer, and a few megabytes if the messages are small.
DEFAULT_CAPACITY: Final = 10_000


class Event(Protocol):
    """A one-shot event that a single task waits for."""

    def set(self) -> object:
        """Wake the waiting task."""

    def wait(self) -> Awaitable[object]:
        """Wait until the event is set."""


class Traced(NamedTuple):
    """A message with the trace context of its sender."""

    message: Any
    carrier: dict[str, str]
    peer: str | None


def unwrap(item: Any) -> Any:
    """Return the message of an inbox's item. The hot paths inline this."""
    return item.message if type(item) is Traced else item


@set_module("heliograph.partisan")
@dataclass(frozen=True, slots=True)
class Gap:
    """Notifies a subscriber that it has missed broadcasts; see `Node.subscribe`.

    Attributes:
        count: A lower bound on the number of missed messages.
    """

    count: int


@set_module("heliograph.partisan")
class Inbox:
    """A queue of incoming messages, returned by `Node.register` and `Node.subscribe`.

        inbox = node.register("orders")
        async for message in inbox:
            ...

    Any number of tasks can receive from an inbox. Each message is delivered to one of them, in
    order of arrival. To stop them without losing work, call `close`, and wait for them to return
    before the node leaves or exits.

    Attributes:
        name: The registered name or broadcast topic.
        capacity: Number of buffered messages at which the overflow policy applies.
        overflow: The overflow policy.
        dropped: Total number of messages dropped by the overflow policy or, in a subscription,
            missed.
        skipped: Total number of requests that were canceled before they were received or, in a
            subscription with `replay=False`, of broadcasts whose timestamps precede it.
    """

    __slots__ = (
        "_arrival_count",
        "_capacity_callbacks",
        "_consumers",
        "_held_count",
        "_is_node_exiting",
        "_items",
        "_lock",
        "_make_event",
        "_max_bytes",
        "_min_counted_size",
        "_node",
        "_on_close",
        "_on_drop",
        "_receivers",
        "_sizes",
        "_unread_bytes",
        "_unretained",
        "_waiters",
        "_withdrawn",
        "capacity",
        "closed",
        "dropped",
        "name",
        "overflow",
        "skipped",
    )

    def __init__(
        self,
        name: str,
        *,
        node: str,
        capacity: int = DEFAULT_CAPACITY,
        max_bytes: float = inf,
        overflow: Overflow = "wait",
        on_drop: Callable[[str, int], None] | None = None,
        on_close: Callable[[Inbox], None] | None = None,
        make_event: Callable[[], Event] = anyio.Event,
    ) -> None:
        if capacity < 1:
            raise ValueError(f"inbox {name!r}: capacity is {capacity}; it must be at least 1")
        if overflow not in ("wait", "drop_new", "drop_old"):
            raise ValueError(
                f"inbox {name!r}: overflow is {overflow!r}; "
                "it must be 'wait', 'drop_new' or 'drop_old'"
            )
        self.name: Final[str] = name
        self.capacity: Final[int] = capacity
        self.overflow: Final[Overflow] = overflow
        self.dropped: int = 0
        self.skipped: int = 0
        self.closed: bool = False
        self._items: deque[Any] = deque()
        self._lock = threading.RLock()
        self._arrival_count = 0
        self._held_count = 0  # messages that await their causal predecessors
        self._max_bytes = max_bytes  # of unread `ack=True` messages; see `Arrival.count_bytes`
        self._min_counted_size = max_bytes * _UNCOUNTED_SHARE / capacity
        self._sizes: list[tuple[int, int]] = []  # a heap of their positions and sizes
        self._unread_bytes = 0  # an upper bound, which `_update_unread_bytes` makes exact
        self._waiters: deque[Event] = deque()
        self._consumers: set[Consumer] = set()  # in a loop over the inbox, or in `processing`
        self._receivers = Receivers()
        self._is_node_exiting = False
        self._unretained: deque[Arrival] = deque()  # see `Arrival.mark_unretained`
        self._withdrawn: set[int] = set()  # the `id` of each message; see `Arrival.withdraw`
        self._make_event = make_event
        self._node = node
        self._capacity_callbacks: list[Callable[[], None]] = []
        self._on_drop = on_drop
        self._on_close = on_close

    # -- Receiving --------------------------------------------------------------------------------

    async def receive(self, *, timeout: float | None = None) -> Any:
        """Wait for the next message and return it.

        Args:
            timeout: Timeout in seconds, or None to wait indefinitely.

        Raises:
            InboxClosedError: The inbox is closed and empty.
            TimeoutError: No message arrived in time.
        """
        if self.closed and not self._items:
            # Otherwise, a loop that catches the error and retries would block the event loop.
            await anyio.lowlevel.checkpoint()
        elif timeout is not None and not self._items:
            with anyio.fail_after(check_seconds("timeout", timeout)):
                return await self.receive()
        if len(self._items) <= _SHORT_BACKLOG or self.closed or not self._receivers.references:
            self._receivers.add(current_coroutine())
        if not self._items:
            await self._wait_for_item()
        item = self._take()
        return item.message if type(item) is Traced else item

    @asynccontextmanager
    async def processing(self) -> AsyncIterator[Any]:
        """Receive the next message and process it within the sender's trace.

            async with inbox.processing() as message:
                ...

        The block runs in a `partisan.message.process` span. Its parent is another node's span if
        that node sent a request, or any message with `trace=True`.

        Raises:
            InboxClosedError: The inbox is closed and empty.
        """
        if self.closed and not self._items:
            await anyio.lowlevel.checkpoint()  # see `receive`
        self._receivers.add(current_coroutine())
        with self._consuming(Consumer.current_task()):
            await self._wait_for_item()
            with self._process_span(self._take()) as message:
                yield message

    @contextmanager
    def _consuming(self, consumer: Consumer) -> Iterator[None]:
        self._consumers.add(consumer)
        try:
            yield
        finally:
            self._consumers.discard(consumer)

    @contextmanager
    def _process_span(self, item: Any) -> Iterator[Any]:
        """Unwrap an item, and run the block in a span that continues the item's trace."""
        metadata: dict[str, Any] = {"node": self._node, "target": self.name}
        carrier: dict[str, str] = {}
        message = item
        if type(item) is Traced:
            message = item.message
            carrier = item.carrier
            if item.peer is not None:
                metadata["peer"] = item.peer
        with propagator().extract(carrier), MESSAGE_PROCESS(**metadata):
            yield message

    async def _wait_for_item(self) -> None:
        while not self._items:
            if self.closed:
                self._receivers.discard(current_coroutine())
                raise InboxClosedError(f"inbox {self.name!r} is closed: register the name again")
            waiter = self._make_event()
            self._waiters.append(waiter)
            try:
                await waiter.wait()
            except BaseException:
                self._cancel_waiter(waiter)
                raise

    def _cancel_waiter(self, waiter: Event) -> None:
        """Remove a canceled waiter. If it was already woken for a message, wake the next one."""
        if waiter in self._waiters:
            self._waiters.remove(waiter)
        elif self._items and self._waiters:
            self._waiters.popleft().set()

    def _take(self) -> Any:
        item = self._items.popleft()
        if self._withdrawn:
            self._remove_withdrawn()
        if self._capacity_callbacks and not self._is_full:
            self._notify_capacity()
        return item

    def _remove_withdrawn(self) -> None:
        """Remove the withdrawn messages at the front, so that the next one can be received."""
        with self._lock:
            while self._items and (key := id(unwrap(self._items[0]))) in self._withdrawn:
                self._withdrawn.remove(key)
                self._items.popleft()

    def receive_nowait(self) -> Any:
        """Return the next message without waiting.

        Raises:
            InboxEmpty: The inbox is empty.
            InboxClosedError: The inbox is closed and empty.
        """
        if not self._items:
            if self.closed:
                raise InboxClosedError(f"inbox {self.name!r} is closed: register the name again")
            raise InboxEmpty(f"inbox {self.name!r} is empty: use `await receive()` to wait")
        item = self._take()
        return item.message if type(item) is Traced else item

    def __len__(self) -> int:
        return len(self._items) - len(self._withdrawn)

    def __aiter__(self) -> AsyncIterator[Any]:
        return _InboxIterator(self)

    async def __anext__(self) -> Any:
        try:
            return await self.receive()
        except InboxClosedError:
            raise StopAsyncIteration from None

    def close(self) -> None:
        """Stop accepting messages and release the name. Buffered messages can still be received."""
        if self.closed:
            return
        self.closed = True
        while self._waiters:
            self._waiters.popleft().set()
        self._notify_capacity()
        if self._on_close is not None:
            self._on_close(self)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        self.close()

    def __repr__(self) -> str:
        state = "closed" if self.closed else f"{len(self)} of {self.capacity}"
        return f"<Inbox {self.name!r}, {state}>"

    # -- Delivering -------------------------------------------------------------------------------

    def _put(self, message: Any) -> bool:
        """Enqueue a message. Return False if the overflow policy dropped it."""
        items = self._items
        if len(items) >= self.capacity and self.overflow != "wait" and not self._drop_one():
            return False
        items.append(message)
        self._arrival_count += 1
        if self._waiters:
            self._waiters.popleft().set()
        return True

    @property
    def _removed_count(self) -> int:
        """The total number of messages that were received or evicted."""
        return self._arrival_count - len(self._items)

    @property
    def _is_full(self) -> bool:
        """Whether connections should pause reading until there is free capacity."""
        if len(self._items) >= self.capacity:
            return self.overflow == "wait" and not self.closed
        if self._sizes:
            self._update_unread_bytes()
            return self._unread_bytes >= self._max_bytes and not self.closed
        return False

    def _update_unread_bytes(self) -> None:
        """Subtract the messages that have been read. Only the node's thread may call this."""
        removed_count = self._removed_count
        while self._sizes and self._sizes[0][0] <= removed_count:
            _, size = heappop(self._sizes)
            self._unread_bytes -= size

    def _drop_one(self) -> bool:
        """Apply the drop policy, and return whether the new message should be enqueued."""
        drops_oldest = self.overflow == "drop_old"
        with self._lock:
            if len(self._items) < self.capacity:  # another thread has just received a message
                return True
            if drops_oldest:
                self._items.popleft()
                self._remove_withdrawn()
        self.dropped += 1
        if self._on_drop is not None:
            self._on_drop(self.name, 1)
        return drops_oldest

    def _notify_capacity(self) -> None:
        callbacks = self._capacity_callbacks
        self._capacity_callbacks = []
        for callback in callbacks:
            callback()


class _InboxIterator:
    """Marks a task as a consumer until its `async for` loop releases the iterator."""

    __slots__ = ("_consumer", "_inbox")

    def __init__(self, inbox: Inbox) -> None:
        self._inbox = inbox
        self._consumer: Consumer | None = None

    def __del__(self) -> None:
        if self._consumer is not None:
            self._inbox._consumers.discard(self._consumer)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Any:
        inbox = self._inbox
        if self._consumer is None:
            self._consumer = Consumer.current_task()
            inbox._consumers.add(self._consumer)
        if not inbox._items:
            try:
                await inbox._wait_for_item()
            except InboxClosedError:
                # The task may still await work that it has handed on, so an exit that is already
                # waiting for it keeps doing so until it returns.
                if not inbox._is_node_exiting:
                    inbox._consumers.discard(self._consumer)
                self._consumer = None
                inbox._receivers.clear()  # they have left the reading to this loop
                raise StopAsyncIteration from None
        item = inbox._take()
        return item.message if type(item) is Traced else item


@dataclass(slots=True, eq=False)
class Arrival:
    """Tracks whether the application has read a message, so that its sender can release it.

    Attributes:
        inbox: The message's inbox.
        position: The number of messages that have entered the inbox up to and including this one,
            or None while it is held back for its causal predecessors.
        is_retained: Whether its sender is presumed to have a copy for redelivery.
        on_release: Called when the message is no longer held back.
        held_size: The size that `count_bytes` counts once the message is released.
    """

    inbox: Inbox
    position: int | None
    is_retained: bool = True
    on_release: Callable[[], None] | None = None
    held_size: int = 0

    @classmethod
    def enqueue(cls, inbox: Inbox, message: Any) -> Self:
        """Put a message into an inbox, and return its arrival."""
        return cls(inbox, inbox._arrival_count if inbox._put(message) else 0)

    @classmethod
    def hold(cls, inbox: Inbox) -> Self:
        """Return the arrival of a causal message, which enters the inbox at its `release`."""
        inbox._held_count += 1
        return cls(inbox, position=None)

    @property
    def is_read(self) -> bool:
        """Whether the message was received or dropped."""
        return self.position is not None and self.inbox._removed_count >= self.position

    def count_bytes(self, size: int) -> None:
        """Count an `ack=True` message toward its inbox's limit in bytes, until it is read."""
        inbox = self.inbox
        if size < inbox._min_counted_size:
            return
        if self.position is None:
            self.held_size = size  # counting it now could keep its predecessors out
            return
        heappush(inbox._sizes, (self.position, size))
        inbox._unread_bytes += size
        inbox._update_unread_bytes()

    def withdraw(self, message: object) -> bool:
        """Keep the application from receiving the message. Return False if it already has.

        Positions identify the other messages, so it stays in the queue until it reaches the front.
        """
        inbox = self.inbox
        with inbox._lock:
            if self.is_read:
                return False
            inbox._withdrawn.add(id(message))
            inbox._remove_withdrawn()
        if not inbox._is_full:
            inbox._notify_capacity()
        return True

    def mark_unretained(self) -> None:
        """Record that an acknowledged message is lost if the node stops before it is read."""
        if not self.is_retained:
            return
        self.is_retained = False
        unretained = self.inbox._unretained
        unretained.append(self)
        while unretained and unretained[0].is_read:
            unretained.popleft()

    def release(self, delivered: Arrival | None) -> None:
        """Record where a held message was delivered, or with None, that it was dropped."""
        self.inbox._held_count -= 1
        if delivered is None:
            self.position = 0
        else:
            self.inbox = delivered.inbox
            self.position = delivered.position
            self.count_bytes(self.held_size)
        if self.on_release is not None:
            self.on_release()


class TopicInbox(Inbox):
    """The inbox of a subscription, which can report missed and dropped messages as a `Gap`.

    A gap is queued at the front, where it merges with an unread one and is never dropped.
    Applications only see the interface of `Inbox`; the additional members are for the node.

    Attributes:
        reports_gaps: The `gaps` option of `Node.subscribe`.
        replays: The `replay` option of `Node.subscribe`.
        since: The node's uptime in nanoseconds before which messages count as replayed.
    """

    __slots__ = ("_gap_starts", "_stamps", "replays", "reports_gaps", "since")
    dropped: int

    def configure(self, *, gaps: bool, replay: bool | None, since: int) -> None:
        """Set the options of the subscription."""
        self.reports_gaps: bool = gaps
        self.replays: bool | None = replay
        self.since: int = since
        self._stamps: deque[Stamp | None] = deque()  # of at least the unread messages
        self._gap_starts: dict[tuple[bytes, int], Stamp] = {}  # of the latest gap, by stream

    @property
    def is_full(self) -> bool:
        """Whether connections should pause reading until there is free capacity."""
        return self._is_full

    def deliver(self, message: Any, stamp: Stamp | None = None) -> None:
        """Enqueue a message, and report a gap if the overflow policy drops one."""
        if not self.reports_gaps or self.overflow == "wait":
            is_queued = self._put(message)
        else:
            with self._lock:
                unread_gap = self._take_gap()
                dropped_before = self.dropped
                is_queued = self._put(message)
                if self.dropped > dropped_before:
                    # The stamps still end with the message that precedes this one.
                    self._add_to_gap([self._stamps[-len(self._items)] if is_queued else stamp])
                self._put_gap(unread_gap + self.dropped - dropped_before)
        if is_queued:
            stamps = self._stamps
            stamps.append(stamp)
            while len(stamps) > len(self._items):
                stamps.popleft()

    def unread_stamps(self) -> list[Stamp]:
        """Return the stamps of the unread messages that have one, and an unread gap's starts."""
        items = self._items.copy()
        unread_count = sum(type(item) is not Gap for item in items)
        stamps = [stamp for stamp in islice(reversed(self._stamps), unread_count) if stamp]
        if unread_count < len(items):
            stamps += self._gap_starts.values()
        return stamps

    def count_missed(self, count: int, starts: Iterable[Stamp] = ()) -> None:
        """Count messages that never reached this node, given the first one in each stream."""
        self.dropped += count
        if self.reports_gaps:
            with self._lock:
                unread_gap = self._take_gap()
                self._add_to_gap(starts)
                self._put_gap(unread_gap + count)

    def _add_to_gap(self, stamps: Iterable[Stamp | None]) -> None:
        for stamp in filter(None, stamps):
            key = stamp.incarnation, stamp.began
            if stamp.sequence <= self._gap_starts.get(key, stamp).sequence:
                self._gap_starts[key] = stamp

    def _take_gap(self) -> int:
        """Remove the unread gap and return its count, or return 0 if there is none."""
        if self._items and type(self._items[0]) is Gap:
            return int(self._items.popleft().count)
        self._gap_starts.clear()
        return 0

    def _put_gap(self, count: int) -> None:
        if count:
            self._items.appendleft(Gap(count))
            if self._waiters:
                self._waiters.popleft().set()


class ThreadedReader:
    """Lets other threads take messages from an inbox without a round trip to the node's thread.

    Messages are taken one at a time, not prefetched. A message therefore counts toward the inbox's
    capacity, and stays with its sender, until the application has received it.

    Args:
        inbox: The inbox, which must have no other consumer.
        run_in_node_thread: Calls a function in the node's thread.
    """

    def __init__(
        self, inbox: Inbox, run_in_node_thread: Callable[[Callable[[], None]], None]
    ) -> None:
        self._inbox = inbox
        self._run_in_node_thread = run_in_node_thread

    def take(self) -> Any:
        """Remove and return the next item, which may be a `Traced` wrapper.

        Raises:
            InboxEmpty: The inbox is empty.
        """
        inbox = self._inbox
        inbox._receivers.add(threading.current_thread())
        with inbox._lock:
            if not inbox._items:
                raise InboxEmpty(f"inbox {inbox.name!r} is empty")
            item = inbox._items.popleft()
            was_full = len(inbox._items) == inbox.capacity - 1
            if inbox._withdrawn:
                was_full = len(inbox._items) >= inbox.capacity - 1
                inbox._remove_withdrawn()
        # Checking for capacity callbacks here would miss one that the node is about to add.
        if (was_full and inbox.overflow == "wait") or inbox._unread_bytes >= inbox._max_bytes:
            self._run_in_node_thread(self._resume_senders)
        return item

    def _resume_senders(self) -> None:
        if not self._inbox._is_full:
            self._inbox._notify_capacity()

    async def wait(self, seconds: float) -> None:
        """Wait in the node's thread until there is an item, which another thread may take first.

        Raises:
            InboxClosedError: The inbox is closed and empty.
            TimeoutError: No item arrived in time.
        """
        with anyio.fail_after(seconds):
            await self._inbox._wait_for_item()

    def finish(self) -> None:
        """Stop a shutdown from waiting for the current thread, which has reached the end."""
        self._inbox._receivers.discard(threading.current_thread())

    def consuming(self) -> AbstractContextManager[None]:
        """Mark the current thread as a consumer, which a shutdown waits for, during a block."""
        return self._inbox._consuming(Consumer.current_thread())

    def process_span(self, item: Any) -> AbstractContextManager[Any]:
        """Unwrap an item, and run the block in a span that continues the item's trace."""
        return self._inbox._process_span(item)


class IdleTimer:
    """Measures how long inboxes with unread messages go unread, at no cost per message."""

    def __init__(self) -> None:
        self._first_seen_at: dict[tuple[Inbox, int], int] = {}  # by inbox and read position

    def poll(self, inboxes: list[Inbox], now: int) -> dict[Inbox, int]:
        """Return the nanoseconds since a poll first saw each non-empty inbox's oldest message."""
        positions = [(inbox, inbox._removed_count) for inbox in inboxes if len(inbox)]
        self._first_seen_at = {key: self._first_seen_at.get(key, now) for key in positions}
        return {inbox: now - seen_at for (inbox, _), seen_at in self._first_seen_at.items()}
