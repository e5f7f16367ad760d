# SPDX-License-Identifier: Apache-2.0
"""A node's tasks, delayed callbacks and waits, all of which end when the node stops."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Coroutine
from typing import Any

import anyio
from anyio.abc import TaskGroup

from heliograph.partisan._transport.loops import Loop
from heliograph.partisan.errors import NodeClosedError

type _TaskFunction = Callable[..., Coroutine[Any, Any, None]]


class Scheduler:
    """Runs a node's background work, and wakes the tasks that wait for its state to change.

    Attributes:
        now: Returns the monotonic time in nanoseconds.
        stopping: Whether the shutdown has begun.
        stopped: Whether the shutdown has closed all connections.
    """

    def __init__(self, name: str, loop: Loop, tasks: TaskGroup) -> None:
        self.loop: Loop = loop
        self.now: Callable[[], int] = loop.now
        self.stopping: bool = False
        self.stopped: bool = False
        self._name = name
        self._thread_id = threading.get_ident()
        self._tasks = tasks
        self._queued_tasks: deque[tuple[_TaskFunction, tuple[object, ...]]] = deque()
        self._task_queued = anyio.Event()
        # Shared by all waiting tasks, so this can't be the loop's cheaper single-waiter event.
        self._progress: anyio.Event | None = None

    def start(self) -> None:
        """Start the task that starts all others."""
        self._tasks.start_soon(self._start_queued_tasks, name=f"partisan {self._name}")

    def mark_stopping(self) -> None:
        """Record that the shutdown has begun, and wake the waiting tasks."""
        self.stopping = True
        self.notify_progress()

    def mark_stopped(self) -> None:
        """Record that the shutdown is complete, and wake the waiting tasks."""
        self.stopped = True
        self.notify_progress()

    def spawn(self, function: _TaskFunction, *arguments: object) -> None:
        """Start a task, even from a plain callback, in which anyio can't detect the event loop."""
        self._queued_tasks.append((function, arguments))
        self._task_queued.set()

    async def _start_queued_tasks(self) -> None:
        while True:
            while self._queued_tasks:
                function, arguments = self._queued_tasks.popleft()
                self._tasks.start_soon(function, *arguments)
            self._task_queued = anyio.Event()
            await self._task_queued.wait()

    def call_later(self, nanoseconds: int, call: Callable[[], object]) -> None:
        """Schedule a callback, unless the node is shutting down."""
        if not self.stopping:
            self.loop.call_at(self.now() + nanoseconds, call)

    def check_thread(self) -> None:
        """Reject waiting in another thread, whose event loop would never be woken.

        Raises:
            RuntimeError: The node runs in another thread.
        """
        if threading.get_ident() != self._thread_id:
            raise RuntimeError(
                f"{self._name} runs in another thread's event loop: call it through"
                " asyncio.run_coroutine_threadsafe or trio.from_thread.run"
            )

    async def wait_for_progress(self) -> None:
        """Wait for the next protocol notification, finished dial or acknowledgment.

        Raises:
            NodeClosedError: The node has stopped, so no further progress is possible.
        """
        self.check_thread()
        if self.stopped:
            raise NodeClosedError(f"{self._name} has stopped: create a new Node")
        if self._progress is None:
            self._progress = anyio.Event()
        await self._progress.wait()

    def notify_progress(self) -> None:
        """Wake the tasks that wait for progress."""
        if self._progress is not None:
            self._progress.set()
            self._progress = None
