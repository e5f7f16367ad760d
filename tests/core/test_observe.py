# SPDX-License-Identifier: Apache-2.0
"""Observers, which receive events of any name."""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping
from typing import Any

import pytest

from heliograph import Telemetry

Seen = list[tuple[str, Mapping[str, Any], Mapping[str, Any]]]


@pytest.fixture
def seen() -> Seen:
    return []


@pytest.fixture
def see(seen: Seen) -> Callable[[str, Mapping[str, Any], Mapping[str, Any]], None]:
    return lambda *payload: seen.append(payload)


class TestReceiving:
    def test_observer_gets_the_same_events_and_mappings_as_handlers(
        self, telemetry: Telemetry, seen: Seen, see: Callable[..., None]
    ) -> None:
        measurements, metadata = {"count": 1}, {"who": "x"}
        telemetry.attach("h", "a.b", lambda *_: None)
        with telemetry.observe(see):
            telemetry.execute("a.b", measurements, metadata)

        assert seen == [("a.b", measurements, metadata)]
        assert seen[0][1] is measurements
        assert seen[0][2] is metadata

    def test_observer_sees_unhandled_and_malformed_names(
        self, telemetry: Telemetry, seen: Seen, see: Callable[..., None]
    ) -> None:
        with telemetry.observe(see):
            telemetry.execute("a.b", {})
            telemetry.execute("Not A Name", {})

        assert [event for event, _, _ in seen] == ["a.b", "Not A Name"]

    @pytest.mark.parametrize("created", ["before", "after"])
    def test_observer_enables_guarded_events(
        self, telemetry: Telemetry, seen: Seen, see: Callable[..., None], created: str
    ) -> None:
        handle = telemetry.event("a.b") if created == "before" else None
        with telemetry.observe(see):
            handle = handle or telemetry.event("a.b")
            if handle.handlers:
                handle.execute({"count": 1})

        assert [event for event, _, _ in seen] == ["a.b"]
        assert not handle.handlers

    def test_observer_sees_spans(
        self, telemetry: Telemetry, seen: Seen, see: Callable[..., None]
    ) -> None:
        with telemetry.observe(see), telemetry.span("a.b"), telemetry.spanning("c.d")():
            pass

        assert [event for event, _, _ in seen] == ["a.b.start", "c.d.start", "c.d.stop", "a.b.stop"]

    def test_observer_sees_handler_failures(
        self, telemetry: Telemetry, seen: Seen, see: Callable[..., None]
    ) -> None:
        def fail(*_: object) -> None:
            raise RuntimeError

        telemetry.attach("h", "a.b", fail)
        with telemetry.observe(see):
            telemetry.execute("a.b", {})

        assert sorted(event for event, _, _ in seen) == ["a.b", "telemetry.handler.failure"]

    def test_observer_sees_only_its_own_dispatcher(
        self, telemetry: Telemetry, seen: Seen, see: Callable[..., None]
    ) -> None:
        with telemetry.observe(see):
            Telemetry().execute("a.b", {})

        assert seen == []

    def test_observer_runs_after_all_handlers(self, telemetry: Telemetry) -> None:
        order: list[str] = []
        with telemetry.observe(lambda *_: order.append("observer")):
            telemetry.attach("h", "a.b", lambda *_: order.append("handler"))
            telemetry.execute("a.b", {})
            telemetry.event("a.b").execute({})

        assert order == ["handler", "observer"] * 2

    def test_attaching_and_detaching_handlers_does_not_affect_an_observer(
        self, telemetry: Telemetry, seen: Seen, see: Callable[..., None]
    ) -> None:
        with telemetry.observe(see):
            telemetry.attach("h", "a.b", lambda *_: None)
            telemetry.detach("h")
            telemetry.execute("a.b", {})
            telemetry.event("a.b").execute({})

        assert len(seen) == 2

    def test_observers_can_be_multiple_and_repeated(
        self, telemetry: Telemetry, seen: Seen, see: Callable[..., None]
    ) -> None:
        with telemetry.observe(see), telemetry.observe(see) as second, telemetry.observe(see):
            second.close()
            telemetry.execute("a.b", {})

        assert len(seen) == 2


class TestClosing:
    def test_closed_observer_receives_nothing(
        self, telemetry: Telemetry, seen: Seen, see: Callable[..., None]
    ) -> None:
        handle = telemetry.event("a.b")
        telemetry.attach("h", "c.d", lambda *_: None)
        observation = telemetry.observe(see)
        before = observation.closed

        observation.close()

        assert (before, observation.closed) == (False, True)
        for name in ("a.b", "c.d", "e.f"):
            telemetry.execute(name, {})
            telemetry.event(name).execute({})
        assert seen == []
        assert not handle.handlers

    def test_closing_is_idempotent(self, telemetry: Telemetry) -> None:
        observation = telemetry.observe(lambda *_: None)
        with observation:
            observation.close()

        assert observation.closed

    def test_observer_is_not_in_list_handlers(self, telemetry: Telemetry) -> None:
        with telemetry.observe(lambda *_: None):
            assert telemetry.list_handlers() == []

    def test_absent_observer_adds_no_cost(self, telemetry: Telemetry) -> None:
        handle = telemetry.event("a.b")
        before = handle.handlers

        telemetry.observe(lambda *_: None).close()

        assert handle.handlers == before == ()


