# SPDX-License-Identifier: Apache-2.0
"""Consume events with `async for` or `for`, through a bounded buffer.

    from heliograph import stream

    async with stream.events("shop.order.placed") as placed:
        async for snapshot in placed:
            print(snapshot.measurements, snapshot.metadata)

Emitters can run in any thread and never block. If the buffer is full, the oldest snapshot is
dropped and counted. The reader can be an asyncio or Trio task, or a thread that uses `with` and
`for`.

Implementation notes:

*   The attached handler is the `_Buffer`, which has no reference to its `Stream`. An abandoned
    stream is therefore garbage collected, and its finalizer detaches the buffer.
*   Code under the buffer's lock calls no user code and allocates no containers, so it can't
    trigger a finalizer that waits for another lock. The lock is reentrant because a signal handler
    may emit an event.
*   A waiting reader registers a wake-up callback, which the next emitter or `close` calls outside
    the lock. The reader only takes an item after it has woken up, so canceling it loses no events.
"""

from __future__ import annotations

import os
import weakref
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from copy import copy
from dataclasses import dataclass
from functools import partial
from itertools import count
from queue import Empty, SimpleQueue
from threading import RLock, get_ident
from typing import Any, Final, Self

from heliograph import Event, HandlerNotFoundError, Telemetry, default
from heliograph._argument_checks import NameOrHandle, check_name, resolve_events
from heliograph._core.context import with_bound
from heliograph._core.handlers import FAILURE, FAILURE_PAYLOAD_KEYS
from heliograph._core.policy import record
from heliograph._util.async_waiting import pause, running, signal
from heliograph._util.loss_logger import LossLogger
from heliograph.events import (
    POLLER_FAILURE,
    STREAM_OVERFLOW,
    StreamOverflowMeasurements,
    StreamOverflowMetadata,
)
lazy from heliograph._plain import pairs
lazy from heliograph._secret_patterns.scanner import SecretScanner

# Filters an event's measurements and metadata before the reader sees them.
type _Guard = Callable[[str, dict[str, Any], dict[str, Any]], tuple[dict[str, Any], dict[str, Any]]]

__all__ = ["Snapshot", "Stream", "events"]

_DEFAULT_CAPACITY: Final = 1024
# A reader that never has to wait would otherwise starve the other tasks.
_MAX_READS_WITHOUT_YIELD: Final = 64
# Ctrl-C doesn't wake a blocked reader on Windows, or if another thread receives the signal. It can
# also interrupt an emitter that was about to wake the reader.
_MAX_BLOCKING_WAIT_S: Final = 0.25

# Looking up the exact type is faster than `isinstance`, and covers almost all values.
_CONTAINERS: Final = frozenset({dict, list, set})
_SCALARS: Final = frozenset({str, int, float, bool, type(None)})

_loss_log: Final = LossLogger("heliograph")
_has_logged_overflow = False
_stream_ids: Final = count(1)
_streams: Final[weakref.WeakSet[Stream]] = weakref.WeakSet()


@dataclass(frozen=True, slots=True, repr=False)
class Snapshot:
    """A copy of one event, taken when it was emitted.

    The two mappings are copied, along with any lists, dicts and sets directly inside them. All
    other objects are shared with the emitter. The mappings contain sensitive fields, but the
    snapshot's `repr` omits them, and redacts secrets.

    Attributes:
        event: The event name.
        measurements: The event's measurements.
        metadata: The event's metadata, plus the fields that were bound in the emitter's context.
        thread: The `threading.get_ident()` of the emitting thread.
        dropped: How many snapshots were dropped between the previous one read and this one.
    """

    event: str
    measurements: Mapping[str, Any]
    metadata: Mapping[str, Any]
    thread: int
    dropped: int = 0

    @property
    def name(self) -> str:
        """The event name, which is the same as `event`."""
        return self.event

    @classmethod
    def take(
        cls, event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any]
    ) -> Snapshot:
        """Take a snapshot of an event that is being emitted in the current thread."""
        return cls(event, _copy(measurements), _copy(with_bound(metadata)), get_ident())

    def __repr__(self) -> str:
        measurements, metadata = printable_values(self)
        return (
            f"Snapshot(event={self.event!r}, measurements={measurements!r}, "
            f"metadata={metadata!r}, thread={self.thread!r}, dropped={self.dropped!r})"
        )


