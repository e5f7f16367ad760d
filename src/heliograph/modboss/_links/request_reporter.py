# SPDX-License-Identifier: Apache-2.0
"""Reports the outcome of each request, and attributes it to its unit or to the link.

A callback span can't do that. It also covers queueing and connecting, and ends when its caller is
canceled, so one unit's fault shows in the spans of every unit on the link.

A gateway that is still waiting for one unit delays the requests that follow. A response is
therefore timed from the arrival of any late response before it, and a timeout that follows another
unit's is attributed to the link, unless its own unit keeps timing out.
"""

from __future__ import annotations

import logging
import time
from collections import Counter
from collections.abc import Mapping
from typing import Any, Final

from heliograph import Error
from heliograph.modboss._links.late_responses import LateResponses
from heliograph.modboss.errors import DeviceError
from heliograph.modboss.events import REQUEST_FAILED, RESPONSE_RECEIVED
from heliograph.modboss.faults import (
    DesyncError,
    ExceptionReplyError,
    GatewayPathError,
    GatewayTargetError,
    ReplyTimeoutError,
    WriteMismatchError,
)

# By default, a link reconnects after the timeout that stalled it and this many more.
_MAX_COLLATERAL_TIMEOUTS: Final = 2
_SURPLUS_LOG_INTERVAL_S: Final = 3600.0

_log: Final = logging.getLogger("heliograph.modboss")


def emit_failure(server: Mapping[str, Any], unit_id: int | None, error: DeviceError) -> None:
    """Emit `modboss.request.failed`. `unit_id` is None if the unit may not be at fault."""
    metadata: Any = {**server, "result": Error(error.reason)}
    # A broken connection fails whichever request is in flight, so it says nothing about the unit.
    if unit_id is not None and not isinstance(error, ConnectionError):
        metadata["unit_id"] = unit_id
    REQUEST_FAILED.execute({}, metadata)


class RequestReporter:
    """Emits the outcomes of one link's requests.

    `sent_ns` is the `time.monotonic_ns()` at which a request was sent, or None if the link only got
    as far as sending a probe for it.
    """

    __slots__ = ("_consecutive_timeouts", "_late", "_server", "_stalled_by", "_surplus_log_due")

    def __init__(self, server: Mapping[str, Any], late: LateResponses) -> None:
        self._server = server
        self._late = late
        self._consecutive_timeouts: Counter[int] = Counter()  # by unit
        self._stalled_by: int | None = None  # the first unit to time out since the last response
        self._surplus_log_due: dict[int, float] = {}  # the `time.monotonic()`, by unit

    def report_response(self, unit_id: int, sent_ns: int | None) -> None:
        """Report that a unit has responded."""
        self._stalled_by = None
        self._consecutive_timeouts.pop(unit_id, None)
        if RESPONSE_RECEIVED.handlers and sent_ns is not None:
            self.emit_response(unit_id, sent_ns)

    def emit_response(self, unit_id: int, sent_ns: int) -> None:
        """Emit `modboss.response.received`. This may be called from any thread."""
        response_time = time.monotonic_ns() - max(sent_ns, self._late.last_arrival_ns)
        metadata: Any = {**self._server, "unit_id": unit_id}
        RESPONSE_RECEIVED.execute({"response_time": response_time}, metadata)

    def report_failure(self, unit_id: int, sent_ns: int | None, error: DeviceError) -> None:
        """Report a failed request, and its response if the unit sent one."""
        is_collateral = False
        if isinstance(error, ReplyTimeoutError):
            if self._stalled_by is None:
                self._stalled_by = unit_id
            self._consecutive_timeouts[unit_id] += 1
            keeps_timing_out = self._consecutive_timeouts[unit_id] > _MAX_COLLATERAL_TIMEOUTS
            is_collateral = unit_id != self._stalled_by and not keeps_timing_out
        elif isinstance(error, GatewayPathError | GatewayTargetError):
            self._stalled_by = None
        elif isinstance(error, ExceptionReplyError | WriteMismatchError):
            self.report_response(unit_id, sent_ns)
        emit_failure(self._server, None if is_collateral else unit_id, error)

    def report_surplus(self, link_name: str, unit_id: int) -> None:
        """Count a response that no request was waiting for, and log it at most once an hour."""
        error = DesyncError(
            f"{link_name}, device {unit_id}: received more responses than requests, so the "
            "preceding reads may have returned other registers' values; check for a converter "
            "that repeats frames or a second client on the line, or set message_spacing"
        )
        emit_failure(self._server, unit_id, error)
        now = time.monotonic()
        if now >= self._surplus_log_due.get(unit_id, now):
            self._surplus_log_due[unit_id] = now + _SURPLUS_LOG_INTERVAL_S
            _log.warning("%s", error)
