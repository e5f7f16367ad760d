# SPDX-License-Identifier: Apache-2.0
"""The per-schema planner, which validates requested names and builds and caches their plans."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping as MappingOf
from collections.abc import Sequence
from operator import attrgetter
from typing import Any, Final

from heliograph.modboss._engine.batches import NO_FENCES, SafeAddresses, plan
from heliograph.modboss._engine.decoding import Decoder
from heliograph.modboss._engine.encoding import BulkEncoder, build_bulk_encoder, build_encoder
from heliograph.modboss._engine.plan_cache import PlanCache
from heliograph.modboss._object_types import OBJECT_TYPES, ObjectType
from heliograph.modboss._schemas.field import Field
from heliograph.modboss.errors import (
    DuplicateNamesError,
    NotReadableError,
    NotWritableError,
    unknown_names,
)
lazy from heliograph.modboss._engine.batches import Batch, Fences
lazy from heliograph.modboss._engine.operation_events import Prepared
lazy from heliograph.modboss._engine.operation_options import Gaps
lazy from heliograph.modboss._schemas.mapping import Mapping
lazy from heliograph.modboss._schemas.schema import Schema
lazy from heliograph.modboss.codecs._base import Encoder

# Above this many names, hashing them costs more than an extra cache lookup by identity.
IDENTITY_LOOKUP_THRESHOLD: Final = 32

type Limits = "MappingOf[ObjectType, int]"

_NAME: Final[Any] = attrgetter("name")


class ReadPlan:
    """The batches and the decoder for reading a list of names.

    `measured` holds the stop event's measurements for the common case of one attempt per batch.
    `prepared` caches the event metadata for reads that have no `Origin`.
    """

    __slots__ = ("_decoder", "batches", "mappings", "measured", "names", "prepared", "requests")

    def __init__(self, mappings: Sequence[Mapping], batches: Sequence[Batch]) -> None:
        self.mappings: tuple[Mapping, ...] = tuple(mappings)
        self.names: tuple[str, ...] = tuple(map(_NAME, mappings))
        self.batches: tuple[Batch, ...] = tuple(batches)
        self.requests: tuple[tuple[ObjectType, int, int], ...] = tuple(
            [batch[:3] for batch in batches]
        )
        self.measured: dict[str, int] = read_measurements(self.batches, len(self.batches))
        self.prepared: Prepared | None = None
        self._decoder: Decoder | None = None

    @property
    def decoder(self) -> Decoder:
        """The decoder for the responses, compiled on first use."""
        decoder = self._decoder
        if decoder is None:
            decoder = self._decoder = Decoder(self.mappings, self.names, self.batches)
        return decoder


def read_measurements(attempted: Sequence[Batch], attempts: int) -> dict[str, int]:
    """Return the measurements of a read that attempted these batches."""
    addresses = sum(batch.address_count for batch in attempted)
    gap_addresses = sum(batch.gap_addresses for batch in attempted)
    return {
        "batches": len(attempted),
        "total_attempts": attempts,
        "objects_requested": addresses - gap_addresses,
        "addresses_read": addresses,
        "gap_addresses_read": gap_addresses,
        "largest_gap": max((batch.largest_gap for batch in attempted), default=0),
    }


class WritePlan:
    """The batches and the encoders for writing a list of names."""

    __slots__ = ("batches", "bulk_encoder", "changes_bits", "encoders", "mappings", "names")

    def __init__(
        self, mappings: Sequence[Mapping], batches: Sequence[Batch], encoders: Sequence[Encoder]
    ) -> None:
        self.encoders: Sequence[Encoder] = encoders
        self.bulk_encoder: BulkEncoder | None = build_bulk_encoder(mappings, batches)
        self.changes_bits: bool = any(mapping.shares for mapping in mappings)
        self.mappings: tuple[Mapping, ...] = tuple(mappings)
        self.names: tuple[str, ...] = tuple(map(_NAME, mappings))
        self.batches: tuple[Batch, ...] = tuple(batches)


def planner_of(schema: type[Schema]) -> Planner:
    """Return the schema's planner, creating it on first use. The schema only stores it."""
    planner: Planner | None = schema._plans
    if planner is None:
        planner = schema._plans = Planner(
            schema.schema_name, schema.mappings, schema.read_limits, schema.write_limits
        )
    return planner


