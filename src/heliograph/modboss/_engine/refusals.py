# SPDX-License-Identifier: Apache-2.0
"""Remembers the address ranges that a device rejects, so that later requests can avoid them."""

from __future__ import annotations

from bisect import insort
from collections.abc import Iterator, Sequence
from typing import Any, Literal, NamedTuple

from heliograph._util.public_classes import set_module
from heliograph.modboss._engine.batches import Fences
from heliograph.modboss._engine.plan_cache import PlanCache
from heliograph.modboss._object_types import ObjectType
from heliograph.modboss._schemas.mapping import Mapping
from heliograph.modboss.errors import NO_RESPONSE_REASONS

type Operation = Literal["read", "write"]


@set_module("heliograph.modboss")
class Refusal(NamedTuple):
    """An address range for which a device rejects reads or writes."""

    operation: Operation
    """The operation that was rejected."""
    object_type: ObjectType
    """The object type of the addresses."""
    starting_address: int
    """The first address of the range."""
    address_count: int
    """The number of addresses."""
    reason: object
    """The `reason` of the `DeviceError` that rejected it."""


@set_module("heliograph.modboss")
class Refusals:
    """The address ranges that one device rejects. Pass it to every operation on that device.

    With `on_refusal="split"`, a rejected batch is bisected to find either the rejected mappings or
    a boundary (a *fence*) that requests must not cross. Both are remembered here. Rejected mappings
    are skipped by reads that also request other mappings, are not read to bridge gaps, and are
    written in separate requests. Later batches are split at the fences.

    A mapping that is requested on its own is always tried, and its entry is removed if the device
    accepts it. A rejection is only remembered if the device accepted something else in the same
    operation, because some devices reject everything while they start up.

    Registers for which an otherwise responsive device times out count as rejected.

    The size is bounded by one refusal and one fence per device address.
    """

    __slots__ = ("_fences", "_refused", "plans", "silences", "version", "weak", "witness")

    def __init__(self) -> None:
        self._refused: dict[tuple[Operation, ObjectType, int, int], Refusal] = {}
        self._fences: dict[Operation, dict[ObjectType, list[int]]] = {"read": {}, "write": {}}
        self.version: int = 0
        """Incremented whenever a refusal or fence is added or removed."""
        self.plans: PlanCache[Any] = PlanCache()
        """Cached plans that avoid the refusals, keyed by version and request."""
        self.witness: Mapping | None = None
        """The mapping last read successfully, used to check that the device is still responsive.
        None if that check has failed."""
        self.silences: int = 0
        """The number of reads that failed because the device did not respond at all."""
        self.weak: int = 0
        """The number of further responses for which the link is considered lossy."""

    def __iter__(self) -> Iterator[Refusal]:
        return iter(list(self._refused.values()))

    def __len__(self) -> int:
        return len(self._refused)

    def __repr__(self) -> str:
        refused = ", ".join(
            f"{refusal.operation} {refusal.object_type} "
            f"{refusal.starting_address}x{refusal.address_count}"
            for refusal in self
        )
        return f"<Refusals: {refused or 'none'}>"

    def forget(self, *, silent: bool = True) -> None:
        """Clear all refusals and fences, for example after a firmware update.

        Args:
            silent: Whether to also clear the registers for which the device does not respond.
                Finding them again takes many timeouts.
        """
        candidates = {} if silent else self._refused
        self._refused = {
            key: refusal
            for key, refusal in candidates.items()
            if refusal.reason in NO_RESPONSE_REASONS
        }
        self._fences = {"read": {}, "write": {}}
        self._invalidate_plans()

    # -- Used by the operations -------------------------------------------------------------------

    def note_silence(self) -> None:
        """Record that the device is unresponsive. If this repeats, it is down rather than lossy."""
        self.witness = None
        self.silences += 1
        self.weak //= 4

    def heeds(self, operation: Operation) -> bool:
        """Return whether there are refusals or fences that a plan must take into account."""
        return bool(self._refused or self._fences[operation])

    def of(self, operation: Operation, mapping: Mapping) -> Refusal | None:
        """Return the mapping's refusal, or None if it has none."""
        return self._refused.get(_refusal_key(operation, mapping))

    def left_out(self, mappings: Sequence[Mapping]) -> dict[str, object]:
        """Return the mappings that a read should skip, as a dict of reasons by name."""
        refusals = {mapping.name: self.of("read", mapping) for mapping in mappings}
        refused = {
            name: refusal.reason for name, refusal in refusals.items() if refusal is not None
        }
        # If every requested mapping is refused, skip none, to find out whether that still holds.
        return {} if len(refused) == len(refusals) else refused

    def fences(self, operation: Operation) -> Fences:
        """Return the sorted addresses at which a new request must start, by object type."""
        fences: dict[ObjectType, list[int]] = {}
        for object_type, addresses in self._fences[operation].items():
            fences[object_type] = list(addresses)
        for refusal in self:
            if refusal.operation == operation:
                # Fence off the refused range, since it may lie in a gap or be requested again.
                first, count = refusal.starting_address, refusal.address_count
                fences.setdefault(refusal.object_type, []).extend((first, first + count))
        return {object_type: sorted(addresses) for object_type, addresses in fences.items()}

    def refuse(self, operation: Operation, mapping: Mapping, reason: object) -> None:
        """Record that the device rejects a mapping."""
        key = _refusal_key(operation, mapping)
        if key not in self._refused:
            self._invalidate_plans()
        self._refused[key] = Refusal(*key, reason)

    def accept(self, operation: Operation, mapping: Mapping) -> None:
        """Record that the device accepts a mapping."""
        if self._refused.pop(_refusal_key(operation, mapping), None) is not None:
            self._invalidate_plans()

    def fence(self, operation: Operation, object_type: ObjectType, address: int) -> None:
        """Record that a new request must start at an address."""
        fences = self._fences[operation].setdefault(object_type, [])
        if address not in fences:
            insort(fences, address)
            self._invalidate_plans()

    def _invalidate_plans(self) -> None:
        self.version += 1
        self.plans.clear()


def _refusal_key(operation: Operation, mapping: Mapping) -> tuple[Operation, ObjectType, int, int]:
    return operation, mapping.object_type, mapping.starting_address, mapping.address_count
