# SPDX-License-Identifier: Apache-2.0
"""Poll the metrics that the node aggregates itself, which stay exact even if events are dropped.

Local aggregates receive their values from the node every few seconds instead of computing them
from the events that arrive. After an observer disconnects, the node keeps aggregating for ten
minutes, so that the next observer can continue the same totals.
"""

from __future__ import annotations

from contextlib import suppress
from itertools import count
from typing import Any, Final

import anyio

from heliograph._core.spans import now
from heliograph.beam.errors import RemoteCallError, UnreachableError
from heliograph.erlang import Atom, Term
from heliograph.erlang._encode import encode_lossless
lazy from heliograph.beam._connection_interface import BeamConnection
lazy from heliograph.beam._export_progress import Progress
lazy from heliograph.beam._metric_groups import Group, Groups

# If the node is killed, everything it has aggregated since the last poll is lost.
_MIN_POLL_INTERVAL_S: Final = 2.0
_INTERVAL_PER_FETCH_TIME: Final = 10
# A fetch is also slow if the node was suspended, which doesn't predict the next fetch's duration.
_MAX_POLL_INTERVAL_S: Final = 10.0
_FETCH_TIMEOUT_S: Final = 15.0
_STOP_TIMEOUT_S: Final = 2.0
# A process can be descheduled between reading the clock and updating a row, so each fetch also
# includes the rows that changed shortly before the previous fetch.
_FETCH_OVERLAP_MS: Final = 10_000
_EARLIEST_TIME_MS: Final = -(1 << 62)

_poller_ids: Final = count(1)


class MetricPoller:
    """Periodically fetches the metric rows that changed on a node.

    Args:
        connection: The connection to the node.
        tap: The tap's module name.
        groups: The metrics that the node aggregates.
        progress: Specifies whether the metrics are exported as deltas.
    """

    def __init__(
        self, connection: BeamConnection, tap: str, groups: Groups, progress: Progress
    ) -> None:
        self._connection = connection
        self._tap = tap
        self._groups = groups
        self._progress = progress
        self._id = -next(_poller_ids)  # negative, because event relays use the positive IDs
        self._keeper: Term = None  # the name of the node's process that owns the rows
        self._since = _EARLIEST_TIME_MS
        self._rows: list[Any] = []
        self._unexported: dict[bytes, Term] = {}
        self._fetched_at = 0
        self._fetched = anyio.Event()

    async def start(self) -> None:
        """Start aggregating on the node, or resume the aggregation of an earlier observer."""
        if self._groups.terms:
            self._connection.taps[self._id] = self._receive
            terms = self._groups.terms
            self._keeper = await self._connection.call(self._tap, "counting", terms)

    async def run(self) -> None:
        """Poll until canceled. Return immediately if there are no metrics to aggregate."""
        while self._groups.terms:
            started = anyio.current_time()
            await self.fetch()
            # Fetching many series is slow, so back off to leave time for handling events.
            delay = max(
                _MIN_POLL_INTERVAL_S, _INTERVAL_PER_FETCH_TIME * (anyio.current_time() - started)
            )
            await anyio.sleep(min(delay, _MAX_POLL_INTERVAL_S))

    async def fetch(self) -> None:
        """Request the changed rows and wait for them to arrive.

        Raises:
            UnreachableError: The connection was lost.
        """
        self._fetched = anyio.Event()
        try:
            if self._groups.collected_at > self._fetched_at:
                await self._save_checkpoint()
            await self._send(Atom("counts"), self._connection.address, self._id, self._since)
        except RemoteCallError:  # the aggregating process on the node has exited
            self._since = _EARLIEST_TIME_MS
            await self.start()
            return
        with anyio.move_on_after(_FETCH_TIMEOUT_S):
            await self._fetched.wait()

    async def _send(self, *message: Term) -> None:
        await self._connection.call("erlang", "send", self._keeper, message)

    async def stop(self) -> None:
        """Fetch one last time, unless the connection was lost."""
        if self._keeper is None:
            return
        with (
            anyio.move_on_after(_STOP_TIMEOUT_S, shield=True),
            suppress(UnreachableError, RemoteCallError),
        ):
            await self.fetch()
            # This process exports its remaining deltas when it shuts down, so the next exporter
            # must skip them.
            await self._save_checkpoint()
        del self._connection.taps[self._id]

    async def _save_checkpoint(self) -> None:
        """Mark the rows that have been fetched so far as exported."""
        if self._unexported:
            await self._send(Atom("exported"), [*self._unexported.values()])
            self._unexported.clear()

    async def _receive(self, _drops: int, message: Term) -> None:
        """Handle a page of rows, or the message that follows the last page."""
        match message:
            case list():
                self._rows += message
            case ("counted", int(started_at), int(fetched_until)):
                rows = self._rows
                self._rows = []
                self._groups.begin((self._keeper, started_at), started_at)
                if self._progress.differences:
                    self._apply_checkpoint(rows)
                self._apply_rows(rows)
                self._since = fetched_until - _FETCH_OVERLAP_MS
                _, self._fetched_at = now()
                self._fetched.set()

    def _apply_checkpoint(self, rows: list[Any]) -> None:
        """Skip the counts that an earlier exporter has marked as exported."""
        for key, _, *cells in rows:
            match key:
                case ("exported", row_key) if (parsed := self._parse_key(row_key)) is not None:
                    group, _ = parsed
                    group.set_baseline(encode_lossless(row_key), cells)

    def _apply_rows(self, rows: list[Any]) -> None:
        for key, _, *cells in rows:
            parsed = self._parse_key(key)
            if parsed is None:
                continue
            group, tags = parsed
            encoded_key = encode_lossless(key)
            group.update(encoded_key, tags, cells)
            if self._progress.differences:
                # With the earliest modification time, only a poller's first fetch returns this row.
                self._unexported[encoded_key] = (Atom("exported"), key), _EARLIEST_TIME_MS, *cells

    def _parse_key(self, key: Term) -> tuple[Group, list[Term] | None] | None:
        """Return a row's group and tag values. The tags are None for the overflow row."""
        match key:
            case [int(group_id), *tags]:
                return self._groups.all[group_id], tags
            case ("beyond", int(group_id)):
                return self._groups.all[group_id], None
            case _:
                return None
