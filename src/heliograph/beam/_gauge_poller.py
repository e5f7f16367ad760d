# SPDX-License-Identifier: Apache-2.0
"""Poll state that a node's libraries don't report in events, such as the members of a cluster.

The tap knows how to read each gauge, and the catalogs declare the events and their metrics.
"""

from __future__ import annotations

import logging
from collections.abc import Collection
from typing import Any, Final, NamedTuple

import anyio

from heliograph import Telemetry
from heliograph.beam._event_names import dotted_name
from heliograph.beam.errors import RemoteCallError
from heliograph.catalog import Catalog
from heliograph.erlang import Term
lazy from heliograph.beam._connection_interface import BeamConnection

_log: Final = logging.getLogger("heliograph.beam")

_POLL_INTERVAL_S: Final = 10.0
_READ_TIMEOUT_MS: Final = 5000
# A series that has disappeared is 0 for two default export intervals before it ends. Otherwise, a
# backend without staleness markers would keep alerting on its last value.
_ZERO_PERIOD_S: Final = 120.0


class _Series(NamedTuple):
    event: str
    measurement_keys: tuple[str, ...]
    metadata: frozenset[tuple[str, str]]


async def gauge_events(connection: BeamConnection, tap: str) -> frozenset[str]:
    """Return the names of the events that the tap can poll."""
    events: Any = await connection.call(tap, "gauge_events")
    return frozenset(map(dotted_name, events))


class GaugePoller:
    """Periodically reads the tap's gauges, and emits those of `events` on `telemetry`."""

    def __init__(
        self,
        connection: BeamConnection,
        tap: str,
        telemetry: Telemetry,
        catalog: Catalog,
        events: Collection[str],
    ) -> None:
        self._connection = connection
        self._tap = tap
        self._telemetry = telemetry
        self._catalog = catalog
        self._events = events
        self._tap_cache: Term = []
        self._last_seen: dict[_Series, float] = {}

    async def run(self) -> None:
        """Poll until canceled. Return immediately if no event is selected."""
        previous_status = "ok"
        while self._events:
            status = await self._poll()
            if status != "ok" and previous_status == "ok":
                _log.warning(
                    "Cannot poll %s on %s: %s; their metrics may be stale",
                    ", ".join(sorted(self._events)),
                    self._connection.peer,
                    status,
                )
            previous_status = status
            await anyio.sleep(_POLL_INTERVAL_S)

    async def _poll(self) -> str:
        """Emit the current values, and return `ok` or the reason why they may be stale."""
        try:
            response: Any = await self._connection.call(
                self._tap, "read_gauges", self._tap_cache, _READ_TIMEOUT_MS
            )
        except RemoteCallError as error:
            return str(error)
        status, readings, self._tap_cache = response
        now = anyio.current_time()
        missing = set(self._last_seen)
        for remote_name, remote_measurements, remote_metadata in readings:
            event = dotted_name(remote_name)
            if event in self._events:
                measurements = {str(key): value for key, value in remote_measurements.items()}
                metadata = {str(key): str(value) for key, value in remote_metadata.items()}
                series = _Series(event, tuple(measurements), frozenset(metadata.items()))
                self._last_seen[series] = now
                missing.discard(series)
                self._telemetry.execute(event, measurements, metadata)
        for series in missing:
            zeros = dict.fromkeys(series.measurement_keys, 0)
            self._telemetry.execute(series.event, zeros, dict(series.metadata))
            if now - self._last_seen[series] >= _ZERO_PERIOD_S:
                self._end_series(series)
        return str(status)

    def _end_series(self, series: _Series) -> None:
        del self._last_seen[series]
        ending_events = {
            event
            for metric in self._catalog.metrics.values()
            if series.event in metric.events
            for event in metric.ended_by
        }
        for event in ending_events:
            self._telemetry.execute(event, {}, dict(series.metadata))
