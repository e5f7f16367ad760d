# SPDX-License-Identifier: Apache-2.0
"""The trace, log and metric store behind the live page. Every worker writes to it and can query it.

The spans of a trace are stored together because they are read together, and a summary row per
trace serves the lists. Each write gets an increasing change number, which is the time in
milliseconds or slightly more. The page polls for changes after the last number it has seen.
"""

from __future__ import annotations

import json
import logging
import sqlite3
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from heliograph.catalog.redaction import Secrets
from heliograph.metrics.shared.directory import DirectoryError
from heliograph.web.history.common_values import in_common
from heliograph.web.history.database import connected, recover, write_transaction
from heliograph.web.history.deploys import changes, count_requests
from heliograph.web.history.failure_attribution import adopt_logged_exception, attribute_failure
from heliograph.web.history.failure_overview import (
    overview,
    requests_with_same_failure,
    routes,
)
from heliograph.web.history.logged_exceptions import (
    ERROR_SEVERITY,
    LOGGED_FAILURE,
    describe_logged_exception,
    put_logs,
)
from heliograph.web.history.mounted_routes import MountedRoutes
from heliograph.web.history.outcomes import (
    FAILED,
    IS_LISTED,
    IS_POSSIBLE_CAUSE,
    correct_status,
    put_outcomes,
)
from heliograph.web.history.packing import (
    as_json,
    escape_surrogates,
    expand_outline,
    outline_spans,
    pack_log,
    pack_spans,
    unpack_log,
)
from heliograph.web.history.pruning import evicted_until, prune
from heliograph.web.history.request_fields import apply_filter, choices, fields_of, is_request
from heliograph.web.history.search import search
from heliograph.web.history.summaries import summarize
from heliograph.web.panels import display_data as shapes

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable
    from pathlib import Path

    from heliograph.web.history.worker import Worker


_log: Final = logging.getLogger("heliograph.web")
_NO_FILTER: Final[Mapping[str, str]] = {}
_PAGE_SIZE_BYTES: Final = 4096
_MIN_PAGES: Final = 256
# SQL: whether the new spans include the trace's first span, judging by the spans seen so far.
_IS_FIRST: Final = "excluded.rooted > rooted OR excluded.rooted = rooted AND excluded.start < start"
# `attribute_failure` sets the last column.
_PUT_TRACE: Final = f"""
INSERT INTO trace VALUES (:id, :changed, :start, :end, :rooted, :name, :sender, :errors, :retries,
    :count, :errors > 0 OR :end - :start >= :slow, :about, '')
ON CONFLICT (id) DO UPDATE SET
    changed = excluded.changed,
    name = CASE WHEN {_IS_FIRST} THEN excluded.name ELSE name END,
    sender = CASE WHEN {_IS_FIRST} THEN excluded.sender ELSE sender END,
    about = CASE WHEN {_IS_FIRST} THEN excluded.about ELSE about END,
    rooted = max(rooted, excluded.rooted),
    start = min(start, excluded.start),
    end = max(end, excluded.end),
    errors = errors + excluded.errors,
    retries = retries + excluded.retries,
    count = count + excluded.count,
    kept = kept OR excluded.kept OR max(end, excluded.end) - min(start, excluded.start) >= :slow
"""
# Failed traces with more spans than the page displays. Traces of more than 50,000 spans are
# excluded, so that they are only loaded into memory if someone opens them.
_SELECT_LARGE_TRACES: Final = (
    "SELECT id, count FROM trace WHERE changed = ? AND errors > 0 AND count BETWEEN 201 AND 50000"
)
_PUT_SERIES: Final = """
INSERT INTO series (key, changed, name, data) VALUES (?, ?, ?, ?)
ON CONFLICT (key) DO UPDATE SET changed = excluded.changed, data = excluded.data
    WHERE data != excluded.data
"""
_PUT_SAMPLE: Final = "INSERT OR REPLACE INTO sample SELECT id, ?, ? FROM series WHERE key = ?"
_WORKER_COLUMNS: Final = ("id", "name", "since", "seen", "ended", "taken", "dropped")
_SUMMARY_COLUMNS: Final = (
    "id, changed, start, end, name, sender, errors, retries, count, kept, about, failure, fields, "
    "logged"
)
_SELECT_SUMMARIES: Final = f"""
SELECT {_SUMMARY_COLUMNS}, errors > 0 AND NOT {FAILED}, {IS_POSSIBLE_CAUSE} FROM (SELECT *, (
    SELECT group_concat(name || '=' || value, ' ') FROM request_field WHERE trace = trace.id
) AS fields, {LOGGED_FAILURE} AS logged FROM trace)"""


