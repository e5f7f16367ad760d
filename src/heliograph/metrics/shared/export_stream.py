# SPDX-License-Identifier: Apache-2.0
"""The export of shared totals: each resource only exports what was recorded since it took over.

Backends count the first value of a series in full, and a new resource starts new series. The totals
outlive their resource, so the directory records a stream: a resource, and the baseline to subtract.

*   Every worker exports the recorded stream, whatever its own resource.
*   If the leader has another resource, its collection is the stream's last, and the same totals
    become the baseline of the next stream. That is recorded before anything is sent, so a worker
    that is killed in between loses one export, but no event is counted twice.
*   Without a record, as after 0.10.0, any of the totals may have been exported. Nothing more is
    exported until the leader has started a stream. The same goes for another resource's stream that
    hasn't been exported lately, because a backend that has forgotten it would count it again, and
    for old totals that have never been exported, because they would look like a burst of events.

The stream is only changed or exported under the export lock (`Workers.take_turn`).
"""

from __future__ import annotations

import json
import os
import time
import uuid
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from heliograph._core import spans
from heliograph.metrics.shared.baseline import Baseline
from heliograph.metrics.shared.directory import STREAM_FILE, describe_error, write_stream_file

if TYPE_CHECKING:
    from heliograph.metrics.points import MetricPoints
    from heliograph.metrics.shared.worker_totals import Totals
    from heliograph.metrics.shared.workers import Workers

_INSTANCE_ID: Final = "service.instance.id"
_START_TIMEOUT_S: Final = 2.0
"""How long a starting worker waits while another one starts the stream."""
_MAX_STREAM_IDLE_S: Final = 600
"""How long after its last export a stream may still be continued by another resource."""


class _Record(NamedTuple):
    """The contents of the stream file. The defaults are those of a new directory."""

    resource: dict[str, Any] | None = None
    instance: str | None = None
    """Replaces the directory's instance ID, for backends that ignore the other attributes."""
    baseline: Baseline = Baseline(0, {})


class ExportStream:
    """One worker's view of the directory's stream.

    Args:
        workers: The directory.
        own_resource: Returns the attributes under which this worker would export the totals.
    """

    def __init__(self, workers: Workers, own_resource: Callable[[], Mapping[str, Any]]) -> None:
        self._workers = workers
        self._own_resource = own_resource
        self._file = workers.directory / STREAM_FILE
        self._contents: bytes | None = None
        self._record = _Record()
        self._has_warned = False
        self.resource: Mapping[str, Any] | None = None
        """The resource attributes of the points that `collect` last returned."""

    def start_if_idle(self) -> None:
        """Take over the stream now if the service was stopped. Call it before recording anything.

        Otherwise, this release's first events would belong to the previous stream, or to none.
        """
        workers = self._workers
        deadline = time.monotonic() + _START_TIMEOUT_S
        if self._can_start() and (end_turn := workers.take_turn(deadline)):
            try:
                if self._can_start() and workers.exports():
                    workers.collect(spans.wall_clock(), self.collect)
            finally:
                workers.leave_export()  # this process may only be about to fork the workers
                end_turn()

    def _can_start(self) -> bool:
        if self._workers.instance is None:  # there is no directory yet, or it is unusable
            return False
        try:
            record = self._read()
        except OSError:  # the first export reports it
            return False
        return record is None or not (self._is_own(record) or self._workers.is_in_use())

    def collect(self, totals: Totals, now: int) -> tuple[MetricPoints, ...]:
        """Return the metrics to export. Raise `OSError` if the files can't be read."""
        record = self._read()
        if record is None and self._workers.is_leader():
            totals.collect(now)  # reads the cells
            record = self._start_next(totals, now)
        elif record is not None and record.resource is None:
            record = self._write(_Record(dict(self._own_resource())))
        if record is None:
            return ()
        with suppress(OSError):
            os.utime(self._file)  # records the time of the last export
        metrics = totals.collect(now, record.baseline)
        if not self._is_own(record) and self._workers.is_leader():
            self._start_next(totals, now)
        self.resource = dict(record.resource or {})
        if record.instance is not None:
            self.resource[_INSTANCE_ID] = record.instance
        return metrics

    def _is_own(self, record: _Record) -> bool:
        return record.resource is None or _encode(record.resource) == _encode(self._own_resource())

    def _start_next(self, totals: Totals, now: int) -> _Record | None:
        """Start a stream with this worker's resource, from the totals that were just collected."""
        resource = dict(self._own_resource())
        is_id_configured = resource[_INSTANCE_ID] != self._workers.instance
        instance = None if is_id_configured else str(uuid.uuid4())
        baseline = Baseline.from_totals(now, totals.snapshot())
        return self._write(_Record(resource, instance, baseline))

    def _read(self) -> _Record | None:
        """Return the record, or None if it is missing, corrupt or expired."""
        try:
            contents = self._file.read_bytes()
            if contents != self._contents:  # a large baseline is slow to parse
                record = _Record(**json.loads(contents))
                self._record = record._replace(baseline=Baseline(*record.baseline))
                self._contents = contents
        except (FileNotFoundError, ValueError, TypeError):
            return None
        is_expired = time.time() - self._file.stat().st_mtime > _MAX_STREAM_IDLE_S
        is_resumed = self._record.resource is not None and self._is_own(self._record)
        return None if is_expired and not is_resumed else self._record

    def _write(self, record: _Record) -> _Record | None:
        """Store a record. Return it as other workers will read it, or None if that fails."""
        try:
            write_stream_file(self._workers.directory, _encode(record._asdict()))
        except OSError as failure:
            if not self._has_warned:
                self._has_warned = True
                self._workers.queue_warning(
                    "The shared metrics can't be exported under this worker's resource: %s. "
                    "For now, they are exported under the previous one, if that is known.",
                    describe_error(self._workers.directory, failure),
                )
            return None
        return self._read()


def _encode(contents: Mapping[str, Any]) -> str:
    return json.dumps(dict(contents), sort_keys=True, separators=(",", ":"), default=str)
