# SPDX-License-Identifier: Apache-2.0
"""Membership change notifications: callbacks, streams and node monitors."""

from __future__ import annotations

import logging
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from inspect import iscoroutinefunction
from typing import Final, Literal, NamedTuple, Self, TypeAlias, cast

import anyio

from heliograph._util.public_classes import set_module
from heliograph.partisan.errors import ChangesDroppedError

ChangeKind: TypeAlias = Literal[
    "join",
    "leave",
    "up",
    "down",
    "channel_up",
    "channel_down",
    "neighbor_up",
    "neighbor_down",
]
"""The kind of a `Change`."""

NodeDownReason: TypeAlias = Literal[
    "leave",
    "evicted",
    "closed",
    "failure",
    "timeout",
    "shutdown",
    "noconnection",
    "demonitored",
]
"""The reason why a monitored node is considered down.

*   `"leave"`: the node left the cluster or was removed.
*   `"evicted"`: it was evicted from a full partial view.
*   `"closed"`: it closed the connection.
*   `"failure"`: a connection failed.
*   `"timeout"`: it stopped responding to heartbeats.
*   `"shutdown"`: the local node stopped.
*   `"noconnection"`: it was not connected when the monitor was created.
*   `"demonitored"`: the monitor was closed before it fired.
"""

_DOWN_KINDS: Final = frozenset({"down", "leave", "neighbor_down"})
"""The changes that fire a monitor. The first one to occur determines its reason."""
_log: Final = logging.getLogger("heliograph.partisan")


@set_module("heliograph.partisan")
@dataclass(frozen=True, slots=True)
class Change:
    """A change in a peer's membership or connectivity.

    Attributes:
        kind: `"join"` and `"leave"` are membership changes. `"up"` means that all connections to
            the peer are established, and `"down"` that the last one has closed. `"channel_up"` and
            `"channel_down"` mean the same for one channel. `"neighbor_up"` and `"neighbor_down"`
            are changes to this node's partial view, if it has one.
        node: The peer's name.
        channel: The channel name, for channel changes.
        reason: Why the peer is down: `"leave"`, `"evicted"`, `"closed"`, `"failure"`, `"timeout"`
            or `"shutdown"`. None for other kinds of change.
    """

    kind: ChangeKind
    node: str
    channel: str | None = None
    reason: str | None = None


@set_module("heliograph.partisan")
class Subscription:
    """A handle that unregisters a callback of `Node.on_up`, `Node.on_down` or `Node.serve`."""

    __slots__ = ("_unregister",)

    def __init__(self, end: Callable[[], None]) -> None:
        self._unregister: Callable[[], None] | None = end

    def close(self) -> None:
        """Unregister the callback. This method is idempotent."""
        unregister = self._unregister
        self._unregister = None
        if unregister is not None:
            unregister()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        self.close()


@set_module("heliograph.partisan")
class Changes:
    """An asynchronous iterator of membership changes, returned by `Node.changes`.

        with node.changes() as changes:
            async for change in changes:
                ...

    Iteration stops when the stream is closed or the node shuts down.

    If more than `Limits.events` changes are unread, the next read raises `ChangesDroppedError`
    once, and discards all of them. `Node.members` then has the current state, and the stream
    continues with the changes after it.

    Attributes:
        dropped: Number of changes dropped because the consumer was too slow.
    """

    __slots__ = (
        "_capacity",
        "_closed",
        "_has_overflowed",
        "_items",
        "_on_close",
        "_waiter",
        "dropped",
    )

    def __init__(self, capacity: int, on_close: Callable[[Changes], None]) -> None:
        self.dropped: int = 0
        self._items: deque[Change] = deque()
        self._capacity = capacity
        self._closed = False
        self._has_overflowed = False
        self._waiter: anyio.Event | None = None
        self._on_close = on_close

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Change:
        while not self._items:
            if self._closed:
                raise StopAsyncIteration
            self._waiter = self._waiter or anyio.Event()  # shared by all waiting readers
            await self._waiter.wait()
        if self._has_overflowed:
            # The buffered changes are older than the state from which the reader resynchronizes.
            self._has_overflowed = False
            self.dropped += len(self._items)
            self._items.clear()
            raise ChangesDroppedError(
                f"dropped membership changes, because more than {self._capacity} were unread"
                " (Limits.events): get the current state from members(), then continue reading"
            )
        return self._items.popleft()

    def close(self) -> None:
        """Close the stream. Buffered changes can still be read."""
        if not self._closed:
            self._closed = True
            self._on_close(self)
            self._wake()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        self.close()

    def _put(self, change: Change) -> None:
        if len(self._items) >= self._capacity:
            self._items.popleft()
            self.dropped += 1
            self._has_overflowed = True
        self._items.append(change)
        self._wake()

    def _wake(self) -> None:
        if self._waiter is not None:
            self._waiter.set()
            self._waiter = None


