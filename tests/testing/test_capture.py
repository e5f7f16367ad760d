# SPDX-License-Identifier: Apache-2.0
"""Capturing events, querying them, and the messages of failed assertions."""

from __future__ import annotations

import asyncio
import math
import threading
from collections.abc import Awaitable, Callable
from enum import Enum
from pathlib import Path
from typing import Any
from unittest import mock

import anyio
import numpy
import pytest
import trio
import trio.testing

import heliograph
from heliograph import EventNameError, Telemetry
from heliograph.stream import Snapshot
from heliograph.testing import Captured, CapturedSpan, capture, frozen_clock
from tests.support.processes import run_python
from tests.support.threads import run_concurrently
from tests.support.waiting import wait_until

pytestmark = pytest.mark.telemetry_lenient(reason="emits undeclared events")

Run = Callable[[Callable[[], Awaitable[Any]]], Any]


@pytest.fixture(params=["asyncio", "trio"])
def run(request: pytest.FixtureRequest) -> Run:
    """Run a coroutine function under asyncio or Trio."""
    return lambda main: anyio.run(main, backend=request.param)


def capture_events(telemetry: Telemetry, *names: str) -> Captured:
    """Emit and capture these events. Their measurement `n` counts from 0."""
    with capture(telemetry=telemetry) as events:
        for number, name in enumerate(names):
            telemetry.execute(name, {"n": number}, {"who": "x"})
    return events


def failure_lines(assertion: Callable[..., object], *args: Any, **kwargs: Any) -> list[str]:
    """Call an assertion that must fail, and return the lines of its message."""
    with pytest.raises(AssertionError) as failed:
        assertion(*args, **kwargs)
    return str(failed.value).splitlines()


