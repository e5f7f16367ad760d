# SPDX-License-Identifier: Apache-2.0
"""Old and new code side by side, as in a rolling restart: nothing that was counted is lost."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from heliograph import metrics
from heliograph.metrics.definitions import Scope
from heliograph.metrics.points import ExponentialPoint, HistogramPoint
from heliograph.metrics.prometheus_text import exposition
from tests.metrics.support import ORDER_EVENT, FakeWorker


def histogram(buckets: Any, **options: Any) -> metrics.Definition:
    return metrics.histogram("t", event=ORDER_EVENT, measurement="m", buckets=buckets, **options)


def both(tmp_path: Path, old: metrics.Definition, new: metrics.Definition) -> tuple[Any, Any]:
    """The point of the metric while both versions run, and after the old one has ended."""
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
def test_changed_bounds(old: Any, new: Any, counts: Any, tmp_path: Path) -> None:
    during, after = both(tmp_path, histogram(old), histogram(new))

    assert isinstance(during, HistogramPoint)
    assert (during.counts, during.count, during.sum) == (counts, 5, 108)
    assert (after.count, after.sum, after.min, after.max) == (6, 109, 0, 100)


@pytest.mark.parametrize("old", [[1, 5], "exponential"])
def test_exponential_buckets_in_place_of_bounds(old: Any, tmp_path: Path) -> None:
    other = {"measurement_unit": "ms", "unit": "ms"} if old == "exponential" else {}
    new = histogram("exponential", **({"measurement_unit": "s", "unit": "ms"} if other else {}))
    during, after = both(tmp_path, histogram(old, **other), new)

    assert isinstance(during, ExponentialPoint)
    assert during.zero_count + sum(during.counts) == during.count == 5
    assert after.zero_count + sum(after.counts) == after.count == 6


def test_the_series_of_a_total_goes_on_in_the_next_version(tmp_path: Path) -> None:
    """A new one would begin at the old total, which an alert would take for growth."""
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


def test_a_counter_becomes_a_sum(tmp_path: Path) -> None:
    old = metrics.counter("t", event=ORDER_EVENT, unit="1")
    during, after = both(tmp_path, old, metrics.sum("t", event=ORDER_EVENT, measurement="m"))

    assert (during.value, after.value) == (107, 108)


def test_a_last_value_is_that_of_the_new_version(tmp_path: Path) -> None:
    old = metrics.last_value("t", event=ORDER_EVENT, measurement="m")
    one, two = FakeWorker(tmp_path, old), FakeWorker(tmp_path, replace(old, workers="max"))
    two.emit(5)
    one.emit(7)

    assert one.read() == two.read()


@pytest.mark.parametrize("make", ["counter", "last_value"])
def test_a_tag_that_is_gone_splits_nothing_any_more(make: str, tmp_path: Path) -> None:
    """It may be gone because its values are sensitive now."""
    options: Any = {} if make == "counter" else {"measurement": "m"}
    old = getattr(metrics, make)("t", event=ORDER_EVENT, tags=["customer", "country"], **options)
    one = FakeWorker(tmp_path, old)
    one.emit(1, customer="Ada", country="de")
    two = FakeWorker(tmp_path, replace(old, tags=old.tags[1:]))
    two.emit(1, customer="Eve", country="de")

    assert two.read() == {("t", "de"): 1}
    one.kill()
    assert two.read() == {("t", "de"): 1}
