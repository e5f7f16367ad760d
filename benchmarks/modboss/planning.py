# SPDX-License-Identifier: Apache-2.0
"""Measure how read planning scales, and how much the plan cache saves.

The mappings are scattered over the four object types, with gaps of up to eight addresses, and reads
use `max_gap=8`. No requests are sent. Planning covers all the work that precedes the first request
of a schema's first read: validating the names, finding the addresses that are safe to read,
building the batches and compiling their decoders.

Planning 10,000 mappings is compared with planning 1,000 mappings ten times, so a ratio of 1 means
linear scaling. A cache lookup is compared with planning the same read from scratch.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from itertools import repeat
from typing import TYPE_CHECKING, Any

from benchmarks.harness import Baseline, Case, Row, measure
from heliograph.modboss import Schema
from heliograph.modboss._engine.planner import Planner, ReadPlan
from heliograph.modboss._object_types import OBJECT_TYPES

if TYPE_CHECKING:
    from benchmarks.harness import Effort

__all__ = ["rows"]

MAX_GAP = 8


def scattered_schema(count: int) -> type[Schema]:
    """Create a schema of `count` scattered mappings that is identical in every run."""
    rng = random.Random(count)
    address = dict.fromkeys(OBJECT_TYPES, 0)
    mappings: list[dict[str, Any]] = []
    for number in range(count):
        object_type = OBJECT_TYPES[number % len(OBJECT_TYPES)]
        address[object_type] += rng.choice([0, 0, 0, 2, 8])
        mapping = {
            "name": f"mapping_{number}",
            "type": object_type,
            "address": address[object_type],
            "codec": "float32" if object_type.endswith("register") else "boolean",
        }
        address[object_type] += 2 if mapping["codec"] == "float32" else 1
        mappings.append(mapping)
    return Schema.from_mappings("Scattered", mappings)


class Planning:
    """The uncached and cached planning loops for one schema."""

    def __init__(self, count: int) -> None:
        self._schema = scattered_schema(count)
        self._names = tuple(self._schema.mappings)
        self._planner = self._create_planner()
        self._plan(self._planner)

    def _create_planner(self) -> Planner:
        schema = self._schema
        return Planner("Scattered", schema.mappings, schema.read_limits, schema.write_limits)

    def _plan(self, planner: Planner) -> ReadPlan:
        mappings = planner.readable(self._names)
        return planner.reads.put((self._names, MAX_GAP), planner.read_plan(mappings, MAX_GAP))

    def uncached(self, times: int) -> None:
        """Plan the read from scratch, with a new planner each time."""
        for _ in repeat(None, times):
            self._plan(self._create_planner())

    def cached(self, times: int) -> None:
        """Look up the cached plan."""
        for _ in repeat(None, times):
            self._planner.cached_by_identity(self._names, MAX_GAP)


def cases() -> Iterator[Case]:
    """Yield the planning cases in table order."""
    small, large = Planning(1_000), Planning(10_000)
    # Ten small plans take about as long as one large plan, so noise affects both sides equally.
    ten_small = Baseline(
        "plan 10 reads of 1,000 mappings", lambda times: small.uncached(10 * times), 1.6
    )
    yield Case("plan a read of 10,000 mappings", large.uncached, [ten_small], 2)
    for name, planning, times in (("10,000", large, 2), ("1,000", small, 20)):
        replanning = Baseline("plan the read from scratch", planning.uncached, 0.005)
        yield Case(
            f"look up the cached read plan for {name} mappings",
            planning.cached,
            [replanning],
            times,
        )


def rows(effort: Effort) -> Iterator[Row]:
    """Measure the planning cases."""
    for case in cases():
        yield from measure(case, effort)
