# SPDX-License-Identifier: Apache-2.0
"""Attached handlers: how `execute` calls them, and what follows when one raises an exception."""

from __future__ import annotations

from _thread import RLock, _local

from heliograph._core.active_span import EMPTY, now, stacktrace
from heliograph._util.forks.locks import hold

TYPE_CHECKING = False  # what typing.TYPE_CHECKING is, without the import
if TYPE_CHECKING:
    from collections.abc import Callable, Hashable, Iterable, Mapping
    from typing import Any, Final, Literal, Protocol, TypeAlias

    from heliograph.typing import Execute, Handler

    Policy: TypeAlias = Literal["detach", "keep", "quarantine", "raise"]
    Entry: TypeAlias = tuple[Handler, Any, "Attached"]

    class _Dispatcher(Protocol):
        """What a handler needs of its `heliograph.Telemetry`."""

        class_only: set[str]
        execute: Execute

        def _remove(self, attached: Attached) -> bool: ...
        def _set_pause(self, attached: Attached, pause: int) -> None: ...
        def _drop_observer(self, attached: Attached) -> bool: ...


FAILURE: Final = "telemetry.handler.failure"
"""The event executed when a handler raises; catalogued in heliograph.yaml."""

# A kept handler may fail with every event, so it is logged once a minute at most.
KEEP_LOG_INTERVAL_NS: Final = 60_000_000_000

# Our choice: a handler that failed rests for a second, then twice as long each time it fails again.
QUARANTINE_FIRST_NS: Final = 1_000_000_000
QUARANTINE_LONGEST_NS: Final = 300_000_000_000
_NEVER: Final = 1 << 63  # later than any clock of nanoseconds

writing: Final = RLock()
hold("handlers", lambda: (writing,))

_reporting: Final = _local()


class Attached:
    """One attached handler. Its entries in all events share this object."""

    __slots__ = (
        "config",
        "entry",
        "events",
        "failures",
        "handler",
        "handler_id",
        "live",
        "logged_at",
        "on_failure",
        "pause",
        "place",
        "retry_at",
        "telemetry",
    )
    telemetry: _Dispatcher
    handler_id: Hashable
    events: tuple[str, ...]
    """Empty for an observer."""
    handler: Handler
    config: Any
    on_failure: Policy
    entry: Entry
    """Its present entry in the events' tuples."""
    live: bool
    failures: int
    logged_at: int | None
    pause: int
    """Length of the present quarantine in nanoseconds; 0 outside one."""
    place: int
    """Its events call it before others if this is -1, and after them if it is 1."""
    retry_at: int
    """Monotonic time at which the quarantined handler may try again."""

    def __init__(
        self,
        telemetry: _Dispatcher,
        handler_id: Hashable,
        events: tuple[str, ...],
        handler: Handler,
        config: Any,
        on_failure: Policy,
        place: int = 0,
    ) -> None:
        self.place = place
        self.telemetry = telemetry
        self.handler_id = handler_id
        self.events = events
        self.handler = handler
        self.config = config
        self.on_failure = on_failure
        self.entry = (handler, config, self)
        self.live = True
        self.failures = 0
        self.logged_at = None
        self.pause = self.retry_at = 0

    def gate(
        self, event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any], config: Any
    ) -> None:
        """Replace a quarantined handler: drop events until it may try again."""
        with writing:
            clock, _ = now()
            if clock < self.retry_at:
                return
            # One event tries. Those of other threads are still dropped meanwhile.
            self.retry_at = _NEVER
        try:
            self.handler(event, measurements, metadata, config)
        except Exception:
            # The pause grows only here. Calls that began before the pause may still fail during it.
            with writing:
                self.pause = min(self.pause * 2, QUARANTINE_LONGEST_NS)
            raise
        except BaseException:
            self.retry_at = clock  # cancelled: the next event tries
            raise
        self.telemetry._set_pause(self, 0)

    def failed(
        self,
        failure: Exception,
        event: str,
        measurements: Mapping[str, Any],
        metadata: Mapping[str, Any],
    ) -> None:
        """Remove, pause or keep the handler, by `on_failure`; then execute the event, then log."""
        policy = self.on_failure
        if policy == "raise":
            raise failure
        if not has_room():
            # The stack is full, so the failure can't be reported here. Let the exception rise to a
            # caller that has room.
            if isinstance(failure, RecursionError):
                raise failure
            raise RecursionError(
                f"no room on the stack to report a failed handler of {event}"
            ) from failure
        telemetry = self.telemetry
        with writing:
            self.failures += 1
            if policy == "keep":
                consequence = "it stays attached"
            elif policy == "quarantine":
                pause = self.pause or QUARANTINE_FIRST_NS
                telemetry._set_pause(self, pause)
                consequence = f"it is paused for {pause / 1e9:g} s"
            else:
                remove = telemetry._remove if self.events else telemetry._drop_observer
                if not remove(self):
                    return  # another thread has reported it already
                consequence = "it was detached"
        if getattr(_reporting, "busy", False):
            # A handler of the failure event failed. Log it, but don't execute the event again: that
            # would not end.
            self._log_failure(failure, event, consequence)
            return
        _reporting.busy = True
        try:
            monotonic_time, system_time = now()
            telemetry.execute(
                FAILURE,
                {"monotonic_time": monotonic_time, "system_time": system_time},
                {
                    "event_name": event,
                    "handler_id": self.handler_id,
                    "handler_config": self.config,
                    "kind": "error",
                    "reason": failure,
                    "stacktrace": stacktrace(failure),
                    "events": self.events,
                    "measurements": measurements,
                    "metadata": metadata,
                    "on_failure": policy,
                },
            )
            self._log_failure(failure, event, consequence)
        finally:
            _reporting.busy = False

    def _log_failure(self, failure: Exception, event: str, consequence: str) -> None:
        if self.on_failure == "keep":
            with writing:
                clock, _ = now()
                last = self.logged_at
                if last is not None and clock - last < KEEP_LOG_INTERVAL_NS:
                    return
                self.logged_at = clock
        try:
            import logging

            withheld = event in self.telemetry.class_only
            logging.getLogger("heliograph").error(
                "handler %r failed on %s%s; %s",
                self.handler_id,
                event,
                f": {type(failure).__name__}" if withheld else "",
                consequence,
                exc_info=None if withheld else failure,
            )
        except Exception:  # noqa: BLE001, S110 - a broken log filter must not reach the emitter
            pass


