# SPDX-License-Identifier: Apache-2.0
"""Tells an aggregate that a forked child has recorded values that its own totals lack."""

from __future__ import annotations

from mmap import mmap


class ForkedChildren:
    """One byte of shared memory for this process, and one for each of its ancestors."""

    def __init__(self) -> None:
        self._flag = mmap(-1, 1)
        self._ancestor_flags: list[mmap] = []

    @property
    def have_recorded(self) -> bool:
        """Whether any descendant has called `notify_ancestors`."""
        return bool(self._flag[0])

    def notify_ancestors(self) -> None:
        """Report that this process has recorded a value in its own memory."""
        for flag in self._ancestor_flags:
            flag[0] = 1

    def restart(self) -> None:
        """Become a descendant, in the child of a fork."""
        self._ancestor_flags.append(self._flag)
        self._flag = mmap(-1, 1)