class TestFailing:
    def test_failing_observer_stays_attached_and_is_logged_for_the_original_event(
        self, telemetry: Telemetry, failures: list[Any], caplog: pytest.LogCaptureFixture
    ) -> None:
        observation = telemetry.observe(lambda *_: 1 / 0)
        for _ in range(3):
            telemetry.execute("a.b", {})

        assert not observation.closed
        assert [data["event_name"] for _, data in failures] == 3 * ["a.b"]
        (message,) = caplog.messages
        assert "failed on a.b" in message

    def test_failing_observer_can_be_detached_reported_and_logged(
        self, telemetry: Telemetry, failures: list[Any], caplog: pytest.LogCaptureFixture
    ) -> None:
        def fail(*_: object) -> None:
            raise RuntimeError("on purpose")

        observation = telemetry.observe(fail, on_failure="detach")
        telemetry.execute("a.b", {"count": 1}, {"who": "x"})
        telemetry.execute("a.b", {"count": 2})

        assert observation.closed
        ((_, data),) = failures
        assert data["handler_id"] is fail
        assert data["event_name"] == "a.b"
        assert data["events"] == ()
        assert data["measurements"] == {"count": 1}
        assert data["metadata"] == {"who": "x"}
        assert len(caplog.records) == 1

    def test_failing_observer_does_not_affect_other_observers(
        self, telemetry: Telemetry, seen: Seen, see: Callable[..., None]
    ) -> None:
        def fail(*_: object) -> None:
            raise RuntimeError

        with telemetry.observe(fail), telemetry.observe(see):
            telemetry.execute("a.b", {})

        assert "a.b" in [event for event, _, _ in seen]

    @pytest.mark.parametrize("how", ["by name", "by handle"])
    def test_raise_policy_propagates_to_the_emitter(
        self, telemetry: Telemetry, failures: list[Any], how: str
    ) -> None:
        class Nonconforming(Exception):
            pass

        def fail(*_: object) -> None:
            raise Nonconforming

        execute: Callable[..., None] = telemetry.event("a.b").execute
        if how == "by name":
            execute = functools.partial(telemetry.execute, "a.b")
        with telemetry.observe(fail, on_failure="raise") as observation:
            for _ in range(2):
                with pytest.raises(Nonconforming):
                    execute({})

            assert not observation.closed
        assert failures == []


class TestBadInput:
    @pytest.mark.parametrize("callback", [None, "print", 1])
    def test_non_callable_observer_is_rejected(self, telemetry: Telemetry, callback: Any) -> None:
        with pytest.raises(TypeError) as caught:
            telemetry.observe(callback)

        assert str(caught.value) == f"observer is not callable: {callback!r}"

    def test_coroutine_function_is_rejected(self, telemetry: Telemetry) -> None:
        async def callback(*_: object) -> None:
            pass

        with pytest.raises(TypeError, match="observer is a coroutine or generator function"):
            telemetry.observe(callback)

    @pytest.mark.parametrize("policy", ["quarantine", None])
    def test_unknown_policy_is_rejected(self, telemetry: Telemetry, policy: Any) -> None:
        with pytest.raises(ValueError, match="must be 'keep', 'detach' or 'raise'"):
            telemetry.observe(print, on_failure=policy)


