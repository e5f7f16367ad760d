# SPDX-License-Identifier: Apache-2.0
"""Sets up a copy of `examples/engines`, and checks what its job has exported."""

from __future__ import annotations

import shutil
from pathlib import Path

from heliograph.apps.collect import Metric
from tests.docs.page_runner import PageRunner
from tests.support.collectors import FakeCollector
from tests.support.processes import EXAMPLES

PARTITIONS = 20
ROWS_PER_PARTITION = 100
PRIVATE_VALUES = ("Ada Lovelace", "Grace Hopper", "ada@shop.example")
"""A span's sensitive field, a sensitive bound field, and the address that the scrubber hides."""


def write_files(directory: Path) -> None:
    """Copy the example and generate its typed module, without running a driver."""
    shutil.copytree(EXAMPLES / "engines", directory, dirs_exist_ok=True)
    with PageRunner(directory) as reader:
        reader.run_command("heliograph catalog python etl.yaml --output etl_events.py")


def assert_job_is_complete(collector: FakeCollector) -> None:
    """Assert that the job arrived as one trace, with exact totals and no private value."""
    job = collector.span("etl.job")
    partitions = [span for span in collector.spans if span.name == "etl.partition"]
    parents = [(span.trace_id, span.parent_id) for span in partitions]
    assert parents == [(job.trace_id, job.span_id)] * PARTITIONS, parents
    assert {span.attributes["etl.tenant"] for span in partitions} == {"acme"}
    workers = {span.source.resource["service.instance.id"] for span in partitions}
    assert job.source.resource["service.instance.id"] not in workers

    counts = [point.value for point in _latest_points(collector, "etl.partitions")]
    assert sum(counts) == PARTITIONS, counts
    rows = [point.sum for point in _latest_points(collector, "etl.rows")]
    assert sum(rows) == PARTITIONS * ROWS_PER_PARTITION, rows

    messages = [log.body for log in collector.logs if log.source.scope.name == "etl"]
    assert messages == ["No consent from ***"], messages
    assert_nothing_private(collector)


def assert_nothing_private(collector: FakeCollector) -> None:
    """Assert that no part of any request contains one of the example's private values."""
    received = repr(collector.batches)
    assert "acme" in received  # shows that attributes are searched
    leaked = [value for value in PRIVATE_VALUES if value in received]
    assert not leaked, leaked


def _latest_points(collector: FakeCollector, name: str) -> list:
    """Return the points of each process's last export of a cumulative metric."""
    by_process: dict[object, Metric] = {
        metric.source.resource["service.instance.id"]: metric
        for metric in collector.metrics
        if metric.name == name
    }
    return [point for metric in by_process.values() for point in metric.points]
