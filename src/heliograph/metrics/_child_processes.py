# SPDX-License-Identifier: Apache-2.0
"""Tells an aggregate that a child process has recorded values that its own totals lack."""

from __future__ import annotations

from mmap import mmap


class ChildProcesses:
    """Flags in shared memory, one byte each, that a process's descendants set."""

    def __init__(self) -> None:
        self._flags = {mmap(-1, 1)}
        self._ancestor_flags: set[mmap] = set()

    @property
    def have_recorded(self) -> bool:
        """Whether any descendant has called `notify_ancestors`."""
        return any(flag[0] for flag in self._flags.copy())

    def notify_ancestors(self) -> None:
        """Report that this process has recorded a value in its own memory."""
        for flag in self._ancestor_flags:
            flag[0] = 1

    def watch(self, flag: mmap) -> None:
        """Add a flag that is passed to spawned children, which don't inherit memory."""
        self._flags.add(flag)

    def report_to(self, flag: mmap) -> None:
        """Add the flag that this process has received from the one that spawned it."""
        self._ancestor_flags = self._ancestor_flags | {flag}

    def restart(self) -> None:
        """Become a descendant, in the child of a fork."""
        self._ancestor_flags |= self._flags
        self._flags = {mmap(-1, 1)}
