# SPDX-License-Identifier: Apache-2.0
"""A measurement that keeps failing ends the gauge series that it has set, and no others."""

import asyncio
import math
from contextlib import suppress
from dataclasses import replace

import pytest

from heliograph import metrics
from heliograph.poller import Poller
from heliograph.testing.reporters import reported
from tests.metrics.support import FakeWorker
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.virtual_time import run_in_virtual_time, virtual_time

EVENT = "mill.queue"
WAITING = metrics.gauge("waiting", event=EVENT, tags=["queue"])
OLDEST = metrics.gauge("oldest", event=EVENT, tags=["queue"])
POLLS = metrics.counter("polls", event=EVENT, tags=["queue"])


class Queue:
    """A source of measurements that can be made to fail, with its own poller."""

    def __init__(self, telemetry, measure=lambda: {"waiting": 9}, **options):
        self._measure = measure
        self._is_down = False
        self._poller = Poller(telemetry=telemetry)
        self._poller.add(EVENT, self._call, timeout=math.inf, metadata={"queue": "a"}, **options)

    async def _call(self):
        if self._is_down:
            raise ConnectionError
        return self._measure()

    def succeed(self):
        self._is_down = False
        self._poller.poll()

    def remove(self):
        self._poller.remove(EVENT)

    def fail(self, times=3):
        self._is_down = True
        for _ in range(times):
            self._poller.poll()


def values(aggregate):
    return {
        (name, *tags.values()): value
        for name, series in reported(aggregate.collect()).items()
        for tags, value in series
    }


@pytest.mark.parametrize(
    "gauge",
    [WAITING, metrics.gauge("waiting", event=EVENT, tags=lambda tags: {"queue": tags["queue"]})],
    ids=["keys", "function"],
)
def test_gauge_ends_at_the_third_consecutive_failure_and_returns(telemetry, gauge):
    with metrics.Aggregate([gauge, POLLS], telemetry=telemetry) as aggregate:
        queue = Queue(telemetry)
        for _ in range(2):
            queue.succeed()
            queue.fail(times=2)
        assert values(aggregate) == {("waiting", "a"): 9, ("polls", "a"): 2}
        queue.fail(times=1)
        assert values(aggregate) == {("polls", "a"): 2}
        queue.succeed()
        assert values(aggregate) == {("waiting", "a"): 9, ("polls", "a"): 3}


def test_series_that_others_have_set_last_stay(telemetry):
    results = [({"waiting": 9}, {"queue": name}) for name in "abc"]
    with metrics.Aggregate([WAITING], telemetry=telemetry) as aggregate:
        telemetry.execute(EVENT, {"waiting": 0}, {"queue": "a"})
        queue = Queue(telemetry, lambda: results)
        queue.succeed()
        telemetry.execute(EVENT, {"waiting": 1}, {"queue": "b"})
        Queue(telemetry, lambda: ({"waiting": 2}, {"queue": "c"})).succeed()
        telemetry.execute(EVENT, {"waiting": 3}, {"queue": "d"})
        queue.fail()
        assert values(aggregate) == {("waiting", "b"): 1, ("waiting", "c"): 2, ("waiting", "d"): 3}


def test_other_gauge_with_the_same_event_and_tags_stays(telemetry):
    with metrics.Aggregate([WAITING, OLDEST], telemetry=telemetry) as aggregate:
        queue = Queue(telemetry)
        queue.succeed()
        telemetry.execute(EVENT, {"oldest": 60}, {"queue": "a"})
        queue.fail()
        assert values(aggregate) == {("oldest", "a"): 60}


def test_gauge_that_the_function_sets_itself_ends(telemetry):
    with metrics.Aggregate([metrics.gauge("mill.disk.free")], telemetry=telemetry) as aggregate:
        queue = Queue(telemetry, lambda: telemetry.execute("mill.disk", {"free": 7}))
        queue.succeed()
        queue.succeed()
        assert values(aggregate) == {("mill.disk.free",): 7}
        queue.fail()
        assert values(aggregate) == {}


