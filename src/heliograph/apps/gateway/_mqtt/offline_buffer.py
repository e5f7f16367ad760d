# SPDX-License-Identifier: Apache-2.0
"""The MQTT offline buffer: stores readings on disk until the broker has acknowledged them.

Unlike OTLP data, a reading keeps the `time` that the clock showed, even if it wasn't set yet.
"""

from __future__ import annotations

import asyncio
import errno
import json
import re
import time
from collections import Counter
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from heliograph.apps.gateway._events import READINGS_DROPPED
from heliograph.apps.gateway._mqtt.buffer_directory import (
    adopt_readings,
    find_adoptable_files,
    lock_directory,
)
from heliograph.store import _clock_correction as clock
lazy from heliograph.store import DiskBuffer

_MAX_FILE_READINGS: Final = 2000
_MAX_FILE_BYTES: Final = 2**20
"""These limit how long the replay of one file blocks the event loop."""
_MAX_FILE_SHARE: Final = 0.01
"""The fraction of the buffer's `size` and `age` after which a file is rotated. Readings are evicted
a file at a time, and each eviction scans the directory, so files must be neither few nor many."""
_RETRY_DELAY_S: Final = 1.0
"""The delay before retrying after a disk write has failed."""
_SUFFIX: Final = ".jsonl"
_FILE_STEM: Final = re.compile(r"(\d+)(?:-(\d+)-([0-9a-f]{16})(-unsynced)?)?")
"""When a file was created: the time in nanoseconds and, after 0.6.0, the uptime in seconds, the
boot ID and the clock's state, which reveal the file's age even if the clock has been set since."""

type Reading = tuple[str, dict[str, Any]]
"""A device name and its state payload."""


