# SPDX-License-Identifier: Apache-2.0
"""Spans: their events, metadata, context and outcomes."""

from __future__ import annotations

import asyncio
import contextlib
import enum
import sys
import traceback
from collections.abc import Callable, Iterator, Mapping
from typing import Any

import click
import pytest
import trio

from heliograph import EventNameError, Telemetry
from heliograph._core import spans
from heliograph.testing import FrozenClock
from tests.support.threads import run_concurrently

OpenSpan = Callable[..., Any]
CONTEXT = "telemetry_span_context"
SECOND = 1_000_000_000


class Seen(list[tuple[str, Mapping[str, Any], Mapping[str, Any]]]):
    @property
    def events(self) -> list[str]:
        return [event for event, _, _ in self]

    @property
    def measurements(self) -> list[Mapping[str, Any]]:
        return [measurements for _, measurements, _ in self]

    @property
    def metadata(self) -> list[Mapping[str, Any]]:
        return [metadata for _, _, metadata in self]


@pytest.fixture
def seen(telemetry: Telemetry) -> Seen:
    """The events of the span `a.b`, with their measurements and metadata."""
    seen = Seen()
    telemetry.attach_many(
        "seen",
        ["a.b.start", "a.b.stop", "a.b.exception"],
        lambda event, measurements, metadata, _: seen.append((event, measurements, metadata)),
    )
    return seen


@pytest.fixture(params=["by prefix", "by handle", "by opened"])
def span(request: pytest.FixtureRequest, telemetry: Telemetry) -> OpenSpan:
    """A function that opens the span `a.b` through each of the three APIs."""
    if request.param == "by handle":
        return telemetry.spanning("a.b")
    if request.param == "by opened":
        return lambda *metadata: telemetry.spanning("a.b").opened(
            {**metadata[0]} if metadata else {}
        )
    return lambda *metadata: telemetry.span("a.b", *metadata)