class TestCapturing:
    def test_events_are_captured_with_their_values_and_thread(self, telemetry: Telemetry) -> None:
        thread = threading.get_ident()

        assert list(capture_events(telemetry, "a.b", "Any Name")) == [
            Snapshot("a.b", {"n": 0}, {"who": "x"}, thread),
            Snapshot("Any Name", {"n": 1}, {"who": "x"}, thread),
        ]

    def test_only_the_selected_dispatcher_is_captured(self, telemetry: Telemetry) -> None:
        with capture("a.b") as events, capture(telemetry=telemetry) as others:
            heliograph.execute("a.b", {})

        assert (len(events), len(others)) == (1, 0)

    def test_events_outside_the_block_are_not_captured(self, telemetry: Telemetry) -> None:
        telemetry.execute("a.before", {})
        events = capture_events(telemetry, "a.b")
        telemetry.execute("a.after", {})

        assert events.names == ["a.b"]

    def test_capture_enables_the_handlers_guard(self, telemetry: Telemetry) -> None:
        handle = telemetry.event("a.b")
        assert not handle.handlers
        with capture(telemetry=telemetry):
            assert handle.handlers
        assert not handle.handlers

    def test_snapshot_is_unaffected_by_later_mutation(self, telemetry: Telemetry) -> None:
        metadata = {"names": ["x"]}
        with capture(telemetry=telemetry) as events:
            telemetry.execute("a.b", {}, metadata)
            metadata["names"].append("y")

        assert events[0].metadata == {"names": ["x"]}

    @pytest.mark.parametrize(
        ("patterns", "names"),
        [
            ((), ["a.b", "a.c", "a.b.c", "b"]),
            (("a.b",), ["a.b"]),
            (("a.*",), ["a.b", "a.c"]),
            (("a.**",), ["a.b", "a.c", "a.b.c"]),
            (("**.c",), ["a.c", "a.b.c"]),
            (("b*", "a.c"), ["a.c", "b"]),
            (("z.**",), []),
        ],
    )
    def test_patterns_filter_the_captured_events(
        self, telemetry: Telemetry, patterns: tuple[str, ...], names: list[str]
    ) -> None:
        with capture(*patterns, telemetry=telemetry) as events:
            for name in ("a.b", "a.c", "a.b.c", "b"):
                telemetry.execute(name, {})

        assert events.names == names

    @pytest.mark.medium
    @pytest.mark.parametrize("pattern", ["", "a..b", "a.B", "a b", "a.9", "a.**.", "ä"])
    def test_malformed_pattern_is_rejected(self, pattern: str) -> None:
        with pytest.raises(EventNameError, match="can match no event: it must be segments of a-z"):
            capture(pattern).__enter__()

    def test_non_string_pattern_is_rejected(self) -> None:
        with pytest.raises(
            TypeError, match=r"pattern \['a'\] is not a string; use a value like 'shop"
        ):
            capture(["a"]).__enter__()  # type: ignore[arg-type]  # deliberately invalid

    def test_non_mapping_measurements_raise_in_the_emitter(self, telemetry: Telemetry) -> None:
        with capture(telemetry=telemetry), pytest.raises(TypeError) as raised:
            telemetry.execute("a.b", 7)  # type: ignore[arg-type]  # deliberately invalid

        assert str(raised.value) == (
            "a.b: measurements and metadata must be mappings, not int and mappingproxy"
        )

    def test_events_of_all_threads_are_captured(self, telemetry: Telemetry) -> None:
        def emit() -> None:
            for _ in range(200):
                telemetry.execute("a.b", {})

        with capture(telemetry=telemetry) as events:
            run_concurrently(*[emit] * 4)

        assert len(events) == 800

    @pytest.mark.medium
    def test_capture_needs_neither_pyyaml_nor_pytest(self, tmp_path: Path) -> None:
        program = (
            "import sys; sys.modules.update(yaml=None, pytest=None)\n"
            "import heliograph\n"
            "from heliograph.testing import capture, frozen_clock\n"
            "with frozen_clock(), capture('a.**') as events:\n"
            "    with heliograph.span('a.b'): pass\n"
            "events.assert_sequence('a.*.start', 'a.b.stop')\n"
            "try: events.assert_event('a.b.stap')\n"
            "except AssertionError as failure: print(str(failure).splitlines()[0])\n"
        )
        output = run_python("-c", program, cwd=tmp_path)

        assert output.startswith("no 'a.b.stap' was captured; did you mean 'a.b.stop'")


class TestReading:
    def test_captured_is_a_sequence_of_snapshots(self, telemetry: Telemetry) -> None:
        events = capture_events(telemetry, "a.b", "a.c", "a.b")

        assert len(events) == 3
        assert events[-1] == list(events)[2]
        assert [snapshot.event for snapshot in events[:2]] == ["a.b", "a.c"]
        assert events[1] in events

    def test_in_operator_accepts_an_event_name(self, telemetry: Telemetry) -> None:
        events = capture_events(telemetry, "a.b")

        assert "a.b" in events
        assert "a.*" in events
        assert "a.c" not in events

    def test_count_accepts_a_name_a_pattern_a_handle_or_a_snapshot(self, telemetry):
        events = capture_events(telemetry, "a.b", "a.c", "a.b")

        assert events.count("a.b") == events.count(telemetry.event("a.b")) == 2
        assert events.count("a.*") == 3
        assert events.count("a.d") == 0
        assert events.count(events[1]) == 1

    def test_names_are_in_order_and_repeated(self, telemetry: Telemetry) -> None:
        assert capture_events(telemetry, "b", "a", "b").names == ["b", "a", "b"]

    def test_named_returns_matching_events(self, telemetry: Telemetry) -> None:
        events = capture_events(telemetry, "a.b", "b", "a.c")

        assert [snapshot.measurements["n"] for snapshot in events.named("a.*")] == [0, 2]
        assert events.named("c") == []

    def test_clear_discards_events_and_continues_capturing(self, telemetry: Telemetry) -> None:
        with capture(telemetry=telemetry) as events:
            telemetry.execute("a.b", {})
            events.clear()
            telemetry.execute("a.c", {})

        assert events.names == ["a.c"]

    @pytest.mark.parametrize(
        ("names", "expected"),
        [
            ([], "<nothing captured>"),
            (["a.b"], "<1 captured: a.b>"),
            (["a.b", "a.c"], "<2 captured: a.b, a.c>"),
            (["a"] * 9, "<9 captured: a, a, a, a, a, a, a, a, ...>"),
        ],
    )
    def test_repr_shows_the_count_and_names(
        self, telemetry: Telemetry, names: list[str], expected: str
    ) -> None:
        assert repr(capture_events(telemetry, *names)) == expected


