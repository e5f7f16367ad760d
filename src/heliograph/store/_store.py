# SPDX-License-Identifier: Apache-2.0
"""The disk buffer of one process: a persistent queue of encoded export requests.

    store = Store(DiskBuffer("/var/lib/shop"))
    store.put("logs", request, items=12, time_ns=time.time_ns())

`heliograph.otel` adds requests, reads them back for sending, and reports the result of each
attempt.
"""

from __future__ import annotations

import gzip
import math
import threading
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from contextvars import Context
from dataclasses import dataclass
from typing import Final

from heliograph._util.forks.threads import BackgroundThread
from heliograph._util.loss_logger import LossLogger
from heliograph._util.public_classes import set_module
from heliograph.store import _clock_correction as clock
from heliograph.store._directories import claim_orphaned, subdirectory_numbers
from heliograph.store._journal import Batch, Journal, Wait
from heliograph.store._locations import StoreLocations
from heliograph.store._retention import Retention
from heliograph.store._segment import Segment, SegmentEntry
from heliograph.store._segment_files import MAX_DIRTY_AGE_S, DiskFile
from heliograph.store._settings import SIGNALS, DiskBuffer, Signal

_loss_log: Final = LossLogger("heliograph.store")
# How often to expire old data and to look for the directories of processes that have exited.
_CLEANUP_INTERVAL_S: Final = 60.0
# A longer wait is divided into steps, so that page cache files are rotated in time and a full disk
# is noticed soon. There are `_STEPS_PER_ROTATION` steps for every `MAX_DIRTY_AGE_S`.
_MAX_UNDIVIDED_WAIT_S: Final = 5.0
_STEPS_PER_ROTATION: Final = 5
# Data is synced after this fraction of `DiskBuffer.sync`, so that a busy machine finishes in time.
_SYNC_FRACTION: Final = 0.9
# Readings are sent after this fraction of `DiskBuffer.batch`, so that they arrive in time.
_BATCH_FRACTION: Final = 0.8
# During an outage, the highest compression level is used if `DiskBuffer.sync` is at least this
# long. It writes 20% fewer bytes for eight times the CPU time.
_MAX_COMPRESSION_MIN_SYNC_S: Final = 10.0
_MAX_REQUEST_BYTES: Final = 256 * 1024 * 1024
# Spans are not synced. The kernel writes them back within about 30 seconds.
_SYNCED_SIGNALS: Final[tuple[Signal, ...]] = ("metrics", "logs")


@set_module("heliograph.store")
@dataclass(frozen=True, slots=True)
class Waiting:
    """The amount of one signal's data that is pending in the disk buffer.

    Attributes:
        items: Number of spans, metric points or log records.
        size: Compressed size in bytes.
        since: When the oldest item was stored, in nanoseconds since the epoch, or 0 if none is.
    """

    items: int = 0
    size: int = 0
    since: int = 0