def printable_values(snapshot: Snapshot) -> tuple[Mapping[str, Any], Mapping[str, Any]]:
    """Return a snapshot's measurements and metadata without sensitive fields and secrets."""
    policy, event = record.policy, snapshot.event
    if policy.withholds(event):
        return {}, {}
    measurements = _without(snapshot.measurements, policy.hidden_measurements(event))
    # A snapshot doesn't record which of its keys were bound, so any of them may have been.
    bindings = policy.hidden_bindings(snapshot.metadata, policy.metadata_attributes.get(event, ()))
    metadata = _without(snapshot.metadata, policy.hidden_metadata(event) | bindings)
    if event == FAILURE:  # it contains the values of the event whose handler has failed
        metadata = _without(metadata, FAILURE_PAYLOAD_KEYS)
        event = snapshot.metadata.get("event_name", event)
    elif event == POLLER_FAILURE.name:
        event = snapshot.metadata.get("event_name") or snapshot.metadata.get("name", event)
    if policy.hides_messages(event):
        metadata = pairs(metadata, without={"stacktrace"}, messages=False)
    keys = policy.hidden_metadata(snapshot.event) | policy.hidden_measurements(snapshot.event)
    keys |= policy.sensitive_context | policy.sensitive_bindings
    scanner = SecretScanner(keys)
    return (
        scanner.fields(measurements, policy.declared_measurements.get(snapshot.event, ())),
        scanner.fields(
            metadata,
            policy.declared_metadata.get(snapshot.event, ()),
            policy.public_metadata.get(snapshot.event, ()),
        ),
    )


def _without(values: Mapping[str, Any], keys: frozenset[str]) -> Mapping[str, Any]:
    if keys.isdisjoint(values):
        return values
    return {key: value for key, value in values.items() if key not in keys}


class _Buffer:
    """A stream's handler, which buffers the most recent events until the reader takes them."""

    __slots__ = (
        "capacity",
        "closed",
        "dropped",
        "dropped_since_read",
        "guard",
        "items",
        "lock",
        "overflow",
        "overflow_metadata",
        "overflowing",
        "reported_drops",
        "wake",
    )

    def __init__(
        self,
        telemetry: Telemetry,
        name: str,
        names: tuple[str, ...],
        capacity: int,
        guard: _Guard | None,
    ):
        self.capacity = capacity
        self.guard = guard
        self.items: deque[tuple[str, dict[str, Any], dict[str, Any], int]] = deque()
        self.lock = RLock()
        self.wake: Callable[[], None] | None = None
        self.closed = False
        self.dropped = 0
        self.dropped_since_read = 0
        self.reported_drops = 0
        self.overflowing = False
        self.overflow: Event[StreamOverflowMeasurements, StreamOverflowMetadata]
        self.overflow = telemetry.event(STREAM_OVERFLOW.name)
        self.overflow_metadata: StreamOverflowMetadata = {"stream": name, "events": names}

    def push(
        self,
        event: str,
        measurements: Mapping[str, Any],
        metadata: Mapping[str, Any],
        _config: object = None,
    ) -> None:
        if metadata is self.overflow_metadata:
            return  # the stream's own overflow events would fill its buffer
        try:
            item = (event, _copy(measurements), _copy(with_bound(metadata)), get_ident())
        except Exception:  # noqa: BLE001 - an unreadable mapping counts as a dropped event
            item = None
        overflow_started = False
        oldest = None  # freed outside the lock, because that can run arbitrary finalizers
        with self.lock:
            if self.closed:
                return
            if item is not None:
                self.items.append(item)
            if item is None or len(self.items) > self.capacity:
                if item is not None:
                    oldest = self.items.popleft()
                self.dropped += 1
                self.dropped_since_read += 1
                if not self.overflowing:
                    overflow_started = self.overflowing = True
                    self.reported_drops += 1
            wake, self.wake = self.wake, None
        if oldest is not None and self.capacity == _DEFAULT_CAPACITY:
            _log_first_overflow(self.overflow_metadata["stream"], event)
        del oldest
        if overflow_started:
            self.report_drops(1)
        if wake is not None:
            wake()

    def take(self) -> Snapshot | None:
        with self.lock:
            if not self.items:
                return None
            event, measurements, metadata, thread = self.items.popleft()
            dropped_since_read, self.dropped_since_read = self.dropped_since_read, 0
            unreported = 0
            # Hysteresis: without it, a slightly slow reader would cause thousands of reports.
            if self.overflowing and len(self.items) <= self.capacity // 2:
                unreported = self.end_overflow()
        self.report_drops(unreported)
        if self.guard is not None:
            measurements, metadata = self.guard(event, measurements, metadata)
        return Snapshot(event, measurements, metadata, thread, dropped_since_read)

    def close(self) -> None:
        with self.lock:
            if self.closed:
                return
            self.closed = True
            unreported = self.end_overflow()
            wake, self.wake = self.wake, None
        self.report_drops(unreported)
        if wake is not None:
            wake()

    def end_overflow(self) -> int:
        """End the current overflow, and return the number of drops that are still unreported."""
        self.overflowing = False
        unreported = self.dropped - self.reported_drops
        self.reported_drops = self.dropped
        return unreported

    def report_drops(self, lost: int) -> None:
        if lost and self.overflow.handlers:
            self.overflow.execute(
                {"count": lost, "capacity": self.capacity}, self.overflow_metadata
            )

    def add_waiter(self, wake: Callable[[], None]) -> bool:
        """Register `wake` to be called when an event arrives or the stream closes.

        Returns False without registering it if either has already happened.
        """
        with self.lock:
            if self.items or self.closed:
                return False
            self.wake = wake
            return True

    def remove_waiter(self, wake: Callable[[], None]) -> None:
        with self.lock:
            if self.wake is wake:
                self.wake = None

    def block_until_ready(self) -> None:
        """Block until an event arrives, the stream closes or a short timeout expires."""
        # Unlike `threading.Event.set`, `put` can't deadlock in a signal handler.
        wakeups: SimpleQueue[None] = SimpleQueue()
        wake = partial(wakeups.put, None)
        try:
            if self.add_waiter(wake):
                with suppress(Empty):
                    wakeups.get(timeout=_MAX_BLOCKING_WAIT_S)
        finally:
            self.remove_waiter(wake)


