# SPDX-License-Identifier: Apache-2.0
"""Batch planning: a pure function that coalesces mappings into as few requests as possible.

The rules follow ModBoss 0.2.0. The mappings of each object type are visited in address order, and
a mapping joins the current batch if

*   the batch, the gap before the mapping and the mapping itself fit in one request, and
*   there is no gap, or the gap is at most `max_gap` long and all its addresses belong to mappings
    that are safe to read without being requested.

Otherwise the mapping starts a new batch. A mapping is never split, and addresses shared by several
mappings are read once. heliograph adds one rule: no batch crosses a *fence*, an address boundary
that the device has refused to read across.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from collections.abc import Mapping as MappingOf
from operator import attrgetter
from typing import Any, Final, Literal, NamedTuple

from heliograph.modboss._object_types import ObjectType
from heliograph.modboss._schemas.mapping import Mapping
from heliograph.modboss.errors import BatchTooLargeError

type Fences = MappingOf[ObjectType, Sequence[int]]
"""The sorted addresses at which a new batch must start, by object type."""

NO_FENCES: Final[Fences] = {}

_START: Final[Any] = attrgetter("starting_address")
_NAME: Final[Any] = attrgetter("name")


class Batch(NamedTuple):
    """A contiguous range of addresses of one object type that is read or written in one request.

    The batches of an object type share the `group` tuples, so that a plan allocates few objects.
    """

    object_type: ObjectType
    starting_address: int
    address_count: int
    """The number of addresses, including gaps."""
    gap_addresses: int
    """The number of addresses that belong to no requested mapping."""
    largest_gap: int
    """The length of the largest gap."""
    group: tuple[Mapping, ...]
    """All requested mappings of this object type, in address order."""
    group_names: tuple[str, ...]
    """The names of the mappings in `group`."""
    begin: int
    """Index in `group` of the batch's first mapping."""
    end: int
    """Index in `group` just past the batch's last mapping."""

    @property
    def mappings(self) -> tuple[Mapping, ...]:
        return self.group[self.begin : self.end]

    @property
    def names(self) -> tuple[str, ...]:
        return self.group_names[self.begin : self.end]

    @property
    def objects(self) -> int:
        """The number of requested addresses, excluding gaps."""
        return self.address_count - self.gap_addresses

    @property
    def measured(self) -> dict[str, int]:
        """The measurements for this batch's `read_callback` stop event."""
        return {"gap_addresses_read": self.gap_addresses, "largest_gap": self.largest_gap}


class SafeAddresses:
    """The addresses of a schema that may be read without being requested, to bridge a gap."""

    __slots__ = ("_runs",)

    def __init__(self, mappings: Iterable[Mapping]) -> None:
        self._runs: dict[ObjectType, tuple[list[int], list[int]]] = {}
        safe_mappings = [mapping for mapping in mappings if mapping.gap_safe]
        for object_type, group in _group_by_type(safe_mappings).items():
            group.sort(key=_START)
            end = -1
            run_starts: list[int] = []
            run_ends: list[int] = []
            for mapping in group:
                first = mapping.starting_address
                if first <= end:  # mappings may share addresses
                    run_ends.pop()
                else:
                    run_starts.append(first)
                end = max(end, first + mapping.address_count)
                run_ends.append(end)
            self._runs[object_type] = run_starts, run_ends

    def cover(self, object_type: ObjectType, first: int, end: int) -> bool:
        """Return whether every address in `range(first, end)` is safe to read."""
        run_starts, run_ends = self._runs.get(object_type, ((), ()))
        run_index = bisect_right(run_starts, first) - 1
        return run_index >= 0 and run_ends[run_index] >= end


def plan(
    mappings: Iterable[Mapping],
    limits: MappingOf[ObjectType, int],
    operation: Literal["read", "write"] = "read",
    *,
    max_gap: MappingOf[ObjectType, int] | None = None,
    safe: SafeAddresses | None = None,
    fences: Fences = NO_FENCES,
) -> list[Batch]:
    """Group mappings into batches, ordered by object type (as first seen) and then by address.

    The mappings must be distinct but may overlap. `max_gap` is the longest gap to bridge, and
    `fences` are the sorted addresses at which a batch must start, both by object type. A gap is
    only bridged if `safe` covers it.
    """
    batches: list[Batch] = []
    for object_type, group in _group_by_type(mappings).items():
        group.sort(key=_START)
        batches += _plan_object_type(
            tuple(group),
            limits[object_type],
            operation,
            max_gap=max_gap.get(object_type, 0) if max_gap else 0,
            safe=safe,
            fences=fences.get(object_type, ()),
        )
    return batches


def _plan_object_type(
    group: tuple[Mapping, ...],
    limit: int,
    operation: str,
    *,
    max_gap: int,
    safe: SafeAddresses | None,
    fences: Sequence[int],
) -> Iterator[Batch]:
    """Yield the batches for mappings that have one object type and are sorted by address.

    Batches are measured in the same pass instead of by `batch_of`, to keep large plans fast.
    """
    object_type = group[0].object_type
    names = tuple(map(_NAME, group))
    begin = 0
    while begin < len(group):
        # Start a batch at `begin`, and extend it up to the first mapping that cannot join.
        batch_start = batch_end = group[begin].starting_address
        gap_addresses = largest_gap = 0
        end = begin
        while end < len(group):
            mapping = group[end]
            start, count = mapping.starting_address, mapping.address_count
            if count > limit:
                raise BatchTooLargeError(mapping.name, operation, object_type, count, limit)
            if start + count - batch_start > limit:
                break
            if fences and end > begin and _crosses_fence(fences, batch_end, start):
                break
            gap = start - batch_end  # negative if the mapping overlaps the batch
            if gap > 0:
                if gap > max_gap or safe is None or not safe.cover(object_type, batch_end, start):
                    break
                gap_addresses += gap
                largest_gap = max(largest_gap, gap)
            batch_end = max(batch_end, start + count)
            end += 1
        size = batch_end - batch_start
        yield Batch(
            object_type, batch_start, size, gap_addresses, largest_gap, group, names, begin, end
        )
        begin = end


def batch_of(mappings: Sequence[Mapping]) -> Batch:
    """Create a single batch from mappings that have one object type and are sorted by address."""
    group = tuple(mappings)
    first = end = group[0].starting_address
    gaps = largest = 0
    for mapping in group:
        gap = max(mapping.starting_address - end, 0)
        gaps += gap
        largest = max(largest, gap)
        end = max(end, mapping.end_address)
    names = tuple(map(_NAME, group))
    return Batch(
        group[0].object_type, first, end - first, gaps, largest, group, names, 0, len(group)
    )


def _group_by_type(mappings: Iterable[Mapping]) -> dict[ObjectType, list[Mapping]]:
    groups: dict[ObjectType, list[Mapping]] = {}
    for mapping in mappings:
        group = groups.get(mapping.object_type)
        if group is None:
            groups[mapping.object_type] = [mapping]
        else:
            group.append(mapping)
    return groups


def _crosses_fence(fences: Sequence[int], end: int, start: int) -> bool:
    """Return whether a fence lies between a batch's `end` and the next mapping's `start`."""
    index = bisect_left(fences, end)
    return index < len(fences) and fences[index] <= start
