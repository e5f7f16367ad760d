# SPDX-License-Identifier: Apache-2.0
"""Build spans and log records only while something receives them.

With the endpoint `"none"`, the receivers are a live page and the application's processors, which
may appear at any time. Handlers therefore check `Demand.has_receiver` for each event. One result
applies to both signals, because a log record takes its trace ID and its masking from the spans.

Even such a check would double the cost of a timed block, so internal spans also start on *standby*:
their handlers are attached, but the dispatcher doesn't call them. Standby ends for good when a
receiver is added, or when a span continues a remote trace, because that span must own the fields
bound in it. Likewise, a handle's shortcut bypasses the handler of a log event without a receiver.
"""

from __future__ import annotations

from collections.abc import Callable, Sized
from contextlib import suppress
from typing import Final
from weakref import WeakSet

from opentelemetry.trace import get_current_span

from heliograph import Telemetry
from heliograph._core.handlers import write_lock
from heliograph._core.policy import record
from heliograph._core.spans import start_trigger
from heliograph.otel._recording.current_span import CURRENT_CONTEXT

_demands: Final[WeakSet[Demand]] = WeakSet()
_on_standby: Final[WeakSet[Demand]] = WeakSet()


class Demand:
    """Tracks whether the spans and log records of a bridge without an export have a receiver.

    Args:
        telemetry: The bridge's dispatcher.
        receivers: The lists to which receivers are added. `announce_receiver` must follow.
    """

    def __init__(self, telemetry: Telemetry, *receivers: Sized) -> None:
        self.telemetry = telemetry
        self._receivers = receivers
        with write_lock:
            _demands.add(self)
            if not self.has_receiver():
                _on_standby.add(self)
                record.on_more_sensitive = _refresh_filters
                start_trigger.action = _end_standby_in_remote_trace
                start_trigger.condition = CURRENT_CONTEXT.get  # empty outside of any trace

    def has_receiver(self) -> bool:
        return any(self._receivers)

    def is_active(self) -> bool:
        """Return whether standby is over."""
        return self not in _on_standby

    def build_filter(self, event: str) -> Callable[[str], bool]:
        """Return a `selects` function for handlers that only `event`'s sensitive fields need."""
        return lambda _: self.is_active() or has_sensitive_fields(event)


def has_sensitive_fields(event: str) -> bool:
    """Return whether an event's handlers must stay active, so that its values can be masked."""
    return bool(record.policy.hidden_metadata(event) or record.policy.hidden_measurements(event))


def _refresh_filters() -> None:
    with write_lock:
        for demand in list(_on_standby):
            demand.telemetry._router.refresh()


def _end_standby_in_remote_trace() -> None:
    with suppress(Exception):  # another library's span must not make ours raise
        if get_current_span().get_span_context().is_remote:
            end_standby()


def announce_receiver() -> None:
    """Have all events reach the bridges' handlers, because a receiver has been added."""
    with write_lock:
        refreshed = {demand.telemetry for demand in _on_standby}
        end_standby()
        for telemetry in {demand.telemetry for demand in _demands} - refreshed:
            telemetry._router.refresh()


def end_standby() -> None:
    """Have the dispatchers call the handlers of all existing bridges from now on."""
    with write_lock:
        while _on_standby:
            _on_standby.pop().telemetry._router.refresh()
        start_trigger.condition = None  # last, so that other threads wait for the handlers