class TestOne:
    def test_single_match_is_returned(self, telemetry: Telemetry) -> None:
        assert capture_events(telemetry, "a.b", "a.c").one("a.c").measurements == {"n": 1}

    def test_no_match_fails(self, telemetry: Telemetry) -> None:
        assert failure_lines(capture_events(telemetry).one, "a.b") == [
            "no 'a.b' was captured",
            "captured: nothing",
        ]

    def test_several_matches_fail_and_are_listed(self, telemetry: Telemetry) -> None:
        assert failure_lines(capture_events(telemetry, "a.b", "a.c", "b").one, "a.*") == [
            "expected one 'a.*', but there are 2",
            "captured: 2 events",
            "  0  a.b  {'n': 0}  {'who': 'x'}",
            "  1  a.c  {'n': 1}  {'who': 'x'}",
        ]


class TestAssertEvent:
    def test_first_event_with_the_expected_values_is_returned(self, telemetry: Telemetry) -> None:
        events = capture_events(telemetry, "a.b", "a.c", "a.b")

        assert events.assert_event("a.b").measurements == {"n": 0}
        assert events.assert_event("a.*", {"n": 2}, {"who": "x"}).measurements == {"n": 2}

    @pytest.mark.parametrize("expected", [{"who": str}, {"who": mock.ANY}, {"who": "x"}, {}])
    def test_expected_value_matches_by_equality_or_class(
        self, telemetry: Telemetry, expected: dict[str, object]
    ) -> None:
        capture_events(telemetry, "a.b").assert_event("a.b", metadata=expected)

    def test_numpy_arrays_and_nan_match_equal_values(self, telemetry: Telemetry) -> None:
        with capture(telemetry=telemetry) as events:
            telemetry.execute("a.b", {"all": numpy.array([1, 2]), "none": math.nan})

        events.assert_event("a.b", {"all": numpy.array([1, 2]), "none": float("nan")})
        events.assert_event("a.b", {"all": [1, 2]})
        with pytest.raises(AssertionError, match=r"expected array\(\[1, 3\]\), got array"):
            events.assert_event("a.b", {"all": numpy.array([1, 3])})

    def test_matcher_is_only_compared_with_the_actual_value(self, telemetry: Telemetry) -> None:
        class Positive:  # noqa: PLW1641 - never hashed
            def __eq__(self, other: object) -> bool:
                return other > 0

        with capture(telemetry=telemetry) as events:
            telemetry.execute("a.b", {"count": 1, "ratio": math.nan})

        events.assert_event("a.b", {"count": Positive()})
        with pytest.raises(AssertionError, match="got nan"):
            events.assert_event("a.b", {"ratio": Positive()})

    def test_wildcard_matches_an_enum_member_by_its_value(self, telemetry: Telemetry) -> None:
        class Name(str, Enum):  # noqa: UP042 - unlike a StrEnum, it is formatted as "Name.PLACED"
            PLACED = "shop.placed"

        with capture("shop.*", telemetry=telemetry) as events:
            telemetry.execute(Name.PLACED, {})

        assert events.names == ["shop.placed"]

    def test_matchers_match_numpy_arrays(self, telemetry: Telemetry) -> None:
        with capture(telemetry=telemetry) as events:
            telemetry.execute("a.b", {"weights": numpy.array([0.1 + 0.2, 1])})

        events.assert_event("a.b", {"weights": mock.ANY})
        events.assert_event("a.b", {"weights": pytest.approx([0.3, 1])})
        for mismatch in (pytest.approx([0.4, 1]), 1, [1, 2, 3], numpy.array([1, 2, 3]), str):
            assert failure_lines(events.assert_event, "a.b", {"weights": mismatch})

    def test_class_matches_itself(self, telemetry: Telemetry) -> None:
        with capture(telemetry=telemetry) as events:
            telemetry.execute("a.b", {}, {"type": KeyError})

        events.assert_event("a.b", metadata={"type": KeyError})

    def test_failure_suggests_a_similar_name(self, telemetry: Telemetry) -> None:
        events = capture_events(telemetry, "shop.order.placed")

        assert failure_lines(events.assert_event, "shop.order.place") == [
            "no 'shop.order.place' was captured; did you mean 'shop.order.placed'?",
            "captured: 1 event",
            "  0  shop.order.placed  {'n': 0}  {'who': 'x'}",
        ]

    def test_failure_shows_the_event_with_the_fewest_differences(
        self, telemetry: Telemetry
    ) -> None:
        events = capture_events(telemetry, "a.b", "a.b", "z", "a.b")

        assert failure_lines(events.assert_event, "a.b", {"n": 1, "m": 3}, {"who": "x"}) == [
            "no 'a.b' with the expected values was captured",
            "the nearest is 1, a.b:",
            "  measurements.m: expected 3; it has n",
            "captured: 4 events",
            "  0  a.b  {'n': 0}  {'who': 'x'}",
            "  1  a.b  {'n': 1}  {'who': 'x'}",
            "  2  z  {'n': 2}  {'who': 'x'}",
            "  3  a.b  {'n': 3}  {'who': 'x'}",
        ]

    @pytest.mark.parametrize(
        ("measurements", "metadata", "difference"),
        [
            ({"n": 5}, None, "measurements.n: expected 5, got 0"),
            (None, {"who": "y"}, "metadata.who: expected 'y', got 'x'"),
            (None, {"who": int}, "metadata.who: expected an instance of int, got 'x'"),
            (None, {"whom": "y"}, "metadata.whom: expected 'y'; it has who"),
            (None, {"n": 0}, "metadata.n: expected 0; it is in the measurements"),
        ],
    )
    def test_failure_shows_expected_and_actual_values(
        self,
        telemetry: Telemetry,
        measurements: dict[str, object] | None,
        metadata: dict[str, object] | None,
        difference: str,
    ) -> None:
        lines = failure_lines(
            capture_events(telemetry, "a.b").assert_event, "a.b", measurements, metadata
        )

        assert lines[2] == f"  {difference}"

    def test_failure_describes_empty_measurements(self, telemetry: Telemetry) -> None:
        with capture(telemetry=telemetry) as events:
            telemetry.execute("a.b", {})

        assert "  measurements.n: expected 1; it has nothing" in failure_lines(
            events.assert_event, "a.b", {"n": 1}
        )

    def test_failure_lists_the_latest_events_and_truncates_values(
        self, telemetry: Telemetry
    ) -> None:
        with capture(telemetry=telemetry) as events:
            for number in range(30):
                telemetry.execute("a.b", {"n": number}, {"text": "x" * 1000})
        lines = failure_lines(events.assert_event, "q")

        assert lines[1] == "captured: 30 events, the last 20 of them"
        assert lines[2].startswith("  10  a.b  {'n': 10}  {'text': 'xxx")
        assert len(lines) == 22
        assert max(map(len, lines)) < 200

    def test_broken_repr_does_not_hide_the_failure(self, telemetry: Telemetry) -> None:
        class BrokenRepr:
            def __repr__(self) -> str:
                raise KeyError

        with capture(telemetry=telemetry) as events:
            telemetry.execute("a.b", {}, {"it": BrokenRepr()})

        assert "<BrokenRepr>" in failure_lines(events.assert_event, "q")[-1]

    @pytest.mark.medium
    def test_pytest_shows_the_line_of_the_test(self, pytester: pytest.Pytester) -> None:
        pytester.makepyfile(
            """
            def test(telemetry_events):
                telemetry_events.assert_event("a.b")
            """
        )
        output = pytester.runpytest().stdout

        output.fnmatch_lines([">*telemetry_events.assert_event(?a.b?)", "E*no 'a.b' was captured"])
        output.no_fnmatch_line("*capture.py*")


