# SPDX-License-Identifier: Apache-2.0
"""Retention: delete expired data, then the oldest data if the database is too large.

Failures are retained for longer. Traces are deleted in small batches, so that other workers can
write in between.
"""

from __future__ import annotations

import sqlite3
from functools import partial
from typing import Final, NamedTuple

from heliograph.web._history.database import write_transaction
from heliograph.web._history.deploys import prune_deploys
from heliograph.web._history.logged_exceptions import ERROR_SEVERITY

RETENTION_MS: Final = 3_600_000
"""How long all data is retained."""
FAILURE_RETENTION_MS: Final = 24 * RETENTION_MS
"""How long failed and slow traces, and error logs, are retained."""

_DELETE_BATCH_SIZE: Final = 500
# Eviction starts when this fraction of the maximum page count is in use.
_MAX_FILL_RATIO: Final = 0.9


class _Category(NamedTuple):
    """The SQL conditions for traces and log records that are evicted together, oldest first."""

    traces: str
    logs: str


_IS_FAILURE_LOG: Final = (
    f"(severity >= {ERROR_SEVERITY} OR EXISTS (SELECT 1 FROM trace WHERE id = log.trace AND kept))"
)
_FAILURES: Final = _Category(traces="kept", logs=_IS_FAILURE_LOG)
_ORDINARY: Final = _Category(traces="NOT kept", logs=f"NOT {_IS_FAILURE_LOG}")


def prune(connection: sqlite3.Connection, now: int, pages: int) -> None:
    """Enforce retention as of `now` (Unix time in milliseconds) and a size limit of `pages`."""
    _delete_traces(connection, _ORDINARY, before=now - RETENTION_MS)
    _delete_traces(connection, _FAILURES, before=now - FAILURE_RETENTION_MS)
    connection.execute(
        "DELETE FROM log WHERE changed < ? OR changed < ? AND severity < ?"
        " AND (trace IS NULL OR trace NOT IN (SELECT id FROM trace))",
        (now - FAILURE_RETENTION_MS, now - RETENTION_MS, ERROR_SEVERITY),
    )
    connection.execute("DELETE FROM sample WHERE at < ?", (now - RETENTION_MS,))
    connection.execute("DELETE FROM series WHERE id NOT IN (SELECT series FROM sample)")
    connection.execute("DELETE FROM worker WHERE seen < ?", (now - RETENTION_MS,))
    connection.execute("DELETE FROM serving WHERE changed < ?", (now - FAILURE_RETENTION_MS,))
    prune_deploys(connection, now)
    if _is_too_large(connection, pages):
        # Failures may make up half of the items. Beyond that, they are evicted first.
        item_count = partial(_count_items, connection)
        for category in sorted((_ORDINARY, _FAILURES), key=item_count, reverse=True):
            _evict(connection, category, pages)


def evicted_until(connection: sqlite3.Connection) -> int:
    """Return the change number after which no trace has been deleted for lack of space."""
    ((until,),) = connection.execute("SELECT coalesce(max(until), 0) FROM eviction")
    return int(until)


def _is_too_large(connection: sqlite3.Connection, max_pages: int) -> bool:
    ((pages,),) = connection.execute("PRAGMA page_count")
    ((free_pages,),) = connection.execute("PRAGMA freelist_count")
    return bool(pages - free_pages > _MAX_FILL_RATIO * max_pages)


def _count_items(connection: sqlite3.Connection, category: _Category) -> int:
    """Return the number of spans and log records in a category."""
    ((spans,),) = connection.execute(f"SELECT total(count) FROM trace WHERE {category.traces}")
    ((logs,),) = connection.execute(f"SELECT count(*) FROM log WHERE {category.logs}")
    return int(spans + logs)


def _evict(connection: sqlite3.Connection, category: _Category, pages: int) -> None:
    """Delete the oldest data of a category until the database fits or the category is empty."""
    select_batch_end = f"""SELECT max(changed) FROM (
        SELECT changed FROM trace WHERE {category.traces} AND changed > :after UNION ALL
        SELECT changed FROM log WHERE {category.logs} AND changed > :after
        ORDER BY changed LIMIT {_DELETE_BATCH_SIZE})"""
    after = 0
    while _is_too_large(connection, pages):
        ((until,),) = connection.execute(select_batch_end, {"after": after})
        if until is None:
            return
        connection.execute(
            f"DELETE FROM log WHERE {category.logs} AND changed > ? AND changed <= ?",
            (after, until),
        )
        if _delete_traces(connection, category, before=until + 1):
            connection.execute(
                "INSERT OR REPLACE INTO eviction VALUES (1, ?)",
                (max(until, evicted_until(connection)),),
            )
        after = until


def _delete_traces(connection: sqlite3.Connection, category: _Category, *, before: int) -> int:
    """Delete a category's traces whose change number is below `before`, and return the count."""
    select_batch = (
        f"SELECT id FROM trace WHERE {category.traces} AND changed < ?"
        f" ORDER BY changed LIMIT {_DELETE_BATCH_SIZE}"
    )
    count = 0
    while True:
        with write_transaction(connection):
            rows = connection.execute(select_batch, (before,)).fetchall()
            connection.executemany("DELETE FROM spans WHERE trace = ?", rows)
            connection.executemany("DELETE FROM trace WHERE id = ?", rows)
        count += len(rows)
        if len(rows) < _DELETE_BATCH_SIZE:
            return count
