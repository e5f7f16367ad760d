# SPDX-License-Identifier: Apache-2.0
"""Totals stay exact although known series are updated without a lock."""

from __future__ import annotations

import itertools
import sys
import threading
from collections import Counter

import pytest

from heliograph import metrics
from heliograph._core import declared_catalogs
from heliograph.metrics import Aggregate
from heliograph.metrics._series import event_functions
from tests.metrics.support import FakeWorker
from tests.support.interruptions import interrupt_at
from tests.support.mill import import_mill, render_mill
from tests.support.processes import run_python

WEIGHT = 3
TAG_SETS = [["grain"], ["grain", "class"]]


@pytest.fixture
def mill():
    yield import_mill()
    declared_catalogs.declared.clear()


def grind(mill, grain="rye"):
    mill.GROUND(weight=WEIGHT, grain=grain)


def define_metrics(mill, *, buckets=(1, 5), **options):
    options = {"event": mill.GROUND, **options}
    return [
        metrics.counter("runs", **options),
        metrics.gauge("last", measurement="weight", **options),
        metrics.histogram("weights", measurement="weight", buckets=buckets, **options),
    ]


def collect(aggregate, temporality="delta"):
    """Return the number of events in each total, whose points must be consistent."""
    counts = Counter()
    for metric in aggregate.collect(temporality):
        for point in metric.points:
            if metric.name == "runs":
                counts["runs"] += point.value
            elif metric.name == "weights":
                assert (point.sum, point.min, point.max) == (WEIGHT * point.count, WEIGHT, WEIGHT)
                counts["weights"] += point.count
    return counts


@pytest.mark.parametrize("tags", TAG_SETS)
@pytest.mark.parametrize("is_call", [True, False], ids=["call", "execute"])
def test_collection_at_any_line_of_an_update_loses_nothing(mill, tags, is_call):
    def emit():
        if is_call:
            grind(mill)
        else:
            mill.GROUND.execute({"weight": WEIGHT}, {"grain": "rye"})

    counts = Counter()
    with Aggregate(define_metrics(mill, tags=tags)) as aggregate:
        for position in itertools.count():
            emit()  # makes the series known again
            if not interrupt_at(position, emit, lambda: counts.update(collect(aggregate))):
                break
        counts.update(collect(aggregate))

    assert position > 5
    assert counts == {"runs": 2 * (position + 1), "weights": 2 * (position + 1)}


@pytest.mark.medium
@pytest.mark.parametrize("tags", TAG_SETS)
def test_event_at_any_line_of_a_delta_collection_is_counted_once(mill, tags):
    counts = Counter()
    with Aggregate(define_metrics(mill, tags=tags)) as aggregate:
        for position in itertools.count():
            grind(mill)
            collection = lambda: counts.update(collect(aggregate))  # noqa: E731
            if not interrupt_at(position, collection, lambda: grind(mill)):
                break
        counts.update(collect(aggregate))

    assert counts == {"runs": 2 * position + 1, "weights": 2 * position + 1}


@pytest.mark.medium
def test_event_at_any_line_of_a_collection_with_mixed_temporalities_is_counted_once(mill):
    counts = Counter()

    def collection():
        latest = collect(aggregate, {"histogram": "delta"})
        counts["weights"] += latest["weights"]
        counts["runs"] = latest["runs"]

    with Aggregate(define_metrics(mill)) as aggregate:
        for position in itertools.count():
            grind(mill)
            if not interrupt_at(position, collection, lambda: grind(mill)):
                break
        collection()

    assert counts == {"runs": 2 * position + 1, "weights": 2 * position + 1}


@pytest.mark.medium
@pytest.mark.parametrize("options", [{}, {"cardinality_limit": 1}], ids=["new", "overflow"])
def test_series_that_is_created_at_any_line_of_a_delta_collection_is_counted(mill, options):
    counts = Counter()
    runs = metrics.counter("runs", event=mill.GROUND, tags=["grain"], **options)
    with Aggregate([runs]) as aggregate:
        for position in itertools.count():
            counts.update(collect(aggregate))
            grind(mill)
            collection = lambda: counts.update(collect(aggregate))  # noqa: E731
            if not interrupt_at(position, collection, lambda: grind(mill, "oat")):
                break

    assert counts == {"runs": 2 * position + 1}


@pytest.mark.parametrize(
    "options",
    [{}, {"keep": lambda *_: True}, {"cardinality_limit": 1}],
    ids=["generated", "filtered", "overflow"],
)
def test_series_that_a_signal_handler_also_creates_has_both_events(mill, options):
    runs = metrics.counter("runs", event=mill.GROUND, tags=["grain"], **options)
    with Aggregate([runs]) as aggregate:
        for position in itertools.count():
            grind(mill, "oat")
            if not interrupt_at(position, lambda: grind(mill), lambda: grind(mill), "call"):
                break
            assert collect(aggregate) == {"runs": 3}

    assert position > 5


