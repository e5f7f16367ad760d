# SPDX-License-Identifier: Apache-2.0
"""The failure policies `keep` and `quarantine`."""

from __future__ import annotations

import threading
from typing import Any

import pytest

from heliograph import HandlerNotFoundError, Telemetry
from heliograph.testing import FrozenClock
from tests.support.threads import run_concurrently
from tests.support.timeouts import WAIT_TIMEOUT_S


class Flaky:
    """A handler that fails while `broken`, and counts how often it was called."""

    def __init__(self) -> None:
        self.broken: BaseException | None = RuntimeError("on purpose")
        self.called = 0

    def __call__(self, *_: object) -> None:
        self.called += 1
        if self.broken is not None:
            raise self.broken


@pytest.fixture
def flaky() -> Flaky:
    return Flaky()


def state(telemetry: Telemetry, handler_id: str = "h") -> str:
    (only_state,) = {i.state for i in telemetry.list_handlers() if i.handler_id == handler_id}
    return only_state


class TestKeep:
    @pytest.fixture(autouse=True)
    def attach(self, telemetry: Telemetry, flaky: Flaky, clock: FrozenClock) -> None:
        telemetry.attach_many("h", ["a.b", "c.d"], flaky, on_failure="keep")

    def test_kept_handler_is_still_called(self, telemetry: Telemetry, flaky: Flaky) -> None:
        for _ in range(3):
            telemetry.execute("a.b", {})
            telemetry.event("c.d").execute({})

        assert flaky.called == 6
        assert state(telemetry) == "attached"

    def test_kept_handler_reports_every_failure(
        self, telemetry: Telemetry, failures: list[Any]
    ) -> None:
        for count in range(3):
            telemetry.execute("a.b", {"count": count})

        assert [data["measurements"] for _, data in failures] == [
            {"count": 0},
            {"count": 1},
            {"count": 2},
        ]
        assert {data["on_failure"] for _, data in failures} == {"keep"}

    def test_kept_handler_is_logged_at_most_once_a_minute(
        self, telemetry: Telemetry, clock: FrozenClock, caplog: pytest.LogCaptureFixture
    ) -> None:
        logged: list[int] = []
        for seconds in (0, 0, 59, 0.999, 0.001, 0, 59.999, 0.001):
            clock.advance(seconds)
            telemetry.execute("a.b", {})
            logged.append(len(caplog.records))

        assert logged == [1, 1, 1, 1, 2, 2, 2, 3]
        assert caplog.records[0].getMessage().startswith("handler 'h' failed on a.b")
        assert "failure 8" in caplog.records[-1].getMessage()

    def test_log_throttling_is_per_handler(
        self, telemetry: Telemetry, flaky: Flaky, caplog: pytest.LogCaptureFixture
    ) -> None:
        telemetry.attach("i", "a.b", flaky, on_failure="keep")

        telemetry.execute("a.b", {})

        assert len(caplog.records) == 2

    def test_failures_are_counted(self, telemetry: Telemetry, flaky: Flaky) -> None:
        telemetry.execute("a.b", {})
        flaky.broken = None
        telemetry.execute("a.b", {})

        assert {info.failures for info in telemetry.list_handlers()} == {1}


