# SPDX-License-Identifier: Apache-2.0
"""Fault injection on real sockets: a transport wrapper that applies a `Faults` script."""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterable
from functools import partial
from itertools import count
from struct import Struct
from typing import Any, Final, NamedTuple
lazy import asyncio

from heliograph.partisan._local.event_reporter import frame_tag
from heliograph.partisan._protocol.base_core import NAMES
from heliograph.partisan._protocol.failure_detection import DETECTOR
from heliograph.partisan._transport.framing import payload_start
from heliograph.partisan.wire import encode
from heliograph.partisan.wire._messages import Forward
lazy from heliograph.partisan._transport.link import Link
lazy from heliograph.partisan._transport.loops import Timer
lazy from heliograph.partisan.faults import Faults

_length: Final = Struct(">I").unpack_from
_MAX_HELD_FRAMES: Final = 65_536
"""The connection is aborted if it has to hold back more frames than this."""
_RECHECK_INTERVAL_NS: Final = 1_000_000
"""Minimum time between checks whether held frames can be released."""
_LOSS_RECHECK_INTERVAL_NS: Final = 10_000_000
"""Time between checks whether a partition still hides the loss of a connection."""
_PROTOCOL_PREFIXES: Final = tuple(
    encode(Forward(name, []).term())[:-1]  # the last byte is the empty list
    for name in (NAMES, DETECTOR)
)
"""Read receipts, refusals and probes are framed like application messages to these names."""


class _HeldFrame(NamedTuple):
    """A heap entry. `order` keeps frames that are due at the same time in sequence."""

    due_at: int
    order: int
    frame: bytes


class FaultyTransport:
    """Wraps a link's transport to drop, duplicate, delay or reorder its outgoing frames."""

    def __init__(
        self,
        transport: asyncio.Transport,
        link: Link,
        node: str,
        faults: Faults,
        now: Callable[[], int],
        call_at: Callable[[int, Callable[[], object]], Timer],
    ) -> None:
        self._transport = transport
        self._link = link
        self._node = node
        self._faults = faults
        self._now = now
        self._call_at = call_at
        self._buffer = bytearray()
        self._delayed_frames: list[_HeldFrame] = []
        self._order = count()
        self._last_ordered_at = 0
        self._timer: Timer | None = None
        self._on_drained: Callable[[], object] | None = None
        link.defer_loss = self._defer_loss

    def _is_partitioned(self, now: int) -> bool:
        # Until an incoming peer has sent its name, its own side enforces the partition.
        peer = self._link.peer
        return peer is not None and self._faults.apart(self._node, peer, now)

    # -- Writing ----------------------------------------------------------------------------------

    def write(self, data: bytes | bytearray | memoryview) -> None:
        buffer = self._buffer
        buffer += data
        start = 0
        while len(buffer) - start >= 4:
            end = start + 4 + _length(buffer, start)[0]
            if end > len(buffer):
                break
            self._schedule_frame(bytes(buffer[start:end]))
            start = end
        del buffer[:start]
        self._release()

    def writelines(self, list_of_data: Iterable[Any]) -> None:
        self.write(b"".join(list_of_data))

    def _schedule_frame(self, frame: bytes) -> None:
        now = self._now()
        payload = payload_start(frame)
        is_forwarded = frame_tag(payload, 0) == "forward_message"
        is_message = is_forwarded and not payload.startswith(_PROTOCOL_PREFIXES)
        delivery = self._faults.way(self._node, self._link.peer or "", now, message=is_message)
        for delay in delivery.delays:
            due_at = now + delay
            if not delivery.overtaken:
                due_at = max(due_at, self._last_ordered_at)
                self._last_ordered_at = due_at
            heapq.heappush(self._delayed_frames, _HeldFrame(due_at, next(self._order), frame))
        if len(self._delayed_frames) > _MAX_HELD_FRAMES:
            self._transport.abort()

    def _release(self) -> None:
        """Write the frames that are due, and schedule the next check."""
        now = self._now()
        held = self._delayed_frames
        if self._transport.is_closing():
            held.clear()  # frames in flight are lost with the connection
            self._on_drained = None
        partitioned = self._is_partitioned(now)
        while held and held[0].due_at <= now and not partitioned:
            self._transport.write(heapq.heappop(held).frame)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if held:
            next_check = max(held[0].due_at, now + _RECHECK_INTERVAL_NS)
            self._timer = self._call_at(next_check, self._release)
        elif self._on_drained is not None:
            callback = self._on_drained
            self._on_drained = None
            callback()

    # -- Closing ----------------------------------------------------------------------------------

    def _defer_loss(self, failure: BaseException | None) -> bool:
        """Hide the peer's close until the partition heals or this side closes the link too."""
        now = self._now()
        if self._link.close_reason is not None or not self._is_partitioned(now):
            return False
        self._call_at(now + _LOSS_RECHECK_INTERVAL_NS, partial(self._link.connection_lost, failure))
        return True

    def _after_draining(self, callback: Callable[[], object]) -> None:
        self._on_drained = callback
        self._release()

    def close(self) -> None:
        self._after_draining(self._transport.close)

    def write_eof(self) -> None:
        self._after_draining(self._write_eof)

    def _write_eof(self) -> None:
        try:
            self._transport.write_eof()
        except OSError:  # the peer has reset the connection
            self._transport.abort()

    def abort(self) -> None:
        self._delayed_frames.clear()
        self._on_drained = None
        self._transport.abort()

    def __getattr__(self, name: str) -> Any:
        """Delegate all other attributes to the wrapped transport."""
        return getattr(self._transport, name)
