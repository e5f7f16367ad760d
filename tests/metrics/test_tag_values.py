# SPDX-License-Identifier: Apache-2.0
"""Conversion of metadata values to typed and untyped tags."""

from __future__ import annotations

import gc
import weakref
from enum import Enum, IntEnum, StrEnum
from typing import Any
from uuid import UUID

import pytest

from heliograph.metrics._tag_values import (
    MAX_TAG_LENGTH,
    InvalidTagError,
    as_text,
    convert_tag,
    key_component,
)


class Colour(StrEnum):
    RED = "red"


class Level(IntEnum):
    HIGH = 3


@pytest.mark.parametrize(
    ("value", "kind", "expected"),
    [
        ("a", "string", "a"),
        ("a", None, "a"),
        (Colour.RED, "string", "red"),
        (3, "string", "3"),
        (2.5, "string", "2.5"),
        (True, "string", "true"),
        (False, "string", "false"),
        (3, "int", 3),
        (3.0, "int", 3),
        (Level.HIGH, "number", 3.0),
        (-(2**63), "int", -(2**63)),
        (2**63, "int", str(2**63)),
        (2**63, None, str(2**63)),
        (2**64, "number", 2.0**64),
        (3, "float", 3.0),
        (2.5, "number", 2.5),
        (2.5, "float", 2.5),
        (True, "bool", True),
        (UUID(int=7), None, "00000000-0000-0000-0000-000000000007"),
        (True, None, True),
        (3, None, 3),
        (2.5, None, 2.5),
    ],
)
def test_lossless_conversion_is_applied(value: Any, kind: Any, expected: Any) -> None:
    found = convert_tag(value, kind)
    assert (found, type(found)) == (expected, type(expected))


@pytest.mark.parametrize(
    ("value", "kind"),
    [
        ("3", "int"),
        ("3", "number"),
        ("true", "bool"),
        (True, "int"),
        (True, "float"),
        (1, "bool"),
        (2.5, "int"),
        (2.5, "bool"),
        (1e300, "int"),
        (10**400, "int"),
        (10**400, "number"),
        (10**400, "string"),
        (float("nan"), "number"),
        (float("inf"), "string"),
        (b"a", "string"),
        ([], None),
        (1j, None),
    ],
    ids=lambda value: repr(value)[:20],
)
def test_lossy_conversion_is_rejected(value: Any, kind: Any) -> None:
    with pytest.raises(InvalidTagError):
        convert_tag(value, kind)


@pytest.mark.parametrize("text", ["x" * 5000, "\u00fc" * 5000, "\udc80" * 5000, "\U0001f600" * 600])
def test_strings_are_truncated_and_encodable(text: str) -> None:
    found = as_text(text)
    assert len(found) <= MAX_TAG_LENGTH
    assert found.encode()
    assert as_text(found) == found


@pytest.mark.parametrize(
    ("value", "kind", "expected"),
    [
        (Colour.RED, None, "red"),
        (Level.HIGH, None, (int, 3)),
        (Level.HIGH, "int", 3),
        (Level.HIGH, "string", "3"),
        ("", None, None),
        ("", "string", None),
    ],
)
def test_key_is_found_without_the_slow_path(value: Any, kind: Any, expected: Any) -> None:
    assert key_component(value, kind) == expected


def test_enums_that_are_created_at_runtime_do_not_accumulate() -> None:
    references = []
    for _ in range(300):
        [member] = Enum("Temporary", {"MEMBER": "a"})
        references.append(weakref.ref(type(member)))
        key_component(member, None)

    gc.collect()

    assert references[0]() is None
