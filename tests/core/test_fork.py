# SPDX-License-Identifier: Apache-2.0
"""A forked child can use the dispatcher, even if the fork interrupts a write."""

from __future__ import annotations

import os
import signal
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

import heliograph
from heliograph import Telemetry
from tests.support.processes import run_in_child, wait_for_child
from tests.support.timeouts import WAIT_TIMEOUT_S

pytestmark = pytest.mark.skipif(not hasattr(os, "fork"), reason="this system does not fork")


def assert_usable(telemetry: Telemetry) -> None:
    """Assert that attaching, observing, emitting and detaching work."""
    received: list[str] = []
    telemetry.attach_many("child", ["a.b", "c.d"], lambda event, *_: received.append(event))
    with telemetry.observe(lambda *_: None), telemetry.span("c"):
        telemetry.execute("a.b", {})
        telemetry.event("c.d").execute({})
    assert received == ["a.b", "c.d"]
    telemetry.detach("child")
    telemetry.execute("a.b", {})
    assert len(received) == 2
    for name in ("a.b", "c.d"):
        listed = [info for info in telemetry.list_handlers() if info.event == name]
        assert len(telemetry.event(name).handlers) == len(listed)


@contextmanager
def writers(telemetry: Telemetry) -> Iterator[None]:
    """Run four threads that continuously attach and detach handlers."""
    stop = threading.Event()
    ready = threading.Barrier(5, timeout=WAIT_TIMEOUT_S)

    def write(number: int) -> None:
        # The coverage tracer takes a lock, which a child could inherit in the locked state.
        sys.settrace(None)
        ready.wait()
        while not stop.is_set():
            telemetry.attach_many(("writer", number), ["a.b", "c.d"], lambda *_: None)
            telemetry.detach(("writer", number))

    threads = [threading.Thread(target=write, args=(number,)) for number in range(4)]
    for thread in threads:
        thread.start()
    ready.wait()
    try:
        yield
    finally:
        stop.set()
        for thread in threads:
            thread.join()


@pytest.mark.thorough
def test_child_can_use_the_dispatcher_while_parent_threads_write(telemetry: Telemetry) -> None:
    with writers(telemetry):
        outcomes = [run_in_child(lambda: assert_usable(telemetry)) for _ in range(20)]

    assert outcomes == [0] * 20
    assert_usable(telemetry)


def test_child_inherits_handlers(telemetry: Telemetry) -> None:
    received: list[str] = []
    telemetry.attach("h", "a.b", lambda event, *_: received.append(event))

    def check() -> None:
        telemetry.execute("a.b", {})
        assert received == ["a.b"]
        telemetry.detach("h")

    assert run_in_child(check) == 0
    assert received == []
    assert len(telemetry.list_handlers()) == 1


@pytest.mark.medium
def test_changes_in_a_child_do_not_affect_the_parent(telemetry: Telemetry) -> None:
    assert run_in_child(lambda: telemetry.attach("h", "a.b", lambda *_: None)) == 0

    assert telemetry.list_handlers() == []


@pytest.mark.medium
def test_child_can_use_the_default_dispatcher() -> None:
    assert run_in_child(lambda: assert_usable(heliograph.default())) == 0


@pytest.mark.medium
@pytest.mark.parametrize("call", [2, 3])
def test_write_interrupted_by_a_fork_completes_in_both_processes(
    telemetry: Telemetry, call: int
) -> None:
    children: list[int] = []

    class ForkingId:
        calls = 0

        def __hash__(self) -> int:
            self.calls += 1
            # The first call validates the ID, and later ones happen during a write.
            if self.calls == call:
                children.append(os.fork())
            return 1

    handler_id = ForkingId()
    telemetry.attach(handler_id, "a.b", lambda *_: None)
    if call == 3:
        telemetry.detach(handler_id)
    (child,) = children

    def check() -> None:
        assert len(telemetry.list_handlers()) == (0 if call == 3 else 1)
        assert_usable(telemetry)

    if child == 0:  # pragma: no cover - the child's coverage isn't collected
        exit_code = 1
        try:
            signal.setitimer(signal.ITIMER_REAL, WAIT_TIMEOUT_S)  # interrupts a deadlock
            check()
            exit_code = 0
        finally:
            os._exit(exit_code)
    assert wait_for_child(child) == 0
    check()
