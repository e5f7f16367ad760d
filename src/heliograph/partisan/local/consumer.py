# SPDX-License-Identifier: Apache-2.0
"""The tasks and threads that read inboxes, which a shutdown waits for."""

from __future__ import annotations

import threading
from dataclasses import dataclass
from typing import Self

import anyio


@dataclass(frozen=True, slots=True, eq=False)
class Consumer:
    """A task, identified by its coroutine, or a thread."""

    _owner: object

    @classmethod
    def current_task(cls) -> Self:
        """Return the running task as a consumer."""
        return cls(anyio.get_current_task().coro)

    @classmethod
    def current_thread(cls) -> Self:
        """Return the running thread as a consumer."""
        return cls(threading.current_thread())

    def can_continue(self, stopping_thread: threading.Thread | None) -> bool:
        """Return whether the consumer is alive, and isn't the one that runs the shutdown.

        Args:
            stopping_thread: The thread that waits for a blocking node's shutdown, if any.
        """
        owner = self._owner
        if isinstance(owner, threading.Thread):
            return owner.is_alive() and owner is not stopping_thread
        has_finished = getattr(owner, "cr_frame", None) is None
        return not has_finished and not getattr(owner, "cr_running", False)