@dataclass(frozen=True, slots=True)
class Series:
    """A snapshot of one time series.

    Attributes:
        data: The values that the metrics panel displays.
        value: The next point of the series' chart, if any.
    """

    data: Mapping[str, Any]
    value: float | None


@dataclass(frozen=True, slots=True)
class _Batch:
    """The items that one transaction writes."""

    spans: list[tuple[str, dict[str, Any]]]
    logs: list[dict[str, Any]]
    series: list[Series]

    def size(self) -> int:
        return len(self.spans) + len(self.logs) + len(self.series)

    def split(self) -> tuple[_Batch, _Batch]:
        """Return two halves, taking the spans first, then the log records, then the series."""
        span_count = self.size() // 2
        log_count = max(0, span_count - len(self.spans))
        series_count = max(0, log_count - len(self.logs))
        return (
            _Batch(self.spans[:span_count], self.logs[:log_count], self.series[:series_count]),
            _Batch(self.spans[span_count:], self.logs[log_count:], self.series[series_count:]),
        )


class History:
    """The telemetry database of a service.

    Args:
        file: The path of the database, or a function that returns it on demand.
        secrets: Redacts data before it is stored.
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
        secrets: Secrets | None = None,
        *,
        slow: float = 1.0,
        size: int = 256 * 2**20,
        fields: Collection[str] = (),
    ) -> None:
        self._fields = tuple(fields)
        self._routes = MountedRoutes()
        self._file = file
        self._has_reported_invalid_item = False
        self._secrets = secrets or Secrets()
        self.slow = slow
        self.pages: int = max(_MIN_PAGES, size // _PAGE_SIZE_BYTES)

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
        """Redact and store a batch of data in the format of `panels.display_data`.

        An item that can't be stored, such as one with an out-of-range timestamp, is skipped and
        added to the worker's `dropped` count.

        Args:
            spans: Pairs of a trace ID and a span.
            logs: The log records.
            worker: The process that is writing.
            numbers: Snapshots of the worker's metrics.

        Raises:
            sqlite3.Error: The write failed and was rolled back.
        """
        batch = _Batch(list(spans), list(logs), list(numbers))
        if dropped := self._write_valid_items(batch, worker):
            worker.taken = max(0, worker.taken - dropped)
            worker.dropped += dropped
            self._write_batch(_Batch([], [], []), worker)

    def _write_valid_items(self, batch: _Batch, worker: Worker) -> int:
        """Write a batch, bisecting it to skip invalid items. Return how many were skipped."""
        try:
            self._write_batch(batch, worker)
        except (sqlite3.Error, OSError, DirectoryError):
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

    def _write_batch(self, batch: _Batch, worker: Worker) -> None:
        """Write a batch and the worker's state in one transaction."""
        by_trace: dict[str, list[dict[str, Any]]] = {}
        for trace_id, span in batch.spans:
            prepared = correct_status(self._routes.named(self._sanitize(span)), self.slow)
            by_trace.setdefault(trace_id, []).append(prepared)
        packed = [(trace_id, pack_spans(found)) for trace_id, found in by_trace.items()]
        fields = [
            (trace_id, *field)
            for trace_id, found in by_trace.items()
            for field in fields_of(found, self._fields).items()
        ]
        summaries = [summarize(*each) for each in by_trace.items()]
        lines = [
            (each["severity"], each["trace"], pack_log(each), describe_logged_exception(each))
            for each in map(self._sanitize, batch.logs)
        ]
        snapshots = [(self._sanitize(each.data), each.value) for each in batch.series]
        now = time.time_ns() // 1_000_000
        with connected(self.file, self.pages) as connection, write_transaction(connection):
            connection.execute("UPDATE state SET number = max(number + 1, ?)", (now,))
            ((changed,),) = connection.execute("SELECT number FROM state")
            common = {"changed": changed, "slow": int(self.slow * 1e9)}
            connection.executemany(_PUT_TRACE, [each | common for each in summaries])
            put_outcomes(connection, by_trace, changed)
            for trace_id, trace_spans in by_trace.items():
                attribute_failure(connection, trace_id, trace_spans)
            connection.executemany("INSERT INTO spans (trace, data) VALUES (?, ?)", packed)
            connection.executemany("INSERT OR REPLACE INTO request_field VALUES (?, ?, ?)", fields)
            put_logs(connection, lines, changed)
            for data, value in snapshots:
                key = shapes.series_key(data)
                connection.execute(_PUT_SERIES, (key, changed, data["name"], as_json(data)))
                connection.execute(_PUT_SAMPLE, (now, value, key))
            connection.execute(
                "INSERT OR REPLACE INTO worker VALUES (?, ?, ?, ?, ?, ?, ?)",
                (
                    worker.id,
                    worker.name,
                    worker.since,
                    now,
                    worker.ended,
                    worker.taken,
                    worker.dropped,
                ),
            )
            count_requests(connection, worker, by_trace, now)
            # This comes last so that a deploy's counts don't depend on when a log record arrives.
            with_errors = {each["id"] for each in summaries if each["errors"]}
            with_errors.update(
                trace for severity, trace, _, _ in lines if trace and severity >= ERROR_SEVERITY
            )
            for trace_id in with_errors:
                adopt_logged_exception(connection, trace_id)
            large = connection.execute(_SELECT_LARGE_TRACES, (changed,)).fetchall()
        for trace_id, count in large:
            # A trace may have changed only because of a log record.
            if any(map(is_request, by_trace.get(trace_id, ()))):
                self._cache_collapsed_trace(trace_id, count)

    def _sanitize(self, item: Mapping[str, Any]) -> dict[str, Any]:
        """Return a copy of an item that is redacted and can be encoded as UTF-8."""
        sanitized: dict[str, Any] = escape_surrogates(self._secrets.cleaned(item))
        return sanitized

    def _cache_collapsed_trace(self, trace_id: str, count: int) -> None:
        """Cache the collapsed view of a large, finished request so that it opens quickly."""
        # Without the cache, `trace` falls back to reading all spans.
        with suppress(sqlite3.Error), connected(self.file, self.pages) as connection:
            connection.execute(
                "INSERT OR REPLACE INTO folded SELECT id, count, ? FROM trace"
                " WHERE id = ? AND count = ?",
                (as_json(_load_for_display(connection, trace_id)), trace_id, count),
            )

    def prune(self, every: float = 0.0) -> None:
        """Delete data that exceeds the retention time or the size limit.

        Args:
            every: Do nothing if any worker has pruned within this many seconds.

        Raises:
            sqlite3.Error: The database can't be written.
        """
        now = time.time_ns() // 1_000_000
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
        listed = f"{_SELECT_SUMMARIES} WHERE changed > ?"
        logged = "SELECT id, data FROM log WHERE changed > ?"
        newest = "ORDER BY changed DESC LIMIT ?"
        with connected(self.file) as connection:
            apply_filter(connection, only)
            connection.execute("BEGIN")  # read from a consistent snapshot
            ((number, run),) = connection.execute("SELECT number, run FROM state")
            traces = connection.execute(
                f"{listed} AND {IS_LISTED} {newest}", (since, most["traces"])
            )
            kept = connection.execute(f"{listed} AND kept {newest}", (since, most["kept"]))
            logs = connection.execute(f"{logged} {newest}", (since, most["logs"]))
            series = connection.execute(
                f"SELECT key, data FROM series WHERE changed > ? {newest}", (since, most["series"])
            )
            workers = connection.execute("SELECT * FROM worker ORDER BY since")
            complete_since = evicted_until(connection)
            ((oldest,),) = connection.execute(
                "SELECT min(changed) FROM trace WHERE NOT kept AND changed > ?", (complete_since,)
            )
            return {
                "number": number,
                "run": run,
                "oldest": oldest,
                "overview": overview(connection, number, complete_since),
                "traces": [_summary_from_row(row) for row in reversed(traces.fetchall())],
                "kept": [_summary_from_row(row) for row in reversed(kept.fetchall())],
                "logs": [(each, unpack_log(data)) for each, data in reversed(logs.fetchall())],
                "series": [(key, json.loads(data)) for key, data in reversed(series.fetchall())],
                "workers": [dict(zip(_WORKER_COLUMNS, row, strict=True)) for row in workers],
            }

    def trace(self, trace_id: str) -> dict[str, Any] | None:
        """Return a trace with its spans and log records, or None if it is not stored."""
        with connected(self.file) as connection:
            displayed = _load_for_display(connection, trace_id)
            logs = connection.execute(
                "SELECT data FROM log WHERE trace = ? ORDER BY id LIMIT 500", (trace_id,)
            ).fetchall()
            listed = connection.execute(
                f"SELECT name, about, failure, {LOGGED_FAILURE} FROM trace WHERE id = ?",
                (trace_id,),
            ).fetchone()
            possible_cause = _is_possible_cause(connection, trace_id)
        if displayed is None:
            return None
        name, about, failure, logged = listed or (displayed["name"], "", "", None)
        return {
            **displayed,
            "name": name,
            "about": about,
            "failure": failure,
            "possible_cause": possible_cause,
            "logged": logged,
            # Log records arrive in batches, one logger at a time, so they may be out of order.
            "logs": sorted((unpack_log(data) for (data,) in logs), key=lambda each: each["at"]),
        }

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
            equal = requests_with_same_failure(connection, trace_id)
        ids = [None, *(each for each, _, _ in equal), None]
        if trace_id not in ids:
            return None
        at = ids.index(trace_id)
        return {
            "number": len(equal) + 1 - at,
            "count": len(equal),
            "since": equal[-1][2],
            "newer": ids[at - 1],
            "older": ids[at + 1],
        }

    def changes(self) -> list[dict[str, Any]]:
        """Return each service's regressions since its last deploy or restart, or yesterday."""
        with connected(self.file) as connection:
            services = changes(connection, time.time_ns() // 1_000_000)
            for service in services:
                for change in service["changes"]:
                    if change["kind"] in ("new", "gone"):
                        change["possible_cause"] = _is_possible_cause(connection, change["trace"])
        return services

    def choices(self) -> list[dict[str, Any]]:
        """Return the field values by which `latest`, `routes` and `search` can filter."""
        with connected(self.file) as connection:
            return choices(connection)

    def routes(self, only: Mapping[str, str] = _NO_FILTER) -> list[dict[str, Any]]:
        """Return each route's request count, error count and latency over the last hour."""
        with connected(self.file) as connection:
            apply_filter(connection, only)
            return routes(connection, time.time_ns() // 1_000_000, evicted_until(connection))

    def metric(self, name: str) -> list[tuple[str, dict[str, Any]]]:
        """Return a metric's series as (key, data) pairs, with the chart points in `history`."""
        with connected(self.file) as connection:
            rows = connection.execute(
                "SELECT id, key, data FROM series WHERE name = ? ORDER BY key LIMIT 100", (name,)
            ).fetchall()
            return [
                (key, {**json.loads(data), "history": self._chart_points(connection, number)})
                for number, key, data in rows
            ]

    def _chart_points(self, connection: sqlite3.Connection, series: int) -> list[float | None]:
        samples = connection.execute(
            "SELECT value FROM sample WHERE series = ? ORDER BY at", (series,)
        )
        return [value for (value,) in samples]

    def search(
        self,
        text: str,
        *,
        begin: str = "",
        most: int = 100,
        seconds: float = 0.5,
        only: Mapping[str, str] = _NO_FILTER,
    ) -> dict[str, Any]:
        """Return the traces and log records that contain every word of a query, newest first.

        The words may be in any of a trace's spans and log records. A trace also matches by its ID.

        Args:
            text: The query.
            begin: The `rest` cursor of a previous result, to continue that search.
            most: The maximum number of matches among spans, and among log records.
            seconds: The time limit. An incomplete search returns a cursor in `rest`.
            only: Field values that requests must match.
        """
        with connected(self.file) as connection:
            apply_filter(connection, only)
            found = search(connection, text, cursor=begin, limit=most, timeout=seconds)
            logs = [
                (number, unpack_log(data))
                for number in found.logs
                for (data,) in connection.execute("SELECT data FROM log WHERE id = ?", (number,))
            ]
            traces = [
                _summary_from_row(row)
                for trace_id in dict.fromkeys((text.strip(), *found.traces))
                for row in connection.execute(f"{_SELECT_SUMMARIES} WHERE id = ?", (trace_id,))
            ]
        return {"traces": traces, "logs": logs, "rest": found.rest}


def _load_for_display(connection: sqlite3.Connection, trace_id: str) -> dict[str, Any] | None:
    """Load a trace with the spans that the page displays, or return None if it is not stored."""
    folded = connection.execute(
        "SELECT data FROM folded JOIN trace ON id = folded.trace"
        " WHERE id = ? AND folded.count = trace.count",
        (trace_id,),
    ).fetchone()
    if folded is not None:
        return dict(json.loads(folded[0]))
    parts = connection.execute(
        "SELECT data FROM spans WHERE trace = ? ORDER BY id", (trace_id,)
    ).fetchall()
    spans = {span["id"]: span for (data,) in parts for span in outline_spans(data)}
    return shapes.trace(trace_id, spans.values(), expand_outline) if spans else None


def _summary_from_row(row: tuple[Any, ...]) -> dict[str, Any]:
    *columns, handled, possible_cause = row
    summary = dict(zip(_SUMMARY_COLUMNS.split(", "), columns, strict=True))
    start, end, sender = (summary.pop(column) for column in ("start", "end", "sender"))
    return {
        **summary,
        "handled": bool(handled),
        "possible_cause": bool(possible_cause),
        "from": sender,
        "at": start // 1_000_000,
        "took": end - start,
    }


def _is_possible_cause(connection: sqlite3.Connection, trace_id: str) -> bool:
    query = f"SELECT 1 FROM trace WHERE id = ? AND {IS_POSSIBLE_CAUSE}"
    return connection.execute(query, (trace_id,)).fetchone() is not None
