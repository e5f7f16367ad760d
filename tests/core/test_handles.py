# SPDX-License-Identifier: Apache-2.0
"""`Event` and `Span` handles: their handlers, caching and batches."""

from __future__ import annotations

import copy
from collections.abc import Callable
from typing import Any, ClassVar

import pytest

import heliograph
from heliograph import Event, Span, Telemetry


def ignore(*_: object) -> None:
    pass


class TestEvent:
    def test_handle_reflects_attached_handlers(self, telemetry: Telemetry) -> None:
        handle = telemetry.event("a.b")
        listening = [len(handle.handlers)]
        telemetry.attach("h", "a.b", ignore)
        listening.append(len(handle.handlers))
        telemetry.attach("i", "a.b", ignore)
        listening.append(len(handle.handlers))
        telemetry.detach("h")
        listening.append(len(handle.handlers))
        telemetry.detach("i")
        listening.append(len(handle.handlers))

        assert listening == [0, 1, 2, 1, 0]

    def test_new_handle_reflects_existing_handlers(self, telemetry: Telemetry) -> None:
        telemetry.attach("h", "a.b", ignore)

        assert len(telemetry.event("a.b").handlers) == 1

    def test_handlers_tuple_is_copy_on_write(self, telemetry: Telemetry) -> None:
        handle = telemetry.event("a.b")
        telemetry.attach("h", "a.b", ignore)
        before = handle.handlers
        length = len(before)

        telemetry.attach("i", "a.b", ignore)

        assert type(before) is tuple
        assert len(before) == length
        assert handle.handlers is not before

    def test_handle_executes_its_event(
        self, telemetry: Telemetry, calls: list[Any], record: Callable[..., None]
    ) -> None:
        telemetry.attach("h", "a.b", record, 7)

        telemetry.event("a.b").execute({"count": 1}, {"who": "x"})

        assert calls == [("a.b", {"count": 1}, {"who": "x"}, 7)]

    def test_same_name_returns_the_same_handle(self, telemetry: Telemetry) -> None:
        assert telemetry.event("a.b") is telemetry.event("a.b")
        assert telemetry.event("a.b") is not telemetry.event("a.c")
        assert telemetry.event("a.b") is not Telemetry().event("a.b")

    def test_constructor_returns_the_default_dispatchers_handle(self) -> None:
        assert Event("a.b") is heliograph.default().event("a.b")
        assert Event("a.b").telemetry is heliograph.default()

    def test_event_repr(self, telemetry: Telemetry) -> None:
        assert repr(telemetry.event("a.b")) == "Event('a.b')"
        assert telemetry.event("a.b").name == "a.b"

    def test_event_is_subscriptable_at_run_time(self) -> None:
        handle = Event[dict[str, int], dict[str, str]]("a.b")

        assert handle is Event("a.b")

    @pytest.mark.parametrize("duplicate", [copy.copy, copy.deepcopy])
    def test_copy_returns_the_same_handle(
        self, telemetry: Telemetry, duplicate: Callable[[Any], Any]
    ) -> None:
        handle = telemetry.event("a.b")

        assert duplicate(handle) is handle
        assert duplicate([handle])[0] is handle

    def test_handle_rejects_new_attributes(self, telemetry: Telemetry) -> None:
        with pytest.raises(AttributeError):
            telemetry.event("a.b").other = 1  # type: ignore[attr-defined]  # invalid on purpose


class TestExecuteMany:
    """`execute_many` passes the whole batch to one handler after another."""

    BATCH: ClassVar = [({"count": number}, {"line": str(number)}) for number in range(3)]

    def test_handlers_receive_a_batch_in_order(self, telemetry: Telemetry) -> None:
        calls: list[Any] = []
        for name in ("first", "second"):
            telemetry.attach(name, "a.b", lambda *call: calls.append(call), name)
        seen: list[Any] = []

        with telemetry.observe(lambda _, measured, metadata: seen.append((measured, metadata))):
            telemetry.event("a.b").execute_many(self.BATCH)

        assert calls == [
            ("a.b", *pair, name) for name in ("first", "second") for pair in self.BATCH
        ]
        assert seen == self.BATCH

    @pytest.mark.usefixtures("clock")  # the quarantine must not expire during the batch
    def test_failure_policy_applies_within_a_batch(self, telemetry: Telemetry) -> None:
        calls: dict[str, int] = {"detach": 0, "quarantine": 0, "keep": 0}

        def fail(_event: str, _measured: object, _metadata: object, policy: str) -> None:
            calls[policy] += 1
            raise ValueError(policy)

        for policy in ("detach", "quarantine", "keep"):
            telemetry.attach(policy, "a.b", fail, policy, on_failure=policy)

        telemetry.event("a.b").execute_many(self.BATCH)

        assert calls == {"detach": 1, "quarantine": 1, "keep": 3}
        assert [info.handler_id for info in telemetry.list_handlers()] == ["quarantine", "keep"]

    def test_proxy_handler_is_not_mistaken_for_a_batch_handler(self, telemetry: Telemetry) -> None:
        class Proxy:
            """Pretends to have every attribute, as proxies of remote objects do."""

            def __init__(self) -> None:
                self.calls: list[Any] = []

            def __call__(self, *call: Any) -> None:
                self.calls.append(call)

            def __getattr__(self, name: str) -> Any:
                if name.startswith("__"):
                    raise AttributeError(name)
                return lambda *_: None

        proxy = Proxy()
        telemetry.attach("proxy", "a.b", proxy)

        telemetry.event("a.b").execute_many(self.BATCH)

        assert proxy.calls == [("a.b", *pair, None) for pair in self.BATCH]

    def test_empty_batch_causes_no_failure(
        self, telemetry: Telemetry, record: Callable[..., None]
    ) -> None:
        telemetry.attach("h", "a.b", record)

        telemetry.event("a.b").execute_many([])

        assert not telemetry.list_handlers()[0].failures


