# SPDX-License-Identifier: Apache-2.0
"""Directly recorded values are aggregated like those of events."""

from __future__ import annotations

import errno
from pathlib import Path
from typing import Any

import pytest

from heliograph.metrics import Aggregate, Definition, DefinitionError, HistogramPoint, NumberPoint
from heliograph.metrics._series.values_without_events import VALUE, scalars
from heliograph.metrics._shared.slot_files import Slot
from heliograph.metrics._shared.workers import Workers
from tests.metrics.support import ORDER_COUNTER, ORDER_EVENT, FakeWorker

SPAN = (7, 8)


def define_metric(name: str = "shop.orders", instrument: Any = "sum", **options: Any) -> Definition:
    return Definition(name, instrument, (), VALUE, tagging=scalars, **options)


@pytest.fixture(params=["alone", "shared"])
def workers(request: pytest.FixtureRequest, tmp_path: Path) -> Workers | None:
    return Workers(tmp_path) if request.param == "shared" else None


def numbers(aggregate: Aggregate) -> dict[Any, Any]:
    return {
        tuple(point.attributes.items()): point.value
        for metric in aggregate.collect()
        for point in metric.points
        if isinstance(point, NumberPoint)
    }


def test_equal_attributes_of_any_order_are_one_series(workers: Workers | None) -> None:
    aggregate = Aggregate([], workers=workers)
    add = aggregate.recorder(define_metric())
    add(2, {"country": "de", "size": 3})
    add(3, {"size": 3, "country": "de"})
    add(0.5)

    assert numbers(aggregate) == {(("country", "de"), ("size", 3)): 5, (): 0.5}


def test_true_one_and_one_point_zero_are_three_series(workers: Workers | None) -> None:
    aggregate = Aggregate([], workers=workers)
    add = aggregate.recorder(define_metric())
    for value in (True, 1, 1.0, 1):
        add(1, {"a": value})
    [metric] = aggregate.collect()
    found = [(type(point.attributes["a"]), point.value) for point in metric.points]  # type: ignore[union-attr]

    assert found == [(bool, 1), (int, 2), (float, 1)]


def test_list_attributes_become_json(workers: Workers | None) -> None:
    aggregate = Aggregate([], workers=workers)
    add = aggregate.recorder(define_metric())
    add(1, {"a": ["x", 1]})
    add(1, {"a": ("x", 1)})

    assert numbers(aggregate) == {(("a", '["x", 1]'),): 2}


def test_invalid_values_are_counted_as_skipped(workers: Workers | None) -> None:
    aggregate = Aggregate([], workers=workers)
    add = aggregate.recorder(define_metric())
    for value in ("a", -1, float("nan")):
        add(value)  # type: ignore[arg-type]
    add(1, {"a": float("nan"), "b": "c"})
    add(1, {"a": object(), "b": "c"})

    name = "shop.orders"
    assert aggregate.skipped == {
        (name, "not_a_number"): 1,
        (name, "negative"): 1,
        (name, "not_finite"): 1,
        (name, "unfit_tag"): 2,
    }
    assert numbers(aggregate) == {(("b", "c"),): 2}


def test_series_beyond_the_limit_overflow(workers: Workers | None) -> None:
    aggregate = Aggregate([], workers=workers)
    add = aggregate.recorder(define_metric(cardinality_limit=2))
    for number in range(10):
        add(1, {"number": number})

    assert numbers(aggregate) == {
        (("number", 0),): 1,
        (("number", 1),): 1,
        (("otel.metric.overflow", True),): 8,
    }


def test_histogram_takes_exemplars_from_the_context(workers: Workers | None) -> None:
    contexts: list[Any] = []

    def exemplar(*context: Any) -> tuple[int, int]:
        contexts.extend(context)
        return SPAN

    aggregate = Aggregate([], exemplar=exemplar, workers=workers)
    record = aggregate.recorder(define_metric(instrument="histogram", buckets=(1, 2), double=True))
    record(0.5, {"a": "b"}, "here")
    record(2, {"a": "b"})
    [metric] = aggregate.collect()
    [point] = metric.points

    assert isinstance(point, HistogramPoint)
    assert (point.counts, point.sum, contexts) == ((1, 1, 0), 2.5, ["here"])
    assert {(each.trace_id, each.span_id) for each in point.exemplars} == {SPAN}


def test_removed_series_is_absent_until_its_next_value(workers: Workers | None) -> None:
    aggregate = Aggregate([], workers=workers)
    length = define_metric("shop.queue", "last_value", monotonic=False)
    put = aggregate.recorder(length)
    put(3, {"queue": "a"})
    put(4, {"queue": "b"})
    aggregate.end(length, {"queue": "a"})
    aggregate.end(length, {"queue": "unknown"})
    assert numbers(aggregate) == {(("queue", "b"),): 4}

    put(5, {"queue": "a"})
    assert numbers(aggregate) == {(("queue", "a"),): 5, (("queue", "b"),): 4}


def test_duplicate_metric_name_is_rejected() -> None:
    aggregate = Aggregate([ORDER_COUNTER])
    with pytest.raises(DefinitionError, match="duplicate metric name"):
        aggregate.recorder(define_metric())


def test_metric_added_late_continues_its_stored_total(tmp_path: Path) -> None:
    """The total continues from that of the slot's previous worker."""
    for total in (2, 4):
        worker = FakeWorker(tmp_path)
        worker.emit(1, country="de")
        add = worker.aggregate.recorder(define_metric("shop.pages"))
        assert worker.read().get(("shop.pages", "/")) == (total - 2 or None)
        add(2, {"path": "/"})
        assert worker.read()["shop.pages", "/"] == total
        worker.kill()


def test_metric_added_on_a_full_disk_is_shared_on_retry(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    worker = FakeWorker(tmp_path)
    worker.emit(1, country="de")

    def full(*_: object) -> int:
        raise OSError(errno.ENOSPC, "No space left on device")

    with monkeypatch.context() as patched:
        patched.setattr(Slot, "declare_one", full)
        add = worker.aggregate.recorder(define_metric("shop.pages"))
        add(2, {"path": "/"})
    assert ("shop.pages", "/") not in worker.read()
    assert "No space left on device" in caplog.text

    worker.aggregate.share_again()
    worker.telemetry.execute(ORDER_EVENT, {"m": 1}, {"country": "de"})
    assert worker.read()["shop.pages", "/"] == 2
