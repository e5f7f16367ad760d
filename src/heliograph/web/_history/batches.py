# SPDX-License-Identifier: Apache-2.0
"""Writes a batch of spans, log records and metrics to the tables of the history."""

from __future__ import annotations

import sqlite3
from collections.abc import Collection, Mapping
from dataclasses import asdict, dataclass
from typing import Any, Final, NamedTuple

from heliograph.web._history.deploys import count_requests
from heliograph.web._history.failure_attribution import adopt_logged_exception, attribute_failure
from heliograph.web._history.logged_exceptions import ERROR_SEVERITY, LogRow, put_logs
from heliograph.web._history.outcomes import put_outcomes
from heliograph.web._history.packing import as_json, pack_spans
from heliograph.web._history.request_fields import fields_of, is_request, named_values
from heliograph.web._history.shared_traces import key_of_span, split_trace
from heliograph.web._history.summaries import summarize
from heliograph.web._history.worker import Worker
from heliograph.web._panels.display_data import series_key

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
_PUT_SERIES: Final = """
INSERT INTO series (key, changed, name, data) VALUES (?, ?, ?, ?)
ON CONFLICT (key) DO UPDATE SET changed = excluded.changed, data = excluded.data
    WHERE data != excluded.data
"""
_PUT_SAMPLE: Final = "INSERT OR REPLACE INTO sample SELECT id, ?, ? FROM series WHERE key = ?"
_PUT_WORKER: Final = (
    "INSERT OR REPLACE INTO worker VALUES (:id, :name, :since, :seen, :ended, :taken, :dropped)"
)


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
class Batch:
    """The items that one transaction writes."""

    spans: list[tuple[str, dict[str, Any]]]
    logs: list[dict[str, Any]]
    series: list[Series]

    def size(self) -> int:
        """Return the number of items."""
        return len(self.spans) + len(self.logs) + len(self.series)

    def split(self) -> tuple[Batch, Batch]:
        """Return two halves, taking the spans first, then the log records, then the series."""
        span_count = self.size() // 2
        log_count = max(0, span_count - len(self.spans))
        series_count = max(0, log_count - len(self.logs))
        return (
            Batch(self.spans[:span_count], self.logs[:log_count], self.series[:series_count]),
            Batch(self.spans[span_count:], self.logs[log_count:], self.series[series_count:]),
        )


class _RequestRows(NamedTuple):
    """The spans that a batch has for one request, and the values that are stored for them."""

    spans: list[dict[str, Any]]
    summary: dict[str, Any]
    packed: bytes
    fields: dict[str, str]
    span_fields: set[tuple[str, str]]


class EncodedBatch:
    """The rows of a batch. They are built in advance, so that the write lock is held briefly.

    Only the rows of shared traces have to be built again under the lock, because their keys depend
    on what is stored.

    Args:
        batch: The items, which must already be redacted.
        fields: Additional attributes by which requests can be filtered.
        slow: The duration in seconds at which a trace counts as slow.
    """

    def __init__(self, batch: Batch, fields: Collection[str], slow: float) -> None:
        self._slow_ns = int(slow * 1e9)
        self._fields = fields
        self._traces: dict[str, list[dict[str, Any]]] = {}
        for trace_id, span in batch.spans:
            self._traces.setdefault(trace_id, []).append(span)
        self._requests = {key: self._encode(key, spans) for key, spans in self._traces.items()}
        self._log_rows = [LogRow.from_record(record) for record in batch.logs]
        self._series = batch.series

    def _encode(self, key: str, spans: list[dict[str, Any]]) -> _RequestRows:
        return _RequestRows(
            spans,
            summarize(key, spans),
            pack_spans(spans),
            fields_of(spans, self._fields),
            named_values(spans, self._fields),
        )

    def has_request(self, key: str) -> bool:
        """Return whether the stored batch contains a request's own span."""
        return key in self._requests and any(map(is_request, self._requests[key].spans))

    def store(self, connection: sqlite3.Connection, worker: Worker, now: int) -> int:
        """Write the rows and the worker's state in the open transaction.

        Returns:
            The change number of the rows.
        """
        connection.execute("UPDATE state SET number = max(number + 1, ?)", (now,))
        ((changed,),) = connection.execute("SELECT number FROM state")
        new_spans = self._split_shared_traces(connection)
        self._store_requests(connection, changed)
        logs = [
            row._replace(key=key_of_span(connection, row.key, row.span_id)) if row.key else row
            for row in self._log_rows
        ]
        put_logs(connection, logs, changed)
        self._store_series(connection, changed, now)
        connection.execute(_PUT_WORKER, {**asdict(worker), "seen": now})
        count_requests(connection, worker, new_spans, now)
        # This comes last so that a deploy's counts don't depend on when a log record arrives.
        for key in self._requests_with_errors(logs):
            adopt_logged_exception(connection, key)
        return int(changed)

    def _split_shared_traces(
        self, connection: sqlite3.Connection
    ) -> dict[str, list[dict[str, Any]]]:
        """Encode shared traces again, by request. Return the spans that are new, by key."""
        new_spans = dict(self._traces)
        for trace_id, spans in self._traces.items():
            if groups := split_trace(connection, trace_id, spans):
                del self._requests[trace_id], new_spans[trace_id]
                new_ids = {span["id"] for span in spans}
                for key, group in groups.items():
                    self._requests[key] = self._encode(key, group)
                    new_spans[key] = [span for span in group if span["id"] in new_ids]
        return new_spans

    def _store_requests(self, connection: sqlite3.Connection, changed: int) -> None:
        requests = self._requests.items()
        common = {"changed": changed, "slow": self._slow_ns}
        connection.executemany(_PUT_TRACE, [rows.summary | common for _, rows in requests])
        put_outcomes(connection, {key: rows.spans for key, rows in requests}, changed)
        for key, rows in requests:
            attribute_failure(connection, key, rows.spans)
        connection.executemany(
            "INSERT INTO spans (trace, data) VALUES (?, ?)",
            [(key, rows.packed) for key, rows in requests],
        )
        connection.executemany(
            "INSERT OR REPLACE INTO request_field VALUES (?, ?, ?)",
            [(key, *field) for key, rows in requests for field in rows.fields.items()],
        )
        connection.executemany(
            "INSERT OR IGNORE INTO span_field VALUES (?, ?, ?)",
            [(key, *field) for key, rows in requests for field in rows.span_fields],
        )

    def _store_series(self, connection: sqlite3.Connection, changed: int, now: int) -> None:
        for series in self._series:
            key = series_key(series.data)
            data = as_json(series.data)
            connection.execute(_PUT_SERIES, (key, changed, series.data["name"], data))
            connection.execute(_PUT_SAMPLE, (now, series.value, key))

    def _requests_with_errors(self, logs: list[LogRow]) -> set[str]:
        """Return the keys of the requests that have a failed span or an error log in this batch."""
        keys = {key for key, rows in self._requests.items() if rows.summary["errors"]}
        return keys | {row.key for row in logs if row.key and row.severity >= ERROR_SEVERITY}