@set_module("heliograph.store")
class Store:
    """Persists requests until they are delivered, in a subdirectory that this process has locked.

    The store is thread-safe. A background thread batches readings into requests, syncs the disk,
    and removes delivered and expired data.

    Args:
        settings: The settings of the disk buffer.
        wait: Applies backpressure to threads that emit readings faster than they can be batched.
        signals: The signals that this process sends. It leaves the backlog of other signals to the
            processes that share the directory.

    Attributes:
        settings: The settings of the disk buffer.
        journal: Accepts individual metric points and batches them into requests.
        places: The directories that hold the store's files.
        away: The signals whose collector is unavailable. While that includes metrics, readings are
            batched into fewer, larger requests.
    """

    settings: DiskBuffer

    def __init__(
        self,
        settings: DiskBuffer,
        wait: Wait | None = None,
        *,
        signals: Collection[Signal] = SIGNALS,
    ) -> None:
        self.settings = settings
        self._wait = wait
        self._signals = frozenset(signals)
        self._on_put_callbacks: dict[Signal, Callable[[], None]] = {}
        self._open()

    def restart(self) -> None:
        """Claim a new subdirectory in a forked child, because the current one is the parent's."""
        # The inherited descriptor would otherwise keep the lock alive after the parent has exited.
        self.places.claim.release()
        self.journal.leave()
        for _, segment in self._retention.segments():
            segment.storage.release()
        self._open()

    def _open(self) -> None:
        self._lock = threading.RLock()
        self._committing = threading.Lock()
        self.away: set[Signal] = set()
        self._synced_at = 0.0
        self._closed = self._released = False
        self._clock = clock.ClockWatch(self.settings.sync)
        self._wake = threading.Event()
        self._retention = Retention(self.settings, self._signals)
        self.places: StoreLocations = self._retention.places
        self._disk_was_failing = self.places.problem is not None
        """Whether the disk was failing at the last check."""
        self.journal: Journal = Journal(
            self.places.memory,
            self._wake.set,
            self._drop_readings,
            wait=self._wait,
            young=self.places.uses_page_cache(),
        )
        # The backlog in a subdirectory that was skipped for its other signals precedes new data.
        with suppress(OSError):  # the thread retries it and logs the failure
            self._inherit(range(1, self.places.claim.number))
        self._thread = BackgroundThread(target=self._run, name="heliograph-store", daemon=True)
        # On free-threaded builds, the thread would inherit the caller's context and current span.
        Context().run(self._thread.start)

    @property
    def problem(self) -> str | None:
        """Why data can't be written to disk or is being held back; None if healthy."""
        if self.places.problem is None and self._clock.is_unset():
            day = time.strftime("%Y-%m-%d", time.gmtime(time.time_ns() // 10**9))
            return f"the system clock reads {day}; data is buffered until it is set"
        return self.places.problem

    # -- Writing ----------------------------------------------------------------------------------

    def put(
        self, signal: Signal, request: bytes, items: int, time_ns: int, *, journaled: bool = False
    ) -> None:
        """Store an encoded request until it is delivered. This never waits for the network.

        Args:
            signal: The signal that the request belongs to.
            request: The uncompressed OTLP protobuf message.
            items: The number of spans, metric points or log records in it.
            time_ns: When it was created, in nanoseconds since the epoch.
            journaled: Whether the items are currently counted by the journal.
        """
        if not items:
            return
        if len(request) > _MAX_REQUEST_BYTES:
            self.drop(signal, "unencodable", items)
            return
        offset_ns = self._clock.recent_step()
        if offset_ns:
            request = clock.shifted(signal, request, offset_ns, time.time_ns())
        compress_harder = signal in self.away and self.settings.sync >= _MAX_COMPRESSION_MIN_SYNC_S
        compressed = gzip.compress(request, 9 if compress_harder else 3, mtime=0)
        with self._lock:
            if journaled:  # under the same lock, or `waiting` could count the items twice
                self.journal.forget(items)
            if self._released:  # another process may own the directory by now
                self.drop(signal, "shutdown", items)
                return
            self._retention.append(signal, compressed, items, time_ns)
        ready = self._on_put_callbacks.get(signal)
        if ready is not None:
            ready()

    def drop(self, signal: Signal, reason: str, items: int = 1) -> None:
        """Record that `items` items will never be delivered."""
        with self._lock:
            self._retention.drop(signal, reason, items)

    def _drop_readings(self, readings: int) -> None:
        self.drop("metrics", "shutdown" if self._closed else "queue_full", readings)

    # -- Delivery ---------------------------------------------------------------------------------

    def on_put(self, signal: Signal, ready: Callable[[], None]) -> None:
        """Register a callback for each new request of a signal. It must not block."""
        self._on_put_callbacks[signal] = ready

    def next(self, signal: Signal, *, live: bool) -> tuple[SegmentEntry, bytes] | None:
        """Return the next request's entry and its gzip-compressed body, without removing it.

        Args:
            signal: The signal to read.
            live: If true, return a request that was stored since the last export failure.
                Otherwise, return the oldest one in the backlog.
        """
        queue = self._retention.queues[signal]
        if self._clock.is_unset():
            return None
        with self._lock:
            try:
                while (entry := queue.next_live() if live else queue.next_backlog()) is not None:
                    request = queue.read(entry)
                    if request is not None:
                        offset_ns = entry.segment.clock_offset()
                        return entry, clock.corrected(signal, request, offset_ns, entry.time)
            except OSError as failure:
                self.places.report(failure)
                self._disk_was_failing = True  # so that the senders are notified when it recovers
        return None

    def read(self, signal: Signal, entry: SegmentEntry) -> bytes | None:
        """Return a deferred request's compressed body, or None if it is gone or unreadable.

        :meta private:
        """
        queue = self._retention.queues[signal]
        with self._lock, suppress(OSError):  # the request stays pending, and the sender retries it
            entry = queue.resolve(entry)
            if queue.holds(entry) and (request := queue.read(entry)) is not None:
                return clock.corrected(signal, request, entry.segment.clock_offset(), entry.time)
        return None

    def done(self, signal: Signal, entry: SegmentEntry, delivered: int) -> None:
        """Remove a request, of which `delivered` items were delivered and the rest dropped."""
        with self._lock:
            if not self._released:  # as in `put`
                self._retention.queues[signal].done(entry, delivered)

    def holds(self, signal: Signal, entry: SegmentEntry) -> bool:
        """Return whether a request is still pending. It may have expired, for example."""
        with self._lock:
            return self._retention.queues[signal].holds(entry)

    def put_off(self, signal: Signal, entry: SegmentEntry) -> None:
        """Defer a request: `next` skips it from now on, but it stays pending until `done`."""
        with self._lock:
            self._retention.queues[signal].put_off(entry)

    def interrupt(self, signal: Signal, *, broken: bool) -> None:
        """Record an export failure, which moves all pending requests to the backlog.

        Args:
            signal: The signal whose export failed.
            broken: Whether the connection failed, in which case the collector may have lost the
                most recently delivered data.
        """
        with self._lock:
            self._retention.queues[signal].interrupt()
            if broken and self.settings.resend_window and signal not in self.away:
                self._retention.queues[signal].repeat()
            self.away.add(signal)

    def resume(self, signal: Signal) -> None:
        """Record that the collector is accepting data."""
        if signal in self.away:
            self.away.discard(signal)
            self._wake.set()  # readings may still be waiting for the longer outage interval

    def set_aside(self, signal: Signal, request: bytes, items: int) -> None:
        """Save a rejected request to a separate file for inspection.

        These files are limited to 100 in number and 8 MiB in total.
        """
        with self._lock, suppress(OSError):
            self._retention.set_aside(signal, request, items)

    # -- Statistics -------------------------------------------------------------------------------

    def waiting(self, signal: Signal) -> Waiting:
        """Return the amount of pending data for a signal."""
        with self._lock:
            segments = [
                segment for segment in self._retention.queues[signal].segments if segment.waiting
            ]
            items = sum(segment.waiting for segment in segments)
            since = min((segment.oldest_time() for segment in segments), default=0)
            if signal == "metrics":
                items += self.journal.waiting()
        return Waiting(items, sum(segment.size for segment in segments), since)

    def delivered(self, signal: Signal) -> int:
        """Return the number of delivered items, counting resent ones only once."""
        queue = self._retention.queues[signal]
        return max(0, queue.delivered - queue.repeated)

    def repeated(self, signal: Signal) -> int:
        """Return the number of items that were requeued after a connection failure."""
        return self._retention.queues[signal].repeated

    def dropped(self, signal: Signal) -> Mapping[str, int]:
        """Return the number of dropped items by reason."""
        with self._lock:
            counts = Counter(self._retention.dropped[signal])
            counts["damaged"] += self._retention.queues[signal].damaged
            return dict(+counts)

    # -- Background thread ------------------------------------------------------------------------

    def _run(self) -> None:
        cleanup_at = 0.0
        while not self._closed:
            try:
                self.commit(self._wait_until_due())
                self._reopen()
                if time.monotonic() >= cleanup_at:
                    cleanup_at = time.monotonic() + _CLEANUP_INTERVAL_S
                    self._expire()
                    self.inherit()
            except Exception:  # noqa: BLE001 - without this thread nothing would be synced
                _loss_log.exception("The store in %s failed unexpectedly", self.places.directory)

    def _wait_until_due(self) -> float:
        """Wait until readings are due to be sent or synced. Return the step length in seconds."""
        settings = self.settings
        interval = (
            max(settings.batch, _SYNC_FRACTION * settings.sync)
            if "metrics" in self.away
            else _BATCH_FRACTION * settings.batch
        )
        steps = (
            _STEPS_PER_ROTATION * math.ceil(interval / MAX_DIRTY_AGE_S)
            if interval > _MAX_UNDIVIDED_WAIT_S
            else 1
        )
        for number in range(1, steps + 1):
            if self._wake.wait(interval / steps):
                break
            if number < steps:
                self._rotate_files(interval / steps)
                self._check_disk()
                self._reopen()
        self._wake.clear()
        return interval / steps

    def _rotate_files(self, ahead_s: float) -> None:
        """Rotate the page cache files that would be written back within `ahead_s` seconds."""
        with self._committing:
            self.journal.renew(ahead_s)
        with self._lock:
            self._retention.renew(ahead_s)

    def _check_disk(self) -> None:
        """Check that the disk is writable, and recover the data in files that were deleted.

        When a failing disk recovers, the journal retries creating its files.
        """
        with self._lock:
            if self._released:
                return
            # Individual files can be deleted too, which matters while they hold a backlog.
            if self.places.drop_deleted() or self.away:
                self._retention.rescue()
        self.places.check()
        if self.places.problem is not None:
            self._disk_was_failing = True
        elif self._disk_was_failing:
            self._disk_was_failing = False
            with self._committing:
                self.journal.reopen(self.places.memory, young=self.places.uses_page_cache())
            self._wake.set()  # persist the data that is only in memory right away
            self._notify_senders()

    def commit(self, ahead: float = 0.0) -> None:
        """Batch the journaled readings, sync the data that is due, and remove delivered segments.

        Args:
            ahead: Seconds until the background thread next wakes up.
        """
        with self._committing:
            self.journal.commit(self._put_batch)
        with self._lock:
            needs_directories = not self._released and self.places.drop_after_user_change()
        if needs_directories:
            self._reopen(while_closing=True)
        if self._clock.unset and not self._clock.is_unset():
            self._notify_senders()
        to_sync = self._save_due()
        # Rotate early, just before a sync, so that the file system commits both changes together.
        self._rotate_files(
            ahead if to_sync is None else max(ahead, MAX_DIRTY_AGE_S - _MAX_UNDIVIDED_WAIT_S)
        )
        self._sync(to_sync or [])
        self._check_disk()
        with self._lock:
            self._retention.unload_idle_segments()

    def commit_readings(self, select: Callable[[bytes], bool]) -> None:
        """Batch the journaled readings whose encoded fields `select` accepts, without syncing.

        :meta private:
        """
        with self._committing:
            self.journal.commit(self._put_batch, select)

    def _sync(self, segments: list[Segment]) -> None:
        for segment in segments:
            try:
                segment.storage.sync()
            except OSError as failure:
                self.places.report(failure)

    def _save_due(self) -> list[Segment] | None:
        """Write the data that is due to disk. Return the segments to sync, or None."""
        now = time.monotonic()
        with self._lock:
            for queue in self._retention.queues.values():
                queue.clear()
            segments = self._retention.segments()
            due = {signal for signal, segment in segments if self._is_due(signal, segment, now)}
            if not due:
                return None
            self._synced_at = now
            for signal in due:
                self._retention.save(signal)
            return self._take_unsynced(due)

    def _take_unsynced(self, signals: Collection[Signal]) -> list[Segment]:
        """Return the segments of `signals` that need a sync, and mark them as synced."""
        segments = [
            segment
            for signal, segment in self._retention.segments(_SYNCED_SIGNALS)
            if signal in signals and segment.waiting and segment.unsynced is not None
        ]
        for segment in segments:
            segment.unsynced = None
        return segments

    def _is_due(self, signal: Signal, segment: Segment, now: float) -> bool:
        """Return whether a segment holds data that must now be made safe from a power failure."""
        if not segment.waiting:
            return False
        if self.places.is_in_memory(segment):
            if not self.places.is_disk_usable():
                return False
            if segment.unsynced is None or not isinstance(segment.storage, DiskFile):
                return True  # it was inherited from another process, or wouldn't survive a kill
        if segment.unsynced is None:
            return False
        # Syncing slightly early is better than syncing a whole interval late.
        threshold = _SYNC_FRACTION**2 * self.settings.sync
        since = min(self._synced_at, segment.unsynced) if signal in self.away else segment.unsynced
        return now - since >= threshold

    def _reopen(self, *, while_closing: bool = False) -> None:
        """Start using any directories that were unavailable before."""
        with self._committing:
            with self._lock:
                is_too_late = self._released if while_closing else self._closed
                claimed = () if is_too_late else self.places.open()
                for directory in claimed:
                    self._retention.take_over(directory)
            if claimed:
                self.journal.reopen(self.places.memory, young=self.places.uses_page_cache())
                self._wake.set()  # persist the data from deleted files right away
                self._notify_senders()

    def _notify_senders(self) -> None:
        """Wake the senders for requests that became available without a call to `put`."""
        for ready in self._on_put_callbacks.values():
            ready()

    def _put_batch(self, batch: Batch) -> None:
        self.put("metrics", batch.request, batch.items, batch.time, journaled=True)

    def _expire(self) -> None:
        with self._lock:
            for signal, segment in self._retention.segments():
                if segment.age() > self.settings.age:
                    self._retention.remove(signal, segment, "too_old")

    def close(self) -> None:
        """Persist the pending data for the next process, and release the directory."""
        if self._closed:
            return
        self._closed = True
        self._wake.set()
        if self._thread is not threading.current_thread():
            self._thread.join(1.0)
        self.places.retry_at = 0.0  # retry a failing disk, or the data in memory is lost
        self.commit()
        self._drop_readings(self.journal.close())
        with self._lock:
            self._released = True
            for signal in SIGNALS:
                self._retention.save(signal)
            self._sync(self._take_unsynced(SIGNALS))
            for signal, segment in self._retention.segments():
                if segment.waiting and isinstance(segment.storage, DiskFile):
                    segment.close()
                else:
                    self._retention.remove(signal, segment, "shutdown")
            self.places.close()

    # -- Recovery ---------------------------------------------------------------------------------

    def inherit(self, *, only_if_it_fits: bool = False) -> None:
        """Take over the pending data of other processes that have exited.

        Args:
            only_if_it_fits: Whether to skip a process whose data would cause an eviction.
        """
        numbers = subdirectory_numbers(self.places.shared)
        self._inherit(numbers, only_if_it_fits=only_if_it_fits)

    def _inherit(self, numbers: Iterable[int], *, only_if_it_fits: bool = False) -> None:
        # The lock also makes a flush wait for the data that another thread is taking over.
        with self._lock:
            if self._closed or self.places.disk is None:
                return
            roots = {directory.parent for directory in self.places.claim.directories}
            others = [number for number in numbers if number != self.places.claim.number]
            for orphan in claim_orphaned(self.places.shared, others):
                try:
                    if only_if_it_fits and not self._retention.can_hold(orphan.directories):
                        continue
                    for directory in reversed(orphan.directories):  # the data in memory is newer
                        if directory.parent in roots:
                            self._retention.take_over(directory)
                finally:
                    orphan.end()
                self._notify_senders()
