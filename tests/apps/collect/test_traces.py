# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heliograph.apps.collect._model import Span
from heliograph.apps.collect._traces import FlushDelays, Trace, Traces, branches
from tests.support.otlp_samples import TRACE_ID, build_span

DELAYS = FlushDelays(quiet=1, rootless_idle_s=10, max_delay_s=30)


def ids(traces: list[Trace]) -> list[list[str]]:
    return [[span.span_id for span in trace.spans] for trace in traces]


def test_trace_with_a_root_is_shown_after_the_short_delay() -> None:
    traces = Traces(DELAYS)
    traces.add(build_span("child", "root"), 0)
    assert traces.next_due() == 10
    traces.add(build_span("root"), 1)

    assert traces.next_due() == 2
    assert traces.due(1.9) == []
    (shown,) = traces.due(2)
    assert shown == Trace(TRACE_ID, (build_span("child", "root"), build_span("root")))
    assert traces.next_due() is None
    assert traces.due(100) == []


def test_late_span_shows_the_trace_again() -> None:
    traces = Traces(DELAYS)
    traces.add(build_span("root"), 0)
    traces.due(1)
    traces.add(build_span("late", "root"), 5)

    (shown,) = traces.due(6)

    assert ids([shown]) == [["root", "late"]]
    assert shown.late == {"late"}


def test_trace_without_a_root_is_shown_after_the_long_delay() -> None:
    traces = Traces(DELAYS)
    traces.add(build_span("child", "root"), 0)

    assert traces.due(9) == []
    assert ids(traces.due(10)) == [["child"]]


def test_growing_trace_is_shown_after_the_maximum_delay() -> None:
    traces = Traces(DELAYS)
    shown = []
    for second in range(31):
        traces.add(build_span(f"child-{second}", "root"), second)
        shown += traces.due(second)

    assert [len(trace.spans) for trace in shown] == [31]


def test_duplicate_span_replaces_the_first() -> None:
    traces = Traces(DELAYS)
    traces.add(build_span("root"), 0)
    traces.add(build_span("root", name="again"), 0)

    assert [span.name for span in traces.due(1)[0].spans] == ["again"]


def test_capacity_is_bounded_without_losing_spans() -> None:
    traces = Traces(DELAYS, capacity=3)
    for number in range(3):
        traces.add(build_span("root", trace_id=f"trace-{number}"), 0)
    traces.add(build_span("child", "root", trace_id="trace-2"), 0)

    assert traces.next_due() == float("-inf")
    assert [trace.trace_id for trace in traces.due(0)] == ["trace-0"]
    assert [trace.trace_id for trace in traces.due(1)] == ["trace-1", "trace-2"]
    traces.add(build_span("root", trace_id="trace-3"), 2)  # evicts a trace that has been shown
    assert [trace.trace_id for trace in traces.due(3)] == ["trace-3"]


def test_trace_larger_than_the_capacity_is_shown_in_parts() -> None:
    traces = Traces(DELAYS, capacity=3)
    for number in range(9):
        traces.add(build_span(f"child-{number}", "root"), 0)

    assert ids(traces.rest()) == [
        ["child-0", "child-1", "child-2", "child-3"],
        ["child-4", "child-5", "child-6", "child-7"],
        ["child-8"],
    ]
    assert traces.rest() == []


def draw_tree(*spans: Span) -> list[str]:
    return [
        f"{branch.guide}{branch.span.span_id}{' ?' if branch.is_orphan else ''}"
        for branch in branches(spans)
    ]


def test_children_follow_their_parent_in_start_order() -> None:
    tree = draw_tree(
        build_span("b1", "b", start=3),
        build_span("b", "root", start=2),
        build_span("a", "root", start=1),
        build_span("a2", "a", start=3),
        build_span("a1", "a", start=2),
        build_span("root"),
    )

    assert tree == ["root", "├─ a", "│  ├─ a1", "│  └─ a2", "└─ b", "   └─ b1"]


@pytest.mark.parametrize(
    ("spans", "expected"),
    [
        ([build_span("a", "missing")], ["a ?"]),
        ([build_span("a", "a")], ["a ?"]),
        ([build_span("a", "b", start=1), build_span("b", "a", start=2)], ["a ?", "└─ b"]),
        (
            [
                build_span("c", "b", start=1),
                build_span("a", "b", start=2),
                build_span("b", "a", start=3),
            ],
            ["c ?", "a ?", "└─ b"],
        ),
        ([build_span("a"), build_span("b")], ["a", "b"]),
    ],
)
def test_orphans_and_cycles_become_roots(spans: list[Span], expected: list[str]) -> None:
    assert draw_tree(*spans) == expected


@pytest.mark.medium
@given(st.lists(st.tuples(st.integers(0, 9), st.none() | st.integers(0, 9)), max_size=20))
def test_spans_appear_once_regardless_of_parent_ids(
    pairs: list[tuple[int, int | None]],
) -> None:
    spans = [
        build_span(str(span_id), None if parent is None else str(parent))
        for span_id, parent in pairs
    ]

    rows = [branch.span.span_id for branch in branches(spans)]

    assert sorted(rows) == sorted({span.span_id for span in spans})


@pytest.mark.medium
def test_deep_trace_has_limited_indentation() -> None:
    spans = [build_span("0"), *(build_span(str(n), str(n - 1)) for n in range(1, 5000))]

    rows = branches(spans)
    assert len(rows) == 5000
    assert max(len(branch.guide) for branch in rows) < 100


def test_span_that_is_sent_again_is_not_late():
    traces = Traces(DELAYS)
    traces.add(build_span("root"), 0)
    traces.due(1)
    traces.add(build_span("root"), 5)

    assert traces.rest() == []