def test_gauge_that_reports_the_failure_stays(telemetry):
    is_up = iter([1, 0, 0, 0])

    def measure():
        telemetry.execute("mill.broker", {"up": (up := next(is_up))})
        return {"waiting": 9 / up}

    definitions = [WAITING, metrics.gauge("mill.broker.up")]
    with metrics.Aggregate(definitions, telemetry=telemetry) as aggregate:
        queue = Queue(telemetry, measure)
        for _ in range(4):
            queue.succeed()
        assert values(aggregate) == {("mill.broker.up",): 0}


def test_gauge_ends_when_a_failure_removes_its_measurement(telemetry):
    with metrics.Aggregate([WAITING], telemetry=telemetry) as aggregate:
        queue = Queue(telemetry, on_failure="remove")
        queue.succeed()
        queue.fail(times=1)
        assert values(aggregate) == {}


@pytest.mark.parametrize("unknown", [None, math.nan])
@pytest.mark.parametrize("emits", [False, True], ids=["returned", "emitted"])
def test_gauge_ends_while_its_polled_value_is_unknown(telemetry, unknown, emits):
    ages = iter([60, unknown, 30])

    def measure():
        result = {"waiting": 9, "oldest": next(ages)}
        return telemetry.execute(EVENT, result, {"queue": "a"}) if emits else result

    with metrics.Aggregate([WAITING, OLDEST], telemetry=telemetry) as aggregate:
        queue = Queue(telemetry, measure)
        queue.succeed()
        queue.succeed()
        assert values(aggregate) == {("waiting", "a"): 9}
        queue.succeed()
        assert values(aggregate) == {("waiting", "a"): 9, ("oldest", "a"): 30}


def test_unknown_value_ends_a_rows_only_gauge(telemetry):
    results = iter([{"waiting": 9}, {"waiting": None}])
    with metrics.Aggregate([WAITING], telemetry=telemetry) as aggregate:
        queue = Queue(telemetry, lambda: next(results))
        queue.succeed()
        queue.succeed()
        assert aggregate.series == 0


@pytest.mark.parametrize("result", [None, [], {}])
def test_gauge_stays_if_a_poll_only_reports_changes(telemetry, result):
    results = iter([{"waiting": 9}, result])
    with metrics.Aggregate([WAITING], telemetry=telemetry) as aggregate:
        queue = Queue(telemetry, lambda: next(results))
        queue.succeed()
        queue.succeed()
        assert values(aggregate) == {("waiting", "a"): 9}


def test_unknown_value_ends_no_gauge_unless_both_come_from_a_poll(telemetry):
    with metrics.Aggregate([WAITING, OLDEST], telemetry=telemetry) as aggregate:
        telemetry.execute(EVENT, {"oldest": 60}, {"queue": "a"})
        Queue(telemetry, lambda: {"waiting": 9, "oldest": None}).succeed()
        telemetry.execute(EVENT, {"waiting": None}, {"queue": "a"})
        assert values(aggregate) == {("waiting", "a"): 9, ("oldest", "a"): 60}


def test_gauges_end_when_their_measurement_is_removed(telemetry):
    def measure():
        telemetry.execute("mill.disk", {"free": 7})
        return {"waiting": 9}

    definitions = [WAITING, POLLS, metrics.gauge("mill.disk.free")]
    with metrics.Aggregate(definitions, telemetry=telemetry) as aggregate:
        queue = Queue(telemetry, measure)
        queue.succeed()
        queue.remove()
        assert values(aggregate) == {("polls", "a"): 1}