def ordered(entries: Iterable[Entry]) -> tuple[Entry, ...]:
    """Return an event's entries in the order in which they are called."""
    return tuple(sorted(entries, key=lambda entry: entry[2].place))


def has_room(frames: int = 64) -> bool:
    """Return whether so many calls fit on the stack. A report and its log line need under 64."""
    try:
        return not frames or has_room(frames - 1)
    except RecursionError:
        return False


def make_execute(
    get: Callable[[str, tuple[Entry, ...] | None], tuple[Entry, ...] | None],
) -> tuple[Execute, Callable[[tuple[Entry, ...]], None]]:
    """Make a dispatcher's `execute`, and what sets the entries of names without handlers.

    They are closures: a cell is read faster than an attribute.
    """
    no_handlers: tuple[Entry, ...] | None = None

    def execute(
        event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any] = EMPTY
    ) -> None:
        """Execute an event: call every handler that is attached to its name, in this thread.

            heliograph.execute("shop.order.placed", {"count": 1}, {"order_id": "A-17"})

        An exception in a handler never reaches the caller. Only cancellation, `KeyboardInterrupt`,
        `SystemExit` and `GeneratorExit` do.

        Args:
            event: The event's name. It is not checked: without handlers an event costs one look-up.
            measurements: Numbers, by name. Handlers must not change them.
            metadata: Whatever else is known, by name. Handlers must not change it.
        """
        handlers = get(event, no_handlers)
        if handlers is not None:
            for call, config, attached in handlers:
                try:
                    call(event, measurements, metadata, config)
                except Exception as failure:  # noqa: BLE001 - whatever a handler raises
                    attached.failed(failure, event, measurements, metadata)

    def set_no_handlers(entries: tuple[Entry, ...]) -> None:
        nonlocal no_handlers
        no_handlers = entries or None

    execute.__qualname__ = "execute"  # Python's errors about its arguments say it
    return execute, set_no_handlers
