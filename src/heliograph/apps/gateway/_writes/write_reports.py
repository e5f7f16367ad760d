# SPDX-License-Identifier: Apache-2.0
"""Emits the `gateway.write.*` events."""

from __future__ import annotations

import logging
import time
from typing import Any, Final, NamedTuple

from heliograph.apps.gateway._config.gateway_config import REPEATS_ADVICE
from heliograph.apps.gateway._config.written_values import (
    format_value,
)
from heliograph.apps.gateway._events import (
    WRITE_ABANDONED,
    WRITE_ADJUSTED,
    WRITE_DONE,
    WRITE_DROPPED,
    WRITE_OVERRULED,
    WRITE_REFUSED,
    WRITE_REVERTED,
    WriteDoneMetadata,
    WriteRefusedMetadata,
    WriteRevertedMetadata,
)
from heliograph.apps.gateway._exception_codes import (
    DEVICE_FAILURE,
    RefusedError,
    WriteDroppedError,
)
from heliograph.apps.gateway._fault_isolation import FaultIsolator
from heliograph.modboss import ModbossError
lazy from heliograph.apps.gateway._writes.write_state import SetPoint, Step

_REPORT_INTERVAL_S: Final = 3600.0
"""How long duplicate reports of a rejected write are suppressed, since clients keep retrying."""
_REPORT_INTERVAL_AFTER_SUCCESS_S: Final = 60.0
"""The maximum remaining suppression time once the same client has written the mapping."""
_MAX_REPORTED_VALUES: Final = 5
"""How many distinct rejected values are reported per mapping, client and exception code. A person
gets feedback on each attempt, but a client sending a new value every second can't flood the log."""
_MAX_TRACKED_REJECTIONS: Final = 1000
"""How many reported rejections are tracked for deduplication. Further ones go unreported until some
expire. Chosen to exceed what a site produces."""

_log: Final = logging.getLogger("heliograph.gateway")


def report_write(device: str, mapping: str, old: Any, new: Any, writer: str, reason: str) -> None:
    """Emit `gateway.write.done`."""
    metadata: WriteDoneMetadata = {
        "device": device,
        "mapping": mapping,
        "writer": writer,
        "old": format_value(old),
        "new": format_value(new),
    }
    if reason:
        metadata["reason"] = reason
    WRITE_DONE.execute({}, metadata)


def report_adjustment(step: Step, current: Any) -> None:
    """Emit `gateway.write.adjusted` if the reading `current` revealed an adjustment."""
    if step.adjustment is not None:
        metadata = _event_metadata(step.point, step.point.value, current)
        WRITE_ADJUSTED.execute({}, {**metadata, "reason": step.adjustment.value})


def report_revert(point: SetPoint, current: Any) -> None:
    """Emit `gateway.write.reverted` for a device that held `current`."""
    WRITE_REVERTED.execute({}, _event_metadata(point, current, point.safe))


def report_overrule(point: SetPoint, current: Any) -> None:
    """Emit `gateway.write.overruled` for a value that another client changed to `current`."""
    WRITE_OVERRULED.execute({}, _event_metadata(point, point.value, current))


def report_abandonment(point: SetPoint | None, reason: str) -> None:
    """Emit `gateway.write.abandoned`. `point` is None if the lease's record is unreadable."""
    if point is None:
        WRITE_ABANDONED.execute({}, {"reason": reason})
    else:
        leased = point.replaced if point.reverted else point.value
        metadata = _event_metadata(point, leased, point.safe)
        WRITE_ABANDONED.execute({}, {**metadata, "reason": reason})


def _event_metadata(point: SetPoint, old: Any, new: Any) -> WriteRevertedMetadata:
    return {
        "device": point.device,
        "mapping": point.mapping,
        "writer": point.writer,
        "old": format_value(old),
        "new": format_value(new),
    }


class _Source(NamedTuple):
    """Who tried to write what."""

    device: str
    mapping: str
    writer: str


class _Rejection(NamedTuple):
    source: _Source
    kind: int | str
    """The exception code, or the cause of a drop, so that drops don't hide other rejections."""
    value: str


class RejectionReporter:
    """Reports rejected and failed writes, without flooding the log when clients keep retrying."""

    def __init__(self) -> None:
        self._faults = FaultIsolator()
        self._suppressed_until: dict[_Rejection, float] = {}
        self._skipped: set[tuple[str, str]] = set()
        """The devices and mappings that `warn_of_skip` has named, at most one per write rule."""

    def report(
        self, device: str, mapping: str, value: Any, writer: str, error: RefusedError
    ) -> None:
        """Count a dropped write, and emit `gateway.write.refused` subject to rate limiting."""
        kind: int | str = error.code
        if isinstance(error, WriteDroppedError):
            kind = error.cause
            WRITE_DROPPED.execute(
                {}, {"device": device, "mapping": mapping, "drop_cause": error.cause}
            )
        now = time.monotonic()
        rejection = _Rejection(_Source(device, mapping, writer), kind, format_value(value))
        if now < self._suppressed_until.get(rejection, now):
            return
        reported = {key: end for key, end in self._suppressed_until.items() if now < end}
        self._suppressed_until = reported
        similar = sum(key.source == rejection.source and key.kind == kind for key in reported)
        if similar >= _MAX_REPORTED_VALUES or len(reported) >= _MAX_TRACKED_REJECTIONS:
            return
        self._suppressed_until[rejection] = now + _REPORT_INTERVAL_S
        metadata: WriteRefusedMetadata = {
            "device": device,
            "mapping": mapping,
            "writer": writer,
            "new": rejection.value,
            "reason": str(error),
        }
        WRITE_REFUSED.execute({}, metadata)

    def warn_of_skip(self, device: str, mapping: str, writer: str) -> None:
        """Log the first skipped write of a value, which may have been meant to feed a watchdog."""
        if (device, mapping) not in self._skipped:
            self._skipped.add((device, mapping))
            text = "skipped a write of %s of %s by %s, because the value is unchanged; %s"
            _log.warning(text, mapping, device, writer, REPEATS_ADVICE)

    def note_success(self, device: str, mapping: str, writer: str) -> None:
        """Report rejections sooner after a successful write, since they indicate a new problem."""
        source = _Source(device, mapping, writer)
        deadline = time.monotonic() + _REPORT_INTERVAL_AFTER_SUCCESS_S
        for rejection, end in self._suppressed_until.items():
            if rejection.source == source:
                self._suppressed_until[rejection] = min(end, deadline)

    def to_device_failure(self, device: str, error: Exception) -> RefusedError:
        """Convert an exception to a device failure, logging its traceback if it is unexpected."""
        if not isinstance(error, ModbossError | RefusedError):
            self._faults.log(device, "writing", error)
        return RefusedError(DEVICE_FAILURE, str(error) or type(error).__name__)
