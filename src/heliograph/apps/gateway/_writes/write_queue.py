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

from heliograph.apps.gateway._exception_codes import WriteDroppedError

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


def find_staleness(origin: Origin, started_at: float, failed_at: float) -> str | None:
    """Return why a write is stale, or None if it isn't.

    Args:
        origin: The write's client and arrival.
        started_at: When the write got its turn.
        failed_at: When the device was last unavailable.
    """
    age_s = time.monotonic() - origin.received_at
    is_old = age_s > STALE_AFTER_S
    interrupted = failed_at > origin.received_at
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
        # Off is 0, but on may be any number, such as 100 or 255.
        return len(values) > 1 and any(isinstance(value, str) or value == 0 for value in values)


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

    def check(self, write: MqttWrite, started_at: float, failed_at: float) -> None:
        """Raise `WriteDroppedError` if a write must not be sent. See `find_staleness`."""
        is_successor = self._successors.get(write.mapping) is write
        if self._is_exempt(write, failed_at):
            return
        for action in self._find_dependent_actions(write):
            staleness = find_staleness(action.origin, started_at, failed_at)
            if staleness is None or self._is_exempt(action, failed_at):
                return  # the action may still be sent
        if reason := find_staleness(write.origin, started_at, failed_at):
            error = WriteDroppedError("stale", reason)
        elif not (write.is_action or is_successor):
            error = WriteDroppedError("superseded", "dropped, because a newer value has arrived")
        else:
            return
        if is_successor or write.mapping not in self._successors:
            self._successors[write.mapping] = self._newest[write.mapping]
        raise error

    def _is_exempt(self, write: MqttWrite, failed_at: float) -> bool:
        """Return whether a write is sent even if it is stale."""
        if write.newer is None or write.newer.done.is_set():
            return True
        interrupted = failed_at > write.origin.received_at
        return self._successors.get(write.mapping) is write and not interrupted

    def _find_dependent_actions(self, write: MqttWrite) -> list[MqttWrite]:
        """Return the actions that may rely on a value, as in "set the amount, then dose"."""
        if write.is_command:
            return []
        later = islice(self._pending, self._pending.index(write) + 1, None)
        between = takewhile(lambda queued: queued is not write.newer, later)
        if write.is_action:  # otherwise, two switches would keep each other's stale steps alive
            return [queued for queued in between if queued.is_command]
        return [queued for queued in between if queued.is_action]