class TestAssertSequence:
    def test_matches_are_returned_in_order_despite_other_events(self, telemetry: Telemetry) -> None:
        events = capture_events(telemetry, "c", "a", "x", "b", "a", "c")

        matches = events.assert_sequence("a", "b", "*")
        assert [snapshot.measurements["n"] for snapshot in matches] == [1, 3, 4]

    def test_one_event_does_not_count_twice(self, telemetry: Telemetry) -> None:
        assert failure_lines(capture_events(telemetry, "a").assert_sequence, "a", "a")[0] == (
            "a at 0, but no 'a' after that"
        )

    def test_failure_shows_the_part_that_matched(self, telemetry: Telemetry) -> None:
        events = capture_events(telemetry, "c", "a", "b")

        assert failure_lines(events.assert_sequence, "a", "*", "c") == [
            "a at 1, then b at 2, but no 'c' after that",
            "captured: 3 events",
            "  0  c  {'n': 0}  {'who': 'x'}",
            "  1  a  {'n': 1}  {'who': 'x'}",
            "  2  b  {'n': 2}  {'who': 'x'}",
        ]

    def test_missing_first_event_fails_like_assert_event(self, telemetry: Telemetry) -> None:
        assert failure_lines(capture_events(telemetry, "c").assert_sequence, "a", "c")[0] == (
            "no 'a' was captured"
        )