@set_module("heliograph.partisan")
@dataclass(frozen=True, slots=True)
class NodeDown:
    """Why and when a monitored node went down.

    Attributes:
        node: The node's name.
        reason: Why it is considered down.
        at: When this node noticed, as a Unix timestamp in seconds.
    """

    node: str
    reason: NodeDownReason
    at: float


@set_module("heliograph.partisan")
class NodeMonitor:
    """A one-shot monitor that reports when a node goes down, returned by `Node.monitor_node`.

        with node.monitor_node("n1@127.0.0.1") as monitor:
            down = await monitor.down()

    This corresponds to Erlang's `partisan:monitor_node/2`, but also reports the reason.

    Attributes:
        node: The node's name.
    """

    __slots__ = ("_down", "_fired", "_unregister", "node")
    _down: NodeDown

    def __init__(self, node: str, end: Callable[[NodeMonitor], None]) -> None:
        self.node: str = node
        self._unregister = end
        self._fired = anyio.Event()

    @property
    def ended(self) -> bool:
        """Whether the monitor has fired or was closed."""
        return self._fired.is_set()

    async def down(self) -> NodeDown:
        """Wait until the node is down. Return immediately if the monitor has already fired."""
        await self._fired.wait()
        return self._down

    def close(self) -> None:
        """Cancel the monitor. This method is idempotent."""
        self._fire("demonitored")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        self.close()

    def _fire(self, reason: NodeDownReason) -> None:
        if not self.ended:
            self._down = NodeDown(self.node, reason, time.time())
            self._unregister(self)
            self._fired.set()


def check_callback(callback: Callable[[Change], object]) -> None:
    """Raise `TypeError` for a coroutine function."""
    if iscoroutinefunction(callback):
        raise TypeError(
            f"{callback!r} is a coroutine function, but callbacks are not awaited; "
            "iterate over changes() instead"
        )


class _Callback(NamedTuple):
    """An application's callback, with the predicate that selects its changes."""

    matches: Callable[[Change], bool]
    function: Callable[[Change], object]


class Watchers:
    """Dispatches membership changes to callbacks, streams and monitors."""

    def __init__(self) -> None:
        self._monitors: dict[str, dict[NodeMonitor, None]] = {}
        self._callbacks: dict[object, _Callback] = {}
        self._streams: list[Changes] = []
        self._closed = False

    def call(
        self, matches: Callable[[Change], bool], callback: Callable[[Change], object]
    ) -> Subscription:
        """Register a callback for the changes that match a predicate."""
        key = object()
        self._callbacks[key] = _Callback(matches, callback)

        def unregister() -> None:
            self._callbacks.pop(key, None)

        return Subscription(unregister)

    def on(
        self,
        kind: ChangeKind,
        node: str | None,
        channel: str | None,
        callback: Callable[[Change], object],
    ) -> Subscription:
        """Register a callback for one kind of change; see `Node.on_up`."""
        check_callback(callback)
        return self.call(
            lambda change: (
                change.kind == kind and node in {None, change.node} and change.channel == channel
            ),
            callback,
        )

    def stream(self, capacity: int) -> Changes:
        """Create a stream of all changes."""
        changes = Changes(capacity, self._streams.remove)
        self._streams.append(changes)
        if self._closed:
            changes.close()
        return changes

    def monitor(self, node: str, *, connected: bool) -> NodeMonitor:
        """Create a node monitor, which fires immediately if the node is not connected."""
        monitor = NodeMonitor(node, self._demonitor)
        self._monitors.setdefault(node, {})[monitor] = None
        if not connected:
            monitor._fire("noconnection")
        return monitor

    @property
    def monitor_count(self) -> int:
        """The number of node monitors that have neither fired nor been closed."""
        return sum(map(len, self._monitors.values()))

    def _demonitor(self, monitor: NodeMonitor) -> None:
        monitors = self._monitors[monitor.node]
        del monitors[monitor]
        if not monitors:
            del self._monitors[monitor.node]

    def _fire_monitors(self, node: str, reason: NodeDownReason) -> None:
        for monitor in list(self._monitors.get(node, ())):
            monitor._fire(reason)

    def publish(self, change: Change) -> None:
        """Dispatch a change. If a callback raises, the error is logged and it stays registered."""
        if change.kind in _DOWN_KINDS and self._monitors:
            self._fire_monitors(change.node, cast("NodeDownReason", change.reason or "leave"))
        for stream in self._streams:
            stream._put(change)
        for key, (matches, callback) in list(self._callbacks.items()):
            # An earlier callback may have closed this one's subscription.
            if key in self._callbacks and matches(change):
                try:
                    callback(change)
                except Exception:  # noqa: BLE001 - application errors must not stop the node
                    _log.exception("a callback failed on %r", change)

    def close(self) -> None:
        """Fire all monitors, close all streams and unregister all callbacks."""
        self._closed = True
        for node in list(self._monitors):
            self._fire_monitors(node, "shutdown")
        self._callbacks.clear()
        for stream in list(self._streams):
            stream.close()
