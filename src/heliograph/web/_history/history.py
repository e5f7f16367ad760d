# SPDX-License-Identifier: Apache-2.0
"""The trace, log and metric store behind the live page. Every worker writes to it and can query it.

The spans of a request are stored together because they are read together, and a summary row per
request serves the lists. Each write gets an increasing change number, which is the time in
milliseconds or slightly more. The page polls for changes after the last number it has seen.
"""

from __future__ import annotations

import json
import logging
import sqlite3
import time
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from heliograph.catalog._redaction.display_redactor import DisplayRedactor
from heliograph.metrics.errors import DirectoryError
from heliograph.web._history.batches import Batch, EncodedBatch, Series
from heliograph.web._history.common_values import in_common
from heliograph.web._history.database import connected, recover, write_transaction
from heliograph.web._history.failure_overview import overview, requests_with_same_failure
from heliograph.web._history.mounted_routes import MountedRoutes
from heliograph.web._history.outcomes import IS_LISTED, correct_status
from heliograph.web._history.packing import escape_surrogates, unpack_log
from heliograph.web._history.pruning import RETENTION_MS, evicted_until, prune
from heliograph.web._history.regressions import changes
from heliograph.web._history.request_fields import apply_filter, choices
from heliograph.web._history.route_statistics import route_statistics
from heliograph.web._history.search import Rank, search
from heliograph.web._history.shared_traces import IS_FRAGMENT, resolve_link
from heliograph.web._history.stored_traces import (
    cache_displayed_spans,
    find_large_failures,
    has_possible_cause,
    load_summaries,
    load_trace,
)
from heliograph.web._history.worker import Worker

_log: Final = logging.getLogger("heliograph.web")
_NO_FILTER: Final[Mapping[str, str]] = {}
_PAGE_SIZE_BYTES: Final = 4096
_MIN_PAGES: Final = 256
_MAX_SERIES_PER_METRIC: Final = 100
_MAX_RECEIVED_SPANS: Final = 20_000
"""How many received spans are remembered at least, in case their exporter retries them."""
_WORKER_COLUMNS: Final = ("id", "name", "since", "seen", "ended", "taken", "dropped")