class TestAssertNone:
    def test_without_patterns_any_event_fails(self, telemetry: Telemetry) -> None:
        capture_events(telemetry).assert_none()

        assert failure_lines(capture_events(telemetry, "a").assert_none)[0] == "expected no event"

    def test_with_patterns_only_a_matching_event_fails(self, telemetry: Telemetry) -> None:
        events = capture_events(telemetry, "a.b", "c")

        events.assert_none("b", "a")
        assert failure_lines(events.assert_none, "b", "a.*") == [
            "expected no 'b' or 'a.*'",
            "captured: 1 event",
            "  0  a.b  {'n': 0}  {'who': 'x'}",
        ]


class TestSpans:
    def test_span_is_reconstructed_from_its_events(self, telemetry: Telemetry) -> None:
        with (
            frozen_clock(step_ns=5),
            capture(telemetry=telemetry) as events,
            telemetry.span("a.b", {"who": "x"}),
        ):
            pass

        assert events.spans() == [CapturedSpan("a.b", 1, events[0], events[1])]
        assert (events.spans()[0].outcome, events.spans()[0].duration) == ("stop", 5)

    def test_span_that_raised_ends_with_an_exception(self, telemetry: Telemetry) -> None:
        with (
            capture(telemetry=telemetry) as events,
            pytest.raises(KeyError),
            telemetry.span("a.b"),
        ):
            raise KeyError

        (span,) = events.spans("a.b")
        assert span.outcome == "exception"
        assert span.end is not None
        assert span.end.metadata["kind"] == "error"

    def test_overlapping_spans_are_distinguished_by_context(self, telemetry: Telemetry) -> None:
        with frozen_clock(), capture(telemetry=telemetry) as events:
            first, second = telemetry.span("a.b"), telemetry.span("a.b")
            first.__enter__()
            with second, telemetry.span("a.c"):
                first.__exit__(None, None, None)

        assert [(span.name, span.context) for span in events.spans()] == [
            ("a.b", 1),
            ("a.b", 2),
            ("a.c", 3),
        ]
        assert all(span.outcome == "stop" for span in events.spans())

    def test_names_that_share_a_context_are_different_spans(self, telemetry: Telemetry) -> None:
        shared = {"telemetry_span_context": ["not", "hashable"]}
        with (
            capture(telemetry=telemetry) as events,
            telemetry.span("a.b", shared),
            telemetry.span("a.c", shared),
        ):
            pass

        assert [(span.name, span.outcome) for span in events.spans()] == [
            ("a.b", "stop"),
            ("a.c", "stop"),
        ]

    def test_reused_span_context_starts_a_new_span(self, telemetry: Telemetry) -> None:
        shared = {"telemetry_span_context": 7}
        with capture(telemetry=telemetry) as events:
            for _ in range(2):
                with telemetry.span("a.b", shared):
                    pass

        assert [span.end for span in events.spans()] == [events[1], events[3]]

    def test_open_span_has_no_end(self, telemetry: Telemetry) -> None:
        with capture(telemetry=telemetry) as events, telemetry.span("a.b"):
            (span,) = events.spans()

        assert (span.end, span.outcome, span.duration) == (None, None, None)

    def test_span_started_before_the_capture_has_no_start(self, telemetry: Telemetry) -> None:
        with telemetry.span("a.b"):
            entered = capture(telemetry=telemetry)
            events = entered.__enter__()
        entered.__exit__(None, None, None)

        (span,) = events.spans()
        assert (span.start, span.outcome) == (None, "stop")

    def test_pattern_filters_spans(self, telemetry: Telemetry) -> None:
        with (
            capture(telemetry=telemetry) as events,
            telemetry.span("a.b"),
            telemetry.span("a.c.d"),
        ):
            pass

        assert [span.name for span in events.spans("a.*")] == ["a.b"]

    def test_events_need_both_a_span_suffix_and_a_context(self, telemetry: Telemetry) -> None:
        with capture(telemetry=telemetry) as events:
            telemetry.execute("motor.stop", {})
            telemetry.execute("a.b", {}, {"telemetry_span_context": 1})

        assert events.spans() == []