@pytest.mark.parametrize("moment", ["mill.disk", EVENT], ids=["during the call", "after the call"])
def test_gauges_end_if_their_measurement_is_removed_during_a_run(telemetry, moment):
    def measure():
        telemetry.execute("mill.disk", {"free": 7})
        return {"waiting": 9}

    queue = Queue(telemetry, measure)
    telemetry.attach("remove", moment, lambda *_: queue.remove())
    definitions = [WAITING, metrics.gauge("mill.disk.free")]
    with metrics.Aggregate(definitions, telemetry=telemetry) as aggregate:
        queue.succeed()
        assert values(aggregate) == {}


@virtual_time
async def test_gauge_ends_while_a_call_hangs(telemetry):
    results = [{"waiting": 9}]

    async def measure():
        if results:
            return results.pop()
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(100)
        return await asyncio.sleep(100)

    poller = Poller(1, jitter=0, telemetry=telemetry, grace=0.1)
    poller.add(EVENT, measure)
    with metrics.Aggregate([WAITING], telemetry=telemetry) as aggregate:
        async with poller:
            await asyncio.sleep(3.5)  # the second run has timed out at 2 seconds
            assert values(aggregate) == {("waiting",): 9}
            await asyncio.sleep(1)
            assert values(aggregate) == {}


def test_polls_that_a_hanging_call_prevents_are_failures(telemetry):
    release = asyncio.Event()
    poller = Poller(telemetry=telemetry, grace=0.001)
    results = [{"waiting": 9}]

    async def measure():
        if results:
            return results.pop()
        while not release.is_set():
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(WAIT_TIMEOUT_S)
        return None

    async def poll_four_times():
        outcomes = [await poller.poll_async() for _ in range(4)]
        release.set()
        return outcomes

    poller.add(EVENT, measure, timeout=1)
    with metrics.Aggregate([WAITING], telemetry=telemetry) as aggregate:
        assert run_in_virtual_time(poll_four_times) == [{EVENT: "ok"}, {EVENT: "timeout"}, {}, {}]
        assert values(aggregate) == {}


@virtual_time
async def test_polls_that_overlap_a_healthy_call_are_not_failures(telemetry):
    async def measure():
        return await asyncio.sleep(1, {"waiting": 9})

    poller = Poller(telemetry=telemetry)
    poller.add(EVENT, measure)
    with metrics.Aggregate([WAITING], telemetry=telemetry) as aggregate:
        await poller.poll_async()
        running = asyncio.create_task(poller.poll_async())
        await asyncio.sleep(0.1)
        assert [await poller.poll_async() for _ in range(3)] == [{}, {}, {}]
        assert values(aggregate) == {("waiting",): 9}
        await running


@pytest.mark.parametrize("workers", ["last", "live_last", "sum"])
def test_healthy_workers_value_stays_until_it_fails_too(tmp_path, workers):
    first, second = (FakeWorker(tmp_path, replace(WAITING, workers=workers)) for _ in range(2))
    failing = Queue(first.telemetry)
    healthy = Queue(second.telemetry, lambda: {"waiting": 4})
    failing.succeed()
    healthy.succeed()
    failing.fail()
    assert first.read() == {("waiting", "a"): 4}
    healthy.fail()
    assert first.read() == {}


def test_shared_gauge_ends_after_its_aggregate_was_replaced(tmp_path):
    old, new = FakeWorker(tmp_path, WAITING), FakeWorker(tmp_path, WAITING)
    queue = Queue(old.telemetry)
    queue.succeed()
    new.aggregate.take_over(old.aggregate)
    old.aggregate.clear()
    old.kill()
    assert new.read() == {("waiting", "a"): 9}
    queue.fail()
    assert new.read() == {}


def test_value_of_an_exited_worker_does_not_return(tmp_path):
    exited, worker = FakeWorker(tmp_path, WAITING), FakeWorker(tmp_path, WAITING)
    Queue(exited.telemetry).succeed()
    exited.kill()
    queue = Queue(worker.telemetry)
    queue.succeed()
    queue.fail()
    assert worker.read() == {}
