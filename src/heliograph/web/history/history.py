# SPDX-License-Identifier: Apache-2.0
"""What a service did in the last hour: written by each worker, read by whichever answers.

Spans of a trace are packed together, since they are read together. What a list shows of a trace is
beside them. Each change has a number, the time in milliseconds or a little more: a page asks for
what has changed since the last one it has seen.
"""

from __future__ import annotations

import json
import sqlite3
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from heliograph.catalog.redaction import Secrets
from heliograph.metrics.shared.folder import FolderError
from heliograph.web.history.common_values import in_common
from heliograph.web.history.database import connected, recover
from heliograph.web.history.deploys import changes, count_requests
from heliograph.web.history.failure_overview import (
    cause_in,
    cause_of,
    equal_failures,
    overview,
    routes,
)
from heliograph.web.history.mounted_routes import MountedRoutes
from heliograph.web.history.outcomes import (
    FAILED,
    STATUS,
    about_request,
    failed_if_unanswered,
    put_outcomes,
)
from heliograph.web.history.packing import (
    as_json,
    outline_spans,
    pack_log,
    pack_spans,
    unpack_log,
    whole_span,
)
from heliograph.web.history.pruning import prune
from heliograph.web.history.request_fields import choices, fields_of, is_request, narrow
from heliograph.web.history.search import search
from heliograph.web.panels import display_data as shapes

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Sequence
    from pathlib import Path

    from heliograph.web.history.worker import Worker


_ALL: Final[Mapping[str, str]] = {}
_PAGE: Final = 4096
_LEAST_PAGES: Final = 256
# Whether the added spans have the first one of the trace, as far as that is known.
_FIRST: Final = "excluded.rooted > rooted OR excluded.rooted = rooted AND excluded.start < start"
# The exception that ended a request is its failure, whatever else went wrong before or comes later.
_PUT_TRACE: Final = f"""
INSERT INTO trace VALUES (:id, :changed, :start, :end, :rooted, :name, :sender, :errors, :retries,
    :count, :errors > 0 OR :end - :start >= :slow, :about, :failure)
ON CONFLICT (id) DO UPDATE SET
    changed = excluded.changed,
    name = CASE WHEN {_FIRST} THEN excluded.name ELSE name END,
    sender = CASE WHEN {_FIRST} THEN excluded.sender ELSE sender END,
    about = CASE WHEN {_FIRST} THEN excluded.about ELSE about END,
    failure = CASE
        WHEN :raised AND ({_FIRST}) AND instr(failure, excluded.failure) != 1 THEN excluded.failure
        WHEN NOT ({_FIRST})
            AND EXISTS (SELECT 1 FROM verdict JOIN cause USING (trace)
                WHERE trace = :id AND failed AND weight >= 0)
            THEN failure
        WHEN length(excluded.failure) > length(failure) THEN excluded.failure
        ELSE failure END,
    rooted = max(rooted, excluded.rooted),
    start = min(start, excluded.start),
    end = max(end, excluded.end),
    errors = errors + excluded.errors,
    retries = retries + excluded.retries,
    count = count + excluded.count,
    kept = kept OR excluded.kept OR max(end, excluded.end) - min(start, excluded.start) >= :slow
"""
# A trace shows one of its failures, and has the cause of that one.
_PUT_CAUSE: Final = (
    "INSERT OR REPLACE INTO cause SELECT id, ?, ? FROM trace WHERE id = ? AND failure = ?"
)
_ERROR: Final = 17  # the least severity of an error's log record
# Failed traces that have more spans than the page shows. Our choice: one of more than 50,000 takes
# its memory only if it is opened.
_LARGE: Final = (
    "SELECT id, count FROM trace WHERE changed = ? AND errors > 0 AND count BETWEEN 201 AND 50000"
)
_PUT_SERIES: Final = """
INSERT INTO series (key, changed, name, data) VALUES (?, ?, ?, ?)
ON CONFLICT (key) DO UPDATE SET changed = excluded.changed, data = excluded.data
    WHERE data != excluded.data
"""
_PUT_SAMPLE: Final = "INSERT OR REPLACE INTO sample SELECT id, ?, ? FROM series WHERE key = ?"
_WORKER: Final = ("id", "name", "since", "seen", "ended", "taken", "dropped")
_LISTED: Final = (
    "id, changed, start, end, name, sender, errors, retries, count, kept, about, failure, fields"
)
_LISTED_TRACES: Final = f"""
SELECT {_LISTED}, errors > 0 AND NOT {FAILED} FROM (SELECT *, (
    SELECT group_concat(name || '=' || value, ' ') FROM request_field WHERE trace = trace.id
) AS fields FROM trace)"""


@dataclass(frozen=True, slots=True)
class Series:
    """A series at a time.

    Attributes:
        data: What the panel of metrics shows of it.
        value: The point of its curve, if there is one.
    """

    data: Mapping[str, Any]
    value: float | None


