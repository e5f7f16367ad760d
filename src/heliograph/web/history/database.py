# SPDX-License-Identifier: Apache-2.0
"""The file that all workers of a service share: an SQLite database with a write-ahead log.

A connection is opened for each use and closed again. SQLite keeps locks by process, and a child of
a fork inherits what its parent's connections say of them: it would wait for ever, or delete the log
that others write to. So a fork waits until no connection is open; nothing else does.
"""

from __future__ import annotations

import os
import shutil
import sqlite3
import threading
import zlib
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Final

from heliograph._util.files.filesystems import keeps_room

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

# Seconds that a thread waits for other workers; requests of the service never do.
_PATIENCE: Final = 5.0
# Seconds that a fork waits for connections of this process to be closed.
_FORK: Final = 3.0
# Bytes of the write-ahead log that stay when all of it is in the database.
_LOG: Final = 4 * 2**20
# Free bytes below which a failure is put down to the disk.
_FULL: Final = 2**20
_TABLES: Final = """
CREATE TABLE state (run TEXT NOT NULL, number INTEGER NOT NULL, pruned INTEGER NOT NULL);
INSERT INTO state VALUES (lower(hex(randomblob(4))), 0, 0);
CREATE TABLE trace (
    id TEXT PRIMARY KEY, changed INTEGER NOT NULL, start INTEGER NOT NULL, end INTEGER NOT NULL,
    rooted INTEGER NOT NULL, name TEXT NOT NULL, sender TEXT NOT NULL, errors INTEGER NOT NULL,
    retries INTEGER NOT NULL, count INTEGER NOT NULL, kept INTEGER NOT NULL,
    about TEXT NOT NULL, failure TEXT NOT NULL
) WITHOUT ROWID;
CREATE INDEX trace_changed ON trace (changed, errors);
CREATE INDEX trace_usual ON trace (changed) WHERE NOT kept;
CREATE INDEX trace_kept ON trace (changed) WHERE kept;
CREATE TABLE spans (id INTEGER PRIMARY KEY, trace TEXT NOT NULL, data BLOB NOT NULL);
CREATE INDEX spans_trace ON spans (trace);
CREATE TABLE log (
    id INTEGER PRIMARY KEY, changed INTEGER NOT NULL, severity INTEGER NOT NULL, trace TEXT,
    data TEXT NOT NULL
);
CREATE INDEX log_changed ON log (changed);
CREATE INDEX log_severe ON log (changed) WHERE severity >= 13;
CREATE INDEX log_trace ON log (trace) WHERE trace IS NOT NULL;
CREATE TABLE series (
    id INTEGER PRIMARY KEY, key TEXT NOT NULL UNIQUE, changed INTEGER NOT NULL, name TEXT NOT NULL,
    data TEXT NOT NULL
);
CREATE INDEX series_changed ON series (changed);
CREATE INDEX series_name ON series (name);
CREATE TABLE sample (
    series INTEGER NOT NULL, at INTEGER NOT NULL, value REAL, PRIMARY KEY (series, at)
) WITHOUT ROWID;
CREATE TABLE worker (
    id TEXT PRIMARY KEY, name TEXT NOT NULL, since INTEGER NOT NULL, seen INTEGER NOT NULL,
    ended INTEGER NOT NULL, taken INTEGER NOT NULL, dropped INTEGER NOT NULL
) WITHOUT ROWID;
"""
FILE_NAME: Final = f"page-{zlib.crc32(_TABLES.encode()):08x}.sqlite"
"""Says which tables it has: during a rolling update, old and new workers write to their own."""
# What came later. Workers of earlier releases share the file, and know nothing of it.
# A table with other columns needs a name that no file has yet; `outcome` is taken.
_ADDED: Final = """
CREATE TABLE IF NOT EXISTS request_field (
    trace TEXT NOT NULL, name TEXT NOT NULL, value TEXT NOT NULL, PRIMARY KEY (trace, name)
) WITHOUT ROWID;
CREATE TRIGGER IF NOT EXISTS forget_fields AFTER DELETE ON trace
    BEGIN DELETE FROM request_field WHERE trace = old.id; END;
CREATE TABLE IF NOT EXISTS deploy (
    id INTEGER PRIMARY KEY, service TEXT NOT NULL, version TEXT NOT NULL, at INTEGER NOT NULL
);
CREATE TABLE IF NOT EXISTS member (worker TEXT PRIMARY KEY, deploy INTEGER NOT NULL) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS tally (
    deploy INTEGER NOT NULL, hour INTEGER NOT NULL, name TEXT NOT NULL, failure TEXT NOT NULL,
    times TEXT NOT NULL, trace TEXT NOT NULL, first INTEGER NOT NULL,
    PRIMARY KEY (deploy, hour, name, failure)
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS cause (
    trace TEXT PRIMARY KEY, reason TEXT NOT NULL, place TEXT NOT NULL
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS folded (
    trace TEXT PRIMARY KEY, count INTEGER NOT NULL, data TEXT NOT NULL
);
CREATE TRIGGER IF NOT EXISTS forget_failure AFTER DELETE ON trace WHEN old.failure != '' OR old.kept
    BEGIN DELETE FROM cause WHERE trace = old.id; DELETE FROM folded WHERE trace = old.id; END;
CREATE TABLE IF NOT EXISTS verdict (
    trace TEXT PRIMARY KEY, weight INTEGER NOT NULL, failed INTEGER NOT NULL,
    began INTEGER NOT NULL, took INTEGER NOT NULL, service TEXT NOT NULL,
    failed_name TEXT, failed_about TEXT, failed_sender TEXT
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS verdict_calls ON verdict (weight) WHERE weight < 0;
CREATE TRIGGER IF NOT EXISTS forget_verdict AFTER DELETE ON trace
    BEGIN DELETE FROM verdict WHERE trace = old.id; END;
"""
_LATEST: Final = "SELECT count(*) FROM sqlite_master WHERE name = 'verdict'"


