# SPDX-License-Identifier: Apache-2.0
"""Hands writes from other threads to the node's thread, without waiting for it.

There is no lock, because a signal handler can interrupt a sender and then wait for the node's
thread. Instead, each drain replaces the batch, and both sides keep to an order:

*   A sender takes the current batch, checks that it may send, and then calls `put`.
*   Before the node closes a link or leaves, it makes that check fail, and then calls `drain`.

So a write is either part of that drain, or `put` finds its batch replaced and retracts it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field


@dataclass(slots=True, eq=False)
class Batch:
    """The writes that have been queued since the last drain, and their total size in bytes."""

    writes: deque[Callable[[], object]] = field(default_factory=deque)
    size: int = 0
    is_scheduled: bool = False


class Outbox:
    """The writes that are on their way to the node's thread.

    Attributes:
        batch: The batch that takes new writes.
        is_closed: Whether the node is about to close its connections for good.
    """

    def __init__(self) -> None:
        self.batch: Batch = Batch()
        self._draining = Batch()
        self.is_closed: bool = False

    def __len__(self) -> int:
        """Return the number of queued writes."""
        return len(self.batch.writes) + len(self._draining.writes)

    @property
    def size(self) -> int:
        """The size of the queued writes, which counts toward the send buffers."""
        return self.batch.size + self._draining.size

    def put(
        self,
        batch: Batch,
        write: Callable[[], object],
        size: int,
        call_soon_threadsafe: Callable[[Callable[[], None]], object],
    ) -> bool:
        """Queue a write, which then precedes the caller's later calls into the node's thread.

        Returns:
            False if the batch was drained before the write was added to it.
        """
        batch.size += size
        batch.writes.append(write)
        if batch is not self.batch:
            with suppress(ValueError):  # the drain has taken it
                batch.writes.remove(write)
                return False
        elif not batch.is_scheduled:
            with suppress(RuntimeError):  # the node has drained it and stopped since the check
                call_soon_threadsafe(self.drain)
            batch.is_scheduled = True  # last, so that Ctrl-C can't strand later writes
        return True

    def drain(self) -> None:
        """Perform the queued writes. Only the node's thread may call this."""
        batch = self._draining = self.batch
        self.batch = Batch()
        while True:
            try:
                write = batch.writes.popleft()
            except IndexError:
                break
            write()
        batch.size = 0

    def close(self) -> None:
        """Perform the queued writes, and make senders use the node's thread from now on."""
        self.is_closed = True
        self.drain()