class TestWaitingInAThread:
    def test_earlier_event_is_returned_immediately(self, telemetry: Telemetry) -> None:
        events = capture_events(telemetry, "a.b")

        assert events.wait_for("a.b", timeout=0) is events[0]

    def test_event_from_another_thread_is_awaited(self, telemetry: Telemetry) -> None:
        with capture(telemetry=telemetry) as events:
            waited: list[Snapshot] = []
            waiting = threading.Thread(
                target=lambda: waited.append(events.wait_for("a.b", {"n": 2}, {"who": "x"}))
            )
            waiting.start()
            wait_until(lambda: events._waiters, interval=0.001)
            for number in range(4):
                telemetry.execute("a.b", {"n": number}, {"who": "x"})
            waiting.join()

        assert [snapshot.measurements["n"] for snapshot in waited] == [2]
        assert events._waiters == []

    def test_timeout_can_be_infinite(self, telemetry: Telemetry) -> None:
        def emit_when_awaited() -> None:
            wait_until(lambda: events._waiters, interval=0.001)
            telemetry.execute("a.b", {})

        with capture(telemetry=telemetry) as events:
            run_concurrently(lambda: events.wait_for("a.b", timeout=math.inf), emit_when_awaited)

    def test_count_selects_the_nth_match(self, telemetry: Telemetry) -> None:
        events = capture_events(telemetry, "a.b", "a.b", "a.b")

        assert events.wait_for("a.b", count=2).measurements == {"n": 1}

    def test_timeout_is_a_failure(self, telemetry: Telemetry) -> None:
        events = capture_events(telemetry, "a.c")

        assert failure_lines(events.wait_for, "a.b", timeout=0.001) == [
            "no 'a.b' was captured within 0.001 s; did you mean 'a.c'?",
            "captured: 1 event",
            "  0  a.c  {'n': 0}  {'who': 'x'}",
        ]
        assert events._waiters == []

    def test_failure_shows_how_many_events_arrived(self, telemetry: Telemetry) -> None:
        events = capture_events(telemetry, "a.b", "a.b")

        assert failure_lines(events.wait_for, "a.*", count=3, timeout=0)[:2] == [
            "2 of 3 'a.*' arrived within 0 s",
            "captured: 2 events",
        ]

    def test_count_below_one_is_rejected(self, telemetry: Telemetry) -> None:
        with pytest.raises(ValueError, match="count is 0; wait for at least 1 event"):
            capture_events(telemetry).wait_for("a.b", count=0)

    def test_failure_in_an_event_loop_suggests_until(self, run: Run, telemetry: Telemetry) -> None:
        async def main() -> list[str]:
            return failure_lines(capture_events(telemetry).wait_for, "a.b", timeout=0)

        assert run(main)[-1] == (
            "wait_for blocked the event loop; use `await captured.until(...)` in a task"
        )


