# SPDX-License-Identifier: Apache-2.0
"""Write events to a rotating JSON Lines file.

Each line is an object with `time` (ISO 8601, UTC, nanoseconds), `severity`, `event`, `measurements`
and `metadata`, plus `trace_id` and `span_id` inside a span. `heliograph._plain` converts values
that JSON can't represent to strings.

Implementation notes:

*   `heliograph.handlers._rotating_file` writes and rotates the file.
*   No application code is called while the handler's lock is held. If a signal handler or finalizer
    emits an event during a write, its line is queued for the interrupted call to write.
*   The handler never raises. Dropped lines are counted and reported by the event
    `heliograph.jsonlines.dropped`: immediately, then at most once a second, and when writing
    recovers. Write errors are also logged.
"""

from __future__ import annotations

import json
import logging
import os
import time
import weakref
from collections import deque
from collections.abc import Mapping
from contextlib import suppress
from threading import RLock
from typing import Any, Final, Literal, Self

from heliograph import Event, Telemetry, default
from heliograph._core.spans import now
from heliograph._plain import NARROW, WIDE, pairs, plain
from heliograph._util.public_classes import set_module
from heliograph.events import (
    JSONLINES_DROPPED,
    JsonlinesDroppedMeasurements,
    JsonlinesDroppedMetadata,
)
from heliograph.handlers._catalog_traits import CatalogLike, TraitResolver
from heliograph.handlers._handler_options import HandlerCache
from heliograph.handlers._log_context import trace_ids
from heliograph.handlers._rotating_file import DEFAULT_BACKUP_COUNT, MAX_BYTES, RotatingFile

type _Reason = Literal["oversize", "unencodable", "write_failed", "closed"]

# Just enough for an event name and a few truncation markers.
_MIN_LINE_BYTES: Final = 256
_REPORT_INTERVAL_NS: Final = 1_000_000_000
_LOG_INTERVAL_NS: Final = 60_000_000_000

# Log agents recognize Google Cloud's severity names, which match Python's level names.
_SEVERITIES: Final = {
    "trace": "DEBUG",
    "debug": "DEBUG",
    "info": "INFO",
    "warn": "WARNING",
    "error": "ERROR",
    "fatal": "CRITICAL",
}

_logger: Final = logging.getLogger("heliograph")
_writers: Final[weakref.WeakSet[JsonLines]] = weakref.WeakSet()


