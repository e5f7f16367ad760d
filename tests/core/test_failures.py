# SPDX-License-Identifier: Apache-2.0
"""Handlers that raise are reported and logged without affecting the emitter."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import traceback
from collections.abc import Callable
from itertools import count
from typing import Any

import pytest
import trio

from heliograph import Telemetry
from heliograph.testing import FrozenClock

FAILURE = "telemetry.handler.failure"


class Broken(Exception):
    pass


def fail(*_: object) -> None:
    raise Broken("on purpose")


@pytest.fixture(params=["by name", "by handle"])
def execute(request: pytest.FixtureRequest, telemetry: Telemetry) -> Callable[..., None]:
    """A function that emits `a.b`, by name or through its handle."""
    if request.param == "by handle":
        return telemetry.event("a.b").execute
    return lambda *payload: telemetry.execute("a.b", *payload)


@pytest.mark.parametrize("end", ["start", "stop", "exception"])
def test_failing_handler_does_not_affect_a_span(
    telemetry: Telemetry, failures: list[Any], end: str
) -> None:
    telemetry.attach("h", f"a.b.{end}", fail)

    with contextlib.suppress(LookupError), telemetry.span("a.b", {"who": "x"}) as active:
        active.metadata["more"] = 1
        active.measurements["bytes"] = 2
        if end == "exception":
            raise LookupError

    [(_, data)] = failures
    assert data["event_name"] == f"a.b.{end}"
    assert data["metadata"]["who"] == "x"
    assert len(telemetry.list_handlers("a.b")) == 1


class TestReport:
    def test_failure_event_identifies_handler_event_and_error(
        self,
        telemetry: Telemetry,
        execute: Callable[..., None],
        failures: list[Any],
        clock: FrozenClock,
    ) -> None:
        config, measurements, metadata = object(), {"count": 1}, {"who": "x"}
        telemetry.attach_many("h", ["a.b", "c.d"], fail, config)
        clock.advance(5)

        execute(measurements, metadata)

        assert len(failures) == 1
        measured, data = failures[0]
        assert measured == {"monotonic_time": 1_005_000_000_000, "system_time": 2_005_000_000_000}
        stacktrace = data.pop("stacktrace")
        reason = data.pop("reason")
        assert data == {
            "event_name": "a.b",
            "handler_id": "h",
            "handler_config": config,
            "kind": "error",
            "events": ("a.b", "c.d"),
            "measurements": measurements,
            "metadata": metadata,
            "on_failure": "keep",
        }
        assert data["measurements"] is measurements
        assert data["metadata"] is metadata
        assert isinstance(reason, Broken)
        assert isinstance(stacktrace, traceback.StackSummary)
        assert stacktrace[-1].name == "fail"
        assert stacktrace[-1].line == 'raise Broken("on purpose")'

    def test_stacktrace_does_not_retain_locals(
        self, telemetry: Telemetry, failures: list[Any]
    ) -> None:
        telemetry.attach("h", "a.b", fail)
        telemetry.execute("a.b", {})

        assert all(frame.locals is None for frame in failures[0][1]["stacktrace"])

    def test_failure_event_has_real_integer_times(
        self, telemetry: Telemetry, failures: list[Any]
    ) -> None:
        telemetry.attach("h", "a.b", fail)
        telemetry.execute("a.b", {})

        measured = failures[0][0]
        assert type(measured["monotonic_time"]) is int
        assert type(measured["system_time"]) is int
        assert measured["system_time"] > 1_700_000_000_000_000_000

    def test_handler_is_detached_before_it_is_reported(self, telemetry: Telemetry) -> None:
        left: list[str] = []
        telemetry.attach_many("h", ["a.b", "c.d"], fail, on_failure="detach")
        telemetry.attach(
            "f", FAILURE, lambda *_: left.extend(i.event for i in telemetry.list_handlers())
        )

        telemetry.execute("a.b", {})

        assert left == [FAILURE]
        assert not telemetry.event("a.b").handlers
        assert not telemetry.event("c.d").handlers

    def test_failure_event_is_emitted_before_logging(
        self, telemetry: Telemetry, caplog: pytest.LogCaptureFixture
    ) -> None:
        logged: list[int] = []
        telemetry.attach("f", FAILURE, lambda *_: logged.append(len(caplog.records)))
        telemetry.attach("h", "a.b", fail)

        telemetry.execute("a.b", {})

        assert logged == [0]
        assert len(caplog.records) == 1

    def test_every_failing_handler_is_reported(
        self, telemetry: Telemetry, execute: Callable[..., None], failures: list[Any]
    ) -> None:
        for number in range(3):
            telemetry.attach(number, "a.b", fail)

        execute({})
        execute({})

        assert sorted(data["handler_id"] for _, data in failures) == [0, 0, 1, 1, 2, 2]

    def test_handler_that_detaches_itself_and_fails_is_not_reported(
        self, telemetry: Telemetry, failures: list[Any]
    ) -> None:
        def leave_and_fail(*_: object) -> None:
            telemetry.detach("h")
            raise Broken

        telemetry.attach("h", "a.b", leave_and_fail, on_failure="detach")
        telemetry.execute("a.b", {})

        assert failures == []

    def test_failure_does_not_detach_a_replacement_with_the_same_id(
        self, telemetry: Telemetry, calls: list[Any], record: Callable[..., None]
    ) -> None:
        def replace_and_fail(*_: object) -> None:
            telemetry.detach("h")
            telemetry.attach("h", "a.b", record)
            raise Broken

        telemetry.attach("h", "a.b", replace_and_fail, on_failure="detach")
        telemetry.execute("a.b", {"n": 1})
        telemetry.execute("a.b", {"n": 2})

        assert [call[1] for call in calls] == [{"n": 2}]


class TestLog:
    def test_failure_is_logged_once_with_the_exception(
        self,
        telemetry: Telemetry,
        execute: Callable[..., None],
        caplog: pytest.LogCaptureFixture,
    ) -> None:
        telemetry.attach(("module", 7), "a.b", fail)

        execute({})
        execute({})

        (line,) = caplog.records
        assert line.name == "heliograph"
        assert line.levelno == logging.ERROR
        assert line.getMessage().startswith("handler ('module', 7) failed on a.b; it stays")
        assert line.exc_info is not None
        assert isinstance(line.exc_info[1], Broken)

    def test_failing_log_filter_does_not_affect_the_emitter(
        self, telemetry: Telemetry, execute: Callable[..., None]
    ) -> None:
        logger = logging.getLogger("heliograph")
        telemetry.attach("h", "a.b", fail)

        def broken_filter(_: logging.LogRecord) -> bool:
            raise OSError("disk full")

        logger.addFilter(broken_filter)
        try:
            execute({})
        finally:
            logger.removeFilter(broken_filter)

        assert [info.failures for info in telemetry.list_handlers()] == [1]


class TestFailingFailureHandlers:
    def test_failing_failure_handler_is_detached_and_only_logged(
        self,
        telemetry: Telemetry,
        failures: list[Any],
        caplog: pytest.LogCaptureFixture,
    ) -> None:
        telemetry.attach("f", FAILURE, fail, on_failure="detach")
        telemetry.attach("h", "a.b", fail, on_failure="detach")

        telemetry.execute("a.b", {})

        assert [data["handler_id"] for _, data in failures] == ["h"]
        assert sorted(line.getMessage() for line in caplog.records) == [
            f"handler 'f' failed on {FAILURE}; it was detached",
            "handler 'h' failed on a.b; it was detached",
        ]
        assert [info.handler_id for info in telemetry.list_handlers()] == ["failures"]

    @pytest.mark.parametrize("policy", ["keep", "quarantine"])
    def test_failure_reporting_does_not_recurse_under_any_policy(
        self, telemetry: Telemetry, failures: list[Any], policy: Any
    ) -> None:
        telemetry.attach("f", FAILURE, fail, on_failure=policy)
        telemetry.attach("h", "a.b", fail)

        telemetry.execute("a.b", {})

        assert [data["handler_id"] for _, data in failures] == ["h"]

    def test_later_failures_are_still_reported(
        self, telemetry: Telemetry, failures: list[Any]
    ) -> None:
        telemetry.attach("f", FAILURE, fail)
        telemetry.attach("h", "a.b", fail)
        telemetry.attach("i", "c.d", fail)

        telemetry.execute("a.b", {})
        telemetry.execute("c.d", {})

        assert [data["handler_id"] for _, data in failures] == ["h", "i"]

    def test_interrupt_in_a_failure_handler_propagates_and_reporting_continues(
        self, telemetry: Telemetry, failures: list[Any]
    ) -> None:
        def leave(*_: object) -> None:
            telemetry.detach("f")
            raise KeyboardInterrupt

        telemetry.attach("f", FAILURE, leave)
        telemetry.attach("h", "a.b", fail)
        telemetry.attach("i", "c.d", fail)

        with pytest.raises(KeyboardInterrupt):
            telemetry.execute("a.b", {})
        telemetry.execute("c.d", {})

        assert [data["handler_id"] for _, data in failures] == ["h", "i"]

    def test_application_can_emit_the_failure_event(
        self, telemetry: Telemetry, calls: list[Any], record: Callable[..., None]
    ) -> None:
        telemetry.attach("f", FAILURE, record)

        telemetry.execute(FAILURE, {}, {"handler_id": "foreign"})

        assert [call[2] for call in calls] == [{"handler_id": "foreign"}]


class TestCancellation:
    def test_asyncio_cancellation_propagates_without_detaching(
        self, telemetry: Telemetry, execute: Callable[..., None], failures: list[Any]
    ) -> None:
        def cancel(*_: object) -> None:
            raise asyncio.CancelledError

        telemetry.attach("h", "a.b", cancel)

        async def main() -> None:
            execute({})

        with pytest.raises(asyncio.CancelledError):
            asyncio.run(main())

        assert failures == []
        assert len(telemetry.list_handlers("a.b")) == 1

    def test_trio_cancellation_propagates_without_detaching(
        self, telemetry: Telemetry, execute: Callable[..., None], failures: list[Any]
    ) -> None:
        def cancel(*_: object) -> None:
            # This is the simplest way for a synchronous handler to raise `trio.Cancelled`.
            trio.from_thread.check_cancelled()

        telemetry.attach("h", "a.b", cancel)

        async def main() -> bool:
            with trio.CancelScope() as scope:
                scope.cancel()
                await trio.to_thread.run_sync(execute, {}, abandon_on_cancel=False)
            return scope.cancelled_caught

        assert trio.run(main)
        assert failures == []
        assert len(telemetry.list_handlers("a.b")) == 1


@pytest.mark.usefixtures("disable_gc")
class TestStackOverflow:
    """A handler that emits its own event recurses until it reaches the recursion limit."""

    @pytest.mark.medium
    @pytest.mark.parametrize("depth", range(40))
    def test_handler_that_exhausts_the_stack_fails_once_and_is_detached(
        self, telemetry: Telemetry, failures: list[Any], depth: int
    ) -> None:
        # Each starting depth makes the stack overflow at a different point in the dispatcher.

        def loop(event: str, *_: object) -> None:
            telemetry.execute(event, {})

        def descend(more: int) -> None:
            descend(more - 1) if more else telemetry.execute("a.b", {})

        telemetry.attach_many("h", ["a.b", "c.d"], loop)
        handles = [telemetry.event("a.b"), telemetry.event("c.d")]

        descend(depth)

        assert [data["handler_id"] for _, data in failures] == ["h"]
        assert isinstance(failures[0][1]["reason"], RecursionError)
        assert telemetry.list_handlers("a.b") == []
        assert not any(handle.handlers for handle in handles)
        telemetry.execute("a.b", {})

    @pytest.mark.medium
    def test_emitter_with_a_full_stack_only_gets_recursion_errors(
        self, telemetry: Telemetry, failures: list[Any]
    ) -> None:
        reached: list[RecursionError] = []

        def descend() -> None:
            try:
                descend()
            except RecursionError as error:
                reached.append(error)
                telemetry.execute("a.b", {})

        telemetry.attach("h", "a.b", fail)
        descend()

        assert any(isinstance(error.__cause__, Broken) for error in reached)
        assert [type(data["reason"]) for _, data in failures] == [Broken]
        assert len(telemetry.list_handlers("a.b")) == 1

    @pytest.mark.parametrize("frames_per_call", [0, 80])
    @pytest.mark.parametrize("way", ["execute", "handle", "execute_many"])
    def test_handler_that_triggers_itself_twice_is_detached_and_logged(
        self, telemetry, failures, caplog, frames_per_call, way
    ):
        calls = count()
        emit = {
            "execute": lambda: telemetry.execute("a.b", {}),
            "handle": lambda: telemetry.event("a.b").execute({}),
            "execute_many": lambda: telemetry.event("a.b").execute_many([({}, {})]),
        }[way]

        def descend(more: int) -> None:
            descend(more - 1) if more else emit()

        def echo(*_: object) -> None:
            number = next(calls)
            if number == 0:
                raise Broken  # its log message must not suppress the next one
            if number > 5_000:
                pytest.fail("the handler wasn't stopped")
            descend(frames_per_call)
            descend(frames_per_call)

        telemetry.attach("h", "a.b", echo)
        emit()
        emit()

        assert telemetry.list_handlers("a.b") == []
        assert [data["on_failure"] for _, data in failures] == ["keep", "detach"]
        assert "detached" in caplog.messages[-1]

    def test_handler_that_overflows_on_a_deep_value_stays_attached(self, telemetry, failures):
        def measure_depth(value: list[Any]) -> int:
            return 1 + measure_depth(value[0])

        endless: list[Any] = []
        endless.append(endless)
        telemetry.attach("h", "a.b", lambda *_: measure_depth(endless))
        telemetry.execute("a.b", {})

        assert [type(data["reason"]) for _, data in failures] == [RecursionError]
        assert len(telemetry.list_handlers("a.b")) == 1


def test_failing_handler_of_the_failure_event_does_not_log_a_redacted_message(
    telemetry: Telemetry, caplog: pytest.LogCaptureFixture
) -> None:
    telemetry.class_only.add("a.b.exception")
    telemetry.attach("audit", "a.b.exception", fail)
    telemetry.attach("alert", FAILURE, fail)
    secret = "card-4111"

    with pytest.raises(ValueError, match=secret), telemetry.span("a.b"):
        raise ValueError(secret)

    assert len(caplog.records) == 2
    assert secret not in caplog.text


def test_key_error_logs_the_keys_without_their_values(telemetry, caplog):
    telemetry.attach("h", "a.b", lambda _event, _measurements, metadata, _: metadata["exception"])

    telemetry.execute("a.b", {"size": 4821}, {"reason": "hunter2"})

    (message,) = caplog.messages
    assert "['size'] in the measurements" in message
    assert "['reason'] in the metadata" in message
    assert "4821" not in message
    assert "hunter2" not in caplog.text


def test_key_error_is_logged_with_many_keys_or_without_a_mapping(telemetry, caplog):
    telemetry.attach("h", "a.b", lambda _event, measurements, *_: measurements["size"])

    telemetry.execute("a.b", dict.fromkeys(range(1000)), None)

    (message,) = caplog.messages
    assert "31] and more" in message
    assert "unreadable in the metadata" in message