class TestWaitingInATask:
    def test_earlier_event_is_returned_immediately(self, run: Run, telemetry: Telemetry) -> None:
        events = capture_events(telemetry, "a.b")

        async def main() -> Snapshot:
            return await events.until("a.b")

        assert run(main) is events[0]

    def test_event_from_another_task_is_awaited(self, run: Run, telemetry: Telemetry) -> None:
        async def main() -> Snapshot:
            with capture(telemetry=telemetry) as events:
                async with anyio.create_task_group() as group:
                    group.start_soon(emit)
                    snapshot = await events.until("a.b", {"n": 2}, {"who": "x"})
            assert events._waiters == []
            return snapshot

        async def emit() -> None:
            for number in range(4):
                await anyio.lowlevel.checkpoint()
                telemetry.execute("a.b", {"n": number}, {"who": "x"})

        assert run(main).measurements == {"n": 2}

    def test_event_from_a_thread_is_awaited(self, run: Run, telemetry: Telemetry) -> None:
        async def main() -> Snapshot:
            thread = threading.Thread(target=telemetry.execute, args=("a.b", {"n": 1}))
            with capture(telemetry=telemetry) as events:
                thread.start()
                snapshot = await events.until("a.b")
            thread.join()
            return snapshot

        assert run(main).measurements == {"n": 1}

    def test_timeout_is_a_failure(self, run: Run, telemetry: Telemetry) -> None:
        events = capture_events(telemetry, "a.c")

        async def main() -> list[str]:
            with pytest.raises(AssertionError) as failed:
                await events.until("a.b", timeout=0.001)
            return str(failed.value).splitlines()

        assert run(main)[0] == "no 'a.b' was captured within 0.001 s; did you mean 'a.c'?"
        assert events._waiters == []

    def test_event_at_the_deadline_is_found(self, telemetry: Telemetry) -> None:
        async def main() -> Snapshot:
            loop = asyncio.get_running_loop()
            # Emit one loop iteration after the timeout expires, but before the task resumes.
            loop.call_soon(lambda: loop.call_soon(telemetry.execute, "a.b", {}))
            with capture(telemetry=telemetry) as events:
                return await events.until("a.b", timeout=0)

        assert asyncio.run(main()).event == "a.b"

    def test_timeout_uses_the_trio_clock(self, telemetry: Telemetry) -> None:
        events = capture_events(telemetry)

        async def main() -> None:
            await events.until("a.b", timeout=3600)

        with pytest.raises(AssertionError, match="within 3600 s"):
            trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))

    def test_count_below_one_is_rejected(self, run: Run, telemetry: Telemetry) -> None:
        async def main() -> None:
            await capture_events(telemetry).until("a.b", count=0)

        with pytest.raises(ValueError, match="count is 0; wait for at least 1 event"):
            run(main)

    def test_call_outside_a_task_raises(self, telemetry: Telemetry) -> None:
        waiting = capture_events(telemetry).until("a.b")

        with pytest.raises(RuntimeError, match="no asyncio or trio task is running"):
            waiting.send(None)