class TestFirstEvents:
    """A first-only observer receives one event per name, and adds no cost to later ones."""

    def test_observer_sees_the_first_event_of_each_name(
        self, telemetry: Telemetry, seen: Seen, see: Callable[..., None]
    ) -> None:
        telemetry.attach("h", "a.b", lambda *_: None)
        guarded, handled = telemetry.event("c.d"), telemetry.event("a.b")
        with telemetry._observe_first(see) as observation:
            for number in range(3):
                if guarded.handlers:
                    guarded.execute({"count": number})
                handled.execute({"count": number})
                telemetry.execute("Not A Name", {"count": number})
                telemetry.event("e.f").execute_many([({"count": number}, {})])

            names = ["c.d", "a.b", "Not A Name", "e.f"]
            assert [(event, measured) for event, measured, _ in seen] == [
                (name, {"count": 0}) for name in names
            ]
            assert guarded.handlers == ()
            assert len(handled.handlers) == 1
            assert telemetry.event("g.h").handlers
            # An event without handlers is back to costing a single lookup.
            assert telemetry._router.table["c.d"] is None
        assert observation.closed
        assert telemetry._router.table.keys() == {"a.b"}
        assert not telemetry.event("g.h").handlers

    def test_other_handlers_and_observers_are_unaffected(
        self, telemetry: Telemetry, seen: Seen, see: Callable[..., None]
    ) -> None:
        event, handled = telemetry.event("a.b"), []
        with telemetry._observe_first(lambda *_: None):
            event.execute({})
            telemetry.attach("h", "a.b", lambda *_: handled.append(1))
            event.execute({})
            telemetry.detach("h")
            with telemetry.observe(see):
                telemetry.execute("a.b", {})
            assert not event.handlers
            telemetry.execute("a.b", {})
        assert (len(handled), len(seen)) == (1, 1)

    def test_second_observer_sees_each_name_again(
        self, telemetry: Telemetry, seen: Seen, see: Callable[..., None]
    ) -> None:
        with telemetry._observe_first(lambda *_: None):
            telemetry.execute("a.b", {})
            with telemetry._observe_first(see):
                telemetry.execute("a.b", {})
                telemetry.execute("a.b", {})
            assert len(seen) == 1

    def test_uncached_handles_reflect_the_observer(
        self, telemetry: Telemetry, monkeypatch: pytest.MonkeyPatch, see: Callable[..., None]
    ) -> None:
        monkeypatch.setattr("heliograph._core.dispatcher._MAX_CACHED_HANDLES", 0)
        uncached = telemetry.event("a.b")
        assert uncached.handlers == ()
        with telemetry._observe_first(see):
            assert uncached.handlers
            uncached.execute({})
            assert uncached.handlers == ()

    def test_event_in_flight_after_close_is_ignored(
        self, telemetry: Telemetry, seen: Seen, see: Callable[..., None]
    ) -> None:
        with telemetry._observe_first(see):
            ((call, config, _),) = telemetry.event("a.b").handlers
        call("a.b", {}, {}, config)
        assert (seen, telemetry._router.table) == ([], {})

    def test_failing_first_only_observer_stays_attached(self, telemetry: Telemetry) -> None:
        def fail(*_: object) -> None:
            raise ValueError

        observation = telemetry._observe_first(fail)
        telemetry.execute("a.b", {})
        assert not observation.closed
        assert telemetry.event("c.d").handlers


class TestPassiveObservers:
    """A passive observer only receives events that are emitted anyway."""

    @staticmethod
    def is_wanted(name: str) -> bool:
        return name.startswith("a.")

    def test_passive_observer_receives_events_without_enabling_them(
        self, telemetry: Telemetry, seen: Seen, see: Callable[..., None]
    ) -> None:
        guarded, other = telemetry.event("a.b"), telemetry.event("c.d")

        def handle(event: str, measurements: Any, metadata: Any, config: Any) -> None:
            assert config == self.is_wanted
            see(event, measurements, metadata)

        with telemetry._observe_quietly(handle, self.is_wanted):
            for event in (guarded, other):
                assert not event.handlers
                event.execute({})
            guarded.execute_many([({}, {})])
            telemetry.execute("a.e", {})
            with telemetry.span("a.f"):
                pass
            with telemetry.observe(lambda *_: None):
                assert len(guarded.handlers) == 1
        guarded.execute({})

        assert [event for event, *_ in seen] == ["a.b", "a.b", "a.e", "a.f.start", "a.f.stop"]
        assert telemetry._router.table == {}

    def test_first_only_observer_enables_only_selected_events(
        self, telemetry: Telemetry, seen: Seen, see: Callable[..., None]
    ) -> None:
        with telemetry._observe_first(see, self.is_wanted):
            assert telemetry.event("a.b").handlers
            assert not telemetry.event("c.d").handlers
            telemetry.event("c.d").execute({})

        assert [event for event, *_ in seen] == ["c.d"]

    def test_passive_observers_surround_the_handlers_of_a_span(self, telemetry: Telemetry) -> None:
        called: list[str] = []
        for stage in ("start", "stop"):
            telemetry.attach(stage, f"a.b.{stage}", lambda *_: called.append("handler"))
        with (
            telemetry._observe_quietly(lambda *_: called.append("quiet"), self.is_wanted),
            telemetry.span("a.b"),
        ):
            pass

        assert called == ["quiet", "handler", "handler", "quiet"]

    def test_uncached_handles_reflect_the_observer(
        self, telemetry: Telemetry, monkeypatch: pytest.MonkeyPatch, seen: Seen
    ) -> None:
        monkeypatch.setattr("heliograph._core.dispatcher._MAX_CACHED_HANDLES", 0)
        uncached = telemetry.event("a.b")
        with telemetry._observe_quietly(lambda *_: seen.append(("", {}, {})), self.is_wanted):
            assert not uncached.handlers
            uncached.execute({})
        assert len(seen) == 1

    def test_failing_passive_observer_stays_attached(
        self, telemetry: Telemetry, caplog: pytest.LogCaptureFixture
    ) -> None:
        def fail(*_: object) -> None:
            raise ValueError

        with telemetry._observe_quietly(fail, self.is_wanted) as observation:
            telemetry.execute("a.b", {})
            assert not observation.closed
        assert "it stays attached" in caplog.text
