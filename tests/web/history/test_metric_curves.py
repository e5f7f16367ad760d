# SPDX-License-Identifier: Apache-2.0
"""Metric snapshots, and the chart points that are derived from them."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from heliograph import Telemetry, metrics
from heliograph.web._history import History, Series
from heliograph.web._history.metric_sampler import MetricSampler
from tests.support.history_samples import build_worker

EVENT = "shop.order"


@pytest.fixture
def order(monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[..., None]]:
    telemetry = Telemetry()
    definitions = [
        metrics.counter("shop.orders", event=EVENT, tags=["country"]),
        metrics.last_value("shop.load", event=EVENT, measurement="m"),
        metrics.histogram("shop.time", event=EVENT, measurement="m", unit="s", buckets=[1, 2, 5]),
        metrics.histogram("shop.size", event=EVENT, measurement="m", buckets="exponential"),
    ]
    with metrics.Aggregate(definitions, telemetry=telemetry) as aggregate:
        monkeypatch.setattr("heliograph.web._history.metric_sampler.attached", lambda: [aggregate])
        yield lambda m, **tags: telemetry.execute(EVENT, {"m": m}, tags)


def snapshot(sampler: MetricSampler) -> dict[str, Series]:
    return {
        name: series
        for series in sampler.snapshot()
        if (name := series.data["name"]).startswith("shop.")
    }


def test_chart_points_cover_the_interval_since_the_last_snapshot(
    order: Callable[..., None],
) -> None:
    sampler = MetricSampler()
    order(0.5, country="no")
    first = snapshot(sampler)
    assert (first["shop.orders"].data["value"], first["shop.orders"].value) == (1, None)
    assert first["shop.load"].value == 0.5
    assert first["shop.size"].data["p50"] == pytest.approx(0.5, rel=0.1)

    for _ in range(9):
        order(4.0, country="no")
    second = snapshot(sampler)
    assert second["shop.orders"].data["value"] == 10
    rate = second["shop.orders"].value
    assert rate is not None
    assert rate > 0
    # All new values are in the bucket from 2 to 5.
    assert second["shop.time"].value == pytest.approx(2 + 0.95 * 3)
    assert second["shop.time"].data["count"] == 10

    assert snapshot(sampler)["shop.orders"].value == 0
    assert snapshot(sampler)["shop.time"].value is None


def test_similar_series_are_stored_separately(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """Two libraries may use the same name, and long attributes may share a prefix."""
    telemetry = Telemetry()
    counter = metrics.counter("shop.asked", event=EVENT, tags=["to"])
    first = replace(counter, scope=metrics.Scope("http", "1"))
    second = replace(counter, scope=metrics.Scope("http", "2"), tags=())
    with (
        metrics.Aggregate([first], telemetry=telemetry) as one,
        metrics.Aggregate([second], telemetry=telemetry) as two,
    ):
        monkeypatch.setattr("heliograph.web._history.metric_sampler.attached", lambda: [one, two])
        for end in ("a", "b"):
            telemetry.execute(EVENT, {}, {"to": "/" * 390 + end})
        snapshots = [
            series for series in MetricSampler().snapshot() if series.data["name"] == "shop.asked"
        ]

    history = History(tmp_path / "page.sqlite")
    history.write([], [], build_worker(), snapshots)
    stored = [(data["scope"], data["value"]) for _, data in history.metric("shop.asked")]
    assert sorted(stored) == [("http 1", 1), ("http 1", 1), ("http 2", 2)]


@pytest.mark.medium
def test_metric_is_returned_with_its_chart_points(tmp_path: Path) -> None:
    history = History(tmp_path / "page.sqlite")
    limits = {"traces": 1, "kept": 1, "logs": 1, "series": 10}
    for turn, value in enumerate([1.0, None, 3.0]):
        tags = {"host": "a", "token": "abc"}
        values = {"name": "shop.load", "from": "1", "attributes": tags, "value": turn}
        point = Series(values, value)
        history.write([], [], build_worker(), [point])

    ((key, data),) = history.metric("shop.load")
    assert (key, data["value"]) == ('1|shop.load|{"host":"a"}', 2)
    assert data["history"][-1] == 3.0
    assert history.metric("shop.other") == []

    update = history.latest(0, limits)
    assert [series["value"] for _, series in update["series"]] == [2]
    history.write([], [], build_worker(), [point])  # unchanged values are not an update
    assert history.latest(update["number"], limits)["series"] == []
