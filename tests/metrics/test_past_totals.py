# SPDX-License-Identifier: Apache-2.0
"""`/metrics` reports cumulative totals while an exporter collects deltas."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from heliograph import Telemetry, metrics
from heliograph.metrics import Aggregate
from heliograph.metrics._series import past_totals

ORDER = "shop.order.placed"
TAGGED: dict[str, Any] = {"event": ORDER, "tags": ["country"]}
MEASURED: dict[str, Any] = {**TAGGED, "measurement": "lines"}
ALL = (
    metrics.counter("shop.orders", **TAGGED),
    metrics.sum("shop.lines", **MEASURED),
    metrics.sum("shop.stock", **MEASURED, monotonic=False),
    metrics.last_value("shop.latest", **MEASURED),
    metrics.histogram("shop.sizes", **MEASURED, buckets=[1, 2]),
    metrics.histogram("shop.spread", **MEASURED, buckets="exponential"),
)


@pytest.fixture(autouse=True)
def accumulate_totals(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(past_totals, "_totals_required", False)
    past_totals.show_totals()  # as mounting `heliograph.web` does


def scrape(aggregate: Aggregate) -> dict[str, Any]:
    """Return the points of each metric, as a scrape sees them."""
    return {
        metric.name: {
            point.attributes["country"]: replace(point, start_time=None, exemplars=())
            for point in metric.points
        }
        for metric in aggregate.collect(now=1, looking=True)
    }


def test_cumulative_totals_survive_delta_collection() -> None:
    telemetry = Telemetry()
    with (
        Aggregate(ALL, telemetry=telemetry) as untouched,
        Aggregate(ALL, telemetry=telemetry, exemplar=lambda: (1, 2)) as exported,
    ):
        for lines, country in ((1, "de"), (2, "de"), (5, "at"), (0, "de")):
            telemetry.execute(ORDER, {"lines": lines}, {"country": country})
            assert scrape(exported) == scrape(untouched)
            exported.collect("delta")
            assert scrape(exported) == scrape(untouched)
        orders = exported.collect(looking=True)[0]
        assert orders.points[0].exemplars


def test_deltas_are_discarded_unless_totals_are_shown(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(past_totals, "_totals_required", False)
    telemetry = Telemetry()
    with Aggregate([metrics.counter("shop.orders", **TAGGED)], telemetry=telemetry) as aggregate:
        telemetry.execute(ORDER, {}, {"country": "de"})
        assert aggregate.collect("delta")

        assert scrape(aggregate) == {}


def test_accumulated_deltas_respect_the_cardinality_limit() -> None:
    telemetry = Telemetry()
    orders = metrics.counter("shop.orders", **TAGGED, cardinality_limit=2)
    with Aggregate([orders], telemetry=telemetry) as aggregate:
        for number in range(5):
            telemetry.execute(ORDER, {}, {"country": f"c{number}"})
            aggregate.collect("delta")
        (metric,) = aggregate.collect()
    found = [(*each.attributes.values(), each.value) for each in metric.points]
    assert found == [("c0", 1), ("c1", 1), (True, 3)]
