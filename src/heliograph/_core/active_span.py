# SPDX-License-Identifier: Apache-2.0
"""A span under way, and the clocks that time it."""

from __future__ import annotations

import sys
from itertools import count
from time import monotonic_ns
from time import time_ns as _time_ns
from types import MappingProxyType

from heliograph._core.generics import SD, SM, SpanTypes

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Hashable, Mapping
    from datetime import datetime
    from traceback import StackSummary
    from types import TracebackType
    from typing import Any, Final, Literal, Protocol

    class _Event(Protocol):
        """What a span needs of its events."""

        @property
        def name(self) -> str: ...
        @property
        def _entries(self) -> tuple[tuple[Callable[..., object], Any, Any], ...]: ...
        @property
        def telemetry(self) -> Any: ...
        def execute(self, measurements: Any, metadata: Any) -> None: ...

    class _Kind(Protocol):
        """What it needs of its `heliograph.Span`."""

        @property
        def prefix(self) -> str: ...
        @property
        def start(self) -> _Event: ...
        @property
        def stop(self) -> _Event: ...
        @property
        def exception(self) -> _Event: ...


EMPTY: Final[Mapping[str, Any]] = MappingProxyType({})
"""The immutable empty mapping: the metadata of an event that has none."""

SPAN_CONTEXT: Final = "telemetry_span_context"
"""The metadata key under which a span's events carry what they have in common."""

_monotonic_ns: Callable[[], int] = monotonic_ns
_next_context: Callable[[], Hashable] = count(1).__next__

_PAUSE: Final = 2_000  # nanoseconds; reading a clock takes less than 100


