# SPDX-License-Identifier: Apache-2.0
"""A node's gauges end with its process, even if workers share their metrics."""

from __future__ import annotations

from dataclasses import replace

import pytest

from heliograph import metrics
from heliograph.catalog import load
from tests.metrics.support import FakeWorker

INBOX_GAUGES = {"partisan.inbox.depth", "partisan.inbox.idle_time"}


@pytest.fixture
def gauges():
    definitions = metrics.from_catalog(load("partisan"))
    return [definition for definition in definitions if definition.instrument == "last_value"]


def report_backlog(worker, node):
    metadata = {"node": node, "inbox": "jobs"}
    worker.telemetry.execute("partisan.inbox.depth", {"count": 3}, metadata)
    worker.telemetry.execute("partisan.inbox.idle", {"idle_time": 10**9}, metadata)


def test_no_gauge_keeps_the_value_of_an_exited_worker(gauges):
    assert {gauge.name for gauge in gauges} > INBOX_GAUGES
    assert [gauge.name for gauge in gauges if gauge.workers == "last"] == []


@pytest.mark.medium
@pytest.mark.parametrize("is_older_release", [False, True])
def test_backlog_of_a_killed_worker_ends(gauges, tmp_path, is_older_release):
    older_gauges = [replace(gauge, workers="last") for gauge in gauges]
    stuck = FakeWorker(tmp_path, *(older_gauges if is_older_release else gauges))
    report_backlog(stuck, "web-1")
    survivor = FakeWorker(tmp_path, *gauges)
    report_backlog(survivor, "web-2")
    of_stuck = {(name, "web-1", "jobs") for name in INBOX_GAUGES}
    of_survivor = {(name, "web-2", "jobs") for name in INBOX_GAUGES}
    assert survivor.read().keys() == of_stuck | of_survivor

    stuck.kill()
    replacement = FakeWorker(tmp_path, *gauges)

    assert survivor.read().keys() == replacement.read().keys() == of_survivor
