# SPDX-License-Identifier: Apache-2.0
"""The rules by which `SetPoints` drops a client's write that has not been sent yet, without I/O.

1.  A write is *stale* if two of these hold: it has waited for `STALE_AFTER_S`, the device has
    failed to respond since it arrived, and its client has disconnected. One isn't enough, because
    lines can be slow, a retry makes up for a lost response, and some clients don't wait for one.
    It is also stale if earlier requests have held it up for `MAX_BACKLOG_S`.
2.  A proxy write is dropped if it is stale. Proxy writes are never merged.
3.  An MQTT client can't retry, so its write is only dropped if a newer one for the same value has
    arrived. In addition, the write must be stale, or a set point that the newer one supersedes.

The rules are checked when a write gets its turn, before its state is stored, and before each
attempt to send it. The gateway's own writes (see `leases`) aren't subject to them.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import islice, takewhile
from typing import Any, Final, NamedTuple

from heliograph.apps.gateway.exception_codes import WriteDroppedError

STALE_AFTER_S: Final = 5.0
"""Chosen to allow one retry with the default timeout of 3 seconds."""
MAX_BACKLOG_S: Final = 30.0
"""This bounds the queue if clients write faster than the line allows. It only covers the wait for
a write's turn, because a deadline for sending would expire every write of such a queue halfway."""


class Origin(NamedTuple):
    """Who sent a request, and when, in seconds on the monotonic clock."""

    client: str
    received_at: float
    has_disconnected: Callable[[], bool] = lambda: False


def find_staleness(origin: Origin, started_at: float, *, interrupted: bool) -> str | None:
    """Return why a write is stale, or None if it isn't.

    Args:
        origin: The write's client and arrival.
        started_at: When the write got its turn.
        interrupted: Whether the device has been unavailable since the write arrived.
    """
    age_s = time.monotonic() - origin.received_at
    is_old = age_s > STALE_AFTER_S
    if origin.has_disconnected() and (is_old or interrupted):
        return f"dropped after {age_s:.0f} s, because its client has disconnected"
    if is_old and interrupted:
        return f"dropped after {age_s:.0f} s, because the device was unavailable"
    if started_at - origin.received_at > MAX_BACKLOG_S:
        return f"dropped after {age_s:.0f} s, because requests arrive faster than the line allows"
    return None


@dataclass(eq=False, slots=True)
class MqttWrite:
    """A valid value from a command topic.

    Attributes:
        is_command: Whether the register is write-only.
        newer: The next write to the same mapping, once there is one.
        done: Set when the write has succeeded, failed or been dropped.
    """

    origin: Origin
    mapping: str
    value: Any
    is_command: bool
    newer: MqttWrite | None = None
    done: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def is_action(self) -> bool:
        """Whether the write matters despite a newer one: a command, or a step of a switch."""
        if self.is_command:
            return True
        if self.newer is None:
            return isinstance(self.value, str) or self.value in (0, 1)
        values = {self.value, self.newer.value}
        has_state_name = any(isinstance(value, str) for value in values)
        return values == {0, 1} or (has_state_name and len(values) > 1)


class MqttQueue:
    """One device's pending MQTT writes, in order of arrival."""

    def __init__(self) -> None:
        self._pending: list[MqttWrite] = []
        self._newest: dict[str, MqttWrite] = {}
        self._successors: dict[str, MqttWrite] = {}
        """The write for which each mapping's older ones were dropped. Only an outage drops it,
        because a steady stream of values could otherwise keep all of them from being written."""

    @contextmanager
    def enqueue(self, write: MqttWrite) -> Iterator[MqttWrite | None]:
        """Keep a write pending during the block, and yield the previous one for its mapping."""
        previous = self._newest.get(write.mapping)
        if previous is not None:
            previous.newer = write
        self._newest[write.mapping] = write
        self._pending.append(write)
        try:
            yield previous
        finally:
            self._pending.remove(write)
            if self._successors.get(write.mapping) is write:
                del self._successors[write.mapping]
            write.done.set()

    def check(self, write: MqttWrite, started_at: float, *, interrupted: bool) -> None:
        """Raise `WriteDroppedError` if a write must not be sent. See `find_staleness`."""
        is_successor = self._successors.get(write.mapping) is write
        if write.newer is None or write.newer.done.is_set() or (is_successor and not interrupted):
            return
        # An action may depend on the set point before it, as in "set the amount, then dose".
        actions = [] if write.is_action else self._find_actions_before_newer(write)
        if any(action.newer is None for action in actions):  # that one won't be dropped
            return
        if reason := find_staleness(write.origin, started_at, interrupted=interrupted):
            error = WriteDroppedError("stale", reason)
        elif not (write.is_action or actions or is_successor):
            error = WriteDroppedError("superseded", "dropped, because a newer value has arrived")
        else:
            return
        if is_successor or write.mapping not in self._successors:
            self._successors[write.mapping] = self._newest[write.mapping]
        raise error

    def _find_actions_before_newer(self, write: MqttWrite) -> list[MqttWrite]:
        later = islice(self._pending, self._pending.index(write) + 1, None)
        between = takewhile(lambda queued: queued is not write.newer, later)
        return [queued for queued in between if queued.is_action]