class History:
    """The database of a service.

    Args:
        file: Where it is; or what returns that, when it is needed.
        secrets: What is left out.
        slow: Seconds from which a trace counts as slow.
        size: Bytes that it may have.
        fields: Further attributes by which requests can be chosen.

    Attributes:
        trouble: Why this process could not write its latest batch; empty if it could.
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
        self._fields = fields
        self._routes = MountedRoutes()
        self._file = file
        self._secrets = secrets or Secrets()
        self.slow = slow
        self.pages: int = max(_LEAST_PAGES, size // _PAGE)

    @property
    def file(self) -> Path:
        """Where it is.

        Raises:
            FolderError: It has no place in which the workers could share it.
        """
        return self._file() if callable(self._file) else self._file

    def recover(self, error: Exception) -> str:
        """Return the cause of an error of this history. A damaged file is made anew."""
        try:
            return recover(self.file, error)
        except FolderError as cause:
            return str(cause)

    # -- For those that write ---------------------------------------------------------------------

    def write(
        self,
        spans: Iterable[tuple[str, dict[str, Any]]],
        logs: Iterable[dict[str, Any]],
        worker: Worker,
        numbers: Iterable[Series] = (),
    ) -> None:
        """Add what `panels.display_data` has made: spans with their traces' ids, and log records.

        Args:
            spans: The spans.
            logs: The log records.
            worker: Which process writes.
            numbers: The present numbers of its metrics.

        Raises:
            sqlite3.Error: It can't be written; nothing of it is.
        """
        clean = self._secrets.cleaned
        by_trace: dict[str, list[dict[str, Any]]] = {}
        for trace_id, span in spans:
            made = failed_if_unanswered(self._routes.named(clean(span)), self.slow)
            by_trace.setdefault(trace_id, []).append(made)
        packed = [(trace_id, pack_spans(found)) for trace_id, found in by_trace.items()]
        fields = [
            (trace_id, *field)
            for trace_id, found in by_trace.items()
            for field in fields_of(found, self._fields).items()
        ]
        summaries = [_summary(*each) for each in by_trace.items()]
        causes = [
            (*cause, each["id"], each["failure"])
            for each in summaries
            if each["failure"] and (cause := cause_of(by_trace[each["id"]], each["failure"]))
        ]
        lines = [(each["severity"], each["trace"], pack_log(each)) for each in map(clean, logs)]
        curves = [(clean(each.data), each.value) for each in numbers]
        now = time.time_ns() // 1_000_000
        with connected(self.file, self.pages) as connection, _Writing(connection):
            connection.execute("UPDATE state SET number = max(number + 1, ?)", (now,))
            ((changed,),) = connection.execute("SELECT number FROM state")
            common = {"changed": changed, "slow": int(self.slow * 1e9)}
            connection.executemany(_PUT_TRACE, [each | common for each in summaries])
            connection.executemany(_PUT_CAUSE, causes)
            put_outcomes(connection, by_trace, changed)
            connection.executemany("INSERT INTO spans (trace, data) VALUES (?, ?)", packed)
            connection.executemany("INSERT OR REPLACE INTO request_field VALUES (?, ?, ?)", fields)
            connection.executemany(
                f"INSERT INTO log (changed, severity, trace, data) VALUES ({changed}, ?, ?, ?)",
                lines,
            )
            for data, value in curves:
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
            # After the counting: what a deploy counts must not depend on when a log record comes.
            troubled = {each["id"] for each in summaries if each["errors"]}
            troubled.update(trace for severity, trace, _ in lines if trace and severity >= _ERROR)
            for trace_id in troubled:
                _take_logged_cause(connection, trace_id)
            large = connection.execute(_LARGE, (changed,)).fetchall()
        for trace_id, count in large:
            if any(map(is_request, by_trace[trace_id])):
                self._fold(trace_id, count)

    def _fold(self, trace_id: str, count: int) -> None:
        """Keep what the page shows of a large request that has ended, so that it opens at once."""
        # If that fails, `trace` reads all spans.
        with suppress(sqlite3.Error), connected(self.file, self.pages) as connection:
            connection.execute(
                "INSERT OR REPLACE INTO folded SELECT id, count, ? FROM trace"
                " WHERE id = ? AND count = ?",
                (as_json(_shown(connection, trace_id)), trace_id, count),
            )

    def prune(self, every: float = 0.0) -> None:
        """Forget what is too old or too much, unless a worker has done so a moment ago.

        Args:
            every: How many seconds ago that may be.

        Raises:
            sqlite3.Error: It can't be written.
        """
        now = time.time_ns() // 1_000_000
        with connected(self.file, self.pages) as connection:
            turn = connection.execute(
                "UPDATE state SET pruned = ? WHERE pruned <= ? OR pruned > ?",
                (now, now - 1000 * every, now),
            )
            if turn.rowcount:
                prune(connection, now, self.pages)

    # -- For the page -----------------------------------------------------------------------------

    def latest(
        self, since: int, most: Mapping[str, int], only: Mapping[str, str] = _ALL
    ) -> dict[str, Any]:
        """Return what has changed since a number, the oldest first.

        Args:
            since: The number; 0 for the latest of all.
            most: How many `traces`, `kept` ones, which failed or were slow, `logs` and `series`.
            only: Values that the requests must have, by the names that `choices` returns.
        """
        listed = f"{_LISTED_TRACES} WHERE changed > ?"
        logged = "SELECT id, data FROM log WHERE changed > ?"
        newest = "ORDER BY changed DESC LIMIT ?"
        with connected(self.file) as connection:
            narrow(connection, only)
            connection.execute("BEGIN")  # all of it at the same moment
            ((number, run),) = connection.execute("SELECT number, run FROM state")
            traces = connection.execute(f"{listed} {newest}", (since, most["traces"]))
            kept = connection.execute(f"{listed} AND kept {newest}", (since, most["kept"]))
            logs = connection.execute(f"{logged} {newest}", (since, most["logs"]))
            series = connection.execute(
                f"SELECT key, data FROM series WHERE changed > ? {newest}", (since, most["series"])
            )
            workers = connection.execute("SELECT * FROM worker ORDER BY since")
            ((oldest,),) = connection.execute("SELECT min(changed) FROM trace WHERE NOT kept")
            return {
                "number": number,
                "run": run,
                "oldest": oldest,
                "overview": overview(connection, number),
                "traces": [_listed(row) for row in reversed(traces.fetchall())],
                "kept": [_listed(row) for row in reversed(kept.fetchall())],
                "logs": [(each, unpack_log(data)) for each, data in reversed(logs.fetchall())],
                "series": [(key, json.loads(data)) for key, data in reversed(series.fetchall())],
                "workers": [dict(zip(_WORKER, row, strict=True)) for row in workers],
            }

    def trace(self, trace_id: str) -> dict[str, Any] | None:
        """Return a trace with its spans and its log records; None if there is none."""
        with connected(self.file) as connection:
            shown = _shown(connection, trace_id)
            logs = connection.execute(
                "SELECT data FROM log WHERE trace = ? ORDER BY id LIMIT 500", (trace_id,)
            ).fetchall()
            listed = connection.execute(
                "SELECT name, about, failure FROM trace WHERE id = ?", (trace_id,)
            ).fetchone()
        if shown is None:
            return None
        return {
            **shown,
            **dict(
                zip(("name", "about", "failure"), listed or (shown["name"], "", ""), strict=True)
            ),
            # Log records come in batches, a logger after the other.
            "logs": sorted((unpack_log(data) for (data,) in logs), key=lambda each: each["at"]),
        }

    def in_common(self, trace_id: str) -> list[dict[str, Any]]:
        """Return what requests that failed as this one have in common."""
        with connected(self.file) as connection:
            return in_common(connection, trace_id)

    def among_equal(self, trace_id: str, only: Mapping[str, str] = _ALL) -> dict[str, Any] | None:
        """Return how many kept requests failed as this one, since when, and its two neighbours.

        Returns None if it is not among the latest failures that have the values of `only`.
        """
        with connected(self.file) as connection:
            narrow(connection, only)
            equal = equal_failures(connection, trace_id)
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
        """Return what is worse since each service was deployed or started, or since yesterday."""
        with connected(self.file) as connection:
            return changes(connection, time.time_ns() // 1_000_000)

    def choices(self) -> list[dict[str, Any]]:
        """Return the values by which `latest`, `routes` and `search` can choose requests."""
        with connected(self.file) as connection:
            return choices(connection)

    def routes(self, only: Mapping[str, str] = _ALL) -> list[dict[str, Any]]:
        """Return how often each kind of request came in the last hour, how it went and how fast."""
        with connected(self.file) as connection:
            narrow(connection, only)
            return routes(connection, time.time_ns() // 1_000_000)

    def metric(self, name: str) -> list[tuple[str, dict[str, Any]]]:
        """Return the series of a metric by their keys, each with its curve as `history`."""
        with connected(self.file) as connection:
            rows = connection.execute(
                "SELECT id, key, data FROM series WHERE name = ? ORDER BY key LIMIT 100", (name,)
            ).fetchall()
            return [
                (key, {**json.loads(data), "history": self._curve(connection, number)})
                for number, key, data in rows
            ]

    def _curve(self, connection: sqlite3.Connection, series: int) -> list[float | None]:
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
        only: Mapping[str, str] = _ALL,
    ) -> dict[str, Any]:
        """Return the traces and log records that have all words of a text, the newest first.

        A trace is also found by its id, and by the words of its log records.

        Args:
            text: The words.
            begin: The `rest` that the search has returned before, to go on with it.
            most: How many of each are found at most.
            seconds: How long it may take; it then returns as `rest` where it goes on.
            only: Values that the requests must have.
        """
        with connected(self.file) as connection:
            narrow(connection, only)
            found = search(connection, text, begin=begin, most=most, seconds=seconds)
            logs = [
                (number, unpack_log(data))
                for number in found.logs
                for (data,) in connection.execute("SELECT data FROM log WHERE id = ?", (number,))
            ]
            said = [each["trace"] for _, each in logs if each["trace"]]
            traces = [
                _listed(row)
                for trace_id in dict.fromkeys((text.strip(), *found.traces, *said))
                for row in connection.execute(f"{_LISTED_TRACES} WHERE id = ?", (trace_id,))
            ]
        return {"traces": traces, "logs": logs, "rest": found.rest}


class _Writing:
    """A transaction that has the right to write from its beginning."""

    def __init__(self, connection: sqlite3.Connection) -> None:
        self._connection = connection

    def __enter__(self) -> None:
        self._connection.execute("BEGIN IMMEDIATE")

    def __exit__(self, kind: object, *_: object) -> None:
        if self._connection.in_transaction:  # a full disk has ended it already
            self._connection.execute("COMMIT" if kind is None else "ROLLBACK")


def _take_logged_cause(connection: sqlite3.Connection, trace_id: str) -> None:
    """Give a failed request without a cause the exception that the program has logged."""
    logs = connection.execute(
        "SELECT data FROM log WHERE trace = :id AND severity >= :error"
        " AND EXISTS (SELECT 1 FROM verdict WHERE trace = :id AND failed AND weight >= 0)"
        " AND NOT EXISTS (SELECT 1 FROM cause WHERE trace = :id) ORDER BY id DESC LIMIT 10",
        {"id": trace_id, "error": _ERROR},
    ).fetchall()
    for raised in (unpack_log(data)["attributes"] for (data,) in logs):
        if (failure := _exception(raised)) and (cause := cause_in(raised)):
            connection.execute("UPDATE trace SET failure = ? WHERE id = ?", (failure, trace_id))
            connection.execute(_PUT_CAUSE, (*cause, trace_id, failure))
            return


def _shown(connection: sqlite3.Connection, trace_id: str) -> dict[str, Any] | None:
    """Return a trace with the spans that the page shows; None if there is none."""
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
    return shapes.trace(trace_id, spans.values(), whole_span) if spans else None


def _summary(trace_id: str, spans: Sequence[dict[str, Any]]) -> dict[str, Any]:
    """Return what a list shows of a trace, as far as these spans tell."""
    known = {each["id"] for each in spans}
    heads = [each for each in spans if each["parent"] not in known] or spans
    first = min(heads, key=lambda each: (each["parent"] is not None, each["start"]))
    raised = _raised(first) if is_request(first) and first["status"] == "error" else ""
    return {
        "id": trace_id,
        "start": min(each["start"] for each in spans),
        "end": max(each["start"] + each["took"] for each in spans),
        "rooted": first["parent"] is None,
        "name": first["name"],
        "sender": first["from"],
        "errors": sum(each["status"] == "error" for each in spans),
        "retries": sum(each["retry"] for each in spans),
        "count": len(spans),
        "about": about_request(first["attributes"]),
        # Of an exception that several spans report, some may have the class alone.
        "failure": max((each for each in map(_failure, spans) if each.startswith(raised)), key=len),
        "raised": bool(raised),
    }


def _exception(told: Mapping[str, Any]) -> str:
    """Return the exception that the attributes of an event or a log record name, if they do."""
    if "exception.type" not in told:
        return ""
    return f"{told['exception.type']}: {told.get('exception.message', '')}"[:200]


def _raised(span: Mapping[str, Any]) -> str:
    """Return a span's last exception: the program may have recorded others, and gone on."""
    found = (_exception(each["attributes"]) for each in reversed(span["events"]))
    return next(filter(None, found), "")


def _failure(span: Mapping[str, Any]) -> str:
    """Return what went wrong, in a line."""
    if (raised := _raised(span)) or span["status"] != "error":
        return raised
    told = span["attributes"]
    reasons = (span["message"], *(told.get(key) for key in ("error.type", *STATUS)))
    return str(next(filter(None, reasons), ""))[:200]


def _listed(row: tuple[Any, ...]) -> dict[str, Any]:
    *columns, handled = row
    found = dict(zip(_LISTED.split(", "), columns, strict=True), handled=bool(handled))
    start, end, sender = (found.pop(each) for each in ("start", "end", "sender"))
    return {**found, "from": sender, "at": start // 1_000_000, "took": end - start}
