# SPDX-License-Identifier: Apache-2.0
"""The flags by which a process learns that a descendant has recorded values."""

from mmap import mmap

import pytest

from heliograph.metrics import Aggregate, Definition, Scope
from heliograph.metrics._child_processes import FLAG_SIZE, ChildProcesses
from heliograph.metrics._series.values_without_events import VALUE, scalars


def test_spawned_child_notifies_its_parent_through_their_flag():
    parent = ChildProcesses()
    child = ChildProcesses()
    flag = mmap(-1, FLAG_SIZE)
    parent.watch(flag)
    child.report_to(flag)
    assert not parent.have_recorded

    child.notify_ancestors()

    assert parent.have_recorded
    assert not child.have_recorded


@pytest.mark.parametrize(
    ("scope", "is_instrumentation"),
    [("opentelemetry.instrumentation.httpx", True), ("shop", False)],
)
def test_instrumentations_have_a_separate_flag_that_survives_a_replacement(
    scope, is_instrumentation
):
    parent = Aggregate([])
    child = Aggregate([])
    flag = mmap(-1, FLAG_SIZE)
    parent.children.watch(flag)
    child.children.report_to(flag)
    calls = Definition("calls", "sum", (), VALUE, tagging=scalars, scope=Scope(scope, None, None))

    Aggregate([], continues=[child]).recorder(calls)(1)

    children = Aggregate([], continues=[parent]).children
    assert children.have_instrumented is is_instrumentation
    assert children.have_recorded is not is_instrumentation
