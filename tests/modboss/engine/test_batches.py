# SPDX-License-Identifier: Apache-2.0
"""Batch planning, compared with a naive planner that checks every address."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heliograph.modboss import BatchTooLargeError, Mapping, ObjectType
from heliograph.modboss._engine.batches import Batch, SafeAddresses, batch_of, plan
from heliograph.modboss._object_types import OBJECT_TYPES


def make_mapping(
    name: str,
    start: int,
    count: int = 1,
    *,
    object_type: ObjectType = "holding_register",
    gap_safe: bool = True,
) -> Mapping:
    return Mapping(
        name=name,
        object_type=object_type,
        starting_address=start,
        address_count=count,
        mode="rw",
        gap_safe=gap_safe,
        codec="raw",
        codec_name="raw",
    )


LIMITS: dict[ObjectType, int] = dict.fromkeys(OBJECT_TYPES, 125)


def blocks(batches: list[Batch]) -> list[tuple[int, int]]:
    return [(batch.starting_address, batch.address_count) for batch in batches]


@dataclass(frozen=True)
class Request:
    known: list[Mapping]
    requested: list[Mapping]
    limits: dict[ObjectType, int]
    max_gap: dict[ObjectType, int]
    fences: dict[ObjectType, list[int]]


@st.composite
def requests(draw: st.DrawFn) -> Request:
    known: list[Mapping] = []
    fences: dict[ObjectType, list[int]] = {}
    for object_type in draw(st.sets(st.sampled_from(OBJECT_TYPES), min_size=1)):
        address = draw(st.integers(0, 3))
        for _ in range(draw(st.integers(0, 10))):
            count = draw(st.integers(1, 4))
            safe = draw(st.booleans())
            name = f"{object_type}{address}"
            known.append(make_mapping(name, address, count, object_type=object_type, gap_safe=safe))
            address += count + draw(st.sampled_from([0, 0, 0, 1, 3]))
        fences[object_type] = sorted(draw(st.sets(st.integers(0, 40), max_size=2)))
    chosen = draw(st.sets(st.sampled_from(known))) if known else set()
    requested = draw(st.permutations([mapping for mapping in known if mapping in chosen]))
    sizes = st.integers(4, 12)
    return Request(
        known,
        requested,
        {object_type: draw(sizes) for object_type in OBJECT_TYPES},
        {object_type: draw(st.integers(0, 8)) for object_type in OBJECT_TYPES},
        fences,
    )


def plan_naively(request: Request) -> set[tuple[str, int, int, tuple[str, ...], int, int]]:
    """Plan a request by checking every address, and describe the batches."""
    batches = set()
    for object_type in OBJECT_TYPES:
        requested = {
            mapping.starting_address: mapping
            for mapping in request.requested
            if mapping.object_type == object_type
        }
        safe = {
            address
            for mapping in request.known
            if mapping.object_type == object_type and mapping.gap_safe
            for address in mapping.addresses
        }
        batch: list[Mapping] = []
        for start in sorted(requested):
            mapping = requested[start]
            if batch:
                gap = range(batch[-1].end_address, start)
                joins = (
                    mapping.end_address - batch[0].starting_address <= request.limits[object_type]
                    and len(gap) <= request.max_gap[object_type]
                    and all(address in safe for address in gap)
                    and not any(
                        gap.start <= fence <= start for fence in request.fences.get(object_type, [])
                    )
                )
                if not joins:
                    batches.add(describe_batch(batch))
                    batch = []
            batch.append(mapping)
        if batch:
            batches.add(describe_batch(batch))
    return batches


def describe_batch(batch: list[Mapping]) -> tuple[str, int, int, tuple[str, ...], int, int]:
    touched = {address for mapping in batch for address in mapping.addresses}
    first, last = min(touched), max(touched)
    gaps = "".join("." if address in touched else "g" for address in range(first, last + 1)).split(
        "."
    )
    return (
        batch[0].object_type,
        first,
        last + 1 - first,
        tuple(mapping.name for mapping in batch),
        sum(map(len, gaps)),
        max(map(len, gaps)),
    )


def plan_request(request: Request) -> list[Batch]:
    return plan(
        request.requested,
        request.limits,
        max_gap=request.max_gap,
        safe=SafeAddresses(request.known),
        fences=request.fences,
    )


@pytest.mark.thorough
@given(requests())
def test_batches_match_a_naive_planner(request: Request) -> None:
    batches = plan_request(request)

    actual = {
        (
            batch.object_type,
            batch.starting_address,
            batch.address_count,
            batch.names,
            batch.gap_addresses,
            batch.largest_gap,
        )
        for batch in batches
    }
    assert actual == plan_naively(request)
    assert len(actual) == len(batches)


@pytest.mark.thorough
@given(requests())
def test_batches_cover_each_mapping_once_with_types_in_request_order(
    request: Request,
) -> None:
    batches = plan_request(request)

    assert sorted(name for batch in batches for name in batch.names) == sorted(
        mapping.name for mapping in request.requested
    )
    types = [batch.object_type for batch in batches]
    assert list(dict.fromkeys(types)) == list(
        dict.fromkeys(mapping.object_type for mapping in request.requested)
    )
    starts = [(types.index(batch.object_type), batch.starting_address) for batch in batches]
    assert starts == sorted(starts)


@pytest.mark.thorough
@given(requests())
def test_batch_counts_requested_and_gap_addresses(request: Request) -> None:
    for batch in plan_request(request):
        assert batch.objects == sum(mapping.address_count for mapping in batch.mappings)
        rebuilt = batch_of(batch.mappings)
        assert rebuilt[:5] == batch[:5]
        assert (rebuilt.names, rebuilt.mappings) == (batch.names, batch.mappings)


@pytest.mark.slow
@given(requests())
def test_writes_never_bridge_gaps(request: Request) -> None:
    batches = plan(request.requested, request.limits, "write")

    assert all(batch.gap_addresses == 0 == batch.largest_gap for batch in batches)


def test_empty_request_has_no_batches() -> None:
    assert plan([], LIMITS) == []


def test_gap_bridging_requires_max_gap_and_safe_addresses() -> None:
    ends = [make_mapping("a", 0), make_mapping("c", 2)]
    safe = SafeAddresses([*ends, make_mapping("b", 1)])

    assert blocks(plan(ends, LIMITS, max_gap={"holding_register": 1}, safe=safe)) == [(0, 3)]
    assert blocks(plan(ends, LIMITS, max_gap={"coil": 1}, safe=safe)) == [(0, 1), (2, 1)]
    assert blocks(plan(ends, LIMITS, max_gap={"holding_register": 1})) == [(0, 1), (2, 1)]
    assert blocks(plan(ends, LIMITS, safe=safe)) == [(0, 1), (2, 1)]


def test_safe_addresses_are_per_object_type() -> None:
    safe = SafeAddresses(
        [make_mapping("a", 4, 2), make_mapping("b", 6), make_mapping("c", 8, gap_safe=False)]
    )

    assert safe.cover("holding_register", 4, 7)
    assert safe.cover("holding_register", 5, 6)
    assert not safe.cover("holding_register", 3, 5)
    assert not safe.cover("holding_register", 6, 8)
    assert not safe.cover("holding_register", 8, 9)
    assert not safe.cover("input_register", 4, 7)


@pytest.mark.parametrize("operation", ["read", "write"])
def test_oversized_mapping_raises_batch_too_large_error(
    operation: Literal["read", "write"],
) -> None:
    with pytest.raises(BatchTooLargeError) as raised:
        plan([make_mapping("small", 0), make_mapping("large", 10, 126)], LIMITS, operation)

    assert raised.value.name == "large"
    assert raised.value.operation == operation
    assert (raised.value.count, raised.value.limit) == (126, 125)
    assert f"max_batch_{operation}s" in str(raised.value)
