# SPDX-License-Identifier: Apache-2.0
"""The rules for pushing shared totals, so that a backend counts each event once.

The totals outlive their resource and their backend. The directory therefore records a *stream*: a
resource, an endpoint, and the baseline to subtract from the totals.

1.  Every total starts with a zero, just after any worker's previous export (see `FirstZeros`).
    Zeros are sent before values. If they aren't delivered, the next export creates them again,
    because their worker may exit during the outage.
2.  A stream starts and ends in one place, `ExportStream.collect`. The leader starts a new one if
    its resource or endpoint differs, or if the service was stopped for so long that backends have
    forgotten its series. A running service's own stream never expires.

    *   The new stream gets a new instance ID unless the user has set one, and starts with zeros for
        all its totals.
    *   If the old stream is recent, its gauges end with markers. If it also has the same endpoint,
        its last totals are sent, and every worker exports it until then, whatever its own resource.
        Otherwise, a backend would count those totals again, so undelivered ones count as dropped.
    *   The new baseline is recorded before anything is sent, so a worker that is killed in between
        loses one export, but no event is counted twice.
3.  No total is pushed from two places. A worker that has opened the directory never pushes its own
    share. If the directory was deleted, or the worker has pushed from memory, it restarts its
    totals before it shares them (see `Aggregate.share_again`).

A server that loads the application as root can't open the directory. gunicorn's workers start the
stream before their first request instead. Under another server, it only changes when a worker
becomes the leader, so about a second of events belongs to the previous stream.

The stream is only changed or exported under the export lock (`Workers.take_turn`).
"""

from __future__ import annotations

import hashlib
import json
import os
import time
import uuid
from collections.abc import Callable, Container, Mapping
from contextlib import suppress
from enum import Enum, auto
from itertools import filterfalse
from typing import Any, Final, NamedTuple

from heliograph._core import spans
from heliograph.metrics._points import TIMESTAMP_RESOLUTION_NS, is_total
from heliograph.metrics._shared.baseline import Baseline
from heliograph.metrics._shared.directory import (
    STREAM_FILE,
    UNSENT_FILE,
    ZEROS_FILE,
    describe_error,
    write_stream_file,
)
lazy from heliograph.metrics._points import MetricPoints
lazy from heliograph.metrics._shared.worker_totals import Totals
lazy from heliograph.metrics._shared.workers import Workers

_INSTANCE_ID: Final = "service.instance.id"
_START_TIMEOUT_S: Final = 2.0
"""How long a starting worker waits while another one starts the stream."""
_MAX_IDLE_NS: Final = 600 * 10**9
"""How long after its last export a stream may still be continued or ended by another resource."""
_MAX_DOWNTIME_NS: Final = 3000 * 10**9
"""How long a service may stop and still continue its stream. The rules forget it after an hour."""
_CREATION_NS: Final = 2 * TIMESTAMP_RESOLUTION_NS
"""Leaves room for the zeros of a directory that is exported as soon as it has been created."""
_MAX_CLOCK_STEP_NS: Final = 86400 * 10**9
"""If the last export is further in the future than this, the clock was wrong at that time."""


class _Record(NamedTuple):
    """The contents of the stream file. The defaults are those of a new directory."""

    resource: dict[str, Any] | None = None
    instance: str | None = None
    """Replaces the directory's instance ID, for backends that ignore the other attributes."""
    baseline: Baseline = Baseline(0, {})
    endpoint: str | None = None
    """A digest, because the URL may contain a password. A stream of 0.11.0 has none, and is never
    continued, because its series may have had other labels."""

    @property
    def attributes(self) -> Mapping[str, Any]:
        instance = {} if self.instance is None else {_INSTANCE_ID: self.instance}
        return {**(self.resource or {}), **instance}


class _State(Enum):
    """What the recorded stream is to one worker."""

    UNUSED = auto()
    """The directory is new, and nothing has been exported."""
    OWN = auto()
    OTHER_RESOURCE = auto()
    OTHER_ENDPOINT = auto()
    EXPIRED = auto()
    """It is too old, or its record is missing or corrupt."""


class Handover(NamedTuple):
    """How the previous stream ends when a collection's totals have become the new baseline."""

    resource: Mapping[str, Any]
    gauges: tuple[MetricPoints, ...]
    """The gauges and up-down counters to end, including those of workers that have exited."""
    sends_totals: bool
    drops_totals: bool


