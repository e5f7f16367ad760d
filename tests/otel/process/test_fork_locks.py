# SPDX-License-Identifier: Apache-2.0
"""A fork never deadlocks with the application's threads."""

from __future__ import annotations

import os
import sys
import threading
from itertools import cycle

import pytest
from opentelemetry.sdk.metrics import MeterProvider

from heliograph import Telemetry
from heliograph._util.forks import locks
from heliograph.metrics import Aggregate, counter, histogram
from heliograph.metrics._shared.workers import Workers
from heliograph.otel._propagation.propagator import install_propagator, release_propagator
from heliograph.otel.metrics import MeterBridge
from tests.support.processes import run_in_child
from tests.support.timeouts import WAIT_TIMEOUT_S

pytestmark = [
    pytest.mark.skipif(not hasattr(os, "fork"), reason="this system does not fork"),
    pytest.mark.filterwarnings("ignore:.*multi-threaded.*:DeprecationWarning"),
]
ORDERS = counter("shop.orders", event="shop.order.placed")
LINES = histogram("shop.order.lines", event="shop.order.placed", measurement="lines")


@pytest.mark.medium
def test_fork_succeeds_while_all_locks_are_contended(tmp_path, monkeypatch):
    monkeypatch.setattr(locks, "_ACQUIRE_TIMEOUT_S", 1000.0)  # so that a deadlock can't time out
    telemetry, provider = Telemetry(), MeterProvider(shutdown_on_exit=False)
    # Each directory keeps a descriptor open, and pyserial fails in later tests beyond 1,024.
    numbers = cycle(range(20))

    def share():
        """Use another directory each time, which the first event opens."""
        workers = Workers(tmp_path / str(next(numbers)), "shop")
        with Aggregate([ORDERS], telemetry=telemetry, workers=workers) as aggregate:
            telemetry.execute("shop.order.placed", {})
            assert aggregate.collect()

    def observe():
        bridge = MeterBridge([ORDERS, LINES], provider, telemetry)
        bridge.attach()
        telemetry.execute("shop.order.placed", {})
        bridge.detach()

    def propagate():
        install_propagator(telemetry)
        release_propagator(telemetry)

    works, stop = (share, observe, propagate), threading.Event()

    def repeat(work):
        sys.settrace(None)  # coverage takes a lock of its own, which no child would ever get
        while not stop.is_set():
            work()

    threads = [threading.Thread(target=repeat, args=(work,)) for work in works]
    before = sys.getswitchinterval()
    sys.setswitchinterval(1e-4)  # switch threads often
    try:
        for thread in threads:
            thread.start()
        ended = [run_in_child(lambda: [work() for work in works]) for _ in range(6)]
    finally:
        sys.setswitchinterval(before)
        stop.set()
        for thread in threads:
            thread.join()

    assert ended == [0] * 6


def test_fork_proceeds_if_a_lock_is_never_released(tmp_path, monkeypatch):
    monkeypatch.setattr(locks, "_ACQUIRE_TIMEOUT_S", 0.05)
    telemetry, taken, done = Telemetry(), threading.Event(), threading.Event()
    workers = Workers(tmp_path, "shop")
    aggregate = Aggregate([ORDERS], telemetry=telemetry, workers=workers)
    aggregate.attach()

    def hold():
        with workers.lock:
            taken.set()
            done.wait()

    thread = threading.Thread(target=hold)
    thread.start()
    taken.wait(WAIT_TIMEOUT_S)
    try:
        assert run_in_child(lambda: telemetry.execute("shop.order.placed", {})) == 0
    finally:
        done.set()
        thread.join()
        aggregate.detach()
    assert not aggregate.busy
