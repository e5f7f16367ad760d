# SPDX-License-Identifier: Apache-2.0
"""A slot for state that a forked child must not inherit."""

from __future__ import annotations

import os


class PerProcess[T]:
    """Holds at most one value per process, so that a forked child starts out empty.

    There is no lock, because a child could inherit it in the locked state.
    """

    __slots__ = ("_by_pid",)

    def __init__(self) -> None:
        self._by_pid: dict[int, T] = {}

    def claim(self, value: T) -> bool:
        """Store a value atomically, or return False if the slot holds another one."""
        return self._by_pid.setdefault(os.getpid(), value) is value

    def get(self) -> T | None:
        return self._by_pid.get(os.getpid())

    def clear(self) -> None:
        self._by_pid.pop(os.getpid(), None)

    def release(self, value: T) -> None:
        """Clear the slot if it still holds `value`."""
        if self.get() is value:
            self.clear()
