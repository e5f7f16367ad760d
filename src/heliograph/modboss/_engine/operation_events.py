# SPDX-License-Identifier: Apache-2.0
"""Event metadata for reads and writes, precomputed once per plan where possible.

Most metadata depends only on the plan and the device, and copying a dict is several times faster
than building one. The per-call values (the context and the attempt limit) are set on the copies.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Protocol

lazy from heliograph.modboss._engine.batches import Batch
lazy from heliograph.modboss._engine.plan_cache import PlanCache
lazy from heliograph.modboss._object_types import ObjectType


class Origin(Protocol):
    """The device-specific metadata for the events of an operation."""

    @property
    def operation(self) -> Mapping[str, Any]:
        """The metadata for both the operation and its callbacks."""
        ...

    def read_request(self, object_type: ObjectType, count: int, /) -> Mapping[str, Any]:
        """Return the callback metadata for a read of `count` objects."""
        ...

    def write_request(self, object_type: ObjectType, count: int, /) -> Mapping[str, Any]: ...

    @property
    def prepared(self) -> PlanCache[Prepared]:
        """The device's cache of precomputed metadata, by plan."""
        ...


class Prepared:
    """Templates for the events of a read plan, which callers copy and complete.

    `requests` holds the metadata and measurements for the first attempt at each batch.
    """

    __slots__ = ("operation", "requests")

    def __init__(
        self,
        schema_name: str,
        names: tuple[str, ...],
        batches: Iterable[Batch],
        origin: Origin | None,
    ) -> None:
        self.operation: dict[str, Any] = build_operation_metadata(schema_name, names, None, origin)
        requests = []
        for batch in batches:
            metadata = build_request_metadata(self.operation, batch, 1, 1)
            if origin is not None:
                metadata.update(origin.read_request(batch.object_type, batch.address_count))
            requests.append((metadata, batch.measured))
        self.requests: tuple[tuple[dict[str, Any], dict[str, int]], ...] = tuple(requests)


def build_operation_metadata(
    schema_name: str, names: tuple[str, ...], context: Any, origin: Origin | None
) -> dict[str, Any]:
    """Return the metadata shared by the events of an operation and of its callbacks."""
    metadata: dict[str, Any] = {"schema": schema_name, "names": names, "context": context}
    if origin is not None:
        metadata.update(origin.operation)
    return metadata


def build_request_metadata(
    operation: Mapping[str, Any], batch: Batch, attempt: int, max_attempts: int
) -> dict[str, Any]:
    """Return the metadata of a batch's callback, without the device's function code fields."""
    return {
        **operation,
        "names": batch.names,
        "object_type": batch.object_type,
        "starting_address": batch.starting_address,
        "address_count": batch.address_count,
        "attempt": attempt,
        "max_attempts": max_attempts,
    }