class History:
    """The telemetry database of a service.

    Args:
        file: The path of the database, or a function that returns it on demand.
        redactor: Redacts data before it is stored.
        slow: The duration in seconds at which a trace counts as slow.
        size: The maximum size of the file in bytes.
        fields: Additional attributes by which requests can be filtered.

    Attributes:
        trouble: Why this process's last write failed, or an empty string if it succeeded.
    """

    slow: float
    pages: int
    trouble: str = ""

    def __init__(
        self,
        file: Path | Callable[[], Path],
        redactor: DisplayRedactor | None = None,
        *,
        slow: float = 1.0,
        size: int = 256 * 2**20,
        fields: Collection[str] = (),
    ) -> None:
        self._fields = tuple(fields)
        self._routes = MountedRoutes()
        self._file = file
        self._has_reported_invalid_item = False
        self._received: set[tuple[str, str]] = set()
        self._received_earlier: set[tuple[str, str]] = set()
        self._redactor = redactor or DisplayRedactor()
        self.slow = slow
        self.pages = max(_MIN_PAGES, size // _PAGE_SIZE_BYTES)

    @property
    def file(self) -> Path:
        """The path of the database.

        Raises:
            DirectoryError: There is no usable directory that the workers can share.
        """
        return self._file() if callable(self._file) else self._file

    def add_fields(self, fields: Iterable[str]) -> None:
        """Make more attributes available as filters, for the requests that are written next."""
        self._fields = tuple(dict.fromkeys((*self._fields, *fields)))

    def recover(self, error: Exception) -> str:
        """Describe an error that this object raised, and reset the database if it is corrupt."""
        try:
            return recover(self.file, error)
        except DirectoryError as cause:
            return str(cause)

    # -- Writing ----------------------------------------------------------------------------------

    def write(
        self,
        spans: Iterable[tuple[str, dict[str, Any]]],
        logs: Iterable[dict[str, Any]],
        worker: Worker,
        numbers: Iterable[Series] = (),
    ) -> None:
        """Redact and store a batch of data in the format of `_panels.display_data`.

        An item that can't be stored, such as one with an out-of-range timestamp, is skipped and
        added to the worker's `dropped` count. A span that another process resends is ignored.

        Args:
            spans: Pairs of a trace ID and a span.
            logs: The log records.
            worker: The process that is writing.
            numbers: Snapshots of the worker's metrics.

        Raises:
            sqlite3.Error: The write failed and was rolled back.
        """
        received = {}
        if not worker.is_local:
            received = {(trace_id, span["id"]): span for trace_id, span in spans}
            spans = [
                (key[0], span)
                for key, span in received.items()
                if key not in self._received and key not in self._received_earlier
            ]
        batch = Batch(list(spans), list(logs), list(numbers))
        if dropped := self._write_valid_items(batch, worker):
            worker.taken = max(0, worker.taken - dropped)
            worker.dropped += dropped
            self._write_batch(Batch([], [], []), worker)
        self._received.update(received)
        if len(self._received) >= _MAX_RECEIVED_SPANS:
            self._received_earlier = self._received
            self._received = set()

    def _write_valid_items(self, batch: Batch, worker: Worker) -> int:
        """Write a batch, bisecting it to skip invalid items. Return how many were skipped."""
        try:
            self._write_batch(batch, worker)
        except sqlite3.Error, OSError, DirectoryError:
            raise
        except Exception:
            if batch.size() == 0:
                raise
            if batch.size() == 1:
                self.report_invalid_item()
                return 1
        else:
            return 0
        return sum(self._write_valid_items(half, worker) for half in batch.split())

    def report_invalid_item(self) -> None:
        """Log the current exception, unless an earlier item has already been reported."""
        if not self._has_reported_invalid_item:
            self._has_reported_invalid_item = True
            _log.warning(
                "The live page dropped an item that it can't store. It only counts further ones.",
                exc_info=True,
            )

    def _write_batch(self, batch: Batch, worker: Worker) -> None:
        """Write a batch and the worker's state in one transaction."""
        encoded = EncodedBatch(self._prepare(batch), self._fields, self.slow)
        with connected(self.file, self.pages) as connection:
            with write_transaction(connection):
                changed = encoded.store(connection, worker, _now_ms())
                large_failures = find_large_failures(connection, changed)
            for trace_id, span_count in large_failures:
                if encoded.has_request(trace_id):
                    # The cache makes a finished request open quickly, but `trace` works without it.
                    with suppress(sqlite3.Error):
                        cache_displayed_spans(connection, trace_id, span_count)

    def _prepare(self, batch: Batch) -> Batch:
        """Return a redacted copy of a batch, with the names and statuses that the page displays."""
        spans = []
        for trace_id, span in batch.spans:
            named = self._routes.named(self._sanitize(span))
            spans.append((trace_id, correct_status(named, self.slow)))
        return Batch(
            spans,
            [self._sanitize(record) for record in batch.logs],
            [Series(self._sanitize(series.data), series.value) for series in batch.series],
        )

    def _sanitize(self, item: Mapping[str, Any]) -> dict[str, Any]:
        """Return a copy of an item that is redacted and can be encoded as UTF-8."""
        sanitized: dict[str, Any] = escape_surrogates(self._redactor.record(item))
        return sanitized

    def prune(self, every: float = 0.0) -> None:
        """Delete data that exceeds the retention time or the size limit.

        Args:
            every: Do nothing if any worker has pruned within this many seconds.

        Raises:
            sqlite3.Error: The database can't be written.
        """
        now = _now_ms()
        with connected(self.file, self.pages) as connection:
            claim = connection.execute(
                "UPDATE state SET pruned = ? WHERE pruned <= ? OR pruned > ?",
                (now, now - 1000 * every, now),
            )
            if claim.rowcount:
                prune(connection, now, self.pages)

    # -- Queries ----------------------------------------------------------------------------------

    def instance_id(self) -> str:
        """Return the database's random ID, which differs between the replicas of a service."""
        with connected(self.file) as connection:
            ((run,),) = connection.execute("SELECT run FROM state")
        return str(run)

    def latest(
        self, since: int, most: Mapping[str, int], only: Mapping[str, str] = _NO_FILTER
    ) -> dict[str, Any]:
        """Return the data that changed after a change number, oldest first.

        Args:
            since: The last change number seen, or 0 for the most recent data.
            most: The maximum number of `traces`, `kept` (failed or slow) traces, `logs` and
                `series`.
            only: Field values that requests must match. `choices` lists the fields.
        """
        newest = "changed > ? ORDER BY changed DESC LIMIT ?"
        with connected(self.file) as connection:
            apply_filter(connection, only)
            connection.execute("BEGIN")  # read from a consistent snapshot
            ((number, run),) = connection.execute("SELECT number, run FROM state")
            # An open page wouldn't learn that a fragment has been moved, so it isn't listed.
            recent = f"NOT {IS_FRAGMENT} AND {newest}"
            traces = load_summaries(connection, f"{IS_LISTED} AND {recent}", since, most["traces"])
            kept = load_summaries(connection, f"kept AND {recent}", since, most["kept"])
            logs = _load_new_logs(connection, since, most["logs"], is_filtered=bool(only))
            series = connection.execute(
                f"SELECT key, data FROM series WHERE {newest}", (since, most["series"])
            ).fetchall()
            workers = connection.execute("SELECT * FROM worker ORDER BY since")
            complete_since = evicted_until(connection)
            ((oldest,),) = connection.execute(
                "SELECT min(changed) FROM trace WHERE NOT kept AND changed > ?", (complete_since,)
            )
            # Nothing may have been written for hours, as in a service that has just been started.
            now = max(number, _now_ms())
            return {
                "number": number,
                "now": now,
                "run": run,
                "oldest": oldest,
                "overview": overview(connection, now - RETENTION_MS, complete_since),
                "traces": traces[::-1],
                "kept": kept[::-1],
                "logs": [(row_id, unpack_log(data)) for row_id, data in reversed(logs)],
                "series": [(key, json.loads(data)) for key, data in reversed(series)],
                "workers": [dict(zip(_WORKER_COLUMNS, row, strict=True)) for row in workers],
            }

    def trace(self, link: str) -> dict[str, Any] | None:
        """Return a request with its spans and log records, or None if it is not stored.

        `link` is a trace ID, optionally followed by a dot and the ID of one of the request's spans.
        """
        with connected(self.file) as connection:
            key = resolve_link(connection, link)
            return None if key is None else load_trace(connection, key)

    def in_common(self, trace_id: str) -> list[dict[str, Any]]:
        """Return attribute values that are typical of requests with the same failure."""
        with connected(self.file) as connection:
            return in_common(connection, trace_id)

    def among_equal(
        self, trace_id: str, only: Mapping[str, str] = _NO_FILTER
    ) -> dict[str, Any] | None:
        """Locate a trace among those with the same failure.

        Returns:
            The trace's position, the size and start time of the group, and the IDs of its two
            neighbors. None if the trace is not among the recent failures that match `only`.
        """
        with connected(self.file) as connection:
            apply_filter(connection, only)
            newest_first = requests_with_same_failure(connection, trace_id)
        trace_ids = [request.trace_id for request in newest_first]
        if trace_id not in trace_ids:
            return None
        index = trace_ids.index(trace_id)
        return {
            "number": len(trace_ids) - index,
            "count": len(trace_ids),
            "since": newest_first[-1].started_at_ms,
            "newer": trace_ids[index - 1] if index > 0 else None,
            "older": trace_ids[index + 1] if index + 1 < len(trace_ids) else None,
        }

    def changes(self) -> list[dict[str, Any]]:
        """Return each service's regressions since its last deploy or restart, or yesterday."""
        with connected(self.file) as connection:
            services = changes(connection, _now_ms())
            for service in services:
                for change in service["changes"]:
                    if change["kind"] in ("new", "gone"):
                        change["possible_cause"] = has_possible_cause(connection, change["trace"])
        return services

    def choices(self) -> list[dict[str, Any]]:
        """Return the field values by which `latest`, `routes` and `search` can filter."""
        with connected(self.file) as connection:
            return choices(connection)

    def routes(self, only: Mapping[str, str] = _NO_FILTER) -> list[dict[str, Any]]:
        """Return each route's request count, error count and latency over the last hour."""
        with connected(self.file) as connection:
            apply_filter(connection, only)
            since = max(_now_ms() - RETENTION_MS, evicted_until(connection))
            return route_statistics(connection, since)

    def metric(self, name: str) -> list[tuple[str, dict[str, Any]]]:
        """Return a metric's series as (key, data) pairs, with the chart points in `history`."""
        with connected(self.file) as connection:
            rows = connection.execute(
                "SELECT id, key, data FROM series WHERE name = ? ORDER BY key LIMIT ?",
                (name, _MAX_SERIES_PER_METRIC),
            ).fetchall()
            return [
                (key, {**json.loads(data), "history": _load_chart_points(connection, series_id)})
                for series_id, key, data in rows
            ]

    def search(
        self,
        text: str,
        *,
        begin: str = "",
        most: int = 100,
        seconds: float = 0.5,
        min_rank: int = Rank.PARTIAL,
        only: Mapping[str, str] = _NO_FILTER,
    ) -> dict[str, Any]:
        """Return the requests and log records that contain every word of a query, newest first.

        The words may be in any of a request's spans and log records. A request also matches by its
        trace ID, or the start of it. Each result has a `rank`, which is a value of `Rank`.

        Args:
            text: The query.
            begin: The `rest` cursor of a previous result, to continue that search.
            most: The maximum number of matches among spans, and among log records.
            seconds: The time limit. An incomplete search returns a cursor in `rest`.
            min_rank: The lowest rank to return.
            only: Field values that requests must match.
        """
        with connected(self.file) as connection:
            apply_filter(connection, only)
            matches = search(
                connection, text, cursor=begin, limit=most, timeout=seconds, min_rank=min_rank
            )
            logs = [
                (row_id, {**unpack_log(data), "rank": rank})
                for row_id, rank in matches.logs.items()
                for (data,) in connection.execute("SELECT data FROM log WHERE id = ?", (row_id,))
            ]
            traces = [
                {**summary, "rank": rank}
                for key, rank in matches.requests.items()
                for summary in load_summaries(connection, "id = ?", key)
            ]
        return {"traces": traces, "logs": logs, "rest": matches.rest}


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


def _load_new_logs(
    connection: sqlite3.Connection, since: int, limit: int, *, is_filtered: bool
) -> list[tuple[int, str]]:
    """Return the ID and data of the log records that a page hasn't received, newest first."""
    selection = "changed > :since ORDER BY changed"
    if is_filtered and since:
        # A record only passes the filter once its request is stored, which may be much later.
        # The unary plus keeps SQLite from scanning the whole table in the order of its index.
        selection = (
            "changed > :since OR trace IN (SELECT id FROM trace WHERE changed > :since)"
            " ORDER BY +changed"
        )
    return connection.execute(
        f"SELECT id, data FROM log WHERE {selection} DESC LIMIT :limit",
        {"since": since, "limit": limit},
    ).fetchall()


def _load_chart_points(connection: sqlite3.Connection, series_id: int) -> list[float | None]:
    rows = connection.execute("SELECT value FROM sample WHERE series = ? ORDER BY at", (series_id,))
    return [value for (value,) in rows]
