# SPDX-License-Identifier: Apache-2.0
"""Shared last values: which worker's value is reported, and how series are removed."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from heliograph import metrics
from heliograph._core import spans
from tests.metrics.support import ORDER_EVENT, FakeWorker

LOAD = metrics.last_value(
    "load", event=ORDER_EVENT, measurement="m", tags=["shop", "till"], ended_by="shop.closed"
)


def test_value_written_during_a_collection_beats_an_older_one(tmp_path: Path) -> None:
    idle = FakeWorker(tmp_path, LOAD)
    busy = FakeWorker(tmp_path, LOAD)
    idle.emit(1)
    collection_start = spans.wall_clock()
    busy.emit(2)

    (metric,) = idle.aggregate.collect(now=collection_start)
    assert [point.value for point in metric.points] == [2]


@pytest.mark.parametrize("tags", [{"shop": "x", "till": 1}, {"shop": "x"}])
def test_ended_by_removes_the_series_of_all_workers(tags: Any, tmp_path: Path) -> None:
    first = FakeWorker(tmp_path, LOAD)
    second = FakeWorker(tmp_path, LOAD)
    first.emit(3, shop="x", till=1)
    first.emit(4, shop="y", till=1)

    second.telemetry.execute("shop.closed", {}, tags)
    assert first.read() == second.read() == {("load", "y", 1): 4}

    first.emit(5, shop="x", till=1)
    assert second.read() == {("load", "x", 1): 5, ("load", "y", 1): 4}


def test_ended_by_removes_a_series_from_before_a_restart(tmp_path: Path) -> None:
    worker = FakeWorker(tmp_path, LOAD)
    worker.emit(3, shop="x")
    worker.kill()
    worker = FakeWorker(tmp_path, LOAD)

    worker.telemetry.execute("shop.closed", {}, {"shop": "x"})
    assert worker.read() == {}


def test_ended_by_does_not_create_a_missing_directory(tmp_path: Path) -> None:
    worker = FakeWorker(tmp_path / "metrics", LOAD)
    worker.telemetry.execute("shop.closed", {}, {"shop": "x"})
    assert not (tmp_path / "metrics").exists()


def test_ended_by_removes_only_its_workers_part_of_a_sum(tmp_path: Path) -> None:
    first = FakeWorker(tmp_path, replace(LOAD, workers="sum"))
    second = FakeWorker(tmp_path, replace(LOAD, workers="sum"))
    first.emit(3, shop="x")
    second.emit(4, shop="x")

    second.telemetry.execute("shop.closed", {}, {"shop": "x"})
    assert first.read() == {("load", "x"): 3}


@pytest.mark.parametrize("workers", ["live_last", "sum", "each"])
def test_value_of_an_exited_release_is_not_reported_as_live(workers: Any, tmp_path: Path) -> None:
    """Version 0.2.0 stored prometheus_client's `livemostrecent` gauges as `last`."""
    old = FakeWorker(tmp_path, LOAD)
    old.emit(3, shop="x")
    old.kill()
    new = FakeWorker(tmp_path, replace(LOAD, workers=workers))
    new.emit(4, shop="y")

    assert list(new.read().values()) == [4]


def test_latest_value_wins_during_a_rolling_upgrade(tmp_path: Path) -> None:
    old = FakeWorker(tmp_path, LOAD)
    new = FakeWorker(tmp_path, replace(LOAD, workers="live_last"))
    old.emit(1)
    new.emit(2)
    old.emit(3)
    assert new.read() == {("load",): 3}

    old.kill()
    assert new.read() == {("load",): 2}


def test_value_of_an_earlier_release_keeps_its_measurement_unit(tmp_path: Path) -> None:
    old, new = (
        FakeWorker(
            tmp_path,
            metrics.last_value(
                "age", event=ORDER_EVENT, measurement="m", unit="s", measurement_unit=unit
            ),
        )
        for unit in ("ms", "min")
    )
    old.emit(1)
    new.emit(1)
    old.emit(1500)

    assert new.read() == {("age",): 1.5}
