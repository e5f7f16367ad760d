# SPDX-License-Identifier: Apache-2.0
"""Readings that the broker has not confirmed, kept on the disk until it has."""

from __future__ import annotations

import errno
import json
import time
from collections import Counter
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from heliograph.apps.gateway.events import READINGS_DROPPED

if TYPE_CHECKING:
    from heliograph.store import Keep

_LINES: Final = 2000
"""How many readings a file has at most. It is more than a gateway with 100 devices has
in ten seconds."""
_SECONDS: Final = 10.0
"""For how long a file gets readings. Old readings are dropped by whole files."""
_PAUSE: Final = 1.0
"""Seconds until the next attempt after the disk has refused readings."""
_SUFFIX: Final = ".jsonl"

Reading: TypeAlias = tuple[str, dict[str, Any]]
"""A device's name, and its message."""


class MissedReadings:
    """A folder of files with a line of JSON for each reading, within the limits of `keep`.

    Without `keep`, only the latest readings are kept, in memory.
    """

    def __init__(self, keep: Keep | None) -> None:
        self._keep = keep
        self._folder = None if keep is None else Path(keep.folder) / "mqtt"
        self.lost: int = 0
        """How many readings were dropped."""
        self._saved: Counter[str] = Counter()
        """Name of a file -> how many readings it has, as far as this process knows the file."""
        self._lines: list[bytes] = []
        """What the disk has not taken yet."""
        self._again = 0.0
        self._path: Path | None = None
        """The file that gets the next readings, if one is begun."""
        self._written = 0
        self._since = 0.0
        self._latest = 0
        """What the latest file is called: its time, in nanoseconds since the epoch."""
        self._sent: set[Path] = set()
        """Files that the broker has got and that can't be removed, as on a read-only disk."""
        self.earlier: bool = bool(self._files())
        """Whether readings of an earlier process may wait. Counting them would take too long."""
        self.lost_more: bool = False
        """Whether such readings may have been in a folder that was removed."""

    @property
    def waiting(self) -> int:
        """How many readings of this process wait."""
        return self._saved.total() + len(self._lines)

    @property
    def in_memory(self) -> bool:
        """Whether readings wait that are not on the disk."""
        return bool(self._lines)

    def add(self, device: str, message: dict[str, Any]) -> None:
        """Keep a reading. It is in its file at once, so that a kill of the gateway loses none."""
        self._lines.append(_line(device, message))
        if time.monotonic() >= self._again:
            self.save()

    def save(self) -> None:
        """Write what waits in memory to the disk, and drop what is beyond the limits."""
        self._look_for_folder()
        if not self._lines:
            return
        if self._folder is None or self._keep is None:
            self._forget("only memory keeps them")
            return
        now = time.monotonic()
        try:
            if self._path is None or self._written >= _LINES or now - self._since > _SECONDS:
                self._make_room(self._folder, self._keep)
                # If the clock was set back, the names still say which file is older.
                self._latest = max(time.time_ns(), self._latest + 1)
                self._path = self._folder / f"{self._latest:020}{_SUFFIX}"
                self._written, self._since = 0, now
            self._folder.mkdir(parents=True, exist_ok=True)
            _append(self._path, b"".join(self._lines))
        except OSError as error:
            self._again = now + _PAUSE
            self._forget(str(error))
            return
        self._written += len(self._lines)
        self._saved[self._path.name] += len(self._lines)
        self._lines = []

    def next(self) -> tuple[Path | None, list[Reading]]:
        """Give the oldest readings, and their file; none if nothing is left."""
        self.save()
        self._path = None  # what comes now must not be removed with these
        files = self._files()
        self._look_for_files(files)
        for path in files:
            with suppress(OSError):
                if found := [*_parsed(path.read_bytes())]:
                    return path, found
                path.unlink()
        found, self._lines = [*_parsed(b"".join(self._lines))], []
        self._saved.clear()
        self.earlier = False
        return None, found

    def keep_rest(self, path: Path | None, readings: list[Reading]) -> None:
        """Keep what the broker has not confirmed of `next`: the others would come twice."""
        if path is None:
            self._lines[:0] = [_line(*each) for each in readings]
            return
        del self._saved[path.name]
        if readings:
            self._saved[path.name] = len(readings)
        with suppress(OSError):  # then they do, and none is lost
            if not readings:
                self._sent.add(path)
                path.unlink()
                self._sent.remove(path)
                return
            rest = path.with_suffix(".new")
            rest.write_bytes(b"".join(_line(*each) for each in readings))
            rest.replace(path)

    def _look_for_folder(self) -> None:
        """Report the readings that are gone if the folder was removed."""
        if self._saved and self._folder is not None:
            try:
                self._folder.stat()
            except OSError as error:
                if error.errno == errno.ENOENT:
                    self._report(self._saved.total(), f"{self._folder} was removed")
                    self._saved.clear()
                    self.lost_more, self.earlier = self.lost_more or self.earlier, False

    def _look_for_files(self, files: list[Path]) -> None:
        """Report the readings of the files that are no longer among these."""
        if gone := self._saved.keys() - {each.name for each in files}:
            self._report(sum(map(self._saved.pop, gone)), f"files of {self._folder} were removed")

    def _files(self) -> list[Path]:
        found = () if self._folder is None else self._folder.glob(f"*{_SUFFIX}")
        return sorted({*found} - self._sent)

    def _make_room(self, folder: Path, keep: Keep) -> None:
        oldest = f"{max(0, time.time_ns() - round(keep.age * 1e9)):020}"
        size = dropped = 0
        files = sorted(folder.glob(f"*{_SUFFIX}"), reverse=True)
        self._look_for_files(files)
        for path in files:
            size += path.stat().st_size
            if size > keep.size or path.name < oldest:
                dropped += path.read_bytes().count(b"\n")
                path.unlink()
                del self._saved[path.name]
        if dropped:
            self._report(dropped, "the limits of `keep` are reached")

    def _forget(self, reason: str) -> None:
        """Drop the oldest readings if memory is full of them."""
        if len(self._lines) >= 2 * _LINES:
            del self._lines[:_LINES]
            self._report(_LINES, reason)

    def _report(self, count: int, reason: str) -> None:
        self.lost += count
        READINGS_DROPPED.execute({"readings": count}, {"drop_reason": reason})


def _append(path: Path, content: bytes) -> None:
    """Add all of it to a file, or nothing: readings of which a part is there would come twice."""
    with path.open("ab", buffering=0) as file:
        end = file.tell()
        try:
            if file.write(content) < len(content):
                raise OSError(errno.ENOSPC, "no space left on the disk")
        except OSError:
            file.truncate(end)
            raise


def _line(device: str, message: dict[str, Any]) -> bytes:
    return json.dumps({"device": device, **message}).encode() + b"\n"


def _parsed(content: bytes) -> list[Reading]:
    """Read the lines; a power cut may have left the last ones broken."""
    found = []
    for line in content.splitlines():
        with suppress(ValueError, KeyError):
            reading = json.loads(line)
            found.append((reading.pop("device"), reading))
    return found
