# SPDX-License-Identifier: Apache-2.0
"""The body of an event's log record, as heliograph and standalone modules format it."""

from __future__ import annotations

from typing import Any

import pytest

from heliograph._tools.generators import standalone_runtime
from heliograph.catalog._mapping.log_body import MAX_BODY_LENGTH, format_body, is_derived_body

both_formatters = pytest.mark.parametrize(
    "formatter", [format_body, standalone_runtime._format_body]
)


@both_formatters
@pytest.mark.parametrize(
    ("value", "text"),
    [
        ("Zürich", "Zürich"),
        (0, "0"),
        (("a", "b"), "a,b"),
        ("sold out", '"sold out"'),
        ("a=b", '"a=b"'),
        ('5"', r'"5\""'),
        ("a\nb\x1b", r'"a\nb\u001b"'),
        pytest.param("x" * 257, "x" * 256 + "…", id="long"),
    ],
)
def test_values_are_formatted_as_logfmt(formatter: Any, value: object, text: str) -> None:
    assert formatter("shop.sold", {"item": value, "till": 1}) == f"shop.sold item={text} till=1"


@both_formatters
def test_long_body_is_truncated_but_keeps_the_exception(formatter: Any) -> None:
    attributes = {
        "exception.stacktrace": "Traceback",
        **dict.fromkeys("abcdef", "x" * 200),
        "exception.type": "OSError",
        "exception.message": "full",
    }

    body = formatter("shop.failed", attributes)

    assert body.startswith("shop.failed exception.type=OSError exception.message=full a=x")
    assert len(body) == MAX_BODY_LENGTH
    assert is_derived_body(body, "shop.failed", attributes)


@pytest.mark.parametrize(
    ("body", "event", "is_derived"),
    [
        ("shop.sold", "shop.sold", True),
        ("shop.sold till=1", "shop.sold", True),
        ("shop.sold price=1", "shop.sold", False),
        ("shop.sold was late", "shop.sold", False),
        ({"till": 1}, "shop.sold", False),
        (" till=1", "", False),
    ],
)
def test_derived_body_is_told_from_a_message(body: object, event: str, is_derived: bool) -> None:
    assert is_derived_body(body, event, ["till"]) is is_derived
