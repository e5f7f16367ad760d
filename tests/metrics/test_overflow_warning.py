# SPDX-License-Identifier: Apache-2.0
"""A metric that exceeds its cardinality limit logs one warning, which names the likely cause."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

import pytest

from heliograph import Telemetry, metrics
from heliograph.metrics._series import past_totals
from heliograph.metrics._series.values_without_events import VALUE, scalars
from heliograph.metrics._shared.workers import Workers

if TYPE_CHECKING:
    from pathlib import Path

    from heliograph.metrics._points import Temporality

VISITS = metrics.counter(
    "site.visits", event="site.visit", tags=["method", "user"], cardinality_limit=3
)


def visit(telemetry: Telemetry, *users: str) -> None:
    for user in users:
        telemetry.execute("site.visit", {}, {"method": "GET", "user": user})


@pytest.mark.parametrize("temporality", ["cumulative", "delta"])
def test_overflow_is_logged_once_with_the_largest_label(
    temporality: Temporality, telemetry: Telemetry, caplog: pytest.LogCaptureFixture
) -> None:
    with metrics.Aggregate([VISITS], telemetry=telemetry) as aggregate:
        visit(telemetry, "alice", "bob", "carol")
        aggregate.collect(temporality)
        assert not caplog.messages
        for _ in range(2):
            visit(telemetry, "alice", "bob", "carol", "dave")
            aggregate.collect(temporality)

    (message,) = caplog.messages
    assert "site.visits" in message
    assert "user (3)" in message
    assert "alice" not in message


def test_overflow_of_accumulated_deltas_is_logged(
    telemetry: Telemetry, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(past_totals, "_totals_required", True)
    with metrics.Aggregate([VISITS], telemetry=telemetry) as aggregate:
        for user in "abcde":
            visit(telemetry, user)
            aggregate.collect("delta")

    (message,) = caplog.messages
    assert "user (3)" in message


def test_worker_that_never_collects_logs_its_overflow(
    telemetry: Telemetry, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with metrics.Aggregate([VISITS], telemetry=telemetry, workers=Workers(tmp_path)) as aggregate:
        visit(telemetry, *"abcd")
        aggregate.share_again()

    assert "user (3)" in caplog.text


def test_overflow_without_any_labeled_series_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    aggregate = metrics.Aggregate([])
    definition = replace(VISITS, tags=(), tagging=scalars, measurement=VALUE, cardinality_limit=1)
    record = aggregate.recorder(definition)
    record(1)
    record(1, {"user": "alice"})
    aggregate.numbers(definition)

    assert "site.visits" in caplog.text


def test_stored_series_with_a_removed_tag_leave_room_for_new_ones(tmp_path: Path) -> None:
    definition = replace(VISITS, events=(), tags=(), tagging=scalars, measurement=VALUE)
    old_workers = Workers(tmp_path)
    record = metrics.Aggregate([], workers=old_workers).recorder(definition)
    for host in "abc":
        record(1, {"host": host})
    old_workers.restart()
    aggregate = metrics.Aggregate([], workers=Workers(tmp_path))
    aggregate.recorder(replace(definition, removed_tags=frozenset({"host"})))(1, {"status": 500})

    (metric,) = aggregate.collect()
    assert [point.attributes for point in metric.points] == [{"status": 500}]


def test_stored_overflow_series_does_not_absorb_series_below_the_limit(
    telemetry: Telemetry, tmp_path: Path
) -> None:
    old_workers = Workers(tmp_path)
    with metrics.Aggregate([VISITS], telemetry=telemetry, workers=old_workers):
        visit(telemetry, *"abcd")
    old_workers.restart()
    raised = replace(VISITS, cardinality_limit=10)
    with metrics.Aggregate([raised], telemetry=telemetry, workers=Workers(tmp_path)) as aggregate:
        visit(telemetry, "e")
        (metric,) = aggregate.collect()

    assert "e" in [point.attributes.get("user") for point in metric.points]


def test_overflow_of_a_histogram_that_another_library_aggregates_is_logged(
    telemetry: Telemetry, caplog: pytest.LogCaptureFixture
) -> None:
    sizes = metrics.histogram("site.visit.size", tags=["user"], cardinality_limit=1)
    with metrics.Aggregate([sizes], telemetry=telemetry, records={sizes: lambda *_: None}):
        for user in ("alice", "bob", "carol"):
            telemetry.execute("site.visit", {"size": 1}, {"user": user})

    (message,) = caplog.messages
    assert "site.visit.size" in message


def test_ended_series_do_not_overflow_a_gauge_that_has_the_tags_of_a_counter(
    telemetry: Telemetry,
) -> None:
    carts = metrics.last_value(
        "site.visit.items", tags=["method", "user"], ended_by="site.left", cardinality_limit=3
    )
    with metrics.Aggregate([VISITS, carts], telemetry=telemetry) as aggregate:
        for user in ("alice", "bob", "carol", "dave"):
            telemetry.execute("site.visit", {"items": 1}, {"method": "GET", "user": user})
            telemetry.execute("site.left", {}, {"user": user})

    assert [metric.name for metric in aggregate.collect()] == ["site.visits"]
