# SPDX-License-Identifier: Apache-2.0
"""The reads that may serve as probes for one unit, according to its schemas and its responses."""

from __future__ import annotations

from typing import Final, NamedTuple
from weakref import WeakKeyDictionary

from heliograph.modboss._links import function_codes as fc
from heliograph.modboss._links.client_interface import OBJECTS
lazy from heliograph.modboss._schemas.schema import Schema

_READ_FUNCTIONS: Final = {OBJECTS[function]: function for function in fc.READS}
_MAX_ANSWERED_READS: Final = 32


class Probe(NamedTuple):
    """A read whose values are discarded."""

    function: int
    address: int
    quantity: int

    @property
    def objects(self) -> set[tuple[int, int]]:
        """The function code and address of each register or bit that is read."""
        return {(self.function, self.address + offset) for offset in range(self.quantity)}


class Guess(Probe):
    """A probe that the unit may ignore even though it is online."""


class RegisterMap:
    """Classifies reads by a unit's schemas. An unmapped address is neither safe nor unsafe."""

    def __init__(self, schemas: list[type[Schema]]) -> None:
        self._mapped_reads: list[Probe] = []
        self._safe: set[tuple[int, int]] = set()
        self._unsafe: set[tuple[int, int]] = set()
        self._with_side_effects: set[tuple[int, int]] = set()
        for schema in schemas:
            for mapping in schema.mappings.values():
                function = _READ_FUNCTIONS[mapping.object_type]
                read = Probe(function, mapping.starting_address, mapping.address_count)
                if mapping.gap_safe:
                    self._mapped_reads.append(read)
                    self._safe |= read.objects
                else:
                    self._unsafe |= read.objects
                    if mapping.readable:
                        self._with_side_effects |= read.objects
        self._safe -= self._unsafe

    def is_safe(self, read: Probe) -> bool:
        """Return whether a read only covers readable, gap-safe mappings."""
        return read.quantity > 0 and read.objects <= self._safe

    def is_unsafe(self, read: Probe) -> bool:
        """Return whether a read covers a mapping that is write-only or has side effects."""
        return not read.objects.isdisjoint(self._unsafe)

    def has_side_effects(self, read: Probe) -> bool:
        """Return whether a read covers a readable mapping that isn't gap-safe, and may clear."""
        return not read.objects.isdisjoint(self._with_side_effects)

    def list_safe_reads(self, near: Probe) -> list[Probe]:
        """Return one safe read for each function code and quantity, the nearest first.

        Whole mappings precede other ranges, because some devices reject a part of a value.
        """
        whole = sorted(
            self._mapped_reads,
            key=lambda read: (read.function != near.function, abs(read.address - near.address)),
        )
        resized = [read._replace(quantity=quantity) for read in whole for quantity in (1, 2)]
        reads: dict[tuple[int, int], Probe] = {}
        for read in whole + resized:
            if (read.function, read.quantity) not in reads and self.is_safe(read):
                reads[read.function, read.quantity] = read
        return list(reads.values())


class ProbeReads:
    """A unit's schemas, and the latest distinct reads that it has answered."""

    def __init__(self) -> None:
        # Both are ordered sets. A link can outlive many schemas, as in a gateway that reloads.
        self._schemas: WeakKeyDictionary[type[Schema], None] = WeakKeyDictionary()
        self._answered: dict[tuple[int, int, int], None] = {}
        self._missed: set[tuple[int, int, int]] = set()

    def add_schema(self, schema: type[Schema]) -> None:
        """Add a schema that describes the unit. This may be called from any thread."""
        self._schemas[schema] = None

    def record_answered(self, read: tuple[int, int, int]) -> None:
        """Record the function code, address and count of a read that has returned values."""
        self._answered.pop(read, None)  # keep the latest one last
        self._answered[read] = None
        self._missed.discard(read)
        if len(self._answered) > _MAX_ANSWERED_READS:
            oldest = next(iter(self._answered))
            del self._answered[oldest]
            self._missed.discard(oldest)

    def record_missed(self, read: tuple[int, int, int]) -> None:
        """Record that a request got no response. Only formerly answered reads are tracked."""
        if read in self._answered:
            self._missed.add(read)

    def was_missed(self, read: Probe) -> bool:
        """Return whether a formerly answered read got no response when it was last sent."""
        return read in self._missed

    def list_answered(self) -> list[Probe]:
        """Return the answered reads, the latest first, whether or not they are safe to repeat."""
        return [Probe(*read) for read in reversed(self._answered)]

    def build_map(self) -> RegisterMap:
        """Combine the schemas. `keyrefs` takes a snapshot, so another thread may add one."""
        return RegisterMap([schema for ref in self._schemas.keyrefs() if (schema := ref())])