class ActiveSpan(SpanTypes[SM, SD]):
    """One operation under way: what `with span(...)` yields.

    Fill its `measurements` and `metadata` until the operation ends: the event at its end carries
    them, whether the operation succeeds or fails. Both can still be read afterwards. Enter it once.
    """

    __slots__ = (
        "_announced",
        "_context",
        "_expected",
        "_given",
        "_measurements",
        "_metadata",
        "_owned",
        "_span",
        "_started",
    )
    # No __init__: `span` and `Span` fill the slots themselves, which is faster than a constructor.
    _span: _Kind
    _given: Mapping[str, Any]
    _owned: bool  # whether `_given` is the span's own dict
    _announced: dict[str, Any] | None  # what the last event carried, if it had handlers
    _metadata: dict[str, Any] | None
    _measurements: dict[str, Any] | None
    _context: Hashable
    _started: int
    _expected: tuple[type[BaseException], ...]  # set by `expect` alone: most spans have none

    @property
    def measurements(self) -> SM:
        """What `stop` or `exception` will carry beside `duration` and `monotonic_time`.

        It can't override those two.
        """
        if self._measurements is None:
            self._measurements = {}
        return self._measurements  # type: ignore[return-value]  # the generated types say which keys

    @measurements.setter
    def measurements(self, measurements: SM) -> None:
        self._measurements = measurements  # type: ignore[assignment]  # the generated types are dicts

    @property
    def metadata(self) -> SD:
        """What `stop` or `exception` will carry; begins as a copy of the start metadata."""
        if self._metadata is None:
            if self._announced is not None:
                self._metadata = self._announced.copy()
            else:
                self._metadata = {**self._given, SPAN_CONTEXT: self.context}
        return self._metadata  # type: ignore[return-value]  # the generated types say which keys

    @metadata.setter
    def metadata(self, metadata: SD) -> None:
        # The start metadata stays: without it, metrics would lose their tags.
        added: Any = metadata
        self._metadata = {**self._given, SPAN_CONTEXT: self.context, **added}

    def fill(self, measurements: Mapping[str, Any], metadata: Mapping[str, Any] = EMPTY, /) -> None:
        """Add to both at once. This is faster than item by item.

        Args:
            measurements: What the closing event measures besides, copied.
            metadata: What it carries besides, copied.
        """
        mine = self._measurements
        if mine is None:
            self._measurements = {**measurements}
        else:
            mine.update(measurements)
        known = self._metadata
        if known is not None:
            known.update(metadata)
        elif self._announced is not None:
            self._metadata = {**self._announced, **metadata}
        else:
            self._metadata = {**self._given, SPAN_CONTEXT: self.context, **metadata}

    def expect(self, *exceptions: type[BaseException]) -> ActiveSpan[SM, SD]:
        """Say which exceptions are no failure, such as "not found" or the end of a retry.

            with heliograph.span("shop.find", {"order_id": "A-17"}).expect(NotFound):
                ...

        If the operation ends with one of them, it executes its `stop` event. The exception goes on.
        A catalog can say the same, for each span of a kind.

        Returns:
            The span itself.
        """
        self._expected = exceptions
        return self

    def at(self, start: datetime | int, end: datetime | int | None = None) -> ActiveSpan[SM, SD]:
        """Give the operation its own times, for what is over or was timed by another clock.

            for job in finished:
                with heliograph.span("shop.import", {"job": job.id}).at(job.began, job.ended):
                    ...

        Args:
            start: When it began: a datetime with a time zone, or nanoseconds since 1970 in UTC.
            end: When it ended. If None, it takes as long as the `with` block.

        Returns:
            The span to enter.

        Raises:
            TypeError: A time is neither of these.
            ValueError: A time has no time zone, or is out of range; or the end is before the start.
        """
        from heliograph._core.timestamps import interval

        past: _PastSpan[SM, SD] = _PastSpan()
        for name in ActiveSpan.__slots__:
            if hasattr(self, name):
                setattr(past, name, getattr(self, name))
        past._began, past._duration = interval(start, end)
        return past

    @property
    def context(self) -> Hashable:
        """The `telemetry_span_context` that this span's events have in common."""
        context = self._context
        if context is None:
            context = self._given.get(SPAN_CONTEXT)
            if context is None:
                context = _next_context()
            self._context = context
        return context

    def __enter__(self) -> ActiveSpan[SM, SD]:
        # Read before the start event: the time that start handlers take is part of the operation.
        self._started = started = _monotonic_ns()
        start = self._span.start
        if start._entries:
            system_time = _time_ns()
            # A test's clock does not pause, and may move on whenever it is read.
            if _monotonic_ns is monotonic_ns and monotonic_ns() - started > _PAUSE:
                # The process had to wait between the clocks. That would move the whole span, and a
                # child could end after its parent.
                later, system_time = now()
                system_time -= later - started
            context = self.context
            if self._owned:
                announced: dict[str, Any] = self._given  # type: ignore[assignment]  # see _owned
                announced[SPAN_CONTEXT] = context
            else:
                announced = {**self._given, SPAN_CONTEXT: context}
            self._announced = announced
            start.execute({"monotonic_time": started, "system_time": system_time}, announced)
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if exc is None or is_success(exc) or self._expects(exc):
            stop = self._span.stop
            if stop._entries:
                # Handlers are looked up here, not at the start, to include those that were attached
                # meanwhile.
                ended = _monotonic_ns()
                # The event gets its own dict, which later changes of the span's measurements don't
                # reach.
                measured: dict[str, Any]
                if self._measurements is None:
                    measured = {"duration": ended - self._started, "monotonic_time": ended}
                else:
                    measured = {
                        **self._measurements,
                        "duration": ended - self._started,
                        "monotonic_time": ended,
                    }
                metadata: Any = self._metadata
                if metadata is None:
                    metadata = self._closing()
                else:
                    metadata[SPAN_CONTEXT] = self._context  # whatever the body did to it
                    # The dict is the event's from now on; the span's `metadata` becomes a copy.
                    self._announced, self._metadata = metadata, None
                stop.execute(measured, metadata)
        else:
            event = self._span.exception
            if event._entries:
                ended = _monotonic_ns()
                event.execute(
                    {
                        **(self._measurements or EMPTY),
                        "duration": ended - self._started,
                        "monotonic_time": ended,
                    },
                    {**self._closing(), **of_failure(exc)},
                )

    def _expects(self, exc: BaseException) -> bool:
        if isinstance(exc, BaseExceptionGroup):
            return all(map(self._expects, exc.exceptions))
        if isinstance(exc, getattr(self, "_expected", ())):
            return True
        # By their names, since a catalog is no code.
        declared = self._span.exception.telemetry.expected.get(self._span.prefix)
        if not declared:
            return False
        classes = type(exc).__mro__
        if not declared.isdisjoint(map(_class_name, classes)):
            return True
        # `json.JSONDecodeError` is the name that people know, though it is defined elsewhere.
        return any(named_in_modules(name) in classes for name in declared)

    def _closing(self) -> Mapping[str, Any]:
        """Return the metadata of the event at the end."""
        if self._metadata is not None:
            self._metadata[SPAN_CONTEXT] = self._context
            return self._metadata
        if self._announced is not None:
            return self._announced  # handlers must not change it, so it needs no copy
        return {**self._given, SPAN_CONTEXT: self.context}

    async def __aenter__(self) -> ActiveSpan[SM, SD]:
        return self.__enter__()

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.__exit__(exc_type, exc, traceback)

    def __repr__(self) -> str:
        return f"<span {self._span.prefix!r}>"


class _PastSpan(ActiveSpan[SM, SD]):
    """An operation that began at a given time, and took a given time if its end is known."""

    __slots__ = ("_began", "_duration")
    _began: int
    _duration: int | None  # None: as long as the block takes

    def __enter__(self) -> ActiveSpan[SM, SD]:
        self._started, _ = now()
        self._announced = {**self._given, SPAN_CONTEXT: self.context}
        times = {"monotonic_time": self._started, "system_time": self._began}
        self._span.start.execute(times, self._announced)
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        ended, _ = now()
        duration = ended - self._started if self._duration is None else self._duration
        event, metadata = self._span.stop, dict(self._closing())
        if not (exc is None or is_success(exc) or self._expects(exc)):
            event = self._span.exception
            metadata |= of_failure(exc)
        event.execute(
            {**(self._measurements or {}), "duration": duration, "monotonic_time": ended}, metadata
        )


