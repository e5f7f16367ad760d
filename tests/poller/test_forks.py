# SPDX-License-Identifier: Apache-2.0
"""A fork waits for running measurements, but never for itself, and not twice for one that hangs."""

from __future__ import annotations

import asyncio
import logging
import math
import os
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from heliograph import Telemetry
from heliograph._util.forks import locks
from heliograph.poller import Poller
from heliograph.poller import _fork_guard as fork_guard
from tests.support.processes import run_in_child, run_python
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.skipif(not hasattr(os, "fork"), reason="this system does not fork"),
    pytest.mark.filterwarnings("ignore:.*multi-threaded.*:DeprecationWarning"),
]


@pytest.fixture(autouse=True)
def isolated_guard(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Ignore other tests' abandoned measurements, and only let a deadlock reach the timeout."""
    monkeypatch.setattr(fork_guard, "_runs", set())
    monkeypatch.setattr(locks, "_PAUSE_TIMEOUT_S", WAIT_TIMEOUT_S)
    monkeypatch.setattr(locks, "_ACQUIRE_TIMEOUT_S", 2 * WAIT_TIMEOUT_S)
    yield
    assert not fork_guard._runs


@pytest.fixture
def poller(telemetry: Telemetry) -> Poller:
    return Poller(period=1000, telemetry=telemetry)


@pytest.fixture
def in_thread() -> Iterator[Callable[..., Any]]:
    with ThreadPoolExecutor(2) as pool:
        yield pool.submit


def fork() -> None:
    assert run_in_child(lambda: None) == 0


def wait_for_a_fork() -> None:
    wait_until(lambda: fork_guard._forks, interval=0.001)


def as_coroutine(function: Callable[[], None]) -> Callable[[], Any]:
    async def measure() -> None:
        function()

    return measure


def as_coroutine_with_thread(function: Callable[[], None]) -> Callable[[], Any]:
    async def measure() -> None:
        await asyncio.to_thread(function)

    return measure


each_kind = pytest.mark.parametrize(
    "wrap",
    [lambda function: function, as_coroutine, as_coroutine_with_thread],
    ids=["function", "coroutine", "coroutine with a thread"],
)


@each_kind
def test_child_can_acquire_the_lock_of_a_measurement(poller, telemetry, in_thread, wrap, caplog):
    lock = threading.Lock()

    def measure() -> None:
        with lock:
            wait_for_a_fork()
            # Both need a lock that the fork acquires too.
            telemetry.attach("late", "mill.started", lambda *_: None)
            logging.getLogger("mill.queue")

    def acquire() -> None:
        assert lock.acquire(blocking=False)

    poller.add("mill.queue", wrap(measure))
    outcomes = in_thread(poller.poll)
    wait_until(lock.locked, interval=0.001)

    assert run_in_child(acquire) == 0
    assert outcomes.result() == {"mill.queue": "ok"}
    assert not caplog.records


@pytest.mark.medium
@each_kind
def test_measurement_that_forks_does_not_wait_for_itself(poller, wrap, caplog):
    poller.add("mill.queue", wrap(fork))

    assert poller.poll() == {"mill.queue": "ok"}
    assert not caplog.records


@pytest.mark.medium
@each_kind
def test_measurements_that_fork_do_not_wait_for_each_other(poller, wrap, caplog):
    both_running = threading.Barrier(2, timeout=WAIT_TIMEOUT_S)

    def measure() -> None:
        both_running.wait()
        fork()

    poller.add("mill.first", measure)
    poller.add("mill.second", wrap(measure))

    assert poller.poll() == {"mill.first": "ok", "mill.second": "ok"}
    assert not caplog.records


@pytest.mark.medium
def test_fork_waits_for_a_measurement_that_forks(poller, in_thread, caplog):
    lock = threading.Lock()

    def measure() -> None:
        with lock:
            wait_for_a_fork()
            fork()

    def acquire() -> None:
        assert lock.acquire(blocking=False)

    poller.add("mill.queue", measure)
    outcomes = in_thread(poller.poll)
    wait_until(lock.locked, interval=0.001)

    assert run_in_child(acquire) == 0
    assert outcomes.result() == {"mill.queue": "ok"}
    assert not caplog.records


@pytest.mark.medium
def test_event_loop_that_forks_does_not_wait_for_its_coroutines(poller, caplog):
    async def main() -> dict[str, Any]:
        started, forked = asyncio.Event(), asyncio.Event()

        async def measure() -> None:
            started.set()
            await forked.wait()

        poller.add("mill.queue", measure)
        outcomes = asyncio.create_task(poller.poll_async())
        await started.wait()
        fork()
        forked.set()
        return await outcomes

    assert asyncio.run(main()) == {"mill.queue": "ok"}
    assert not caplog.records


@pytest.mark.medium
def test_measurement_does_not_start_during_a_fork(poller, telemetry, in_thread, monkeypatch):
    started, forks_at_start = threading.Event(), []
    other = Poller(period=1000, telemetry=telemetry)
    other.add("mill.other", lambda: forks_at_start.append(len(fork_guard._forks)))
    tasks = []
    other_is_due = asyncio.Event()

    async def announce_and_begin(name, **options):
        if name == "mill.other":
            other_is_due.set()
        return await fork_guard.begin_run(name, **options)

    monkeypatch.setattr("heliograph.poller._runner.begin_run", announce_and_begin)

    async def measure() -> None:
        started.set()
        wait_for_a_fork()
        tasks.append(asyncio.create_task(other.poll_async()))
        await other_is_due.wait()

    async def poll_both() -> dict[str, Any]:
        return await poller.poll_async() | await tasks[0]

    poller.add("mill.queue", measure)
    outcomes = in_thread(asyncio.run, poll_both())
    assert started.wait(WAIT_TIMEOUT_S)
    fork()

    assert outcomes.result() == {"mill.queue": "ok", "mill.other": "ok"}
    assert forks_at_start == [0]


@pytest.mark.medium
def test_only_one_fork_waits_for_a_measurement_that_hangs(poller, in_thread, monkeypatch, caplog):
    started, released = threading.Event(), threading.Event()

    def measure() -> None:
        started.set()
        released.wait()

    def poll_in_child() -> None:
        assert not fork_guard._runs
        poller.remove("mill.queue")
        poller.add("mill.child", lambda: None)
        assert poller.poll() == {"mill.child": "ok"}

    poller.add("mill.queue", measure, timeout=math.inf)
    outcomes = in_thread(poller.poll)
    try:
        assert started.wait(WAIT_TIMEOUT_S)
        with monkeypatch.context() as patch:
            patch.setattr(locks, "_PAUSE_TIMEOUT_S", 0.01)
            fork()
        assert run_in_child(poll_in_child) == 0
    finally:
        released.set()

    assert outcomes.result() == {"mill.queue": "ok"}
    (warning,) = caplog.records
    assert "'mill.queue' is still running" in warning.getMessage()


def test_restart_without_fork_hooks_forgets_the_parents_runs():
    asyncio.run(fork_guard.begin_run("mill.queue", is_async=False))

    fork_guard._restart()

    assert not fork_guard._runs


LATE_HOOKS_APP = """
import asyncio, os, threading, time
from heliograph._util.forks import locks
from heliograph.poller import _fork_guard as fork_guard
from heliograph.poller import Poller
from loguru import logger

locks._PAUSE_TIMEOUT_S, locks._ACQUIRE_TIMEOUT_S = 20, 40
lock, started = threading.Lock(), threading.Event()

async def measure():
    with lock:
        await asyncio.to_thread(started.set)
        while not fork_guard._forks:
            await asyncio.sleep(0.001)
        await asyncio.to_thread(logger.info, "measured")

poller = Poller(period=1000, jitter=0)
poller.add("mill.queue", measure)
with poller:
    started.wait()
    if (pid := os.fork()) == 0:
        os._exit(lock.locked())
    print("exit code", os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
"""


@pytest.mark.thorough
def test_fork_waits_before_libraries_that_are_imported_later_acquire_their_locks():
    pytest.importorskip("loguru")

    output = run_python("-c", LATE_HOOKS_APP, PYTHONWARNINGS="ignore")

    assert "exit code 0" in output
    assert "still running" not in output


GEVENT_APP = """
from gevent import monkey
monkey.patch_all()
import logging, os, threading, time
import gevent
from heliograph.poller import Poller

# gevent only handles SIGCHLD after its first fork, and hangs if the child has exited by then.
gevent.get_hub().loop.install_sigchld()

lock, started, forked = threading.Lock(), threading.Event(), threading.Event()

def measure():
    with lock:
        started.set()
        forked.wait()

poller = Poller(period=0.01)
poller.add("mill.queue", measure, timeout=1000)
poller.start()
started.wait()
pid = os.fork()
forked.set()
if pid == 0:
    os._exit(0 if lock.acquire(timeout=20) else 1)
print("exit code", os.waitpid(pid, 0)[1], flush=True)
os._exit(0)
"""


@pytest.mark.thorough
def test_fork_does_not_wait_for_a_greenlet_because_it_continues_in_the_child():
    pytest.importorskip("gevent")

    output = run_python("-c", GEVENT_APP, PYTHONWARNINGS="ignore")

    assert "exit code 0" in output
    assert "still running" not in output


GEVENT_SCHEDULE_APP = """
from gevent import monkey
monkey.patch_all()
import os, threading, time
import heliograph
from heliograph.poller import Poller

started, forked, finished = threading.Event(), threading.Event(), threading.Event()
calls, events = [], []

def measure():
    started.set()
    forked.wait()
    finished.set()
    return {"waiting": 1}

async def measure_async():
    calls.append("async")

heliograph.attach("test", "mill.queue", lambda *_: events.append("mill.queue"))
poller = Poller(period=0.01)
poller.add("mill.queue", measure, timeout=1000)
poller.add("mill.sync", lambda: calls.append("sync"), timeout=1000)
poller.add("mill.async", measure_async, timeout=1000)
poller.start()
started.wait()
pid = os.fork()
calls.clear()
forked.set()
finished.wait()
if pid == 0:
    time.sleep(0.2)  # many periods; a slow machine can't fail the test
    print("child", calls, events, flush=True)
else:
    os.waitpid(pid, 0)
    while not (events and {"sync", "async"} <= set(calls)):
        time.sleep(0.01)
    poller.stop()
    print("parent continues")
"""


@pytest.mark.thorough
def test_child_under_gevent_finishes_the_running_measurement_but_starts_and_emits_none():
    pytest.importorskip("gevent")

    output = run_python("-c", GEVENT_SCHEDULE_APP, PYTHONWARNINGS="ignore")

    assert output.splitlines()[-2:] == ["child [] []", "parent continues"]
    assert "Traceback" not in output
