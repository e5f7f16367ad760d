# SPDX-License-Identifier: Apache-2.0
"""Concurrent use of a dispatcher, which must not lose or duplicate calls."""

from __future__ import annotations

import collections
import threading
import time
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from heliograph import HandlerExistsError, HandlerNotFoundError, Telemetry
from tests.support.threads import run_concurrently
from tests.support.timeouts import WAIT_TIMEOUT_S

pytestmark = pytest.mark.usefixtures("frequent_thread_switches")

THREADS = 8


class Yielding(str):
    """An event name that yields to other threads whenever it is hashed."""

    __slots__ = ()

    def __hash__(self) -> int:
        time.sleep(0)
        return super().__hash__()

    __eq__ = str.__eq__


NAMES = [Yielding("a"), Yielding("a.b"), Yielding("b")]


def assert_consistent(telemetry: Telemetry, called: list[Any]) -> None:
    """Assert that the routing table, the handles and `list_handlers` agree."""
    listed = telemetry.list_handlers()
    for name in NAMES:
        expected = sorted(str(info.handler_id) for info in listed if info.event == name)
        for execute in (telemetry.event(name).execute, lambda m, n=name: telemetry.execute(n, m)):
            called.clear()
            execute({})
            assert sorted(str(config) for config, _ in called) == expected
        assert len(telemetry.event(name).handlers) == len(expected)


OPERATIONS = st.lists(
    st.one_of(
        st.tuples(st.just("toggle"), st.integers(0, 2), st.sampled_from(NAMES)),
        st.tuples(st.just("toggle all"), st.integers(0, 2), st.just("")),
        st.tuples(st.just("execute"), st.just(0), st.sampled_from(NAMES)),
        st.tuples(st.just("execute by handle"), st.just(0), st.sampled_from(NAMES)),
        st.tuples(st.just("observe"), st.just(0), st.just("")),
    ),
    max_size=40,
)