@contextmanager
def connected(file: Path, pages: int = 0) -> Iterator[sqlite3.Connection]:
    """Open the database, and make it if there is none.

    The file may have so many pages; 0 is for a connection that only reads.
    """
    with _gate.open():
        # Not by `sqlite3.connect`, which OpenTelemetry may observe: each span that is written would
        # make the next ones, without an end.
        connection = sqlite3.Connection(file, timeout=_PATIENCE, isolation_level=None)
        try:
            # Without waiting for the disk: after a power cut the file may be damaged, and is then
            # made anew. It holds an hour.
            connection.execute("PRAGMA synchronous = OFF")
            if pages:
                connection.execute(f"PRAGMA max_page_count = {pages}")
                connection.execute(f"PRAGMA journal_size_limit = {_LOG}")
            if not connection.execute(_LATEST).fetchone()[0]:
                _make(connection, file)
            yield connection
        finally:
            connection.close()


def _make(connection: sqlite3.Connection, file: Path) -> None:
    # WAL maps a file into memory.
    connection.execute(f"PRAGMA journal_mode = {'WAL' if keeps_room(file) else 'TRUNCATE'}")
    with suppress(sqlite3.OperationalError):  # another worker has made it, or an earlier release
        connection.executescript(f"BEGIN IMMEDIATE; {_TABLES} COMMIT;")
    if connection.in_transaction:
        connection.execute("ROLLBACK")
    connection.executescript(f"BEGIN IMMEDIATE; {_ADDED} COMMIT;")


def recover(file: Path, error: Exception) -> str:
    """Return why the database has failed. Delete it if it is damaged, as after a power cut."""
    with suppress(OSError):
        if type(error) is sqlite3.DatabaseError:
            for end in ("", "-wal", "-shm"):
                file.with_name(file.name + end).unlink(missing_ok=True)
            return f"{file} was damaged, and begins anew"
        # SQLite reports a full disk in several ways, such as "disk I/O error".
        if shutil.disk_usage(file.parent).free < _FULL:
            return f"the disk of {file.parent} is full"
    return f"{file}: {error}"


class _Gate:
    """Lets forks wait for connections, and connections for forks."""

    def __init__(self) -> None:
        self.restart()

    def restart(self) -> None:
        """Begin anew in the child of a fork: the parent's lock may be held by a thread there."""
        self._changed = threading.Condition()
        self._open = 0
        self._forking = False

    @contextmanager
    def open(self) -> Iterator[None]:
        with self._changed:
            self._changed.wait_for(lambda: not self._forking, _FORK)
            self._open += 1
        try:
            yield
        finally:
            with self._changed:
                self._open -= 1
                self._changed.notify_all()

    def before(self) -> None:
        with self._changed:
            self._changed.wait_for(lambda: not self._open, _FORK)
            self._forking = True

    def after(self) -> None:
        with self._changed:
            self._forking = False
            self._changed.notify_all()


_gate: Final = _Gate()

if hasattr(os, "register_at_fork"):  # pragma: no branch - absent on Windows only
    os.register_at_fork(
        before=_gate.before, after_in_parent=_gate.after, after_in_child=_gate.restart
    )
