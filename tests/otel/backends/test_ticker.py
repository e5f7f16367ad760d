# SPDX-License-Identifier: Apache-2.0
"""The thread that runs a backend's periodic task."""

import threading
from itertools import count
from queue import SimpleQueue

import pytest

import heliograph
from heliograph.otel._backends.ticker import Ticker
from tests.support.timeouts import WAIT_TIMEOUT_S


def test_ticker_runs_until_it_is_stopped() -> None:
    ticked = threading.Event()
    ticker = Ticker(0.001, ticked.set)
    ticker.start()
    assert ticked.wait(WAIT_TIMEOUT_S)
    ticker.stop()
    ticker._thread.join(WAIT_TIMEOUT_S)
    assert not ticker._thread.is_alive()


def test_ticker_does_not_inherit_the_callers_context() -> None:
    seen: SimpleQueue[object] = SimpleQueue()
    ticker = Ticker(0.001, lambda: seen.put(heliograph.bound()))
    with heliograph.bind(tenant="acme"):
        ticker.start()
    first = seen.get(timeout=WAIT_TIMEOUT_S)
    ticker.stop()

    assert first == {}


def test_ticker_survives_failures_and_logs_them_once(
    caplog: pytest.LogCaptureFixture,
) -> None:
    ticks, ticked = count(), threading.Event()

    def fail() -> None:
        if next(ticks) == 3:
            ticked.set()
        raise OSError("Too many open files")

    ticker = Ticker(0.001, fail)
    ticker.start()
    assert ticked.wait(WAIT_TIMEOUT_S)
    ticker.stop()

    assert caplog.text.count("OSError: Too many open files") == 1