@pytest.mark.medium
@settings(max_examples=15, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(scripts=st.lists(OPERATIONS, min_size=THREADS, max_size=THREADS))
def test_random_concurrent_operations_leave_the_dispatcher_consistent(
    scripts: list[list[tuple[str, int, str]]],
) -> None:
    telemetry = Telemetry()
    called: list[tuple[Any, Any]] = []

    def handler(_event: str, measurements: Any, _metadata: Any, config: Any) -> None:
        called.append((config, measurements.get("execution")))

    telemetry.attach_many("always", NAMES, handler, "always")
    executed: list[tuple[int, int]] = []
    remaining_ids: list[set[tuple[int, int]]] = []

    def worker(thread: int, script: list[tuple[str, int, str]]) -> None:
        own_ids: set[tuple[int, int]] = set()
        for step, (operation, number, name) in enumerate(script):
            handler_id = (thread, number)
            execution = (thread, step)
            if operation.startswith("toggle"):
                if handler_id in own_ids:
                    own_ids.remove(handler_id)
                    telemetry.detach(handler_id)
                else:
                    names = [name] if name else NAMES
                    telemetry.attach_many(handler_id, names, handler, handler_id)
                    own_ids.add(handler_id)
            elif operation == "observe":
                with telemetry.observe(lambda *_: None):
                    pass
            else:
                executed.append(execution)
                if operation == "execute":
                    telemetry.execute(name, {"execution": execution})
                else:
                    telemetry.event(name).execute({"execution": execution})
        remaining_ids.append(own_ids)

    run_concurrently(*(lambda t=t, s=s: worker(t, s) for t, s in enumerate(scripts)))

    always = [execution for handler_id, execution in called if handler_id == "always"]
    assert sorted(always) == sorted(executed)
    assert max(collections.Counter(called).values(), default=1) == 1
    attached = {info.handler_id for info in telemetry.list_handlers()}
    assert attached == {"always"}.union(*remaining_ids)
    assert_consistent(telemetry, called)


@pytest.mark.medium
def test_stable_handler_gets_every_event_once_while_others_attach_and_detach(
    telemetry: Telemetry,
) -> None:
    called: list[tuple[Any, Any]] = []

    def handler(_event: str, measurements: Any, _metadata: Any, config: Any) -> None:
        called.append((config, measurements.get("execution")))

    telemetry.attach("always", NAMES[1], handler, "always")
    handle = telemetry.event("a.b")

    def execute(thread: int) -> None:
        for number in range(500):
            execution = {"execution": (thread, number)}
            if number % 2:
                handle.execute(execution)
            else:
                telemetry.execute(NAMES[1], execution)

    def churn(thread: int) -> None:
        for number in range(100):
            telemetry.attach_many((thread, number), NAMES, handler, "churned")
            with telemetry.observe(lambda *_: None):
                telemetry.detach((thread, number))

    run_concurrently(
        *(lambda t=t: execute(t) for t in range(THREADS // 2)),
        *(lambda t=t: churn(t) for t in range(THREADS // 2)),
    )

    always = [execution for config, execution in called if config == "always"]
    assert sorted(always) == [(t, n) for t in range(THREADS // 2) for n in range(500)]
    assert [info.handler_id for info in telemetry.list_handlers()] == ["always"]
    assert_consistent(telemetry, called)


@pytest.mark.medium
def test_detached_handler_is_not_called_by_later_events(telemetry: Telemetry) -> None:
    detached: set[tuple[int, int]] = set()
    late: list[object] = []

    def handler(_event: str, measurements: Any, _metadata: Any, config: Any) -> None:
        if config in measurements["detached"]:
            late.append(config)

    def work(thread: int) -> None:
        for number in range(100):
            telemetry.attach((thread, number), NAMES[1], handler, (thread, number))
            telemetry.execute("a.b", {"detached": frozenset(detached)})
            telemetry.detach((thread, number))
            detached.add((thread, number))
            telemetry.execute("a.b", {"detached": frozenset(detached)})

    run_concurrently(*(lambda t=t: work(t) for t in range(THREADS)))

    assert late == []
    assert not telemetry.event("a.b").handlers


def test_concurrent_attach_of_one_id_has_one_winner(telemetry: Telemetry) -> None:
    for number in range(50):
        outcomes: list[str] = []

        def attach(number: int = number, outcomes: list[str] = outcomes) -> None:
            try:
                telemetry.attach(number, NAMES[1], lambda *_: None)
                outcomes.append("attached")
            except HandlerExistsError:
                outcomes.append("rejected")

        run_concurrently(*[attach] * THREADS)
        assert sorted(outcomes) == ["attached"] + ["rejected"] * (THREADS - 1)

    assert len(telemetry.event("a.b").handlers) == 50


@pytest.mark.medium
def test_concurrent_detach_of_one_id_has_one_winner(telemetry: Telemetry) -> None:
    for number in range(50):
        telemetry.attach(number, "a.b", lambda *_: None)
        outcomes: list[str] = []

        def detach(number: int = number, outcomes: list[str] = outcomes) -> None:
            try:
                telemetry.detach(number)
                outcomes.append("detached")
            except HandlerNotFoundError:
                outcomes.append("rejected")

        run_concurrently(*[detach] * THREADS)
        assert sorted(outcomes) == ["detached"] + ["rejected"] * (THREADS - 1)

    assert telemetry.event("a.b").handlers == ()


def test_handler_that_is_detached_in_several_threads_is_reported_once(
    telemetry: Telemetry, failures: list[Any], caplog: pytest.LogCaptureFixture
) -> None:
    barrier = threading.Barrier(THREADS, timeout=WAIT_TIMEOUT_S)

    def fail(*_: object) -> None:
        barrier.wait()
        raise RuntimeError

    telemetry.attach("h", "a.b", fail, on_failure="detach")
    run_concurrently(*[lambda: telemetry.execute("a.b", {})] * THREADS)

    assert [data["handler_id"] for _, data in failures] == ["h"]
    assert len(caplog.records) == 1


def test_kept_handler_that_fails_in_several_threads_is_logged_once(
    telemetry: Telemetry, failures: list[Any], caplog: pytest.LogCaptureFixture
) -> None:
    barrier = threading.Barrier(THREADS, timeout=WAIT_TIMEOUT_S)

    def fail(*_: object) -> None:
        barrier.wait()
        raise RuntimeError

    telemetry.attach("h", "a.b", fail, on_failure="keep")
    run_concurrently(*[lambda: telemetry.execute("a.b", {})] * THREADS)

    assert len(failures) == THREADS
    assert len(caplog.records) == 1
    assert {info.failures for info in telemetry.list_handlers("a.b")} == {THREADS}


@pytest.mark.medium
def test_threads_get_the_same_handle_for_a_name(telemetry: Telemetry) -> None:
    for number in range(50):
        handles: list[object] = []
        prefix = f"a.n{number}"

        def make(prefix: str = prefix, handles: list[object] = handles) -> None:
            with telemetry.span(prefix):
                handles += [telemetry.event(prefix), telemetry.spanning(prefix)]

        run_concurrently(*[make] * THREADS)
        assert len(set(map(id, handles))) == 2
