# SPDX-License-Identifier: Apache-2.0
"""The SQLite database that all workers of a service share: schema, connections and fork safety.

Each operation opens its own connection. SQLite tracks locks per process, so a forked child that
inherited an open connection could block forever, or delete the write-ahead log while others are
writing to it. A fork therefore waits until all connections are closed.
"""

from __future__ import annotations

import os
import shutil
import sqlite3
import threading
import time
import zlib
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from heliograph._util.files.filesystems import overwrites_in_place

# How long to wait for another worker's lock. The application's own requests never wait for it.
_BUSY_TIMEOUT_S: Final = 5.0
_BUSY_RETRY_INTERVAL_S: Final = 0.01
# How long a fork waits for this process's connections to close.
_FORK_TIMEOUT_S: Final = 3.0
# The write-ahead log is truncated to this size after a checkpoint.
_JOURNAL_SIZE_LIMIT_BYTES: Final = 4 * 2**20
# With less free space than this, an error is reported as a full disk.
_MIN_FREE_BYTES: Final = 2**20
# Several releases share these tables, so their names can't change. The less obvious ones are:
#
#   state           The database's random ID (`run`) and the latest change `number`.
#   trace           One summary per request. Its `id` and every `trace` column hold a key; see
#                   `shared_traces`. `changed` is a change number, `rooted` is whether it has the
#                   root span, and `kept` marks a failed or slow request. `about` holds the
#                   request's path and status.
#   request_span    The key of each span in a shared trace. `caller` is a request span's parent.
#   spans           One row of packed spans per trace and batch.
#   span_field      Every value of the attributes in `Page.fields`. `request_field` only has one.
#   verdict         The request span that determines a trace's outcome; see `outcomes`.
#   background      The traces that aren't requests. `serving` lists the services with requests.
#   cause           The fingerprint (`reason`) and source location (`place`) of a trace's failure.
#   failure_source  The span that a trace's failure is taken from; see `failure_attribution`.
#   folded          The cached display form of large traces.
#   member, tally   The deploy of each worker, and the request counts of each deploy.
#   eviction        The change number up to which traces have been deleted for lack of space.
_BASE_SCHEMA: Final = """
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
FILE_NAME: Final = f"page-{zlib.crc32(_BASE_SCHEMA.encode()):08x}.sqlite"
"""Includes a checksum of the schema, so that incompatible workers use separate files."""
# Tables added after the first release. Older workers share the file and ignore them.
# Changing a table's columns requires a name that no existing file uses; `outcome` is taken.
_ADDED_SCHEMA: Final = """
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
CREATE TABLE IF NOT EXISTS background (
    trace TEXT PRIMARY KEY, service TEXT NOT NULL, websocket INTEGER NOT NULL
) WITHOUT ROWID;
CREATE TRIGGER IF NOT EXISTS forget_background AFTER DELETE ON trace
    BEGIN DELETE FROM background WHERE trace = old.id; END;
CREATE TABLE IF NOT EXISTS serving (service TEXT PRIMARY KEY, changed INTEGER NOT NULL);
CREATE TABLE IF NOT EXISTS logged_exception (
    log INTEGER PRIMARY KEY, changed INTEGER NOT NULL, trace TEXT, failure TEXT NOT NULL,
    reason TEXT NOT NULL, place TEXT NOT NULL, at INTEGER NOT NULL
);
CREATE INDEX IF NOT EXISTS logged_exception_changed ON logged_exception (changed);
CREATE INDEX IF NOT EXISTS logged_exception_trace ON logged_exception (trace);
CREATE TRIGGER IF NOT EXISTS forget_logged_exception AFTER DELETE ON log WHEN old.severity >= 17
    BEGIN DELETE FROM logged_exception WHERE log = old.id; END;
CREATE TABLE IF NOT EXISTS failure_source (
    trace TEXT PRIMARY KEY, on_request INTEGER NOT NULL, is_error INTEGER NOT NULL,
    start INTEGER NOT NULL, end INTEGER NOT NULL
) WITHOUT ROWID;
CREATE TRIGGER IF NOT EXISTS forget_failure_source AFTER DELETE ON trace
    WHEN old.failure != '' OR old.kept
    BEGIN DELETE FROM failure_source WHERE trace = old.id; END;
CREATE TABLE IF NOT EXISTS eviction (id INTEGER PRIMARY KEY, until INTEGER NOT NULL);
CREATE TABLE IF NOT EXISTS span_field (
    trace TEXT NOT NULL, name TEXT NOT NULL, value TEXT NOT NULL, PRIMARY KEY (trace, name, value)
) WITHOUT ROWID;
CREATE TRIGGER IF NOT EXISTS forget_span_fields AFTER DELETE ON trace
    BEGIN DELETE FROM span_field WHERE trace = old.id; END;