class Planner:
    """Builds and caches the plans of one schema."""

    __slots__ = (
        "_by_identity",
        "_encoders",
        "_mappings",
        "_read_limits",
        "_safe",
        "_schema_name",
        "_write_limits",
        "reads",
        "writes",
    )

    def __init__(
        self,
        schema_name: str,
        mappings: MappingOf[str, Mapping],
        read_limits: Limits,
        write_limits: Limits,
    ) -> None:
        self._schema_name = schema_name
        self._mappings = mappings
        self._read_limits = read_limits
        self._write_limits = write_limits
        self._safe: SafeAddresses | None = None
        self._encoders: dict[Mapping, Encoder] = {}
        self._by_identity: PlanCache[tuple[tuple[str, ...], ReadPlan]] = PlanCache()
        self.reads: PlanCache[ReadPlan] = PlanCache()
        self.writes: PlanCache[WritePlan] = PlanCache()

    def cached_by_identity(self, names: tuple[str, ...], gaps: Gaps) -> ReadPlan | None:
        """Return the cached plan for a long tuple of names, without hashing it if seen before.

        The cache keeps the tuple alive, so that its `id` cannot be reused by another object.
        """
        entry = self._by_identity.get((id(names), gaps))
        if entry is not None:
            return entry[1]
        plan = self.reads.get((names, gaps))
        if plan is not None:
            self._by_identity.put((id(names), gaps), (names, plan))
        return plan

    def readable(self, names: str | tuple[Any, ...]) -> Sequence[Mapping]:
        """Validate the names of a read and return their mappings, or all readable for `"all"`."""
        if names == "all":
            return [mapping for mapping in self._mappings.values() if mapping.readable]
        mappings = self._look_up((names,) if isinstance(names, str) else names)
        if rejected := [mapping.name for mapping in mappings if not mapping.readable]:
            raise NotReadableError(rejected, self._schema_name)
        return self._without_duplicates(mappings)

    def writable(self, names: Sequence[Any]) -> list[Mapping]:
        mappings = self._look_up(names)
        if rejected := [mapping.name for mapping in mappings if not mapping.writable]:
            raise NotWritableError(rejected, self._schema_name)
        return self._without_duplicates(mappings)

    def encodable_mappings(self, names: Sequence[Any]) -> list[Mapping]:
        return self._without_duplicates(self._look_up(names))

    def _look_up(self, names: Sequence[Any]) -> list[Mapping]:
        table = self._mappings
        try:
            return [table[name] for name in names]
        except KeyError, TypeError:  # a name is unknown, unhashable, or a `Field`
            names = [name.name if isinstance(name, Field) else name for name in names]
            unknown = [name for name in names if not (isinstance(name, str) and name in table)]
            if unknown:
                raise unknown_names(unknown, self._schema_name, table) from None
            return [table[name] for name in names]

    def _without_duplicates(self, mappings: list[Mapping]) -> list[Mapping]:
        if len(set(mappings)) < len(mappings):
            counts = Counter([mapping.name for mapping in mappings])
            duplicates = [name for name, count in counts.items() if count > 1]
            raise DuplicateNamesError(duplicates, self._schema_name)
        return mappings

    def read_plan(
        self, mappings: Sequence[Mapping], gaps: Gaps, fences: Fences = NO_FENCES
    ) -> ReadPlan:
        max_gap: dict[ObjectType, int] | None = None
        if gaps:
            gaps_by_type = (gaps,) * len(OBJECT_TYPES) if isinstance(gaps, int) else gaps
            max_gap = dict(zip(OBJECT_TYPES, gaps_by_type, strict=True))
            if self._safe is None:
                self._safe = SafeAddresses(self._mappings.values())
        batches = plan(
            mappings, self._read_limits, "read", max_gap=max_gap, safe=self._safe, fences=fences
        )
        return ReadPlan(mappings, batches)

    def write_plan(self, mappings: Sequence[Mapping], fences: Fences = NO_FENCES) -> WritePlan:
        """Plan a write; writes never bridge gaps."""
        all_fences = {object_type: [*addresses] for object_type, addresses in fences.items()}
        for mapping in mappings:
            if mapping.shares:  # isolate it, so that no block write overwrites the other bits
                fenced = all_fences.setdefault(mapping.object_type, [])
                fenced += (mapping.starting_address, mapping.end_address)
        fences = {object_type: sorted(addresses) for object_type, addresses in all_fences.items()}
        batches = plan(mappings, self._write_limits, "write", fences=fences)
        return WritePlan(mappings, batches, self.list_encoders(mappings))

    def list_encoders(self, mappings: Sequence[Mapping]) -> list[Encoder]:
        """Return the encoder of each mapping, building it on first use."""
        for mapping in mappings:
            if mapping not in self._encoders:
                self._encoders[mapping] = build_encoder(mapping)
        return [self._encoders[mapping] for mapping in mappings]