class TestStartAndStop:
    def test_span_events_carry_nanosecond_times_and_metadata(
        self, span: OpenSpan, seen: Seen, clock: FrozenClock
    ) -> None:
        with span({"who": "x"}):
            clock.advance(3)

        assert seen == [
            (
                "a.b.start",
                {"monotonic_time": 1_000 * SECOND, "system_time": 2_000 * SECOND},
                {"who": "x", CONTEXT: 1},
            ),
            (
                "a.b.stop",
                {"duration": 3 * SECOND, "monotonic_time": 1_003 * SECOND},
                {"who": "x", CONTEXT: 1},
            ),
        ]

    def test_real_clock_times_are_integers(self, span: OpenSpan, seen: Seen) -> None:
        with span():
            pass

        assert {type(n) for measured in seen.measurements for n in measured.values()} == {int}
        start, stop = seen.measurements
        assert stop["monotonic_time"] - start["monotonic_time"] == stop["duration"]

    def test_duration_includes_the_start_handlers(
        self, telemetry: Telemetry, span: OpenSpan, seen: Seen, clock: FrozenClock
    ) -> None:
        telemetry.attach("slow", "a.b.start", lambda *_: clock.advance(2))
        with span():
            clock.advance(1)

        assert seen.measurements[1]["duration"] == 3 * SECOND

    def test_block_adds_measurements_to_stop(
        self, span: OpenSpan, seen: Seen, clock: FrozenClock
    ) -> None:
        with span() as active:
            active.measurements["bytes"] = 7
            active.measurements["batches"] = 2
            clock.advance(1)

        assert "bytes" not in seen.measurements[0]
        assert seen.measurements[1] == {
            "bytes": 7,
            "batches": 2,
            "duration": SECOND,
            "monotonic_time": 1_001 * SECOND,
        }

    def test_block_cannot_override_the_times(
        self, span: OpenSpan, seen: Seen, clock: FrozenClock
    ) -> None:
        with span() as active:
            active.measurements.update(duration=-1, monotonic_time=-1)
            clock.advance(1)

        assert seen.measurements[1] == {"duration": SECOND, "monotonic_time": 1_001 * SECOND}

    def test_later_changes_to_measurements_do_not_affect_the_event(
        self, span: OpenSpan, seen: Seen
    ) -> None:
        with span() as active:
            active.measurements["bytes"] = 1
            active.metadata["table"] = 1
        active.measurements["bytes"] = 2
        active.metadata["table"] = 2

        assert seen.measurements[1]["bytes"] == 1
        assert seen.metadata[1]["table"] == 1

    @pytest.mark.parametrize("failure", [None, LookupError])
    @pytest.mark.parametrize("events", [[], ["a.b.start"], ["a.b.stop", "a.b.exception"]])
    def test_filled_values_are_readable_after_exit(
        self,
        telemetry: Telemetry,
        span: OpenSpan,
        events: list[str],
        failure: type[Exception] | None,
    ) -> None:
        for event in events:
            telemetry.attach(event, event, lambda *_: None)
        with contextlib.suppress(LookupError), span({"who": "x"}) as active:
            active.measurements["bytes"] = 7
            active.metadata["more"] = 1
            if failure is not None:
                raise failure

        assert active.measurements == {"bytes": 7}
        assert active.metadata == {"who": "x", "more": 1, CONTEXT: active.context}

    def test_spans_nest(self, telemetry: Telemetry, span: OpenSpan, seen: Seen) -> None:
        with span({"who": "outer"}), span({"who": "inner"}):
            pass

        assert [(event[4:], data["who"]) for event, _, data in seen] == [
            ("start", "outer"),
            ("start", "inner"),
            ("stop", "inner"),
            ("stop", "outer"),
        ]

    def test_span_without_handlers_collects_measurements_and_metadata(self, span: OpenSpan) -> None:
        with span({"who": "x"}) as active:
            active.measurements["bytes"] = 7
            active.metadata["more"] = 1

        assert active.measurements == {"bytes": 7}
        assert active.metadata.keys() == {"who", "more", CONTEXT}

    def test_span_does_not_suppress_exceptions(self, span: OpenSpan) -> None:
        with pytest.raises(LookupError), span():
            raise LookupError

    def test_active_span_repr(self, span: OpenSpan) -> None:
        assert repr(span()) == "<span 'a.b'>"

    @pytest.mark.parametrize("late", ["a.b.stop", "a.b.exception"])
    def test_handler_attached_during_a_span_receives_stop(
        self, telemetry: Telemetry, span: OpenSpan, late: str, calls: list[Any], record: Any
    ) -> None:
        with contextlib.suppress(LookupError), span({"who": "x"}) as active:
            telemetry.attach("late", late, record)
            active.measurements["bytes"] = 7
            if late == "a.b.exception":
                raise LookupError

        ((event, measurements, metadata, _),) = calls
        assert event == late
        assert measurements["duration"] >= 0
        assert metadata["who"] == "x"
        assert CONTEXT in metadata

    def test_handler_detached_during_a_span_does_not_receive_stop(
        self, telemetry: Telemetry, span: OpenSpan, seen: Seen
    ) -> None:
        with span():
            telemetry.detach("seen")

        assert seen.events == ["a.b.start"]

    def test_failing_start_handler_does_not_affect_the_block(
        self, telemetry: Telemetry, span: OpenSpan, seen: Seen
    ) -> None:
        def fail(*_: object) -> None:
            raise RuntimeError

        telemetry.attach("h", "a.b.start", fail)
        ran = False
        with span():
            ran = True

        assert ran
        assert seen.events == ["a.b.start", "a.b.stop"]