CREATE TABLE IF NOT EXISTS request_span (
    request TEXT NOT NULL, span TEXT NOT NULL, caller TEXT, PRIMARY KEY (request, span)
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS request_span_span ON request_span (span);
CREATE INDEX IF NOT EXISTS request_span_caller ON request_span (caller) WHERE caller IS NOT NULL;
CREATE TRIGGER IF NOT EXISTS forget_request_spans AFTER DELETE ON trace
    BEGIN DELETE FROM request_span WHERE request = old.id; END;
"""
_HAS_LATEST_SCHEMA: Final = """
SELECT count(*) = 6 FROM sqlite_master WHERE name IN (
    'verdict', 'logged_exception', 'failure_source', 'eviction', 'span_field', 'request_span'
)"""


@contextmanager
def connected(file: Path, pages: int = 0) -> Iterator[sqlite3.Connection]:
    """Open the database, creating it if necessary.

    `pages` is the maximum size of the file in pages. Pass 0 for a connection that only reads.
    """
    with _fork_gate.open():
        # Avoid `sqlite3.connect`, which OpenTelemetry may have instrumented. Writing a span would
        # then create more spans, in an endless loop.
        connection = sqlite3.Connection(file, timeout=_BUSY_TIMEOUT_S, isolation_level=None)
        try:
            # Skip fsync. A power failure may corrupt the file, but it only holds recent telemetry
            # and is then recreated.
            connection.execute("PRAGMA synchronous = OFF")
            # The size limit comes later, because an earlier release may have filled the file.
            if not connection.execute(_HAS_LATEST_SCHEMA).fetchone()[0]:
                _create_schema(connection, file)
            if pages:
                connection.execute(f"PRAGMA max_page_count = {pages}")
                connection.execute(f"PRAGMA journal_size_limit = {_JOURNAL_SIZE_LIMIT_BYTES}")
            yield connection
        finally:
            connection.close()


@contextmanager
def write_transaction(connection: sqlite3.Connection) -> Iterator[None]:
    """Run a block in a transaction that acquires the write lock immediately."""
    connection.execute("BEGIN IMMEDIATE")
    try:
        yield
        connection.execute("COMMIT")
    finally:
        connection.rollback()  # does nothing after a commit, or if SQLite has already rolled back


def _set_journal_mode(connection: sqlite3.Connection, mode: str) -> None:
    """Set the journal mode, retrying while another worker is creating the same database.

    SQLite doesn't apply the busy timeout to this statement, because it upgrades a read lock.
    """
    deadline = time.monotonic() + _BUSY_TIMEOUT_S
    while True:
        try:
            connection.execute(f"PRAGMA journal_mode = {mode}")
            return
        except sqlite3.OperationalError as error:
            if error.sqlite_errorcode != sqlite3.SQLITE_BUSY or time.monotonic() > deadline:
                raise
        time.sleep(_BUSY_RETRY_INTERVAL_S)


def _create_schema(connection: sqlite3.Connection, file: Path) -> None:
    # WAL mode maps a file into memory, which risks SIGBUS on a full copy-on-write file system.
    _set_journal_mode(connection, "WAL" if overwrites_in_place(file) else "TRUNCATE")
    with suppress(sqlite3.OperationalError):  # already created by another worker or release
        connection.executescript(f"BEGIN IMMEDIATE; {_BASE_SCHEMA} COMMIT;")
    if connection.in_transaction:
        connection.execute("ROLLBACK")
    connection.executescript(f"BEGIN IMMEDIATE; {_ADDED_SCHEMA} COMMIT;")


def recover(file: Path, error: Exception) -> str:
    """Describe a database error, and delete the file if it is corrupt (after a power failure)."""
    with suppress(OSError):
        if type(error) is sqlite3.DatabaseError:
            for end in ("", "-wal", "-shm"):
                file.with_name(file.name + end).unlink(missing_ok=True)
            return f"{file} was corrupt and has been reset"
        # SQLite reports a full disk in several ways, such as "disk I/O error".
        if shutil.disk_usage(file.parent).free < _MIN_FREE_BYTES:
            return f"the disk of {file.parent} is full"
    return f"{file}: {error}"


class _ForkGate:
    """Mutual exclusion between forks and open connections."""

    def __init__(self) -> None:
        self.restart()

    def restart(self) -> None:
        """Reset the state in a forked child, which may have inherited a held lock."""
        self._changed = threading.Condition()
        self._open = 0
        self._forking = False

    @contextmanager
    def open(self) -> Iterator[None]:
        with self._changed:
            self._changed.wait_for(lambda: not self._forking, _FORK_TIMEOUT_S)
            self._open += 1
        try:
            yield
        finally:
            with self._changed:
                self._open -= 1
                self._changed.notify_all()

    def before(self) -> None:
        with self._changed:
            self._changed.wait_for(lambda: not self._open, _FORK_TIMEOUT_S)
            self._forking = True

    def after(self) -> None:
        with self._changed:
            self._forking = False
            self._changed.notify_all()


_fork_gate: Final = _ForkGate()

if hasattr(os, "register_at_fork"):  # pragma: no branch - absent on Windows only
    os.register_at_fork(
        before=_fork_gate.before,
        after_in_parent=_fork_gate.after,
        after_in_child=_fork_gate.restart,
    )
