# SPDX-License-Identifier: Apache-2.0
"""The interface through which an `Aggregate` shares its metrics with other worker processes."""

from __future__ import annotations

import errno
import logging
import os
import time
from _thread import RLock
from collections import deque
from collections.abc import Callable, Container, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final
from weakref import finalize

from heliograph.metrics._aggregators import Aggregator
from heliograph.metrics._definitions import Definition
from heliograph.metrics._points import MetricPoints, TagValue
from heliograph.metrics._shared.directory import (
    EXPORT_TURN_LOCK,
    EXPORTER_LOCK,
    SharedDirectory,
    describe_error,
    open_directory,
)
from heliograph.metrics._shared.mirror import Mirror
from heliograph.metrics._shared.slot_files import Slot
from heliograph.metrics._shared.worker_totals import Totals
from heliograph.metrics.errors import DirectoryError

_log: Final = logging.getLogger("heliograph.metrics")
_MAX_WORKERS: Final = 1024
"""Maximum number of workers that can share a directory."""
_LOCK_RETRY_INTERVAL_S: Final = 0.01
"""Delay between attempts to acquire the export lock."""
_TRANSIENT_ERRNOS: Final = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOMEM})


class Workers:
    """The directory in which a service's workers share their metrics.

    A worker that can't use the directory logs one warning and aggregates in its own memory. The
    service name detects different services that share a directory by mistake.
    """

    def __init__(self, directory: str | os.PathLike[str], service: str = "") -> None:
        # After a chdir, a relative path would appear deleted, and values would be counted twice.
        self.directory: Path = Path(directory).absolute()
        self.service: str = service
        # Reentrant, because a finalizer may emit an event while the lock is held.
        self.lock: Any = RLock()
        self._mirrors: list[Mirror] = []
        self._release: Callable[[], object] | None = None
        self._reported = ""
        self._has_warned_of_gap = False
        self._warnings: deque[tuple[str, tuple[object, ...]]] = deque()
        self._reset()

    def _reset(self) -> None:
        if self._release is not None:
            self._release()
        self._release = None
        self._opened: SharedDirectory | None = None
        self._slot: Slot | None = None
        self._totals: Totals | None = None
        self._problem: str | None = None
        self._is_open_postponed = False
        """Whether the last attempt to open the directory failed with a transient error."""
        self._has_read_failed = False
        """Whether a collection has failed with a lasting error since the last `retry`."""

    def restart(self) -> None:
        """Reset the state in a forked child, because the slot belongs to the parent."""
        self._reset()
        self._warnings.clear()
        for mirror in self._mirrors:
            mirror.restart()

    def mirror(self, aggregators: Sequence[Aggregator]) -> Mirror:
        """Create the `Mirror` for a table."""
        mirror = Mirror(aggregators, self._claim, self._failed, self.list_series)
        with self.lock:
            self._mirrors.append(mirror)
            if self._slot is not None:
                # Declare it now, because totals are reported only while some worker declares them.
                mirror.declare()
        return mirror

    @property
    def problem(self) -> str | None:
        """Why this worker's metrics are not shared, or None if they are."""
        return self._problem

    def _failed(self, failure: DirectoryError | OSError) -> None:
        if self._opened is not None and not self._opened.exists():
            self._problem = (
                f"{self.directory} was deleted while the service was running, so the totals start "
                "again, and the events since the last export or scrape are lost"
            )
        elif isinstance(failure, OSError):
            self._problem = describe_error(self.directory, failure)
        else:
            self._problem = str(failure)
        if self._problem != self._reported:
            self._reported = self._problem
            self.queue_warning(
                "This worker's metrics are not aggregated with those of the other workers: %s. "
                "It records them in its own memory and keeps retrying.",
                self._problem,
            )

    def queue_warning(self, message: str, *arguments: object) -> None:
        """Queue a warning for `log_warnings`."""
        self._warnings.append((message, arguments))

    def log_warnings(self) -> None:
        """Log the problems that have occurred since the last call.

        Only readers call this. A thread that records a value holds locks, including those of
        prometheus_client, and a log handler that records a metric would wait for them forever.
        """
        while True:
            try:
                message, arguments = self._warnings.popleft()
            except IndexError:
                return
            _log.warning(message, *arguments)

    def retry(self) -> bool:
        """Clear an earlier error so that sharing is retried; return whether the files were lost."""
        with self.lock:
            lost = self._opened is not None and not self._opened.exists()
            if lost:
                self._failed(DirectoryError())
                self._reset()
            elif self._problem is None:
                self._reported = ""  # report a recurrence of the same problem again
            self._problem = None
            self._has_read_failed = False
            if self._opened is not None:
                self._opened.keep_fresh()
            return lost

    def _open(self, *, create: bool = False) -> SharedDirectory | None:
        # Unlike `os.path.exists`, `Path.exists` raises on a permission error.
        exists = create or os.path.exists(self.directory)  # noqa: PTH110 - see above
        if self._opened is None and self._problem is None and exists:
            self._is_open_postponed = False
            try:
                self._opened = open_directory(self.directory, self.service)
            except DirectoryError as failure:
                cause = failure.__cause__
                if isinstance(cause, OSError) and cause.errno in _TRANSIENT_ERRNOS:
                    self._is_open_postponed = True
                    self._warn_of_gap(cause)
                else:
                    self._failed(failure)
        return self._opened

    def _claim(self) -> Slot | None:
        """Return this worker's slot, claiming the first free one if necessary."""
        with self.lock:
            # Only writers create the directory. A server started as root reads before it forks,
            # and workers that run as another user could not use a directory that root created.
            directory = self._open(create=True)
            if self._slot is None and directory is not None and self._problem is None:
                number = next(
                    (candidate for candidate in range(_MAX_WORKERS) if directory.take(candidate)),
                    None,
                )
                if number is None:
                    self._failed(
                        DirectoryError(f"{_MAX_WORKERS} workers already share {self.directory}")
                    )
                    return None
                slot = None
                try:
                    slot = Slot(directory.path, number)
                    tables = slot.declare([mirror.declared for mirror in self._mirrors])
                except OSError as failure:
                    if slot is not None:
                        slot.close()
                    directory.leave(number)
                    self._failed(failure)
                    return None
                for mirror, table in zip(self._mirrors, tables, strict=True):
                    mirror.table = table
                self._slot = slot
                # Release the slot for another worker when this object is garbage collected.
                self._release = release = finalize(self, _release, directory, slot)
                release.atexit = False  # the final export still includes this worker's gauges
            return self._slot

    def join(self) -> bool:
        """Claim a slot now instead of at the first event. Return whether that succeeded."""
        return self._claim() is not None

    @property
    def has_opened(self) -> bool:
        """Whether this worker has opened the directory, which may have been deleted since."""
        return self._opened is not None

    @property
    def instance(self) -> str | None:
        """The service instance ID that all workers share, or None if nothing is shared."""
        with self.lock:
            directory = self._open()
            return None if directory is None else directory.instance

    def open_for_reading(self, *, create: bool = False) -> SharedDirectory | None:
        """Return the directory, or None if no worker has created it yet.

        A worker that only fails to write, as on a full disk, can still read the totals.

        Raises:
            DirectoryError: This worker can't read the totals.
        """
        with self.lock:
            directory = self._open(create=create)
            if directory is None:
                if self._problem is not None or self._is_open_postponed:
                    raise DirectoryError(self._problem or f"can't open {self.directory} for now")
            elif not directory.exists():
                raise DirectoryError(f"{self.directory} was deleted while the service was running")
            elif self._has_read_failed:
                raise DirectoryError(self._problem)
            return directory

    def can_read(self) -> bool:
        """Return whether the last collection had the totals of all workers."""
        try:
            self.open_for_reading()
        except DirectoryError:
            return False
        return True

    def exports(self) -> bool:
        """Return whether this worker exports for all. One that can't share exports for itself."""
        with self.lock:
            directory = self._open()
            if directory is None:
                return self._problem is not None  # otherwise, no worker has recorded anything yet
            return directory.take_export()

    def is_leader(self) -> bool:
        """Return whether this worker exports for all, without trying to take that role."""
        return self._opened is not None and self._opened.owner(EXPORTER_LOCK) == os.getpid()

    def is_in_use(self) -> bool:
        """Return whether any running worker has a slot."""
        return self._opened is not None and any(map(self._opened.is_taken, range(_MAX_WORKERS)))

    def process_of(self, slot: int) -> int | str:
        """Return the PID that holds a slot or, if that is unknown, a name that no PID can equal."""
        with self.lock:
            directory = self._open()
        pid = None if directory is None else directory.owner(slot)
        return pid or f"slot-{slot}"

    def leave_export(self) -> None:
        """Give up the exporter role, so that another worker can take it."""
        if self._opened is not None:
            self._opened.leave(EXPORTER_LOCK)

    def take_turn(self, until: float) -> Callable[[], object] | None:
        """Acquire the export lock, and return a function that releases it.

        Returns None if the lock is still held by another worker at the monotonic time `until`.
        """
        with self.lock:
            directory = self._open()
        if directory is None:
            return _release_nothing
        while not directory.take(EXPORT_TURN_LOCK):
            if time.monotonic() >= until:
                return None
            time.sleep(_LOCK_RETRY_INTERVAL_S)
        return partial(directory.leave, EXPORT_TURN_LOCK)

    def collect(
        self, now: int, read: Callable[[Totals, int], tuple[MetricPoints, ...]] | None = None
    ) -> tuple[MetricPoints, ...] | None:
        """Return the metrics of all workers, or None if this worker can't read them.

        A transient error yields no metrics. Reporting this worker's share instead would look like a
        counter reset, followed by a spike. `read` replaces `Totals.collect`.
        """
        with self.lock:
            try:
                totals = self._open_totals()
                if totals is None:
                    return () if self._is_open_postponed else None
                return totals.collect(now) if read is None else read(totals, now)
            except OSError as failure:
                self._totals = None
                if failure.errno in _TRANSIENT_ERRNOS:
                    self._warn_of_gap(failure)
                    return ()
                self._has_read_failed = True
                self._failed(failure)
                return None

    @property
    def withheld(self) -> Container[tuple[str, str]] | None:
        """The metrics that the last collection omitted although they may have totals.

        None means that any may have some, because they couldn't be read or are in this worker's
        memory. The caller must have held `lock` since that collection.
        """
        if self._problem is not None or self._is_open_postponed:
            return None
        if self._opened is None:  # no worker has recorded anything yet
            return ()
        return None if self._totals is None else self._totals.withheld

    def list_series(self, definition: Definition) -> Sequence[Mapping[str, TagValue]]:
        """Return the attributes of a metric's series in all readable slots."""
        with self.lock:
            try:
                totals = self._open_totals()
                return [] if totals is None else totals.list_series(definition)
            except OSError:  # the next collection reports it
                self._totals = None
                return []

    def _open_totals(self) -> Totals | None:
        directory = self._open()
        if directory is None:
            return None
        if not directory.exists():  # another worker may have recreated it, with different files
            raise FileNotFoundError
        if self._totals is None:
            self._totals = Totals(directory)
        return self._totals

    def _warn_of_gap(self, failure: OSError) -> None:
        if not self._has_warned_of_gap:
            self._has_warned_of_gap = True
            self.queue_warning(
                "No metrics are reported while this worker can't read %s: %s. Raise the limit with "
                "ulimit, or look for a leak. No counts are lost.",
                self.directory,
                failure.strerror,
            )


def _release_nothing() -> None:
    """Release nothing: a worker that doesn't share its metrics holds no lock."""


def _release(directory: SharedDirectory, slot: Slot) -> None:
    slot.close()
    directory.leave(slot.number)
