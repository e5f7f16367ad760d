# SPDX-License-Identifier: Apache-2.0
"""Tells an aggregate that a child process has recorded values that its own totals lack."""

from __future__ import annotations

from mmap import mmap
from typing import Final

FLAG_SIZE: Final = 2
"""The first byte is for the application's metrics, and the last for those of instrumentations."""


class ChildProcesses:
    """Flags in shared memory that a process's descendants set."""

    def __init__(self, *continued: ChildProcesses) -> None:
        """Share the flags of the aggregates whose totals are continued, or create one."""
        flags = {flag for old in continued for flag in old._flags}
        self._flags: set[mmap] = flags or {mmap(-1, FLAG_SIZE)}
        self._ancestor_flags: set[mmap] = {
            flag for old in continued for flag in old._ancestor_flags
        }

    @property
    def have_recorded(self) -> bool:
        """Whether any descendant has called `notify_ancestors`."""
        return any(flag[0] for flag in self._flags.copy())

    @property
    def have_instrumented(self) -> bool:
        """Whether any descendant has called `notify_of_instrumentation`."""
        return any(flag[-1] for flag in self._flags.copy())

    def notify_of_instrumentation(self) -> None:
        """Report that an instrumentation has recorded a value in this process's own memory."""
        for flag in self._ancestor_flags:
            flag[-1] = 1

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
        self._flags = {mmap(-1, FLAG_SIZE)}
