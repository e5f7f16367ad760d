# SPDX-License-Identifier: Apache-2.0
"""Plans are cached by their request, in a bounded cache."""

from __future__ import annotations

import gc

import pytest

from heliograph.modboss import Schema, read
from heliograph.modboss._engine.operation_options import MaxGap
from heliograph.modboss._engine.plan_cache import MAX_PLANS
from heliograph.modboss._engine.planner import IDENTITY_LOOKUP_THRESHOLD, planner_of


def test_plans_are_cached_by_names_and_gaps() -> None:
    schema = Schema.from_mappings(
        "S", [{"name": f"n{address}", "type": "coil", "address": address} for address in range(3)]
    )
    plans = planner_of(schema).reads
    for names in (["n0", "n2"], ("n0", "n2"), iter(["n0", "n2"])):
        read(schema, names, lambda _t, _s, count: [0] * count)
    assert len(plans) == 1
    gaps: list[MaxGap] = [1, {"coil": 1}, {"coil": 1, "holding_register": 0}]
    for gap in gaps:
        read(schema, ["n0", "n2"], lambda _t, _s, count: [0] * count, max_gap=gap)
    assert len(plans) == 3
    read(schema, "n0", lambda *_: 0)
    read(schema, ["n0"], lambda *_: 0)
    read(schema, "all", lambda *_: [0] * 3)
    assert len(plans) == 6


def test_plan_for_many_names_is_cached_by_tuple_identity() -> None:
    schema = Schema.from_mappings(
        "S",
        [
            {"name": f"n{address}", "type": "coil", "address": address}
            for address in range(2 * IDENTITY_LOOKUP_THRESHOLD)
        ],
    )

    def read_func(_type: str, start: int, count: int) -> list[int]:
        return [address % 2 for address in range(start, start + count)]

    planner = planner_of(schema)
    names = tuple(f"n{address}" for address in range(2 * IDENTITY_LOOKUP_THRESHOLD))
    other = tuple(reversed(names))
    for _ in range(3):
        for requested in (names, other, list(names)):
            for gap in (0, 1):
                assert list(read(schema, requested, read_func, max_gap=gap)) == list(requested)
    assert len(planner.reads) == 4
    assert planner.cached_by_identity(names, 0) is planner.cached_by_identity(
        tuple(reversed(other)), 0
    )
    assert planner.cached_by_identity(names, 1) is not planner.cached_by_identity(names, 0)
    assert planner.cached_by_identity((*names, "n0"), 0) is None


def test_plans_are_bounded() -> None:
    schema = Schema.from_mappings("S", [{"name": "n", "type": "coil", "address": 0}])

    for gap in range(MAX_PLANS + 1):
        assert read(schema, "n", lambda *_: 1, max_gap=gap) == 1
    assert len(planner_of(schema).reads) == 1


@pytest.mark.slow
def test_plan_allocates_few_gc_tracked_objects() -> None:
    schema = Schema.from_mappings(
        "S",
        [
            {"name": f"n{address}", "type": "input_register", "address": address, "codec": "uint16"}
            for address in range(1000)
        ],
    )
    names = tuple(schema.mappings)
    gc.collect()
    before = len(gc.get_objects())
    read(schema, names, lambda _t, _s, count: [0] * count)
    gc.collect()  # untracks tuples of strings and numbers
    gc.collect()

    assert len(planner_of(schema).read_plan(planner_of(schema).readable(names), 0).batches) == 8
    # One object per name would be 1,000. The margin allows for threads of earlier tests.
    assert len(gc.get_objects()) - before < 500