class Stream:
    """An iterator of event snapshots, for `async for` or a blocking `for`, as returned by `events`.

    The stream receives events from its creation until it is closed by `with` or `async with`, by
    `close`, or by garbage collection. Iteration ends once it is closed and its buffer is empty.

    Reading raises `RuntimeError` while another task or thread is waiting for the stream. So does a
    blocking `for` over an open stream in a thread that runs an event loop.

    Attributes:
        name: The name that identifies the stream in `heliograph.stream.overflow` events.
        events: The event names that the stream subscribes to, or empty for all events.
        capacity: Maximum number of buffered snapshots.
    """

    __slots__ = (
        "__weakref__",
        "_buffer",
        "_finalizer",
        "_reader",
        "_reads",
        "capacity",
        "events",
        "name",
    )

    def __init__(
        self,
        names: tuple[NameOrHandle, ...],
        capacity: int,
        name: str | None,
        telemetry: Telemetry,
        guard: _Guard | None = None,
    ) -> None:
        if isinstance(capacity, bool) or not isinstance(capacity, int):
            raise TypeError(f"capacity {capacity!r} is not an integer")
        if capacity < 1:
            raise ValueError(f"capacity is {capacity}; the buffer must hold at least 1 snapshot")
        self.name: str = f"events-{next(_stream_ids)}" if name is None else name
        self.events: tuple[str, ...] = tuple(dict.fromkeys(map(check_name, resolve_events(names))))
        self.capacity: int = capacity
        self._reader: object = None  # identifies the read in progress
        self._reads = 0
        self._buffer = buffer = _Buffer(telemetry, self.name, self.events, capacity, guard)
        detach: Callable[[], None]
        if names:
            handler_id = f"heliograph.stream:{self.name}"
            telemetry.attach_many(handler_id, self.events, buffer.push, on_failure="keep")

            def detach() -> None:
                with suppress(HandlerNotFoundError):  # the application may have detached it
                    telemetry.detach(handler_id)

        else:
            detach = telemetry.observe(buffer.push).close
        self._finalizer = weakref.finalize(self, _close, buffer, detach)
        self._finalizer.atexit = False
        _streams.add(self)

    @property
    def dropped(self) -> int:
        """The total number of snapshots that were dropped because the buffer was full.

        This includes events whose mappings could not be copied.
        """
        return self._buffer.dropped

    @property
    def closed(self) -> bool:
        """Whether the stream is closed."""
        return self._buffer.closed

    def close(self) -> None:
        """Stop receiving events. This is thread-safe and can be called more than once."""
        self._finalizer()

    async def aclose(self) -> None:
        """Close the stream. This supports `contextlib.aclosing`."""
        self.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exc: object) -> None:
        self.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Snapshot:
        reader = object()
        try:
            self._begin_read(reader)
            self._reads += 1
            if self._reads > _MAX_READS_WITHOUT_YIELD:
                self._reads = 0
                await pause()
            while True:
                closed = self.closed  # read first, so that events just before a close aren't lost
                snapshot = self._buffer.take()
                if snapshot is not None:
                    return snapshot
                if closed:
                    raise StopAsyncIteration
                self._reads = 0
                wait, wake = signal()
                if self._buffer.add_waiter(wake):
                    try:
                        await wait()
                    finally:
                        self._buffer.remove_waiter(wake)
        finally:
            self._end_read(reader)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        self.close()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Snapshot:
        # Raise even if a snapshot is buffered, so that the mistake doesn't depend on timing.
        if not self.closed and _is_loop_running():
            raise RuntimeError(
                f"`for` over the stream {self.name!r} would block the event loop; use `async for`"
            )
        reader = object()
        try:
            self._begin_read(reader)
            while True:
                closed = self.closed  # read first, so that events just before a close aren't lost
                snapshot = self._buffer.take()
                if snapshot is not None:
                    return snapshot
                if closed:
                    raise StopIteration
                self._buffer.block_until_ready()
        finally:
            self._end_read(reader)

    def _begin_read(self, reader: object) -> None:
        """Admit one reader. Call this inside `try`, so that Ctrl-C can't skip `_end_read`."""
        with self._buffer.lock:
            if self._reader is None:
                self._reader = reader
                return
        raise RuntimeError(
            f"another task or thread is reading the stream {self.name!r}; "
            "open one stream for each reader"
        )

    def _end_read(self, reader: object) -> None:
        if self._reader is reader:
            self._reader = None

    def __repr__(self) -> str:
        subscribed = ", ".join(self.events) or "every event"
        state = "closed" if self.closed else f"{len(self._buffer.items)} of {self.capacity} waiting"
        return f"<stream {self.name!r} of {subscribed}: {state}, {self.dropped} dropped>"