class TestSpan:
    def test_span_handle_holds_its_three_events(self, telemetry: Telemetry) -> None:
        handle = telemetry.spanning("a.b")

        assert handle.prefix == "a.b"
        assert handle.start is telemetry.event("a.b.start")
        assert handle.stop is telemetry.event("a.b.stop")
        assert handle.exception is telemetry.event("a.b.exception")

    def test_same_prefix_returns_the_same_handle(self, telemetry: Telemetry) -> None:
        assert telemetry.spanning("a.b") is telemetry.spanning("a.b")
        assert telemetry.spanning("a.b") is not Telemetry().spanning("a.b")

    def test_constructor_returns_the_default_dispatchers_handle(self) -> None:
        assert Span("a.b") is heliograph.default().spanning("a.b")

    def test_span_repr(self, telemetry: Telemetry) -> None:
        assert repr(telemetry.spanning("a.b")) == "Span('a.b')"

    def test_span_is_subscriptable_at_run_time(self) -> None:
        assert Span[dict[str, int], dict[str, str]]("a.b") is Span("a.b")

    @pytest.mark.parametrize("duplicate", [copy.copy, copy.deepcopy])
    def test_copy_returns_the_same_handle(
        self, telemetry: Telemetry, duplicate: Callable[[Any], Any]
    ) -> None:
        handle = telemetry.spanning("a.b")

        assert duplicate(handle) is handle

    def test_non_string_prefix_is_rejected(self, telemetry: Telemetry) -> None:
        with pytest.raises(TypeError, match="span prefix 1 is not a string"):
            telemetry.spanning(1)  # type: ignore[arg-type]  # invalid on purpose


class TestCacheLimit:
    """The handle cache is bounded, in case an application puts IDs into event names."""

    @pytest.fixture(autouse=True)
    def small_cache(self, monkeypatch: pytest.MonkeyPatch, telemetry: Telemetry) -> None:
        monkeypatch.setattr("heliograph._core.dispatcher._MAX_CACHED_HANDLES", 6)
        for number in range(4):
            telemetry.spanning(f"job.n{number}")

    def test_handles_beyond_the_limit_are_not_cached(self, telemetry: Telemetry) -> None:
        early, late = telemetry.spanning("job.n1"), telemetry.spanning("job.n3")

        assert telemetry.spanning("job.n1") is early
        assert telemetry.event("job.n0.stop") is telemetry.spanning("job.n0").stop
        assert telemetry.spanning("job.n3") is not late
        assert telemetry.event("job.n4") is not telemetry.event("job.n4")

    def test_uncached_handles_behave_like_cached_ones(
        self, telemetry: Telemetry, calls: list[Any], record: Callable[..., None]
    ) -> None:
        handle, names = telemetry.event("job.n3.start"), ["job.n3.start", "job.n3.stop"]
        before = handle.handlers
        with telemetry.span("job.n3") as job:
            # A handler that is attached during the span must receive its final event.
            telemetry.attach_many("h", names, record)
            seen: list[str] = []
            with telemetry.observe(lambda event, *_: seen.append(event)):
                handle.execute({})
                telemetry.event("job.unheard").execute({})
            job.metadata["done"] = True

        assert before == ()
        assert len(handle.handlers) == 1
        assert [(event, metadata.get("done")) for event, _, metadata, *_ in calls] == [
            ("job.n3.start", None),
            ("job.n3.stop", True),
        ]
        assert seen == ["job.n3.start", "job.unheard"]
        assert copy.copy(handle).name == "job.n3.start"


def test_execute_many_passes_an_iterator_to_every_handler(
    telemetry: Telemetry, calls: list[Any], record: Any
) -> None:
    telemetry.attach("first", "a.b", record, "first")
    telemetry.attach("second", "a.b", record, "second")

    telemetry.event("a.b").execute_many(({"count": count}, {}) for count in range(2))

    assert [config for *_, config in calls] == ["first", "first", "second", "second"]