def make_span(spans: Mapping[str, _Kind]) -> Callable[..., ActiveSpan[Any, Any]]:
    """Make a dispatcher's `span`; a function, because calling a class with arguments is slower."""

    def span(prefix: str, metadata: Mapping[str, Any] = EMPTY) -> ActiveSpan[Any, Any]:
        """Open a span around an operation, with `with` or `async with`.

            with heliograph.span("shop.checkout", {"order_id": "A-17"}) as checkout:
                checkout.measurements["lines"] = 7

        Executes `shop.checkout.start`, then `shop.checkout.stop`, or `shop.checkout.exception` if
        the body raises; the exception goes on. The body may fill the `measurements` and `metadata`
        of the event at the end.

        Args:
            prefix: The first part of the three events' names.
            metadata: What all three carry; don't change it while the span is open. A
                `telemetry_span_context` in it is used in place of a fresh one.

        Raises:
            EventNameError: The prefix is malformed.
        """
        active: ActiveSpan[Any, Any] = ActiveSpan()
        active._span = spans[prefix]
        active._given = metadata
        active._owned = False
        active._announced = active._metadata = active._measurements = active._context = None
        return active

    span.__qualname__ = "span"  # Python's errors about its arguments say it
    return span


def of_failure(exc: BaseException) -> dict[str, Any]:
    """Return what an operation's last event says of the exception that ended it."""
    return {"kind": _kind(exc), "reason": exc, "stacktrace": stacktrace(exc)}


def is_success(exc: BaseException) -> bool:
    """Return whether an operation that ends with this exception has succeeded.

    It has if a generator is closed early, or if the program ends with status 0: by `sys.exit`, or
    by click's `Exit`.
    """
    if isinstance(exc, SystemExit):
        return exc.code is None or exc.code == 0
    # Another thread may be importing click, so that the module still lacks the class.
    exit_of_click: Any = getattr(sys.modules.get("click.exceptions"), "Exit", None)
    if exit_of_click is not None and isinstance(exc, exit_of_click):
        return bool(exc.exit_code == 0)
    return isinstance(exc, GeneratorExit)


def _class_name(cls: type) -> str:
    """Return what `error.type` says of an exception's class."""
    module = cls.__module__
    return cls.__qualname__ if module == "builtins" else f"{module}.{cls.__qualname__}"


def named_in_modules(name: str) -> object:
    """Return what loaded modules have under a dotted name; None if they lack it. Runs no code."""
    parts = name.split(".")
    for length in range(len(parts) - 1, 0, -1):
        found: Any = sys.modules.get(".".join(parts[:length]))
        for part in parts[length:]:
            found = getattr(found, "__dict__", EMPTY).get(part)
        if found is not None:
            return found
    return None


def _kind(exc: BaseException) -> Literal["error", "exit", "cancelled"]:
    """Return how an operation was left.

    In a group, exits count before errors, errors before cancellations.
    """
    if isinstance(exc, Exception):
        return "error"
    if isinstance(exc, BaseExceptionGroup):
        kinds = {_kind(one) for one in exc.exceptions}
        return "exit" if "exit" in kinds else "error" if "error" in kinds else "cancelled"
    for module, name in (("asyncio", "CancelledError"), ("trio", "Cancelled")):
        # A program that has not imported the library can't have its exception.
        cancelled = getattr(sys.modules.get(module), name, None)
        if cancelled is not None and isinstance(exc, cancelled):
            return "cancelled"
    return "exit"


def stacktrace(exc: BaseException) -> StackSummary:
    """Return the frames of a traceback as plain data, which keeps no frame alive."""
    from traceback import StackSummary, walk_tb

    # Source lines are read when they are looked at, not here.
    return StackSummary.extract(walk_tb(exc.__traceback__), lookup_lines=False)


def now() -> tuple[int, int]:
    """Return the monotonic clock and the wall clock, in nanoseconds."""
    return _monotonic_ns(), _time_ns()


def wall_clock() -> int:
    """Return the wall clock alone, in nanoseconds since the epoch."""
    return _time_ns()


def set_sources(
    monotonic_ns: Callable[[], int], time_ns: Callable[[], int], context: Callable[[], Hashable]
) -> tuple[Callable[[], int], Callable[[], int], Callable[[], Hashable]]:
    """Replace the clocks and the source of span contexts for a test; return the old ones."""
    global _monotonic_ns, _time_ns, _next_context
    before = (_monotonic_ns, _time_ns, _next_context)
    _monotonic_ns, _time_ns, _next_context = monotonic_ns, time_ns, context
    return before
