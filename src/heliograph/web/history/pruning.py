# SPDX-License-Identifier: Apache-2.0
"""Forget what is old, and the oldest first where there is too much. Failures stay for longer.

It is done in small steps, so that other workers can write in between.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from heliograph.web.history.deploys import forget_deploys

if TYPE_CHECKING:
    import sqlite3

HOUR: Final = 3_600_000
"""Milliseconds for which everything is kept."""
DAY: Final = 24 * HOUR
"""Milliseconds for which failed and slow traces are kept, and log records of errors."""

_STEP: Final = 500
# Pages of the database that may be in use before the oldest have to go, as a share of all.
_FULL: Final = 0.9
_ERROR: Final = 17


def prune(connection: sqlite3.Connection, now: int, pages: int) -> None:
    """Delete what is too old at a time, in milliseconds since 1970, or more than so many pages."""
    while _delete(connection, "NOT kept AND changed < ?", now - HOUR):
        pass
    while _delete(connection, "kept AND changed < ?", now - DAY):
        pass
    connection.execute(
        "DELETE FROM log WHERE changed < ? OR changed < ? AND severity < ?"
        " AND (trace IS NULL OR trace NOT IN (SELECT id FROM trace))",
        (now - DAY, now - HOUR, _ERROR),
    )
    connection.execute("DELETE FROM sample WHERE at < ?", (now - HOUR,))
    connection.execute("DELETE FROM series WHERE id NOT IN (SELECT series FROM sample)")
    connection.execute("DELETE FROM worker WHERE seen < ?", (now - HOUR,))
    forget_deploys(connection, now)
    while _used(connection) > _FULL * pages:
        ((old, all_),) = connection.execute(
            "SELECT total(count * (kept AND changed < ?)), total(count) FROM trace",
            (now - HOUR,),
        )
        # Old failures may fill half of the file. Beyond that they make room for the last hour.
        which = "kept" if old > all_ / 2 else "NOT kept"
        gone = _delete(connection, f"{which} AND changed < ?", now + DAY)
        logs = connection.execute(
            "DELETE FROM log WHERE id IN (SELECT id FROM log ORDER BY changed LIMIT ?)", (_STEP,)
        )
        if not gone and not logs.rowcount and not _delete(connection, "changed < ?", now + DAY):
            return


def _used(connection: sqlite3.Connection) -> int:
    ((pages,),) = connection.execute("PRAGMA page_count")
    ((free,),) = connection.execute("PRAGMA freelist_count")
    return int(pages - free)


def _delete(connection: sqlite3.Connection, which: str, before: int) -> int:
    """Delete the oldest traces of some kind; return how many."""
    connection.execute("BEGIN IMMEDIATE")
    try:
        rows = connection.execute(
            f"SELECT id FROM trace WHERE {which} ORDER BY changed LIMIT {_STEP}",
            (before,),
        ).fetchall()
        connection.executemany("DELETE FROM spans WHERE trace = ?", rows)
        connection.executemany("DELETE FROM trace WHERE id = ?", rows)
    finally:
        connection.execute("COMMIT")
    return len(rows)