@set_module("heliograph.handlers")
class JsonLines:
    """A handler that appends each event to a file as a line of JSON.

        with JsonLines("events.jsonl") as lines:
            heliograph.attach("file", "shop.order.placed", lines)

    The handler is thread-safe, and a forked child continues writing to the same file. The file is
    opened on the first write. The handler never raises: it counts dropped lines and logs the
    reason, both when it is attached and later.

    Args:
        path: The file, relative to the current working directory. Its directory must exist. For a
            symlink, the target is rotated. `/dev/stdout` and `/dev/stderr` are never rotated.
        max_line: The maximum line length in bytes. A longer event is written with less detail, or
            dropped if it is still too long.
        max_bytes: The maximum file size in bytes. The file is rotated before it would exceed this.
        backups: The number of rotated files to keep, as `path.1` (the newest), `path.2` and so on.
            A file that can't be renamed is copied and truncated, or just truncated if its directory
            is read-only.
        catalog: A catalog, or names or paths of catalogs, whose sensitive fields are omitted in
            addition to those of every known catalog.
        telemetry: The dispatcher for `heliograph.jsonlines.dropped`. Defaults to the global one.

    Raises:
        ValueError: A limit is out of range.
        TypeError: A limit is not an integer.
        CatalogError: A catalog is invalid or can't be found.
    """

    __slots__ = (
        "__weakref__",
        "_closed",
        "_dropped",
        "_event",
        "_failure",
        "_file",
        "_lock",
        "_logged_at",
        "_pending",
        "_reported_at",
        "_resolver",
        "_unreported",
        "_writing",
        "backups",
        "max_bytes",
        "max_line",
        "path",
    )
    path: str
    max_line: int
    max_bytes: int
    backups: int

    def __init__(
        self,
        path: str | os.PathLike[str],
        *,
        max_line: int = 16_384,
        max_bytes: int = MAX_BYTES,
        backups: int = DEFAULT_BACKUP_COUNT,
        catalog: CatalogLike | None = None,
        telemetry: Telemetry | None = None,
    ) -> None:
        self.path = os.path.abspath(path)  # noqa: PTH100 - a plain string for the calls below
        if "\0" in self.path:
            raise ValueError(f"invalid path {self.path!r}: it contains a null character")
        self.max_line = _validate_limit("max_line", max_line, _MIN_LINE_BYTES)
        self.max_bytes = _validate_limit("max_bytes", max_bytes, max_line)
        self.backups = _validate_limit("backups", backups, 0)
        self._resolver = TraitResolver(catalog)
        self._event: Event[JsonlinesDroppedMeasurements, JsonlinesDroppedMetadata]
        self._event = (default() if telemetry is None else telemetry).event(JSONLINES_DROPPED.name)
        self._file = RotatingFile(self.path, self.max_bytes, self.backups)
        self._lock = RLock()
        self._writing = False
        self._pending: deque[bytes] = deque()
        self._closed = False
        self._dropped = 0
        self._failure: OSError | None = None
        self._unreported: dict[_Reason, int] = {}
        self._reported_at: int | None = None
        self._logged_at: int | None = None
        _writers.add(self)

    @property
    def dropped(self) -> int:
        """The number of lines that were dropped."""
        return self._dropped

    def close(self) -> None:
        """Close the file and drop any later events. Closing again has no effect."""
        with self._lock:
            self._closed = True
            self._file.close()
        self._report()

    def check_config(self, _config: object = None) -> None:
        """Check that the file is writable. `attach` calls this and logs any error.

        Raises:
            OSError: The file can't currently be written.
        """
        try:
            self._file.check()
        except OSError as error:
            raise OSError(error.errno, self._file.describe_error(error)) from None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        self.close()

    def __del__(self) -> None:
        try:
            self._file.close()
        except AttributeError:
            return  # `__init__` raised, or the interpreter is shutting down

    def __repr__(self) -> str:
        return f"<JSON lines to {self.path!r}: {self._dropped} dropped>"

    def __call__(
        self,
        event: str,
        measurements: Mapping[str, Any],
        metadata: Mapping[str, Any],
        _config: object = None,
    ) -> None:
        """Write an event. The configuration passed to `attach` is ignored."""
        try:
            line = self._encode(event, measurements, metadata)
        except Exception:  # noqa: BLE001 - including RecursionError and MemoryError
            self._drop({"unencodable": 1})
            return
        if len(line) > self.max_line:
            self._drop({"oversize": 1})
            return
        dropped = self._put(line)
        if dropped:
            self._drop(dropped)
        elif self._unreported:
            self._report()

    # -- Encoding ---------------------------------------------------------------------------------

    def _encode(
        self, event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any]
    ) -> bytes:
        """Encode an event as a line, retrying with tighter limits if it is too long."""
        traits = self._resolver.resolve(event, metadata)
        measurements, metadata, _ = self._resolver.prepare(event, traits, measurements, metadata)
        line = b""
        for limits in (WIDE, NARROW):
            measured = pairs(measurements, limits, traits.hidden_measurements, measuring=True)
            record = {
                "time": _format_time(measured.get("system_time")),
                "severity": _SEVERITIES[traits.severity or "info"],
                "event": plain(event, limits),
                "measurements": measured,
                "metadata": pairs(
                    metadata, limits, traits.hidden_metadata, messages=traits.messages
                ),
            }
            record |= trace_ids()
            text = json.dumps(record, ensure_ascii=False, allow_nan=False, separators=(",", ":"))
            line = text.encode() + b"\n"
            if len(line) <= self.max_line:
                break
        return line

    # -- Writing, under the lock ------------------------------------------------------------------

    def _put(self, line: bytes) -> dict[_Reason, int]:
        """Write a line and any that reentrant calls queue. Return the drop counts by reason."""
        with self._lock:
            self._pending.append(line)
            if self._writing:
                return {}
            dropped: dict[_Reason, int] = {}
            self._writing = True
            try:
                while self._pending:
                    reason = self._write(self._pending.popleft())
                    if reason is not None:
                        dropped[reason] = dropped.get(reason, 0) + 1
            finally:
                self._writing = False
            return dropped

    def _write(self, line: bytes) -> _Reason | None:
        if self._closed:
            return "closed"
        try:
            self._file.append(line)
        except OSError as error:
            self._failure = error
            return "write_failed"
        return None

    # -- Reporting --------------------------------------------------------------------------------

    def _drop(self, dropped: Mapping[_Reason, int]) -> None:
        with self._lock:
            for reason, count in dropped.items():
                self._dropped += count
                self._unreported[reason] = self._unreported.get(reason, 0) + count
        time_ns, _ = now()
        self._log(time_ns, dropped)
        if self._reported_at is None or time_ns - self._reported_at >= _REPORT_INTERVAL_NS:
            self._reported_at = time_ns
            self._report()

    def _log(self, time_ns: int, dropped: Mapping[_Reason, int]) -> None:
        """Log why events are dropped, at most once a minute. A closed handler is not an error."""
        if self._logged_at is not None and time_ns - self._logged_at < _LOG_INTERVAL_NS:
            return
        if "write_failed" in dropped and self._failure is not None:
            reason = self._file.describe_error(self._failure)
        elif "oversize" in dropped:
            reason = f"{self.path}: an event's line is longer than {self.max_line} bytes (max_line)"
        elif "unencodable" in dropped:
            reason = f"{self.path}: an event can't be encoded as JSON"
        else:
            return
        self._logged_at = time_ns
        with suppress(Exception):  # a broken log filter must not reach the emitter
            _logger.error("events are lost: %s", reason)

    def _report(self) -> None:
        """Emit the drop counts that have not been reported yet."""
        with self._lock:
            unreported, self._unreported = self._unreported, {}
        for reason, count in unreported.items():
            if self._event.handlers:
                self._event.execute({"count": count}, {"path": self.path, "reason": reason})

    def _reset_in_child(self) -> None:
        self._lock = RLock()  # another thread of the parent may have held it
        self._writing = False
        self._pending.clear()
        self._unreported = {}  # the parent reports these
        self._file.close()  # an inherited descriptor would share the parent's file lock