class TestQuarantine:
    @pytest.fixture(autouse=True)
    def attach(self, telemetry: Telemetry, flaky: Flaky, clock: FrozenClock) -> None:
        telemetry.attach_many("h", ["a.b", "c.d"], flaky, on_failure="quarantine")

    def test_quarantine_applies_to_all_events_of_a_handler(
        self, telemetry: Telemetry, flaky: Flaky
    ) -> None:
        telemetry.execute("a.b", {})
        assert state(telemetry) == "quarantined"

        telemetry.execute("a.b", {})
        telemetry.execute("c.d", {})
        telemetry.event("c.d").execute({})
        assert flaky.called == 1

    def test_successful_retry_after_a_second_ends_the_quarantine(
        self, telemetry: Telemetry, flaky: Flaky, clock: FrozenClock
    ) -> None:
        telemetry.execute("a.b", {})
        flaky.broken = None

        clock.advance(0.999_999_999)
        telemetry.execute("c.d", {})
        assert (flaky.called, state(telemetry)) == (1, "quarantined")

        clock.advance(0.000_000_001)
        telemetry.execute("c.d", {})
        assert (flaky.called, state(telemetry)) == (2, "attached")

        telemetry.execute("a.b", {})
        assert flaky.called == 3

    def test_quarantine_doubles_up_to_five_minutes(
        self, telemetry: Telemetry, flaky: Flaky, clock: FrozenClock
    ) -> None:
        telemetry.execute("a.b", {})
        for pause in (1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300):
            called = flaky.called
            clock.advance(pause - 0.001)
            telemetry.execute("a.b", {})
            assert flaky.called == called

            clock.advance(0.001)
            telemetry.execute("a.b", {})
            telemetry.execute("a.b", {})
            assert flaky.called == called + 1

    def test_backoff_resets_after_a_success(
        self, telemetry: Telemetry, flaky: Flaky, clock: FrozenClock
    ) -> None:
        telemetry.execute("a.b", {})
        clock.advance(1)
        telemetry.execute("a.b", {})
        failure, flaky.broken = flaky.broken, None
        clock.advance(2)
        telemetry.execute("a.b", {})
        assert state(telemetry) == "attached"

        flaky.broken = failure
        telemetry.execute("a.b", {})
        called = flaky.called
        clock.advance(1)
        telemetry.execute("a.b", {})
        assert flaky.called == called + 1

    def test_quarantined_handler_reports_and_logs_every_failure(
        self,
        telemetry: Telemetry,
        failures: list[Any],
        clock: FrozenClock,
        caplog: pytest.LogCaptureFixture,
    ) -> None:
        telemetry.execute("a.b", {})
        telemetry.execute("a.b", {})
        clock.advance(1)
        telemetry.execute("a.b", {})

        assert [data["on_failure"] for _, data in failures] == ["quarantine"] * 2
        assert [line.getMessage() for line in caplog.records] == [
            "handler 'h' failed on a.b; it is paused for 1 s",
            "handler 'h' failed on a.b; it is paused for 2 s",
        ]
        assert {info.failures for info in telemetry.list_handlers("a.b")} == {2}

    def test_release_ends_the_quarantine_immediately(
        self, telemetry: Telemetry, flaky: Flaky, clock: FrozenClock
    ) -> None:
        telemetry.execute("a.b", {})
        flaky.broken = None

        telemetry.release("h")

        assert state(telemetry) == "attached"
        telemetry.execute("a.b", {})
        telemetry.execute("c.d", {})
        assert flaky.called == 3

    def test_backoff_resets_after_a_release(
        self, telemetry: Telemetry, flaky: Flaky, clock: FrozenClock
    ) -> None:
        telemetry.execute("a.b", {})
        clock.advance(1)
        telemetry.execute("a.b", {})
        telemetry.release("h")
        telemetry.execute("a.b", {})
        called = flaky.called

        clock.advance(1)
        telemetry.execute("a.b", {})

        assert flaky.called == called + 1

    def test_releasing_an_attached_handler_has_no_effect(
        self, telemetry: Telemetry, flaky: Flaky
    ) -> None:
        telemetry.release("h")

        assert state(telemetry) == "attached"

    def test_releasing_an_unknown_id_raises(self, telemetry: Telemetry) -> None:
        with pytest.raises(HandlerNotFoundError, match="with the id 'nobody'"):
            telemetry.release("nobody")

    def test_quarantined_handler_can_be_detached(self, telemetry: Telemetry, flaky: Flaky) -> None:
        telemetry.execute("a.b", {})

        telemetry.detach("h")

        telemetry.execute("a.b", {})
        assert flaky.called == 1
        assert not telemetry.event("a.b").handlers

    def test_handler_that_detaches_itself_during_a_retry_stays_detached(
        self, telemetry: Telemetry, clock: FrozenClock
    ) -> None:
        seen: list[str] = []

        def handler(*_: object) -> None:
            seen.append("called")
            if len(seen) == 1:
                raise RuntimeError
            telemetry.detach("i")

        telemetry.attach("i", "e.f", handler, on_failure="quarantine")
        telemetry.execute("e.f", {})
        clock.advance(1)
        telemetry.execute("e.f", {})
        telemetry.execute("e.f", {})

        assert len(seen) == 2
        assert telemetry.list_handlers("e") == []

    def test_canceled_retry_is_repeated_with_the_next_event(
        self, telemetry: Telemetry, flaky: Flaky, clock: FrozenClock
    ) -> None:
        telemetry.execute("a.b", {})
        clock.advance(1)
        flaky.broken = KeyboardInterrupt()
        with pytest.raises(KeyboardInterrupt):
            telemetry.execute("a.b", {})
        assert state(telemetry) == "quarantined"

        flaky.broken = None
        telemetry.execute("a.b", {})
        assert state(telemetry) == "attached"

    def test_only_one_retry_runs_at_a_time(self, telemetry: Telemetry, clock: FrozenClock) -> None:
        entered, leave = threading.Event(), threading.Event()
        called: list[str] = []

        def handler(event: str, measurements: Any, metadata: Any, config: Any) -> None:
            called.append(measurements["who"])
            if measurements["who"] == "first":
                raise RuntimeError
            entered.set()
            assert leave.wait(WAIT_TIMEOUT_S)

        telemetry.attach("i", "e.f", handler, on_failure="quarantine")
        telemetry.execute("e.f", {"who": "first"})
        clock.advance(1)
        trial = threading.Thread(target=telemetry.execute, args=("e.f", {"who": "trial"}))
        trial.start()
        assert entered.wait(WAIT_TIMEOUT_S)
        clock.advance(1_000)
        telemetry.execute("e.f", {"who": "meanwhile"})
        leave.set()
        trial.join()
        telemetry.execute("e.f", {"who": "afterwards"})

        assert called == ["first", "trial", "afterwards"]

    def test_failures_of_calls_in_flight_do_not_extend_the_quarantine(
        self, telemetry: Telemetry, clock: FrozenClock
    ) -> None:
        barrier = threading.Barrier(8, timeout=WAIT_TIMEOUT_S)
        called: list[str] = []

        def handler(event: str, measurements: Any, metadata: Any, config: Any) -> None:
            called.append(event)
            if measurements:
                barrier.wait()
                raise RuntimeError

        telemetry.attach("i", "e.f", handler, on_failure="quarantine")
        run_concurrently(*[lambda: telemetry.execute("e.f", {"count": 1})] * 8)
        assert {info.failures for info in telemetry.list_handlers("e")} == {8}

        clock.advance(1)
        telemetry.execute("e.f", {})
        assert len(called) == 9
        assert state(telemetry, "i") == "attached"

    def test_handler_released_during_an_event_receives_it(
        self, telemetry: Telemetry, clock: FrozenClock
    ) -> None:
        called: list[str] = []

        def handler(*_: object) -> None:
            called.append("h")
            if len(called) == 1:
                raise RuntimeError

        # For each event, the releaser runs before the quarantined handler.
        telemetry.attach("releaser", "e.f", lambda *_: telemetry.release("i"))
        telemetry.attach("i", "e.f", handler, on_failure="quarantine")
        telemetry.execute("e.f", {})
        telemetry.execute("e.f", {})
        telemetry.execute("e.f", {})

        assert called == ["h", "h", "h"]
        assert state(telemetry, "i") == "attached"

    def test_retry_that_fails_after_a_release_restarts_the_backoff(
        self, telemetry: Telemetry, flaky: Flaky, clock: FrozenClock
    ) -> None:
        called: list[str] = []

        def handler(*_: object) -> None:
            called.append("h")
            if len(called) == 2:
                telemetry.release("i")
            if len(called) < 3:
                raise RuntimeError

        telemetry.attach("i", "e.f", handler, on_failure="quarantine")
        telemetry.execute("e.f", {})
        clock.advance(1)
        telemetry.execute("e.f", {})
        assert state(telemetry, "i") == "quarantined"
        clock.advance(1)
        telemetry.execute("e.f", {})
        assert (len(called), state(telemetry, "i")) == (3, "attached")
