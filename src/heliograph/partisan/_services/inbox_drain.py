# SPDX-License-Identifier: Apache-2.0
"""Waiting for the application to work off what its inboxes have accepted."""

from __future__ import annotations

from typing import Final

import anyio

from heliograph.partisan._local.inbox import Inbox
from heliograph.partisan._services.messaging import Messaging

_POLL_INTERVAL_S: Final = 0.01
"""Inboxes are polled, because notifications would add a cost to every message."""
_UNKNOWN_CONSUMER_TIMEOUT_S: Final = 0.5
"""How long to wait for the next read if no task or thread is known to read an inbox."""


class InboxDrain:
    """The messages that inboxes hold when a shutdown begins, and the requests being handled."""

    def __init__(self, messaging: Messaging, inboxes: list[Inbox]) -> None:
        self._messaging = messaging
        self._backlogged = {inbox for inbox in inboxes if len(inbox)}
        self._last_positions = {
            inbox: inbox._arrival_count for inbox in inboxes if len(inbox) or self._is_busy(inbox)
        }

    async def wait(self, seconds: float) -> None:
        """Wait until the messages are processed and the requests answered, or nobody reads on."""
        read_count = 0
        progress_at = anyio.current_time()
        with anyio.move_on_after(seconds):
            await anyio.sleep(_POLL_INTERVAL_S / 10)  # saves a poll if idle consumers just return
            while True:
                unfinished = self._unfinished()
                previous_count = read_count
                read_count = sum(inbox._removed_count for inbox in unfinished)
                has_unanswered = self._messaging.cancellations.has_unanswered()
                if has_unanswered or any(map(self._is_busy, unfinished)):
                    progress_at = anyio.current_time()
                elif not unfinished:
                    return
                elif read_count != previous_count:
                    progress_at = anyio.current_time()
                elif anyio.current_time() - progress_at >= _UNKNOWN_CONSUMER_TIMEOUT_S:
                    return
                await anyio.sleep(_POLL_INTERVAL_S)

    def busy_names(self) -> list[str]:
        """Return the names of the inboxes that are known to have a message in processing."""
        busy = [inbox for inbox in self._unfinished() if inbox._consumers and self._is_busy(inbox)]
        return sorted({str(inbox.name) for inbox in busy})

    def _unfinished(self) -> list[Inbox]:
        """Return the inboxes whose last message is still unread, or is being processed."""
        return [
            inbox
            for inbox, position in self._last_positions.items()
            if inbox._removed_count < position
            or (inbox._removed_count == position and self._is_busy(inbox))
        ]

    def _is_busy(self, inbox: Inbox) -> bool:
        """Return whether one of an inbox's consumers is processing a message."""
        consumers = list(inbox._consumers)
        # Nothing shows whether a caller of `receive` will call it again, so it doesn't keep an
        # idle node from exiting.
        if not consumers and inbox in self._backlogged:
            consumers = list(inbox._receivers)
        stopping_thread = self._messaging.stopping_thread
        alive_count = sum(consumer.can_continue(stopping_thread) for consumer in consumers)
        return alive_count > len(inbox._waiters)
