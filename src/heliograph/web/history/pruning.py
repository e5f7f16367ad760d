# SPDX-License-Identifier: Apache-2.0
"""Retention: delete expired data, then the oldest data if the database is too large.

Failures are retained for longer. Traces are deleted in small batches, so that other workers can
write in between.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from heliograph.web.history.deploys import prune_deploys

if TYPE_CHECKING:
    import sqlite3

RETENTION_MS: Final = 3_600_000
"""How long all data is retained."""
FAILURE_RETENTION_MS: Final = 24 * RETENTION_MS
"""How long failed and slow traces, and error logs, are retained."""

_DELETE_BATCH_SIZE: Final = 500
# Eviction starts when this fraction of the maximum page count is in use.
_MAX_FILL_RATIO: Final = 0.9
_ERROR_SEVERITY: Final = 17


def prune(connection: sqlite3.Connection, now: int, pages: int) -> None:
    """Enforce retention as of `now` (Unix time in milliseconds) and a size limit of `pages`."""
    while _delete_traces(connection, "NOT kept AND changed < ?", now - RETENTION_MS):
        pass
    while _delete_traces(connection, "kept AND changed < ?", now - FAILURE_RETENTION_MS):
        pass
    connection.execute(
        "DELETE FROM log WHERE changed < ? OR changed < ? AND severity < ?"
        " AND (trace IS NULL OR trace NOT IN (SELECT id FROM trace))",
        (now - FAILURE_RETENTION_MS, now - RETENTION_MS, _ERROR_SEVERITY),
    )
    connection.execute("DELETE FROM sample WHERE at < ?", (now - RETENTION_MS,))
    connection.execute("DELETE FROM series WHERE id NOT IN (SELECT series FROM sample)")
    connection.execute("DELETE FROM worker WHERE seen < ?", (now - RETENTION_MS,))
    connection.execute("DELETE FROM serving WHERE changed < ?", (now - FAILURE_RETENTION_MS,))
    prune_deploys(connection, now)
    while _used_pages(connection) > _MAX_FILL_RATIO * pages:
        ((old, total),) = connection.execute(
            "SELECT total(count * (kept AND changed < ?)), total(count) FROM trace",
            (now - RETENTION_MS,),
        )
        # Old failures may use half of the file. Beyond that, they are evicted before recent data.
        condition = "kept" if old > total / 2 else "NOT kept"
        deleted = _delete_traces(
            connection, f"{condition} AND changed < ?", now + FAILURE_RETENTION_MS
        )
        logs = connection.execute(
            "DELETE FROM log WHERE id IN (SELECT id FROM log ORDER BY changed LIMIT ?)",
            (_DELETE_BATCH_SIZE,),
        )
        if (
            not deleted
            and not logs.rowcount
            and not _delete_traces(connection, "changed < ?", now + FAILURE_RETENTION_MS)
        ):
            return


def _used_pages(connection: sqlite3.Connection) -> int:
    ((pages,),) = connection.execute("PRAGMA page_count")
    ((free,),) = connection.execute("PRAGMA freelist_count")
    return int(pages - free)


def _delete_traces(connection: sqlite3.Connection, condition: str, before: int) -> int:
    """Delete one batch of the oldest traces that match an SQL condition, and return the count."""
    connection.execute("BEGIN IMMEDIATE")
    try:
        rows = connection.execute(
            f"SELECT id FROM trace WHERE {condition} ORDER BY changed LIMIT {_DELETE_BATCH_SIZE}",
            (before,),
        ).fetchall()
        connection.executemany("DELETE FROM spans WHERE trace = ?", rows)
        connection.executemany("DELETE FROM trace WHERE id = ?", rows)
    finally:
        connection.execute("COMMIT")
    return len(rows)