def events(
    *names: NameOrHandle,
    capacity: int = _DEFAULT_CAPACITY,
    name: str | None = None,
    telemetry: Telemetry | None = None,
) -> Stream:
    """Subscribe to the named events, or to all events, and return a stream of their snapshots.

    The subscription starts immediately, so no events are missed before the first read. A stream
    never receives its own overflow events.

    If the buffer is full, the oldest snapshot is dropped. `Stream.dropped` has the total, and
    `Snapshot.dropped` shows where the gaps are. `heliograph.stream.overflow` is emitted when the
    overflow starts, and again when the reader has caught up. The process's first overflow of a
    stream with the default capacity is also logged.

    Args:
        *names: Exact event names, or handles of events or spans. Duplicates are ignored.
        capacity: Maximum number of buffered snapshots.
        name: Identifies the stream in overflow events and in its handler ID,
            `heliograph.stream:<name>`. Defaults to `events-1`, `events-2` and so on.
        telemetry: The dispatcher to subscribe to, or None for the default one.

    Raises:
        EventNameError: An event name is malformed.
        HandlerExistsError: A stream with this name is already open, and both have event names.
        TypeError: An event is neither a string nor a handle, or `capacity` is not an integer.
        ValueError: `capacity` is less than 1.
    """
    return Stream(names, capacity, name, default() if telemetry is None else telemetry)


def _log_first_overflow(name: str, event: str) -> None:
    global _has_logged_overflow  # noqa: PLW0603 - an application may open a stream per client
    if not _has_logged_overflow:
        _has_logged_overflow = True
        _loss_log.warning(
            "The stream %r of %s drops its oldest events, because %d are unread. Read it faster, "
            "or pass another capacity. Further overflows are not logged",
            name,
            event,
            _DEFAULT_CAPACITY,
        )


def _is_loop_running() -> bool:
    try:
        running()
    except RuntimeError:
        return False
    return True


def _close(buffer: _Buffer, detach: Callable[[], None]) -> None:
    detach()
    buffer.close()


def _copy(mapping: Mapping[str, Any]) -> dict[str, Any]:
    copied = dict(mapping)
    for key, value in copied.items():
        cls = type(value)
        if cls in _CONTAINERS:
            copied[key] = value.copy()
        elif cls not in _SCALARS and isinstance(value, (dict, list, set)):
            with suppress(Exception):  # an immutable subclass may reject being copied
                copied[key] = copy(value)  # unlike `list.copy`, this preserves a subclass
    return copied


def _close_inherited_streams() -> None:
    """Close the streams that a forked child has inherited, since only the parent reads them."""
    for stream in list(_streams):
        buffer = stream._buffer
        buffer.lock = RLock()  # another thread of the parent may have held this lock
        buffer.wake = None
        stream._reader = None
        buffer.end_overflow()  # leave unreported drops to the parent
        stream.close()


if hasattr(os, "register_at_fork"):  # pragma: no branch - absent on Windows only
    os.register_at_fork(after_in_child=_close_inherited_streams)