class TestMetadata:
    def test_metadata_starts_as_a_copy_of_the_start_metadata(
        self, span: OpenSpan, seen: Seen
    ) -> None:
        supplied = {"who": "x"}
        with span(supplied) as active:
            assert active.metadata == {"who": "x", CONTEXT: active.context}
            active.metadata["who"] = "y"
            active.metadata["more"] = 1

        assert supplied == {"who": "x"}
        assert seen.metadata[0] == {"who": "x", CONTEXT: active.context}
        assert seen.metadata[1] == {"who": "y", "more": 1, CONTEXT: active.context}

    def test_fill_updates_measurements_and_metadata(self, span: OpenSpan, seen: Seen) -> None:
        measured = {"items": 2}
        with span({"who": "x"}) as active:
            active.fill(measured, {"more": 1})
            active.fill({"octets": 3}, {"who": "y"})

        assert measured == {"items": 2}
        assert seen[1][1].items() >= {"items": 2, "octets": 3}.items()
        assert seen.metadata[1] == {"who": "y", "more": 1, CONTEXT: active.context}

    def test_fill_works_without_start_handlers(self, span: OpenSpan) -> None:
        with span({"who": "x"}) as active:
            active.fill({"items": 2}, {"more": 1})

            assert active.measurements == {"items": 2}
            assert active.metadata == {"who": "x", "more": 1, CONTEXT: active.context}

    def test_exception_event_includes_added_metadata(self, span: OpenSpan, seen: Seen) -> None:
        with contextlib.suppress(LookupError), span({"who": "x"}) as active:
            active.metadata["more"] = 1
            raise LookupError

        assert seen.metadata[1].items() >= {"who": "x", "more": 1}.items()

    def test_later_changes_to_metadata_do_not_affect_the_event(
        self, span: OpenSpan, seen: Seen
    ) -> None:
        with span() as active:
            active.metadata["more"] = 1
        active.metadata["more"] = 2

        assert seen.metadata[1]["more"] == 1

    def test_metadata_keys_can_be_deleted(self, span: OpenSpan, seen: Seen) -> None:
        with span({"who": "x"}) as active:
            del active.metadata["who"]

        assert seen.metadata[1] == {CONTEXT: active.context}

    def test_default_metadata_only_contains_the_context(self, span: OpenSpan, seen: Seen) -> None:
        with span() as active:
            pass

        assert seen.metadata == [{CONTEXT: active.context}] * 2

    def test_handle_accepts_keywords(self, telemetry: Telemetry, seen: Seen) -> None:
        with telemetry.spanning("a.b")(who="x", self="y", metadata="z", function="f") as active:
            pass

        assert seen.metadata[0] == {
            "who": "x",
            "self": "y",
            "metadata": "z",
            "function": "f",
            CONTEXT: active.context,
        }

    def test_handle_merges_a_mapping_and_keywords(self, telemetry: Telemetry, seen: Seen) -> None:
        supplied = {"who": "x", "what": 1}
        with telemetry.spanning("a.b")(supplied, who="y"):
            pass

        assert supplied == {"who": "x", "what": 1}
        assert seen.metadata[0].items() >= {"who": "y", "what": 1}.items()


class TestContext:
    def test_span_events_share_one_context(self, span: OpenSpan, seen: Seen) -> None:
        with span() as active:
            pass
        with contextlib.suppress(LookupError), span() as other:
            raise LookupError

        assert [data[CONTEXT] for data in seen.metadata] == (
            [active.context] * 2 + [other.context] * 2
        )
        assert active.context != other.context

    def test_context_is_unique_within_the_process(self, telemetry: Telemetry) -> None:
        contexts: list[Any] = []

        def work() -> None:
            for _ in range(500):
                with telemetry.span("a.b") as active:
                    contexts.append(active.context)

        run_concurrently(*[work] * 8)

        assert len(set(contexts)) == 4_000

    def test_context_is_unique_across_dispatchers(self, telemetry: Telemetry) -> None:
        with telemetry.span("a.b") as one, Telemetry().span("a.b") as other:
            assert one.context != other.context

    def test_supplied_context_is_used(self, span: OpenSpan, seen: Seen) -> None:
        with span({CONTEXT: "mine"}) as active:
            assert active.context == "mine"
            assert active.metadata == {CONTEXT: "mine"}
        with contextlib.suppress(LookupError), span({CONTEXT: "mine"}):
            raise LookupError

        assert [data[CONTEXT] for data in seen.metadata] == ["mine"] * 4

    def test_context_is_available_before_entering(self, span: OpenSpan, seen: Seen) -> None:
        active = span()
        context = active.context
        with active:
            assert active.context == context

        assert [data[CONTEXT] for data in seen.metadata] == [context] * 2

    def test_context_of_none_is_replaced(self, span: OpenSpan, seen: Seen) -> None:
        with span({CONTEXT: None}) as active:
            pass

        assert active.context is not None
        assert [data[CONTEXT] for data in seen.metadata] == [active.context] * 2

    @pytest.mark.parametrize("leave", [False, True])
    def test_block_cannot_override_the_context(
        self, span: OpenSpan, seen: Seen, leave: bool
    ) -> None:
        with contextlib.suppress(LookupError), span() as active:
            active.metadata[CONTEXT] = "other"
            if leave:
                raise LookupError

        assert [data[CONTEXT] for data in seen.metadata] == [active.context] * 2

    def test_block_cannot_delete_the_context(self, span: OpenSpan, seen: Seen) -> None:
        with span() as active:
            active.metadata.clear()

        assert seen.metadata[1] == {CONTEXT: active.context}


