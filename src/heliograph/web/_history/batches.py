# SPDX-License-Identifier: Apache-2.0
"""Writes a batch of spans, log records and metrics to the tables of the history."""

from __future__ import annotations

import sqlite3
from collections.abc import Collection, Mapping
from dataclasses import asdict, dataclass
from typing import Any, Final

from heliograph.web._history.deploys import count_requests
from heliograph.web._history.failure_attribution import adopt_logged_exception, attribute_failure
from heliograph.web._history.logged_exceptions import ERROR_SEVERITY, LogRow, put_logs
from heliograph.web._history.outcomes import put_outcomes
from heliograph.web._history.packing import as_json, pack_spans
from heliograph.web._history.request_fields import fields_of, is_request, named_values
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


class EncodedBatch:
    """The rows of a batch. They are built in advance, so that the write lock is held briefly.

    Args:
        batch: The items, which must already be redacted.
        fields: Additional attributes by which requests can be filtered.
        slow: The duration in seconds at which a trace counts as slow.
    """

    def __init__(self, batch: Batch, fields: Collection[str], slow: float) -> None:
        self._slow_ns = int(slow * 1e9)
        self._traces: dict[str, list[dict[str, Any]]] = {}
        for trace_id, span in batch.spans:
            self._traces.setdefault(trace_id, []).append(span)
        traces = self._traces.items()
        self._summaries = [summarize(trace_id, spans) for trace_id, spans in traces]
        self._span_rows = [(trace_id, pack_spans(spans)) for trace_id, spans in traces]
        self._field_rows = [
            (trace_id, name, value)
            for trace_id, spans in traces
            for name, value in fields_of(spans, fields).items()
        ]
        self._span_field_rows = [
            (trace_id, name, value)
            for trace_id, spans in traces
            for name, value in named_values(spans, fields)
        ]
        self._log_rows = [LogRow.from_record(record) for record in batch.logs]
        self._series = batch.series

    def has_request(self, trace_id: str) -> bool:
        """Return whether the batch contains a request span of a trace."""
        return any(map(is_request, self._traces.get(trace_id, ())))

    def store(self, connection: sqlite3.Connection, worker: Worker, now: int) -> int:
        """Write the rows and the worker's state in the open transaction.

        Returns:
            The change number of the rows.
        """
        connection.execute("UPDATE state SET number = max(number + 1, ?)", (now,))
        ((changed,),) = connection.execute("SELECT number FROM state")
        self._store_traces(connection, changed)
        put_logs(connection, self._log_rows, changed)
        self._store_series(connection, changed, now)
        connection.execute(_PUT_WORKER, {**asdict(worker), "seen": now})
        count_requests(connection, worker, self._traces, now)
        # This comes last so that a deploy's counts don't depend on when a log record arrives.
        for trace_id in self._traces_with_errors():
            adopt_logged_exception(connection, trace_id)
        return int(changed)

    def _store_traces(self, connection: sqlite3.Connection, changed: int) -> None:
        common = {"changed": changed, "slow": self._slow_ns}
        connection.executemany(_PUT_TRACE, [summary | common for summary in self._summaries])
        put_outcomes(connection, self._traces, changed)
        for trace_id, spans in self._traces.items():
            attribute_failure(connection, trace_id, spans)
        connection.executemany("INSERT INTO spans (trace, data) VALUES (?, ?)", self._span_rows)
        connection.executemany(
            "INSERT OR REPLACE INTO request_field VALUES (?, ?, ?)", self._field_rows
        )
        connection.executemany(
            "INSERT OR IGNORE INTO span_field VALUES (?, ?, ?)", self._span_field_rows
        )

    def _store_series(self, connection: sqlite3.Connection, changed: int, now: int) -> None:
        for series in self._series:
            key = series_key(series.data)
            data = as_json(series.data)
            connection.execute(_PUT_SERIES, (key, changed, series.data["name"], data))
            connection.execute(_PUT_SAMPLE, (now, series.value, key))

    def _traces_with_errors(self) -> set[str]:
        """Return the IDs of the traces that have a failed span or an error log in this batch."""
        trace_ids = {summary["id"] for summary in self._summaries if summary["errors"]}
        for row in self._log_rows:
            if row.trace_id and row.severity >= ERROR_SEVERITY:
                trace_ids.add(row.trace_id)
        return trace_ids
