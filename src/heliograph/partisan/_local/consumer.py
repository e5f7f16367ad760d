# SPDX-License-Identifier: Apache-2.0
"""The tasks and threads that read inboxes, which a shutdown waits for."""

from __future__ import annotations

import asyncio
import threading
import weakref
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Self

import anyio


def current_coroutine() -> object:
    """Return the running task's coroutine. This is a hot path, and AnyIO's lookup is slower."""
    try:
        task = asyncio.current_task()
    except RuntimeError:  # on Trio
        task = None
    return anyio.get_current_task().coro if task is None else task.get_coro()


@dataclass(frozen=True, slots=True, eq=False)
class Consumer:
    """A task, identified by its coroutine, or a thread."""

    _owner: object

    @classmethod
    def current_task(cls) -> Self:
        """Return the running task as a consumer."""
        return cls(current_coroutine())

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


class Receivers:
    """The coroutines and threads that have called an inbox's `receive`, and may call it again.

    References are weak, because each call may come from a new task. Unlike a `WeakSet`, this can
    be iterated while another thread adds to it.
    """

    __slots__ = ("references",)

    def __init__(self) -> None:
        self.references: set[weakref.ref[object]] = set()

    def __iter__(self) -> Iterator[Consumer]:
        return (Consumer(reference()) for reference in self.references.copy())

    def add(self, owner: object) -> None:
        """Record a caller."""
        try:
            self.references.add(weakref.ref(owner, self.references.discard))
        except TypeError:  # a task that runs `anext(generator)` has no real coroutine
            return

    def discard(self, owner: object) -> None:
        """Forget a caller that has reached the end of the inbox."""
        with suppress(TypeError):  # see `add`
            self.references.discard(weakref.ref(owner))

    def clear(self) -> None:
        """Forget all callers."""
        self.references.clear()
