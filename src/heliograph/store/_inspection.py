# SPDX-License-Identifier: Apache-2.0
"""Reads disk buffers without locking them, so that their processes can keep running."""

from __future__ import annotations

import gzip
import os
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from heliograph.store import _clock_correction as clock
from heliograph.store._directories import (
    existing_staging_directories,
    is_locked,
    staging_directory,
    subdirectory_numbers,
)
from heliograph.store._journal import Batch, read_journals
from heliograph.store._segment import (
    REJECTED_SUFFIX,
    SUFFIX,
    DamagedError,
    Segment,
    UnsupportedVersionError,
    parse_name,
    position,
)
from heliograph.store._segment_files import DiskFile
from heliograph.store._settings import SIGNALS, Signal
from heliograph.store._store import Waiting


@dataclass(frozen=True, slots=True)
class Contents:
    """The contents of one process's subdirectory, which is named after `number`."""

    number: int
    living: bool
    waiting: Mapping[Signal, Waiting]
    refused: int
    """The number of files with requests that the collector rejected."""
    unreadable: Mapping[str, str] = field(default_factory=dict)
    """The error for each file or directory that can't be read."""


def _root_directories(
    directory: str | os.PathLike[str], journal: str | os.PathLike[str] | None
) -> list[Path]:
    path = Path(os.path.realpath(directory))
    chosen = [] if journal is None else [staging_directory(path, journal)]
    return [path, *dict.fromkeys([*chosen, *existing_staging_directories(path)])]


def _list_files(shared: list[Path], number: int, suffix: str) -> list[Path]:
    paths = [path for directory in shared for path in (directory / str(number)).glob(f"*{suffix}")]
    return sorted(paths, key=position)


def _read_journaled(
    shared: list[Path], number: int, on_error: Callable[[str, str], object]
) -> Iterator[Batch]:
    """Yield the readings that a killed process had not batched yet."""
    if is_locked(shared, number):
        return
    for root in shared:
        subdirectory = root / str(number)
        try:
            yield from read_journals(subdirectory, remove=False)
        except FileNotFoundError:
            continue  # another process has taken the journal over
        except OSError as failure:
            on_error(str(subdirectory), str(failure))


def inspect_buffer(
    directory: str | os.PathLike[str], journal: str | os.PathLike[str] | None = None
) -> list[Contents]:
    """Summarize the pending data in a disk buffer, for each process that has used it.

    `directory` and `journal` correspond to `DiskBuffer.directory` and `DiskBuffer.journal`.
    """
    shared = _root_directories(directory, journal)
    os.listdir(shared[0])  # noqa: PTH208 - only to raise if the directory is unreadable
    return [_inspect_subdirectory(shared, number) for number in subdirectory_numbers(shared)]


def _inspect_subdirectory(shared: list[Path], number: int) -> Contents:
    unreadable = _find_unlistable_directories(shared, number)
    pending = dict.fromkeys(SIGNALS, Waiting())
    for path in _list_files(shared, number, SUFFIX):
        signal, _ = parse_name(path)
        try:
            if signal is None or not path.stat().st_size:
                continue
            segment = Segment(DiskFile(path, writable=False), 0)
        except FileNotFoundError:
            continue  # it has been delivered and removed
        except (OSError, UnsupportedVersionError) as failure:
            unreadable[str(path)] = str(failure)
            continue
        segment.storage.release()
        if segment.waiting:
            amount = Waiting(segment.waiting, segment.size, segment.oldest_time())
            pending[signal] = _add(pending[signal], amount)
    for batch in _read_journaled(shared, number, unreadable.setdefault):
        amount = Waiting(batch.items, len(batch.request), batch.time)
        pending["metrics"] = _add(pending["metrics"], amount)
    rejected_count = len(_list_files(shared, number, REJECTED_SUFFIX))
    return Contents(number, is_locked(shared, number), pending, rejected_count, unreadable)


def _find_unlistable_directories(shared: list[Path], number: int) -> dict[str, str]:
    """Return the error for each subdirectory that can't be listed, and so would appear empty."""
    errors = {}
    for root in shared:
        subdirectory = root / str(number)
        try:
            os.listdir(subdirectory)  # noqa: PTH208 - only to raise if it is unreadable
        except FileNotFoundError, NotADirectoryError:
            continue
        except OSError as failure:
            errors[str(subdirectory)] = str(failure)
    return errors


def _add(total: Waiting, amount: Waiting) -> Waiting:
    since = min(total.since, amount.since) if total.items else amount.since
    return Waiting(total.items + amount.items, total.size + amount.size, since)


def requests(
    directory: str | os.PathLike[str],
    signal: Signal,
    journal: str | os.PathLike[str] | None = None,
    *,
    refused: bool = False,
    on_error: Callable[[str, str], object] = lambda _path, _reason: None,
) -> Iterator[bytes]:
    """Yield a signal's pending requests in order and uncompressed, skipping corrupt ones.

    If `refused` is true, yield the requests that the collector rejected instead. `directory` and
    `journal` have the same meaning as in `DiskBuffer`. `on_error` is called with the path and the
    reason if a file or directory is unreadable or corrupt.
    """
    shared = _root_directories(directory, journal)
    for number in subdirectory_numbers(shared):
        for subdirectory, reason in _find_unlistable_directories(shared, number).items():
            on_error(subdirectory, reason)
        for path in _list_files(shared, number, REJECTED_SUFFIX if refused else SUFFIX):
            if parse_name(path)[0] != signal:
                continue
            try:
                yield from _read_segment(path, signal)
            except FileNotFoundError:
                continue  # it has been delivered and removed
            except (OSError, UnsupportedVersionError, DamagedError) as failure:
                on_error(str(path), str(failure))
        if signal == "metrics" and not refused:
            for batch in _read_journaled(shared, number, on_error):
                yield batch.request


def _read_segment(path: Path, signal: Signal) -> Iterator[bytes]:
    """Yield a segment's intact requests, and then raise `DamagedError` if it has corrupt ones."""
    if not path.stat().st_size:
        return
    segment = Segment(DiskFile(path, writable=False), 0)
    try:
        entries = segment.entries()
        corrupt_items = segment.damaged
        for entry in entries:
            try:
                request = gzip.decompress(segment.read(entry))
            except DamagedError:
                corrupt_items += entry.items
                continue
            yield clock.correct_stored(signal, request, segment.clock_offset(), entry.time)
    finally:
        segment.storage.release()
    if corrupt_items:
        raise DamagedError(f"corrupt records, with {corrupt_items:,} of its items")