class CustomExit(BaseException):
    """A `BaseException` that is neither an `Exception` nor built in."""


KINDS = [
    (ValueError("no"), "error"),
    (ExceptionGroup("several", [ValueError(), TypeError()]), "error"),
    (StopIteration(), "error"),
    (SystemExit(1), "exit"),
    (KeyboardInterrupt(), "exit"),
    (CustomExit(), "exit"),
    (asyncio.CancelledError(), "cancelled"),
    (BaseExceptionGroup("g", [asyncio.CancelledError()]), "cancelled"),
    (BaseExceptionGroup("g", [asyncio.CancelledError(), ValueError()]), "error"),
    (BaseExceptionGroup("g", [KeyboardInterrupt(), ValueError()]), "exit"),
    (
        BaseExceptionGroup(
            "g", [asyncio.CancelledError(), BaseExceptionGroup("h", [SystemExit(), ValueError()])]
        ),
        "exit",
    ),
]


class TestSuccess:
    @pytest.mark.parametrize(
        "reason",
        [GeneratorExit(), SystemExit(), SystemExit(0), click.exceptions.Exit(0)],
        ids=repr,
    )
    def test_successful_exit_emits_stop(
        self, span: OpenSpan, seen: Seen, reason: BaseException
    ) -> None:
        with pytest.raises(type(reason)), span():
            raise reason

        assert seen.events == ["a.b.start", "a.b.stop"]

    def test_nonzero_click_exit_emits_exception(self, span: OpenSpan, seen: Seen) -> None:
        with pytest.raises(click.exceptions.Exit), span():
            raise click.exceptions.Exit(2)

        assert seen.events == ["a.b.start", "a.b.exception"]

    def test_exception_is_emitted_if_click_is_not_imported(
        self, span: OpenSpan, seen: Seen, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.delitem(sys.modules, "click.exceptions")
        with pytest.raises(ValueError, match="no"), span():
            raise ValueError("no")

        assert seen.events == ["a.b.start", "a.b.exception"]


class TestException:
    @pytest.mark.parametrize(("reason", "kind"), KINDS, ids=lambda value: repr(value)[:60])
    def test_exception_event_has_the_kind_and_the_original_propagates(
        self, span: OpenSpan, seen: Seen, clock: FrozenClock, reason: BaseException, kind: str
    ) -> None:
        caught: BaseException | None = None
        try:
            with span({"who": "x"}):
                clock.advance(1)
                raise reason
        except BaseException as left:  # noqa: BLE001 - interrupts and cancellations are the cases
            caught = left

        assert caught is reason
        assert seen.events == ["a.b.start", "a.b.exception"]
        assert seen.measurements[1] == {"duration": SECOND, "monotonic_time": 1_001 * SECOND}
        data = dict(seen.metadata[1])
        stacktrace = data.pop("stacktrace")
        assert data == {"who": "x", CONTEXT: 1, "kind": kind, "reason": reason}
        assert data["reason"] is reason
        assert isinstance(stacktrace, traceback.StackSummary)
        assert stacktrace[-1].line == "raise reason"

    def test_trio_cancellation_has_the_kind_cancelled(self, span: OpenSpan, seen: Seen) -> None:
        async def main() -> None:
            with trio.CancelScope() as scope:
                async with span():
                    scope.cancel()
                    await trio.lowlevel.checkpoint()

        trio.run(main)

        assert seen.events == ["a.b.start", "a.b.exception"]
        assert seen.metadata[1]["kind"] == "cancelled"

    def test_asyncio_cancellation_has_the_kind_cancelled(self, span: OpenSpan, seen: Seen) -> None:
        async def main() -> None:
            async def work() -> None:
                async with span():
                    await asyncio.get_running_loop().create_future()

            task = asyncio.create_task(work())
            await asyncio.sleep(0)
            task.cancel()
            await task

        with pytest.raises(asyncio.CancelledError):
            asyncio.run(main())

        assert seen.events == ["a.b.start", "a.b.exception"]
        assert seen.metadata[1]["kind"] == "cancelled"

    def test_kind_reason_and_stacktrace_win_over_keys_of_the_same_name(
        self, span: OpenSpan, seen: Seen
    ) -> None:
        with contextlib.suppress(LookupError), span({"kind": "mine", "reason": "mine"}) as active:
            active.metadata["stacktrace"] = "mine"
            raise LookupError

        assert seen.metadata[0]["kind"] == "mine"
        assert seen.metadata[1]["kind"] == "error"
        assert isinstance(seen.metadata[1]["reason"], LookupError)
        assert seen.metadata[1]["stacktrace"] != "mine"

    @pytest.mark.parametrize("failure", [LookupError, KeyboardInterrupt, asyncio.CancelledError])
    def test_exception_event_includes_earlier_measurements(
        self, span: OpenSpan, seen: Seen, clock: FrozenClock, failure: type[BaseException]
    ) -> None:
        with contextlib.suppress(failure), span() as active:
            active.measurements.update(bytes=7, duration=-1, monotonic_time=-1)
            clock.advance(1)
            raise failure

        assert seen.events == ["a.b.start", "a.b.exception"]
        assert seen.measurements[1] == {
            "bytes": 7,
            "duration": SECOND,
            "monotonic_time": 1_001 * SECOND,
        }

    def test_stop_event_of_a_closed_generator_includes_earlier_measurements(
        self, span: OpenSpan, seen: Seen
    ) -> None:
        def numbers() -> Iterator[int]:
            with span() as active:
                active.measurements["bytes"] = 7
                yield 1

        generator = numbers()
        next(generator)
        generator.close()  # type: ignore[attr-defined]  # an iterator that is a generator

        assert seen.events == ["a.b.start", "a.b.stop"]
        assert seen.measurements[1]["bytes"] == 7

    def test_generator_closed_early_emits_stop(self, span: OpenSpan, seen: Seen) -> None:
        def numbers() -> Iterator[int]:
            with span():
                yield 1
                yield 2

        generator = numbers()
        next(generator)
        generator.close()  # type: ignore[attr-defined]  # an iterator that is a generator

        assert seen.events == ["a.b.start", "a.b.stop"]

    def test_exception_caught_inside_the_block_emits_stop(self, span: OpenSpan, seen: Seen) -> None:
        with span(), contextlib.suppress(LookupError):
            raise LookupError

        assert seen.events == ["a.b.start", "a.b.stop"]


class TestConcurrency:
    def test_async_with_emits_the_same_events(
        self, span: OpenSpan, seen: Seen, clock: FrozenClock
    ) -> None:
        async def main() -> None:
            async with span({"who": "x"}) as active:
                active.measurements["bytes"] = 7
                clock.advance(1)

        asyncio.run(main())
        trio.run(main)

        assert seen.events == ["a.b.start", "a.b.stop"] * 2
        assert seen.measurements[1] == {
            "bytes": 7,
            "duration": SECOND,
            "monotonic_time": 1_001 * SECOND,
        }

    def test_concurrent_tasks_have_separate_spans(self, span: OpenSpan, seen: Seen) -> None:
        async def work(number: int) -> None:
            async with span({"number": number}) as active:
                for _ in range(number):
                    await asyncio.sleep(0)
                active.measurements["number"] = number

        async def main() -> None:
            await asyncio.gather(*(work(number) for number in range(5)))

        asyncio.run(main())

        starts = {data[CONTEXT]: data["number"] for e, _, data in seen if e == "a.b.start"}
        stops = {data[CONTEXT]: measured["number"] for e, measured, data in seen if e == "a.b.stop"}
        assert starts == stops
        assert len(starts) == 5

    def test_span_can_exit_in_another_thread(self, span: OpenSpan, seen: Seen) -> None:
        active = span({"who": "x"})
        active.__enter__()
        run_concurrently(lambda: active.__exit__(None, None, None))

        assert seen.events == ["a.b.start", "a.b.stop"]
        assert seen.metadata[0] == seen.metadata[1]


class TestSources:
    def test_sources_can_be_replaced_and_restored(self, telemetry: Telemetry, seen: Seen) -> None:
        before = spans.set_sources(lambda: 1, lambda: 2, lambda: "mine")
        try:
            with telemetry.span("a.b"):
                pass
        finally:
            replaced = spans.set_sources(*before)

        assert [source() for source in replaced] == [1, 2, "mine"]
        assert seen[0] == (
            "a.b.start",
            {"monotonic_time": 1, "system_time": 2},
            {CONTEXT: "mine"},
        )

    def test_preemption_between_clock_reads_does_not_shift_the_span(
        self, telemetry: Telemetry, seen: Seen, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        clock = FrozenClock(time_ns=2_000 * SECOND)
        pauses = [0.2]

        def read_after_pause() -> int:
            if pauses:
                clock.advance(pauses.pop())
            return clock.time_ns()

        # The correction only applies to the real monotonic clock, so replace that as well.
        monotonic_ns = clock.monotonic_ns
        monkeypatch.setattr("heliograph._core.spans.monotonic_ns", monotonic_ns)
        monkeypatch.setattr("heliograph._core.spans._monotonic_ns", monotonic_ns)
        monkeypatch.setattr("heliograph._core.spans._time_ns", read_after_pause)

        with telemetry.span("a.b"):
            pass

        assert seen.measurements[0]["system_time"] == 2_000 * SECOND


def test_malformed_prefix_is_rejected(telemetry: Telemetry) -> None:
    with pytest.raises(EventNameError, match=r"^span prefix 'A' is malformed"):
        telemetry.span("A")


@pytest.mark.parametrize("name", ["start", "stop", "end"])
def test_missing_method_points_to_the_callback_recipe(telemetry: Telemetry, name: str) -> None:
    for span in (telemetry.span("a.b"), telemetry.spanning("a.b")(), telemetry.span("a.b").at(0)):
        assert not hasattr(span, name)
        with pytest.raises(AttributeError, match="spans-across-callbacks"):
            getattr(span, name)


@pytest.mark.parametrize("name", ["set_attribute", "set_attributes"])
def test_attribute_setter_points_to_the_metadata(telemetry: Telemetry, name: str) -> None:
    with telemetry.span("a.b") as span:
        assert not hasattr(span, name)
        with pytest.raises(AttributeError, match=r"span\.metadata\["):
            getattr(span, name)


def test_none_is_empty_metadata(telemetry: Telemetry, seen: Seen) -> None:
    missing: Any = None
    with telemetry.span("a.b", missing), telemetry.spanning("a.b")(missing):
        pass

    assert [set(metadata) for metadata in seen.metadata] == [{CONTEXT}] * 4


def test_prefix_can_be_a_member_of_a_string_enum(telemetry: Telemetry, seen: Seen) -> None:
    prefixes = enum.Enum("prefixes", {"CHECKOUT": "a.b"}, type=str)
    with telemetry.span(prefixes.CHECKOUT):
        pass

    assert seen.events == ["a.b.start", "a.b.stop"]


class TestExpectedExceptions:
    def test_expect_adds_to_earlier_calls(self, span: OpenSpan, seen: Seen) -> None:
        with pytest.raises(KeyError), span().expect(KeyError).expect(OSError):
            raise KeyError

        assert seen.events == ["a.b.start", "a.b.stop"]

    def test_exception_group_can_be_expected_by_its_own_class(
        self, span: OpenSpan, seen: Seen
    ) -> None:
        with pytest.raises(ExceptionGroup), span().expect(ExceptionGroup):
            raise ExceptionGroup("invalid", [KeyError()])

        assert seen.events == ["a.b.start", "a.b.stop"]

    @pytest.mark.parametrize(
        "expected", [KeyError, [KeyError], (OSError, KeyError), OSError | KeyError], ids=repr
    )
    def test_class_or_collection_of_classes_is_accepted(
        self, telemetry: Telemetry, seen: Seen, expected: Any
    ) -> None:
        with pytest.raises(KeyError), telemetry.span("a.b").expect(expected):
            raise KeyError
        with pytest.raises(KeyError):
            telemetry.traced("a.b", expected=expected)({}.pop)("A-17")

        assert seen.events == ["a.b.start", "a.b.stop"] * 2

    @pytest.mark.parametrize("expected", ["KeyError", KeyError(), [int]], ids=repr)
    def test_other_values_are_rejected_immediately(
        self, telemetry: Telemetry, expected: Any
    ) -> None:
        with pytest.raises(TypeError, match="exception class"):
            telemetry.span("a.b").expect(expected)
        with pytest.raises(TypeError, match="exception class"):
            telemetry.traced("a.b", expected=expected)
