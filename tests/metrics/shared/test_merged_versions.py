# SPDX-License-Identifier: Apache-2.0
"""Totals are preserved when two releases run side by side, as in a rolling restart."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from heliograph import metrics
from heliograph.metrics import _tag_values as tag_values
from heliograph.metrics._definitions import Scope, Tag
from heliograph.metrics._exponential_buckets import MAX_SCALE
from heliograph.metrics._points import ExponentialPoint, HistogramPoint
from heliograph.metrics._prometheus_text import exposition
from tests.metrics.support import ORDER_EVENT, FakeWorker


def histogram(buckets: Any, **options: Any) -> metrics.Definition:
    return metrics.histogram("t", event=ORDER_EVENT, measurement="m", buckets=buckets, **options)


def both(tmp_path: Path, old: metrics.Definition, new: metrics.Definition) -> tuple[Any, Any]:
    """Return the metric's point while both versions run, and after the old one has exited."""
    one, two = FakeWorker(tmp_path, old), FakeWorker(tmp_path, new)
    one.emit(0, 1, 3)
    two.emit(4, 100)
    [during] = one.aggregate.collect()
    assert during.definition.buckets == new.buckets
    one.kill()
    one = FakeWorker(tmp_path, new)
    one.emit(1)
    [after] = two.aggregate.collect()
    lines = [line.rpartition(" ")[0] for line in exposition([after]).splitlines()]
    assert len(set(lines)) == len(lines)
    return during.points[0], after.points[0]


@pytest.mark.parametrize(
    ("old", "new", "counts"),
    [
        ([1, 2, 5], [1, 5], (2, 2, 1)),
        ([1, 5], [1, 2, 5], (2, 0, 2, 1)),
        ([1, 5], [2], (2, 3)),
        ("exponential", [1, 5], (2, 2, 1)),
    ],
)
def test_changed_bounds_keep_count_and_sum(old: Any, new: Any, counts: Any, tmp_path: Path) -> None:
    during, after = both(tmp_path, histogram(old), histogram(new))

    assert isinstance(during, HistogramPoint)
    assert (during.counts, during.count, during.sum) == (counts, 5, 108)
    assert (after.count, after.sum, after.min, after.max) == (6, 109, 0, 100)


@pytest.mark.parametrize("old", [[1, 5], "exponential"])
def test_change_to_exponential_buckets_keeps_the_count(old: Any, tmp_path: Path) -> None:
    other = {"measurement_unit": "ms", "unit": "ms"} if old == "exponential" else {}
    new = histogram("exponential", **({"measurement_unit": "s", "unit": "ms"} if other else {}))
    during, after = both(tmp_path, histogram(old, **other), new)

    assert isinstance(during, ExponentialPoint)
    assert during.zero_count + sum(during.counts) == during.count == 5
    assert after.zero_count + sum(after.counts) == after.count == 6


def test_stored_series_with_a_password_is_merged_into_the_redacted_one(tmp_path, monkeypatch):
    definition = metrics.counter("t", event=ORDER_EVENT, tags=["broker"])

    def count(worker, password):
        worker.telemetry.execute(ORDER_EVENT, {}, {"broker": f"amqp://app:{password}@mq"})

    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(tag_values, "redact_urls_in", str)
        old = FakeWorker(tmp_path, definition)
        count(old, "first")
        count(old, "second")
        old.kill()
    new = FakeWorker(tmp_path, definition)
    count(new, "second")

    [metric] = new.aggregate.collect()
    assert [(point.attributes, point.value) for point in metric.points] == [
        ({"broker": "amqp://***@mq"}, 3)
    ]


def test_series_continues_across_scope_versions(tmp_path: Path) -> None:
    """A new series would start at the old total, which an alert would read as an increase."""
    lines = []
    for version in ("1", "2"):
        worker = FakeWorker(
            tmp_path,
            metrics.Definition("t", "counter", (ORDER_EVENT,), scope=Scope("shop", version)),
        )
        worker.emit(0)
        lines += exposition(worker.aggregate.collect(), scopes=True).splitlines()[-1:]
        worker.kill()

    assert lines == ['t_total{otel_scope_name="shop"} 1', 't_total{otel_scope_name="shop"} 2']


def test_counter_changed_to_a_sum_keeps_its_total(tmp_path: Path) -> None:
    old = metrics.counter("t", event=ORDER_EVENT, unit="1")
    during, after = both(tmp_path, old, metrics.sum("t", event=ORDER_EVENT, measurement="m"))

    assert (during.value, after.value) == (107, 108)


