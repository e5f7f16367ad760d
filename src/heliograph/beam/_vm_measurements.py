# SPDX-License-Identifier: Apache-2.0
"""Poll the node's VM statistics: memory, run queue lengths and system counts.

The `telemetry_poller` library emits the same events, but not every node has it. Its events are
therefore never forwarded, so that each node reports these statistics exactly once.
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from typing import Any, Final

import anyio

from heliograph import Telemetry
from heliograph.beam.errors import RemoteCallError
from heliograph.erlang import Atom
lazy from heliograph.beam._connection_interface import BeamConnection

__all__ = ["POLLED", "poll"]

_POLL_INTERVAL_S: Final = 10.0

_COUNTED_RESOURCES: Final = ("process", "atom", "port")

POLLED: Final = frozenset(
    {"vm.memory", "vm.total_run_queue_lengths", "vm.system_counts", "vm.persistent_term"}
)
"""The events that are produced by polling instead of being forwarded from the node."""


async def poll(connection: BeamConnection, telemetry: Telemetry, events: Collection[str]) -> None:
    """Poll the statistics and emit the given events until canceled."""
    while events:
        for event in events:
            # A release may lack one of the functions, which must not stop the other events.
            with suppress(RemoteCallError, TypeError, ValueError):
                telemetry.execute(event, await _read(connection, event))
        await anyio.sleep(_POLL_INTERVAL_S)


async def _read(connection: BeamConnection, event: str) -> dict[str, Any]:
    call = connection.call
    if event == "vm.memory":
        memory: Any = await call("erlang", "memory")
        return {str(kind): size for kind, size in memory}
    if event == "vm.persistent_term":
        terms: Any = await call("persistent_term", "info")
        return {str(key): value for key, value in terms.items()}
    if event == "vm.total_run_queue_lengths":
        total: Any = await call("erlang", "statistics", Atom("total_run_queue_lengths_all"))
        without_io: Any = await call("erlang", "statistics", Atom("total_run_queue_lengths"))
        return {"total": total, "cpu": without_io, "io": max(total - without_io, 0)}
    return {
        f"{resource}_{kind}": await call("erlang", "system_info", Atom(f"{resource}_{kind}"))
        for resource in _COUNTED_RESOURCES
        for kind in ("count", "limit")
    }