class StreamExport(NamedTuple):
    """What the exporter needs to know about the metrics of one collection."""

    resource: Mapping[str, Any]
    previous_ns: int
    """The time of any worker's previous export, unless that didn't get past its zeros."""
    event_metrics: Container[tuple[str, str]]
    """The scope and name of the metrics that any worker aggregates from events."""
    handover: Handover | None


class ExportStream:
    """One worker's view of the directory's stream.

    Args:
        workers: The directory.
        own_resource: Returns the attributes under which this worker would export the totals.
        endpoint: Where this worker would export them.
    """

    def __init__(
        self, workers: Workers, own_resource: Callable[[], Mapping[str, Any]], endpoint: str
    ) -> None:
        self._workers = workers
        self._own_resource = own_resource
        self._endpoint = hashlib.sha256(ascii(endpoint).encode()).hexdigest()[:16]
        self._file = workers.directory / STREAM_FILE
        self._unsent_file = workers.directory / UNSENT_FILE
        self._zeros_file = workers.directory / ZEROS_FILE
        self._contents: bytes | None = None
        self._record = _Record()
        self._exported_ns = 0
        self._stopped_until_ns = 0
        """When this process started the service, or 0 once the service is known to be running."""
        self._interval_start_ns = spans.wall_clock()
        """When this worker started, or last collected or skipped an export."""
        self._has_warned = False
        self._export: StreamExport | None = None

    def start_if_idle(self, collect: Callable[[], object]) -> None:
        """Take over the stream now if the service was stopped. Call it before recording anything.

        Otherwise, this release's first events would belong to the previous stream, or to none.
        `collect` is called during the turn, and must call this stream's `collect`.
        """
        workers = self._workers
        is_open = workers.instance is not None
        # A server that starts as root can't open the directory, so its workers decide later.
        if not workers.is_in_use():
            self._stopped_until_ns = spans.wall_clock()
        deadline = time.monotonic() + _START_TIMEOUT_S
        if is_open and self._can_start() and (end_turn := workers.take_turn(deadline)):
            try:
                if self._can_start() and workers.exports():
                    collect()
            finally:
                workers.leave_export()  # this process may only be about to fork the workers
                end_turn()

    def skip_export(self) -> None:
        """Record that an interval has ended without an export by this worker."""
        self._interval_start_ns = spans.wall_clock()

    def _can_start(self) -> bool:
        try:
            state = self._read_state()
        except OSError:  # the first export reports it
            return False
        if state in {_State.OTHER_RESOURCE, _State.OTHER_ENDPOINT}:
            return not self._workers.is_in_use()
        return state is _State.EXPIRED

    def collect(self, totals: Totals, now: int) -> tuple[MetricPoints, ...]:
        """Return the metrics to export. Raise `OSError` if the files can't be read."""
        state = self._read_state()
        baseline = self._record.baseline
        previous_ns = self._exported_ns
        interval_start_ns = self._interval_start_ns
        self._interval_start_ns = now
        is_leader = self._workers.is_leader()
        if state is _State.UNUSED:
            previous_ns -= _CREATION_NS
            # If an event has just created the directory, such a late zero would make rates spike.
            # A configured ID may have older samples, which the zero must follow.
            if not self._is_id_configured():
                previous_ns = min(previous_ns, interval_start_ns)
            if not self._write(_Record(dict(self._own_resource()))):
                return ()
            state = _State.OWN
        is_exportable = state in {_State.OWN, _State.OTHER_RESOURCE}
        handover = None
        if is_leader and state is not _State.OWN:
            handover = self._prepare_handover(state, totals, now)
        elif not is_exportable:
            return ()
        metrics = totals.collect(now, baseline)
        if handover is not None and not self._start_next(totals, now):
            if not is_exportable:
                return ()
            handover = None
        # A series that starts during the collection may be in it or not. If one is, it must not get
        # a second zero. Otherwise, the earlier time leaves a zero to those that it has missed.
        has_late_series = any(
            point.start_time == now for metric in metrics for point in metric.points
        )
        exported_ns = totals.read_time if has_late_series else min(now, totals.read_time)
        self._mark_exported(exported_ns, previous_ns)
        previous_ns = self.clear_unsent_zeros() or previous_ns
        attributes = self._record.attributes
        self._export = StreamExport(attributes, previous_ns, totals.event_metrics, handover)
        return metrics

    @property
    def start_ns(self) -> int:
        """When the stream started, which is the earliest start time of its totals."""
        return self._record.baseline.time

    def take_export(self) -> StreamExport | None:
        """Return the outcome of the last `collect` once, or None if it exported no stream."""
        export, self._export = self._export, None
        return export

    def mark_delivered(self) -> None:
        """Record that the last collection has been delivered. Call it during the same turn."""
        with suppress(OSError):
            self._unsent_file.unlink()

    def mark_unsent_zeros(self, since_ns: int) -> None:
        """Record that totals which started after `since_ns` need zeros. Clear it before a value."""
        with suppress(OSError):
            self._zeros_file.touch(0o600)
            os.utime(self._zeros_file, ns=(since_ns, since_ns))

    def clear_unsent_zeros(self) -> int | None:
        """Undo any worker's `mark_unsent_zeros`, and return its time."""
        try:
            since_ns = self._zeros_file.stat().st_mtime_ns
            self._zeros_file.unlink()
        except OSError:
            return None
        return since_ns

    def _mark_exported(self, time_ns: int, previous_ns: int) -> None:
        self._stopped_until_ns = 0
        # If this time went back with the clock, running totals would look new and get a zero.
        if time_ns < previous_ns < time_ns + _MAX_CLOCK_STEP_NS:
            time_ns = previous_ns
        with suppress(OSError):
            os.utime(self._file, ns=(time_ns, time_ns))
            self._unsent_file.touch(0o600)

    def _prepare_handover(self, state: _State, totals: Totals, now: int) -> Handover:
        gauges = () if state is _State.EXPIRED else totals.collect(now, with_exited=True)
        sends_totals = state is _State.OTHER_RESOURCE
        # During an overlap, new workers have recorded events since the old leader's last export.
        is_overlap = state is _State.OTHER_ENDPOINT and self._workers.is_in_use()
        return Handover(
            self._record.attributes,
            tuple(filterfalse(is_total, gauges)),
            sends_totals,
            drops_totals=not sends_totals and (is_overlap or self._unsent_file.exists()),
        )

    def _start_next(self, totals: Totals, now: int) -> bool:
        """Start a stream with this worker's resource, from the totals that were just collected."""
        instance = None if self._is_id_configured() else str(uuid.uuid4())
        baseline = Baseline.from_totals(now, totals.snapshot())
        return self._write(_Record(dict(self._own_resource()), instance, baseline))

    def _is_id_configured(self) -> bool:
        return bool(self._own_resource()[_INSTANCE_ID] != self._workers.instance)

    def _read_state(self) -> _State:
        if not self._read():
            return _State.EXPIRED
        record = self._record
        has_own_endpoint = record.endpoint == self._endpoint
        if has_own_endpoint and _encode(record.resource or {}) == _encode(self._own_resource()):
            downtime_ns = self._stopped_until_ns - self._exported_ns
            return _State.EXPIRED if downtime_ns > _MAX_DOWNTIME_NS else _State.OWN
        # Old totals that have never been exported would look like a burst of events.
        if spans.wall_clock() - self._exported_ns > _MAX_IDLE_NS:
            return _State.EXPIRED
        if record.resource is None:
            return _State.UNUSED
        return _State.OTHER_RESOURCE if has_own_endpoint else _State.OTHER_ENDPOINT

    def _read(self) -> bool:
        """Read the record and the time of its last export. Return whether the file is valid."""
        try:
            contents = self._file.read_bytes()
            if contents != self._contents:  # a large baseline is slow to parse
                record = _Record(**json.loads(contents))
                self._record = record._replace(baseline=Baseline(*record.baseline))
                self._contents = contents
        except FileNotFoundError, ValueError, TypeError:
            self._record = _Record()
            self._contents = None
            return False
        self._exported_ns = self._file.stat().st_mtime_ns
        return True

    def _write(self, record: _Record) -> bool:
        """Store a record, and read it back as other workers will. Return whether that succeeded."""
        contents = _encode(record._replace(endpoint=self._endpoint)._asdict())
        try:
            write_stream_file(self._workers.directory, contents)
        except OSError as failure:
            if not self._has_warned:
                self._has_warned = True
                self._workers.queue_warning(
                    "The shared metrics can't be exported under this worker's resource: %s. "
                    "For now, they are exported under the previous one, if that is known.",
                    describe_error(self._workers.directory, failure),
                )
            return False
        return self._read()


def _encode(contents: Mapping[str, Any]) -> str:
    return json.dumps(dict(contents), sort_keys=True, separators=(",", ":"), default=str)
