# SPDX-License-Identifier: Apache-2.0
"""Attribute extraction, compared with a simple reference implementation."""

from __future__ import annotations

import json
import math
from types import MappingProxyType
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heliograph._plain import plain
from heliograph.catalog._mapping.exported import TRUNCATED, span_attributes
from heliograph.otel._recording.attributes import AttributeLimits, Extractor
from tests.support.bakery import bakery_catalog

LIMITS = AttributeLimits(text=12, items=3)
[DOCUMENT] = bakery_catalog().documents
SPEC = DOCUMENT.spans["bakery.bake"]
ATTRIBUTES = span_attributes(SPEC)
STOP = Extractor(SPEC.stop, ATTRIBUTES, LIMITS)
TYPES = {
    "loaves": "int",
    "heat": "double",
    "share": "double",
    "hot": "boolean",
    "oven": "string",
    "order": "string",
    "grains": "string[]",
    "steps": "int[]",
    "anything": "free",
    "seal": "string",
}
NAMES = {key: f"bakery.{key}" for key in TYPES} | {"order": "order.id"}
METADATA = [key for key in TYPES if key != "loaves"]
OMITTED = object()


def scalar(kind: str, value: Any) -> tuple[Any, bool]:
    """Return the attribute value, or `OMITTED`, and whether it was truncated."""
    number = isinstance(value, (int, float)) and not isinstance(value, bool)
    if kind == "int":
        whole = number and math.isfinite(value) and value == int(value)
        if whole and -(2**63) <= value < 2**63:
            return int(value), False
        if not whole or isinstance(value, float):
            return OMITTED, False
    if kind == "double":
        return (float(value) if number and math.isfinite(value) else OMITTED), False
    if kind == "boolean":
        return (value if isinstance(value, bool) else OMITTED), False
    if isinstance(value, bytes):
        text = value.hex()
    elif isinstance(value, str):
        text = value.encode("utf-8", "backslashreplace").decode()
    else:
        kept = plain(value)
        text = kept if isinstance(kept, str) else json.dumps(kept, allow_nan=False)
    return text[:12], len(text) > 12


def expected(kind: str, value: Any) -> tuple[Any, bool]:
    """Like `scalar`, but also for arrays."""
    if value is None:
        return OMITTED, False
    if not kind.endswith("[]"):
        return scalar(kind, value)
    if not isinstance(value, (list, tuple)):
        return OMITTED, False
    told = [scalar(kind.removesuffix("[]"), item) for item in value[:3]]
    if any(item is OMITTED for item, _ in told):
        return OMITTED, False
    return tuple(item for item, _ in told), len(value) > 3 or any(cut for _, cut in told)


def reference(*mappings: Any) -> dict[str, Any]:
    """Return the expected attributes. The first mapping that has a key takes precedence."""
    attributes: dict[str, Any] = {}
    cut = set()
    for key, kind in TYPES.items():
        for mapping in mappings:
            told, was_cut = expected(kind, mapping.get(key))
            if told is not OMITTED:
                attributes[NAMES[key]] = told
                if was_cut:
                    cut.add(NAMES[key])
                break
    return {**attributes, TRUNCATED: cut} if cut else attributes


def same(attributes: dict[str, Any], wanted: dict[str, Any]) -> bool:
    """Compare values and types, ignoring the order of the truncated names."""
    attributes = dict(attributes)
    if TRUNCATED in attributes:
        assert len(set(attributes[TRUNCATED])) == len(attributes[TRUNCATED])
        attributes[TRUNCATED] = set(attributes[TRUNCATED])
    return repr(sorted(attributes.items(), key=str)) == repr(sorted(wanted.items(), key=str))


scalars = (
    st.none()
    | st.booleans()
    | st.integers(-3, 3)
    | st.sampled_from([2**63 - 1, 2**63, -(2**63), -(2**63) - 1])
    | st.floats()
    | st.text(max_size=14)
    | st.binary(max_size=7)
)
values = scalars | st.lists(st.text(max_size=14) | st.integers(), max_size=4) | st.just(("a", "b"))
metadata = st.dictionaries(
    st.sampled_from(METADATA),
    values.filter(lambda value: not isinstance(value, (list, tuple))),
    max_size=8,
)
arrays = st.dictionaries(st.sampled_from(["grains", "steps"]), values, max_size=2)
whole = st.builds(lambda one, other: {**one, **other}, metadata, arrays)
measurements = st.dictionaries(st.just("loaves"), scalars)


@pytest.mark.thorough
@given(measurements, whole)
def test_take_matches_the_reference_implementation(
    measurement_values: dict[str, Any], metadata_values: dict[str, Any]
) -> None:
    attributes: dict[str, Any] = {}
    STOP.take(attributes, MappingProxyType(measurement_values), metadata_values)

    assert same(attributes, reference({**metadata_values, **measurement_values}))


@pytest.mark.slow
@given(whole, whole)
def test_retake_only_extracts_replaced_values(
    first: dict[str, Any], changes: dict[str, Any]
) -> None:
    attributes: dict[str, Any] = {}
    last = {**first, **changes}
    STOP.retake(attributes, last, first)

    changed = {key: value for key, value in last.items() if value is not first.get(key)}
    assert same(attributes, reference(changed))


def test_unconvertible_values_are_omitted() -> None:
    attributes: dict[str, Any] = {}
    STOP.take(attributes, {"loaves": "3"}, {"hot": 1, "share": math.nan, "heat": "220", "steps": 5})

    assert attributes == {}


def test_set_is_exported_in_sorted_order() -> None:
    attributes: dict[str, Any] = {}
    STOP.take(attributes, {}, {"grains": frozenset("rye")})

    assert [value for value in attributes.values() if type(value) is tuple] == [("e", "r", "y")]


def test_missing_required_field_does_not_affect_other_attributes() -> None:
    start = Extractor(SPEC.start, ATTRIBUTES, LIMITS)
    attributes: dict[str, Any] = {}
    start.take(attributes, {}, {"order": "A-17"})
    start.retake(attributes, {"order": "B-18"}, {"oven": "left"})

    assert attributes == {"order.id": "B-18"}
