# SPDX-License-Identifier: Apache-2.0
"""Line wrapping and alignment in the terminal."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heliograph.apps.collect._terminal_text import metric_lines, trace_lines, wrap_line
from heliograph.apps.collect._traces import Trace
from tests.support.otlp_samples import TRACE_ID, build_span


def texts(lines: object) -> list[str]:
    return ["".join(text for text, _ in line).rstrip() for line in lines]


def test_wrapped_lines_continue_the_tree() -> None:
    attributes = {f"server.key{number}": "value" for number in range(4)}
    trace = Trace(
        TRACE_ID,
        (
            build_span("a", attributes=attributes),
            build_span("b", "a", attributes=attributes),
            build_span(
                "c", "b", attributes={"url": "u" * 48}, status="error", status_message="no " * 30
            ),
            build_span("d", "a"),
        ),
    )

    assert texts(part for line in trace_lines(trace) for part in wrap_line(line, 60)) == [
        f"trace {TRACE_ID}  shop",
        "      4 spans  1.00 ms",
        "  a        1.00 ms  ━━━━━━━━━━━━  server.key0=value",
        "      server.key1=value  server.key2=value",
        "      server.key3=value",
        "  ├─ b     1.00 ms  ━━━━━━━━━━━━  server.key0=value",
        "  │      server.key1=value  server.key2=value",
        "  │      server.key3=value",
        "  │  └─ c  1.00 ms  ━━━━━━━━━━━━",
        "  │         error: no no no no no no no no no no no no no no",
        "  │         no no no no no no no no no no no no no no no no",
        "  │         url=",
        f"  │         {'u' * 48}",
        "  └─ d     1.00 ms  ━━━━━━━━━━━━",
    ]


def test_metric_values_are_aligned() -> None:
    rows = [
        ("shop.orders", "shop.method=card", "3", "{order}", "counter"),
        ("shop.checkout.duration", "", "count 2  sum 3  max 2", "s", "histogram"),
    ]

    assert texts(metric_lines(rows)) == [
        "  shop.orders             3 {order}  counter  shop.method=card",
        "  shop.checkout.duration  count 2  sum 3  max 2  in s  histogram",
    ]
    assert metric_lines([]) == []


@pytest.mark.medium
@given(st.lists(st.text(st.sampled_from("ab  │└─"), max_size=50), max_size=12), st.integers(1, 120))
def test_wrapping_preserves_text_and_respects_the_width(pieces: list[str], width: int) -> None:
    lines = texts(wrap_line([(piece, "") for piece in pieces], width))

    assert max(map(len, lines)) <= max(width, 30)
    printed = "".join(lines).replace(" ", "")
    assert [char for char in printed if char in "ab"] == [
        char for char in "".join(pieces) if char in "ab"
    ]