def test_workers_of_both_versions_report_the_same_last_value(tmp_path: Path) -> None:
    old = metrics.last_value("t", event=ORDER_EVENT, measurement="m")
    one, two = FakeWorker(tmp_path, old), FakeWorker(tmp_path, replace(old, workers="max"))
    two.emit(5)
    one.emit(7)

    assert one.read() == two.read()


@pytest.mark.parametrize("make", ["counter", "last_value"])
def test_series_with_a_removed_tag_are_not_reported(make: str, tmp_path: Path) -> None:
    """The tag may have been removed because its values are sensitive."""
    options: Any = {} if make == "counter" else {"measurement": "m"}
    old = getattr(metrics, make)("t", event=ORDER_EVENT, tags=["customer", "country"], **options)
    one = FakeWorker(tmp_path, old)
    one.emit(1, customer="Ada", country="de")
    two = FakeWorker(tmp_path, replace(old, tags=old.tags[1:]))
    two.emit(1, customer="Eve", country="de")

    assert two.read() == {("t", "de"): 1}
    one.kill()
    assert two.read() == {("t", "de"): 1}


@pytest.mark.parametrize("buckets", [[1, 5], "exponential"])
def test_summary_changed_to_a_histogram_keeps_its_totals(buckets: Any, tmp_path: Path) -> None:
    summary = metrics.summary("t", event=ORDER_EVENT, measurement="m")
    during, after = both(tmp_path, summary, histogram(buckets))

    assert (during.count, during.sum, sum(during.counts)) == (5, 108, 5)
    assert (after.count, after.sum) == (6, 109)


def test_histogram_changed_to_a_summary_keeps_its_totals(tmp_path: Path) -> None:
    summary = metrics.summary("t", event=ORDER_EVENT, measurement="m")
    during, _ = both(tmp_path, histogram([1, 5]), summary)

    assert (during.counts, during.sum) == ((5,), 108)


def test_changed_unit_is_reported_after_a_rollback(tmp_path: Path) -> None:
    for unit in ("ms", "s", "ms"):
        worker = FakeWorker(tmp_path)
        definition = metrics.Definition("wait", "sum", (), "value", unit=unit)
        worker.aggregate.recorder(definition)(1)
        (metric,) = worker.aggregate.collect()
        assert metric.unit == unit
        worker.kill()


def test_tag_whose_type_changed_loses_no_event(tmp_path: Path) -> None:
    counter = metrics.counter("t", event=ORDER_EVENT)
    old = FakeWorker(tmp_path, replace(counter, tags=(Tag("code", "code", "string"),)))
    old.emit(1, code="ok")
    old.kill()
    new = FakeWorker(tmp_path, replace(counter, tags=(Tag("code", "code", "int"),)))
    new.emit(1, code=200)

    assert new.read() == {("t", "ok"): 1, ("t", 200): 1}


def test_exponential_buckets_of_two_releases_are_merged_exactly(tmp_path: Path) -> None:
    definition = histogram("exponential")
    values = [1.1**power for power in range(100)]
    old = FakeWorker(tmp_path, definition)
    old.emit(*values)
    (before,) = old.aggregate.collect()[0].points
    new = FakeWorker(tmp_path, replace(definition, whole=True))
    new.emit(*values)

    (after,) = new.aggregate.collect()[0].points
    assert (after.scale, after.offset) == (before.scale, before.offset)
    assert after.counts == tuple(2 * count for count in before.counts)


def test_readings_do_not_hide_a_metric_of_the_same_name_in_another_scope(tmp_path: Path) -> None:
    gauge = metrics.last_value("t", event=ORDER_EVENT, measurement="m")
    forwarded = replace(gauge, readings=True, scope=Scope("sensors"))
    worker = FakeWorker(tmp_path, gauge, forwarded, readings=lambda *_: lambda *_: None)
    worker.emit(1)

    assert [metric.scope for metric in worker.aggregate.collect()] == [gauge.scope]


def test_exponential_histogram_of_only_zeros_does_not_lower_the_scale(tmp_path: Path) -> None:
    definition = histogram("exponential")
    old = FakeWorker(tmp_path, definition)
    new = FakeWorker(tmp_path, replace(definition, whole=True))
    old.emit(0)
    new.emit(3)

    (point,) = new.aggregate.collect()[0].points
    assert (point.zero_count, point.counts, point.scale) == (1, (1,), MAX_SCALE)