class OfflineBuffer:
    """A directory of JSON Lines files with one reading per line, bounded by `disk_buffer`.

    Without a disk buffer, only the most recent readings are buffered, in memory.
    """

    def __init__(self, settings: DiskBuffer | None, directory: Path | None) -> None:
        self._settings = settings
        self._directory = directory
        self.lost: int = 0
        """The number of dropped readings."""
        self._saved: Counter[str] = Counter()
        """The number of readings in each file that this process has written, by file name."""
        self._lines: list[bytes] = []
        """The lines that have not been written to disk yet."""
        self._retry_at = 0.0
        self._path: Path | None = None
        """The file that is currently being appended to, if any."""
        self._written_readings = 0
        self._written_bytes = 0
        self._rotated_at = 0.0
        self._undeletable: set[Path] = set()
        """Files that were delivered but can't be deleted, for example on a read-only disk."""
        stems = (_FILE_STEM.fullmatch(path.stem) for path in self._files())
        self._newest_name_ns = max((int(stem[1]) for stem in stems if stem), default=0)
        """The timestamp in the newest file's name, in nanoseconds since the epoch."""
        adoptable = [] if directory is None else find_adoptable_files(directory)
        self.has_previous_run: bool = bool(self._files() or adoptable)
        """Whether a previous run may have left readings. Counting them would take too long."""
        self.lost_previous_run: bool = False
        """Whether readings from a previous run may have been lost with a deleted directory."""

    @property
    def waiting(self) -> int:
        """The number of buffered readings from this run."""
        return self._saved.total() + len(self._lines)

    @property
    def in_memory(self) -> bool:
        """Whether some readings are buffered only in memory."""
        return bool(self._lines)

    def add(self, device: str, message: dict[str, Any]) -> None:
        """Buffer a reading. It is written immediately, so that it survives a crash."""
        self._lines.append(_encode_line(device, message))
        if time.monotonic() >= self._retry_at:
            self.save()

    def save(self) -> None:
        """Write the in-memory readings to disk, and evict data that exceeds the limits."""
        self._check_directory()
        if not self._lines:
            return
        if self._directory is None or self._settings is None:
            self._trim_memory("the in-memory buffer is full")
            return
        now = time.monotonic()
        try:
            if self._path is None or self._should_rotate(self._settings, now):
                self._evict(self._directory, self._settings)
                # Keep the names in order even if the clock was set back.
                self._newest_name_ns = max(time.time_ns(), self._newest_name_ns + 1)
                self._path = self._directory / _name_file(self._newest_name_ns)
                self._written_readings = self._written_bytes = 0
                self._rotated_at = now
            self._directory.mkdir(parents=True, exist_ok=True)
            _append(self._path, b"".join(self._lines))
        except OSError as error:
            self._retry_at = now + _RETRY_DELAY_S
            self._trim_memory(str(error))
            return
        self._written_readings += len(self._lines)
        self._written_bytes += sum(map(len, self._lines))
        self._saved[self._path.name] += len(self._lines)
        self._lines = []

    def _should_rotate(self, settings: DiskBuffer, now: float) -> bool:
        return (
            self._written_readings >= _MAX_FILE_READINGS
            or self._written_bytes >= min(_MAX_FILE_BYTES, _MAX_FILE_SHARE * settings.size)
            or now - self._rotated_at > _MAX_FILE_SHARE * settings.age
        )

    async def hold_lock(self) -> None:
        """Keep other gateways from adopting the readings, until canceled."""
        if self._directory is not None:
            with suppress(OSError):  # `save` handles an unusable directory
                async with lock_directory(self._directory):
                    await asyncio.Event().wait()

    async def prepare_replay(self, devices: Collection[str]) -> None:
        """Add the readings that earlier runs buffered for `devices`, and apply the limits."""
        if self._directory is not None and self._settings is not None:
            await adopt_readings(self._directory, devices)
            self._check_directory()
            with suppress(OSError):
                self._evict(self._directory, self._settings)

    def next(self) -> tuple[Path | None, list[Reading]]:
        """Return the oldest file and its readings. The path is None for in-memory readings."""
        self.save()
        self._path = None  # rotate, so that new readings are not deleted along with these
        files = self._files()
        self._check_files(files)
        for path in files:
            with suppress(OSError):
                if readings := _parse_lines(path.read_bytes()):
                    return path, readings
                path.unlink()
        readings = _parse_lines(b"".join(self._lines))
        self._lines = []
        self._saved.clear()
        self.has_previous_run = False
        return None, readings

    def keep_unacknowledged(self, path: Path | None, readings: list[Reading]) -> None:
        """Keep only the unacknowledged readings from `next`, so that no others are sent twice."""
        if path is None:
            self._lines[:0] = [_encode_line(*reading) for reading in readings]
            return
        del self._saved[path.name]
        if readings:
            self._saved[path.name] = len(readings)
        with suppress(OSError):  # on failure, readings may be duplicated but are not lost
            if not readings:
                self._undeletable.add(path)
                path.unlink()
                self._undeletable.remove(path)
                return
            replacement = path.with_suffix(".new")
            replacement.write_bytes(b"".join(_encode_line(*reading) for reading in readings))
            replacement.replace(path)

    def _check_directory(self) -> None:
        """Report the buffered readings as dropped if their directory has been deleted."""
        if self._saved and self._directory is not None:
            try:
                self._directory.stat()
            except OSError as error:
                if error.errno == errno.ENOENT:
                    self._report_dropped(self._saved.total(), f"{self._directory} was removed")
                    self._saved.clear()
                    self.lost_previous_run |= self.has_previous_run
                    self.has_previous_run = False

    def _check_files(self, files: list[Path]) -> None:
        """Report the readings of any known file that is not in `files` as dropped."""
        if deleted := self._saved.keys() - {path.name for path in files}:
            self._report_dropped(
                sum(map(self._saved.pop, deleted)), f"files of {self._directory} were removed"
            )

    def _files(self) -> list[Path]:
        paths = () if self._directory is None else self._directory.glob(f"*{_SUFFIX}")
        return sorted(set(paths) - self._undeletable)

    def _evict(self, directory: Path, settings: DiskBuffer) -> None:
        size = dropped = 0
        files = sorted(directory.glob(f"*{_SUFFIX}"), reverse=True)
        self._check_files(files)
        for path in files:
            size += path.stat().st_size
            if size > settings.size or _file_age(path) > settings.age:
                dropped += path.read_bytes().count(b"\n")
                path.unlink()
                del self._saved[path.name]
        if dropped:
            self._report_dropped(dropped, "the disk buffer's limits are reached")

    def _trim_memory(self, reason: str) -> None:
        """Drop the oldest in-memory readings if there are too many."""
        if len(self._lines) >= 2 * _MAX_FILE_READINGS:
            del self._lines[:_MAX_FILE_READINGS]
            self._report_dropped(_MAX_FILE_READINGS, reason)

    def _report_dropped(self, count: int, reason: str) -> None:
        self.lost += count
        READINGS_DROPPED.execute({"readings": count}, {"drop_reason": reason})


def _name_file(time_ns: int) -> str:
    clock_state = "-unsynced" if clock.unsynchronized_boot_time() else ""
    return f"{time_ns:020}-{clock.uptime():.0f}-{clock.BOOT_ID.hex()}{clock_state}{_SUFFIX}"


def _file_age(path: Path) -> float:
    """Return the seconds since a file was created, or 0 if its name doesn't reveal that."""
    if (stem := _FILE_STEM.fullmatch(path.stem)) is None:
        return 0.0
    time_ns, uptime_s, boot, unsynced = stem.groups(default="")
    return clock.age(int(time_ns), int(uptime_s or 0), bytes.fromhex(boot), synced=not unsynced)


def _append(path: Path, content: bytes) -> None:
    """Append all of `content` or nothing, because retrying a partial write would duplicate it."""
    with path.open("ab", buffering=0) as file:
        end = file.tell()
        try:
            if file.write(content) < len(content):
                raise OSError(errno.ENOSPC, "no space left on the disk")
        except OSError:
            file.truncate(end)
            raise


def _encode_line(device: str, message: dict[str, Any]) -> bytes:
    return json.dumps({"device": device, **message}).encode() + b"\n"


def _parse_lines(content: bytes) -> list[Reading]:
    """Parse the lines of a file, skipping any that a power failure has corrupted."""
    readings = []
    for line in content.splitlines():
        with suppress(ValueError):
            reading = json.loads(line)
            if isinstance(reading, dict) and "device" in reading:
                readings.append((reading.pop("device"), reading))
    return readings
