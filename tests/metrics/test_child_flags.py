# SPDX-License-Identifier: Apache-2.0
"""The flags by which a process learns that a descendant has recorded values."""

from mmap import mmap

from heliograph.metrics._child_processes import ChildProcesses


def test_spawned_child_notifies_its_parent_through_their_flag():
    parent = ChildProcesses()
    child = ChildProcesses()
    flag = mmap(-1, 1)
    parent.watch(flag)
    child.report_to(flag)
    assert not parent.have_recorded

    child.notify_ancestors()

    assert parent.have_recorded
    assert not child.have_recorded