@pytest.mark.parametrize("tags", TAG_SETS)
def test_series_that_is_removed_while_it_is_created_can_be_set_again(mill, tags):
    options = {"measurement": "level", "tags": tags, "ended_by": [mill.CLOSED]}
    with Aggregate([metrics.gauge("level", event=mill.FILLED, **options)]) as aggregate:
        mill.FILLED(level=1.0, grain="rye")
        for position in itertools.count():
            aggregate.clear()
            if not interrupt_at(
                position,
                lambda: mill.FILLED(level=1.0, grain="rye"),
                lambda: mill.CLOSED(grain="rye"),
                "call",
            ):
                break
            mill.FILLED(level=2.0, grain="rye")
            assert [point.value for point in aggregate.collect()[0].points] == [2.0]


def test_removing_a_series_keeps_those_with_the_same_first_tag(mill):
    options = {"measurement": "level", "tags": ["class", "grain"], "ended_by": [mill.CLOSED]}
    with Aggregate([metrics.gauge("level", event=mill.FILLED, **options)]) as aggregate:
        for grain in "rye", "oat":
            mill.FILLED(level=1.0, grain=grain)
        mill.CLOSED(grain="rye")
        mill.FILLED(level=2.0, grain="oat")

    assert [point.value for point in aggregate.collect()[0].points] == [2.0]


def test_exemplar_is_not_written_to_a_slot_that_the_worker_has_left(tmp_path):
    worker = FakeWorker(tmp_path, exemplar=lambda: (1, 2))

    def leave_before_the_exemplar(frame, event, _):
        if event == "call" and frame.f_code.co_name == "show_exemplar":
            worker.aggregate.clear()

    previous = sys.getprofile()
    sys.setprofile(leave_before_the_exemplar)
    try:
        worker.emit(1, country="de")
    finally:
        sys.setprofile(previous)

    exemplars = {metric.name: metric.points[0].exemplars for metric in worker.aggregate.collect()}
    assert exemplars["shop.orders"] == ()


@pytest.mark.medium
@pytest.mark.usefixtures("frequent_thread_switches")
@pytest.mark.parametrize("variant", ["plain", "traced", "exponential", "without the GIL"])
def test_deltas_of_busy_threads_add_up(mill, monkeypatch, variant):
    monkeypatch.setattr(event_functions, "ARE_LINES_ATOMIC", variant != "without the GIL")
    buckets = "exponential" if variant == "exponential" else (1, 5)
    rounds = 1000

    def trace(*_):
        return trace

    def work():
        if variant == "traced":
            sys.settrace(trace)
        for _ in range(rounds):
            grind(mill)
            mill.GROUND.execute({"weight": WEIGHT}, {"grain": "oat"})

    counts = Counter()
    threads = [threading.Thread(target=work) for _ in range(3)]
    with Aggregate(define_metrics(mill, tags=["grain", "class"], buckets=buckets)) as aggregate:
        for thread in threads:
            thread.start()
        while any(thread.is_alive() for thread in threads):
            collect(aggregate, "cumulative")
            counts.update(collect(aggregate))
        counts.update(collect(aggregate))

    assert counts == {"runs": 6 * rounds, "weights": 6 * rounds}


GEVENT_PROGRAM = """
from gevent import monkey; monkey.patch_all()
import sys, gevent
from heliograph import metrics
from mill_events import GROUND

def work():
    for number in range(2000):
        GROUND(weight=1, grain="rye")
        if number % 100 == 0:
            gevent.sleep()

def collect():
    return sum(point.value for metric in aggregate.collect("delta") for point in metric.points)

sys.setswitchinterval(1e-6)
with metrics.Aggregate([metrics.counter("runs", event=GROUND, tags=["grain"])]) as aggregate:
    workers = [gevent.spawn(work) for _ in range(4)]
    workers += [gevent.get_hub().threadpool.spawn(work) for _ in range(2)]
    total = 0
    while not all(worker.ready() for worker in workers):
        total += collect()
        gevent.sleep(0.001)
print(total + collect())
"""
FORKING_PROGRAM = """
import ctypes, os, re, sys, time, warnings
from heliograph import otel, web
from mill_events import GROUND, JOB

def emit(times):
    for _ in range(times):
        GROUND(weight=1, grain="rye")
        with JOB(grain="rye"):
            pass

warnings.simplefilter("ignore")
otel.configure("none", multiprocess_dir="shared")
emit(10)
time.sleep(0.5)  # a fork in C is only safe once the background threads are asleep
fork = os.fork if sys.argv[1] == "Python" else ctypes.PyDLL(None).fork
if not (child := fork()):
    emit(7)
    os._exit(0)
os.waitpid(child, 0)
emit(5)
print(*re.findall(r"(?m)^mill_(?:runs_total|job.*_count)\\S* (\\d+)", web.scrape()))
"""


@pytest.mark.thorough
def test_deltas_of_greenlets_and_native_threads_add_up(tmp_path):
    pytest.importorskip("gevent")
    (tmp_path / "mill_events.py").write_text(render_mill())

    assert run_python("-c", GEVENT_PROGRAM, cwd=tmp_path).split() == ["12000"]


@pytest.mark.thorough
@pytest.mark.skipif(sys.platform != "linux", reason="needs a fork in C")
@pytest.mark.parametrize("language", ["Python", "C"])
def test_child_of_a_busy_parent_adds_its_own_events(tmp_path, language):
    (tmp_path / "mill_events.py").write_text(render_mill())

    assert run_python("-c", FORKING_PROGRAM, language, cwd=tmp_path).split()[-2:] == ["22", "22"]
