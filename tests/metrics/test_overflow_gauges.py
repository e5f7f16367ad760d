# SPDX-License-Identifier: Apache-2.0
"""A gauge's overflow series ends with the series whose value it may have."""

from dataclasses import replace

import pytest

from heliograph import Telemetry, metrics
from heliograph.metrics._series.values_without_events import VALUE, scalars
from heliograph.metrics._shared.workers import Workers

LEVEL = metrics.gauge(
    "tank.level",
    event="tank.read",
    measurement="level",
    tags=["tank"],
    ended_by="tank.removed",
    cardinality_limit=1,
)


def read(telemetry, **levels):
    for tank, level in levels.items():
        telemetry.execute("tank.read", {"level": level}, {"tank": tank})


def values(aggregate):
    return sorted(point.value for metric in aggregate.collect() for point in metric.points)


def test_overflow_gauge_ends_and_returns_with_the_next_value(telemetry):
    with metrics.Aggregate([LEVEL], telemetry=telemetry) as aggregate:
        read(telemetry, north=1, south=2)
        telemetry.execute("tank.removed", {}, {"tank": "south"})
        assert values(aggregate) == [1]

        read(telemetry, west=3)
        assert values(aggregate) == [1, 3]


@pytest.mark.parametrize("is_same_worker", [True, False])
def test_shared_overflow_gauge_ends_in_any_worker(telemetry, tmp_path, is_same_worker):
    other = Telemetry()
    with (
        metrics.Aggregate([LEVEL], telemetry=telemetry, workers=Workers(tmp_path)) as aggregate,
        metrics.Aggregate([LEVEL], telemetry=other, workers=Workers(tmp_path)),
    ):
        read(telemetry, north=1, south=2)
        (telemetry if is_same_worker else other).execute("tank.removed", {}, {"tank": "south"})

        assert values(aggregate) == [1]


def test_directly_recorded_overflow_gauge_ends():
    level = replace(LEVEL, events=(), ended_by=(), tags=(), tagging=scalars, measurement=VALUE)
    aggregate = metrics.Aggregate([])
    record = aggregate.recorder(level)
    record(1, {"tank": "north"})
    record(2, {"tank": "south"})

    aggregate.end(level, {"tank": "south"})

    assert values(aggregate) == [1]