_handlers: Final = HandlerCache(JsonLines, without=("telemetry",))


@_handlers.validated
def json_line(
    event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any], config: object
) -> None:
    """Append an event to a file as a line of JSON.

        heliograph.attach("file", "shop.order.placed", json_line, {"path": "events.jsonl"})

    Args:
        event: The event's name.
        measurements: The event's measurements.
        metadata: The event's metadata.
        config: A mapping of the arguments of `JsonLines`: `path`, and optionally `max_line`,
            `max_bytes`, `backups` and `catalog`.

    Raises:
        TypeError: The configuration is not a mapping, or a limit is not an integer.
        ValueError: An option is unknown or missing, or a limit is out of range.
        CatalogError: A catalog is invalid or can't be found.
    """
    _handlers.get(config)(event, measurements, metadata, None)


def _format_time(system_time: object) -> str:
    """Format nanoseconds since the epoch as ISO 8601, using the current time if invalid."""
    if not isinstance(system_time, int) or not 0 <= system_time < 2**63:
        _, system_time = now()
    seconds, nanoseconds = divmod(system_time, 1_000_000_000)
    return f"{time.strftime('%Y-%m-%dT%H:%M:%S', time.gmtime(seconds))}.{nanoseconds:09d}Z"


def _validate_limit(name: str, value: int, minimum: int) -> int:
    if isinstance(value, bool) or not isinstance(value, int):
        raise TypeError(f"{name} must be an integer, got {value!r}")
    if value < minimum:
        raise ValueError(f"{name} must be at least {minimum}, got {value}")
    return value


def _reset_in_child() -> None:
    for writer in list(_writers):
        writer._reset_in_child()


if hasattr(os, "register_at_fork"):  # pragma: no branch - absent on Windows only
    os.register_at_fork(after_in_child=_reset_in_child)
