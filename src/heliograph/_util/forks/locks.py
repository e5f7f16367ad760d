# SPDX-License-Identifier: Apache-2.0
"""The locks that a fork waits for, in one order.

The child of a fork inherits each lock as it is. One that another thread holds would never be
released there, and what it guards would be half changed. So the thread that forks takes them first.

A thread that holds one of them may wait for another. `ORDER` is the order in which threads do so,
and a fork does the same: in another order, each could wait for the other for ever.
"""

from __future__ import annotations

import os
from _thread import RLock
from time import monotonic

TYPE_CHECKING = False  # what typing.TYPE_CHECKING is, without the import
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from typing import Any, Final, Literal, TypeAlias

    Place: TypeAlias = Literal[
        "setup", "imports", "instruments", "metrics", "folders", "bridges", "handlers"
    ]

ORDER: Final[tuple[Place, ...]] = (
    "setup",  # turning a bridge on needs all others
    "imports",  # a child would wait for ever for a module that another thread was importing
    "instruments",  # of OpenTelemetry's meters; reading them reads metrics
    "metrics",  # a new series may need the folder of the service's workers
    "folders",
    "bridges",
    "handlers",  # whatever has handlers attaches them while it holds its own lock
)
PATIENCE: Final = 3.0
"""Seconds that a fork waits for all of them. A lock that is not free by then, such as
that of a thread on a disk that hangs, is replaced in the child. A program must always get on."""

_locks: Final[dict[Place, Callable[[], Iterable[Any]]]] = {}
_restarts: Final[list[Callable[[], object]]] = []
# Held around each fork, so that the other lists are of one fork alone.
_forking: Final = RLock()
_taken: Final[list[Any]] = []
_missed: Final[list[Any]] = []


def hold(
    place: Place,
    locks: Callable[[], Iterable[Any]],
    restart: Callable[[], object] | None = None,
) -> None:
    """Let forks wait for re-entrant locks.

    Each lock is taken before the next one is asked for. `restart` is called in the child, before
    anything there gets one of the locks.
    """
    _locks[place] = locks
    if restart is not None:
        _restarts.append(restart)


def renew() -> None:
    """Free all locks in the child of a fork that Python has not noticed."""
    for place in ORDER:
        for lock in _locks[place]() if place in _locks else ():
            lock._at_fork_reinit()
    for restart in _restarts:
        restart()


def _before() -> None:
    _forking.acquire()
    until = monotonic() + PATIENCE
    for place in ORDER:
        for lock in _locks[place]() if place in _locks else ():
            free = lock.acquire(timeout=max(0.0, until - monotonic()))
            (_taken if free else _missed).append(lock)


def _after() -> None:
    while _taken:
        _taken.pop().release()
    _missed.clear()
    _forking.release()


def _after_in_child() -> None:  # pragma: no cover - a child reports no coverage
    for lock in _missed:
        lock._at_fork_reinit()
    try:
        for restart in _restarts:
            restart()
    finally:
        _after()


if hasattr(os, "register_at_fork"):  # pragma: no branch - absent on Windows only
    os.register_at_fork(before=_before, after_in_parent=_after, after_in_child=_after_in_child)
