# SPDX-License-Identifier: Apache-2.0
"""Capture the events of a test, and make assertions about them with readable failure messages.

Capturing needs no catalog. It uses `observe`, so it sees every event, including those behind a
`handlers` guard and those with undeclared names. Tests that don't capture pay nothing.

Emitters append a snapshot to a list and then wake all waiters. A waiter registers first and checks
the list afterward, so it can't miss an event. Appending to and copying these lists is thread-safe
without a lock, so an emitter never blocks on a test.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import islice
from typing import Any, Final, Literal, overload

from heliograph import EMPTY, Telemetry, default
from heliograph._argument_checks import (
    SPAN_STAGES,
    EventHandle,
    NameOrHandle,
    SpanHandle,
    is_handle,
    resolve_event,
    resolve_span,
)
from heliograph._core.spans import SPAN_CONTEXT
from heliograph._util.async_waiting import running, signal
from heliograph._util.public_classes import set_module
from heliograph.stream import Snapshot
from heliograph.testing._event_matching import LISTED_NAMES, Expectation, assertion_matcher, listing
lazy from heliograph.catalog._find import discover_catalogs

__all__ = ["Captured", "CapturedSpan", "capture"]

# Long enough for a busy machine, and short enough that a failing test ends quickly.
TIMEOUT_S: Final = 5.0


@set_module("heliograph.testing")
@dataclass(frozen=True, slots=True)
class CapturedSpan:
    """A span, reconstructed from its captured events.

    Attributes:
        name: The span's name, which is its events' name without the last segment.
        context: The `telemetry_span_context` that its events share.
        start: The start event, or None if the span started before the capture.
        end: The stop or exception event, or None if the span is still open.
    """

    name: str
    context: object
    start: Snapshot | None
    end: Snapshot | None

    @property
    def outcome(self) -> Literal["stop", "exception"] | None:
        """How the span ended, or None if it is still open."""
        if self.end is None:
            return None
        return "stop" if self.end.event.endswith(".stop") else "exception"

    @property
    def duration(self) -> int | None:
        """The duration in nanoseconds, or None if the span is still open."""
        return None if self.end is None else self.end.measurements["duration"]


@set_module("heliograph.testing")
class Captured(Sequence[Snapshot]):
    """The events captured so far, in the order of emission. `capture` yields this object.

    Each item is a `heliograph.stream.Snapshot` with `.name`, `.measurements`, `.metadata` and
    `.thread`. Events are added until the capture ends, and remain readable afterward. The `in`
    operator and `count` accept a snapshot, an event name, a pattern or a handle.

    In a pattern, `*` matches one segment and `**` any number of segments. Expected measurements
    and metadata may omit keys. An expected value matches if it is equal to the actual value, or if
    it is a class of that value, as in `{"reason": TimeoutError}`. Values are compared as they were
    emitted, so a tuple doesn't equal a list.

    A handle can replace any pattern. A span's handle or name matches the span's three events. Where
    one event is expected, it stands for `stop`, so the span must have ended without an exception.
    """

    __slots__ = ("_patterns", "_snapshots", "_waiters")

    def __init__(self, patterns: tuple[NameOrHandle, ...] = ()) -> None:
        self._patterns = [assertion_matcher(pattern) for pattern in patterns]
        self._snapshots: list[Snapshot] = []
        self._waiters: list[Callable[[], None]] = []

    def _record(
        self, event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any]
    ) -> None:
        if self._patterns and not any(matches(event, metadata) for matches in self._patterns):
            return
        try:
            snapshot = Snapshot.take(event, measurements, metadata)
        except Exception as failure:
            raise TypeError(
                f"{event}: measurements and metadata must be mappings, "
                f"not {type(measurements).__name__} and {type(metadata).__name__}"
            ) from failure
        self._snapshots.append(snapshot)
        for wake in tuple(self._waiters):
            wake()

    # -- Reading ----------------------------------------------------------------------------------

    @overload
    def __getitem__(self, index: int, /) -> Snapshot: ...
    @overload
    def __getitem__(self, index: slice, /) -> list[Snapshot]: ...
    def __getitem__(self, index: int | slice, /) -> Snapshot | list[Snapshot]:
        return self._snapshots[index]

    def __len__(self) -> int:
        return len(self._snapshots)

    def __contains__(self, item: object) -> bool:
        if isinstance(item, str) or is_handle(item):
            return bool(self.named(item))
        return item in self._copy()

    def count(self, value: object) -> int:
        """Return how many events match a name, a pattern or a handle, or equal a snapshot."""
        if isinstance(value, str) or is_handle(value):
            return len(self.named(value))
        return super().count(value)

    @property
    def names(self) -> list[str]:
        """The event names in order, including repetitions."""
        return [snapshot.event for snapshot in self._copy()]

    def named(self, pattern: NameOrHandle) -> list[Snapshot]:
        """Return the events whose name matches, in order.

        Raises:
            EventNameError: The pattern is malformed.
        """
        matches = assertion_matcher(pattern)
        return [snapshot for snapshot in self._copy() if matches(snapshot.event, snapshot.metadata)]

    def one(self, pattern: NameOrHandle) -> Snapshot:
        """Return the only event whose name matches.

        Raises:
            AssertionError: No event matches, or more than one does.
            EventNameError: The pattern is malformed.
        """
        __tracebackhide__ = True
        expected = Expectation(pattern)
        snapshots = self._copy()
        matches = [snapshot for snapshot in snapshots if expected.is_met_by(snapshot)]
        if not matches:
            raise AssertionError(expected.describe_unmet(snapshots))
        if len(matches) > 1:
            raise AssertionError(
                f"expected one {pattern!r}, but there are {len(matches)}\n{listing(matches)}"
            )
        return matches[0]

    def spans(self, name: str | SpanHandle = "**") -> list[CapturedSpan]:
        """Return the spans whose name matches, in the order of their first captured event.

        Events belong to the same span if they have the same span context, and their names differ
        only in the final `start`, `stop` or `exception`.

        Raises:
            EventNameError: The pattern is malformed.
        """
        matches = assertion_matcher(resolve_span(name))
        spans: list[CapturedSpan] = []
        for snapshot in self._copy():
            prefix, _, kind = snapshot.event.rpartition(".")
            if kind not in SPAN_STAGES or SPAN_CONTEXT not in snapshot.metadata:
                continue
            if not matches(prefix, EMPTY):
                continue
            context = snapshot.metadata[SPAN_CONTEXT]
            if kind == "start":
                spans.append(CapturedSpan(prefix, context, snapshot, None))
                continue
            # A context may be unhashable, so search linearly. The innermost match ends first.
            for index in reversed(range(len(spans))):
                span = spans[index]
                if span.end is None and span.name == prefix and span.context == context:
                    spans[index] = CapturedSpan(prefix, context, span.start, snapshot)
                    break
            else:
                spans.append(CapturedSpan(prefix, context, None, snapshot))
        return spans

    def clear(self) -> None:
        """Discard the events captured so far, and continue capturing."""
        self._snapshots.clear()

    def __repr__(self) -> str:
        names = self.names
        listed_names = ", ".join(names[:LISTED_NAMES])
        ellipsis = ", ..." if len(names) > LISTED_NAMES else ""
        return (
            f"<{len(names)} captured: {listed_names}{ellipsis}>" if names else "<nothing captured>"
        )

    # -- Asserting --------------------------------------------------------------------------------

    def assert_event(
        self,
        pattern: NameOrHandle,
        measurements: Mapping[str, Any] | None = None,
        metadata: Mapping[str, Any] | None = None,
        **fields: Any,
    ) -> Snapshot:
        """Return the first event that matches the pattern and has the expected values.

            events.assert_event(ORDER_PLACED, lines=3, order_id="A-17")

        Each keyword in `fields` is the expected value of a measurement or of metadata.

        Raises:
            AssertionError: No event matches. The message shows the nearest match and all events.
            EventNameError: The pattern is malformed.
        """
        __tracebackhide__ = True
        expected = Expectation(pattern, measurements, metadata, fields)
        snapshots = self._copy()
        for snapshot in snapshots:
            if expected.is_met_by(snapshot):
                return snapshot
        raise AssertionError(expected.describe_unmet(snapshots))

    def assert_sequence(self, *patterns: str | EventHandle) -> list[Snapshot]:
        """Return events that match the patterns in order. Other events may occur in between.

        Raises:
            AssertionError: There is no such sequence. The message shows the part that matched.
            EventNameError: A pattern is malformed.
            TypeError: A pattern is a span, which could mean its start or its end.
        """
        __tracebackhide__ = True
        snapshots = self._copy()
        indexes: list[int] = []
        for pattern in map(resolve_event, patterns):
            matches = assertion_matcher(pattern)
            if pattern not in self.names and any(span.name == pattern for span in self.spans()):
                raise TypeError(
                    f"{pattern!r} is a span; pass one of its events, such as {pattern + '.stop'!r}"
                )
            after = indexes[-1] + 1 if indexes else 0
            for index in range(after, len(snapshots)):
                if matches(snapshots[index].event, EMPTY):
                    indexes.append(index)
                    break
            else:
                if not indexes:
                    raise AssertionError(Expectation(pattern).describe_unmet(snapshots))
                progress = ", then ".join(
                    f"{snapshots[index].event} at {index}" for index in indexes
                )
                raise AssertionError(
                    f"{progress}, but no {pattern!r} after that\n{listing(snapshots)}"
                )
        return [snapshots[index] for index in indexes]

    def assert_none(self, *patterns: NameOrHandle) -> None:
        """Assert that no event matches any pattern, or that there are no events if none is given.

        Only captured events are checked, so this can't detect one that the patterns of `capture`
        exclude.

        Raises:
            AssertionError: Some events match. The message lists them.
            EventNameError: A pattern is malformed.
        """
        __tracebackhide__ = True
        matchers = [assertion_matcher(pattern) for pattern in patterns or ("**",)]
        snapshots = self._copy()
        unexpected = [
            snapshot
            for snapshot in snapshots
            if any(matches(snapshot.event, snapshot.metadata) for matches in matchers)
        ]
        if unexpected:
            unwanted = " or ".join(map(repr, patterns)) or "event"
            raise AssertionError(f"expected no {unwanted}\n{listing(unexpected)}")

    assert_no_event = assert_none

    # -- Waiting ----------------------------------------------------------------------------------

    def wait_for(
        self,
        pattern: NameOrHandle,
        measurements: Mapping[str, Any] | None = None,
        metadata: Mapping[str, Any] | None = None,
        *,
        count: int = 1,
        timeout: float = TIMEOUT_S,
    ) -> Snapshot:
        """Return a matching event, waiting for another thread to emit it if necessary.

        Events captured earlier also count, so there is no race. This method blocks, so use `until`
        in async code.

        Args:
            pattern: The pattern that the event's name must match.
            measurements: Measurements that the event must include.
            metadata: Metadata that the event must include.
            count: Wait for this many matching events, and return the last of them.
            timeout: The timeout in seconds. `frozen_clock` does not affect it.

        Raises:
            AssertionError: The timeout expired. The message is that of `assert_event`.
            EventNameError: The pattern is malformed.
            ValueError: `count` is less than 1.
        """
        __tracebackhide__ = True
        expected = Expectation(pattern, measurements, metadata)
        deadline = time.monotonic() + timeout
        arrival = threading.Event()
        self._waiters.append(arrival.set)
        try:
            while True:
                snapshot, describe_failure = self._find(expected, count, timeout)
                if snapshot is not None:
                    return snapshot
                if time.monotonic() >= deadline:
                    raise AssertionError(describe_failure() + _blocked_loop_hint())
                arrival.wait(min(deadline - time.monotonic(), threading.TIMEOUT_MAX))
                arrival.clear()  # the next iteration finds any event added before this point
        finally:
            self._waiters.remove(arrival.set)

    async def until(
        self,
        pattern: NameOrHandle,
        measurements: Mapping[str, Any] | None = None,
        metadata: Mapping[str, Any] | None = None,
        *,
        count: int = 1,
        timeout: float = TIMEOUT_S,  # noqa: ASYNC109 - unlike a cancel scope, it lists the captured events
    ) -> Snapshot:
        """Return a matching event, waiting for another task or thread to emit it if necessary.

        This is the async version of `wait_for`, for asyncio and trio. `timeout` uses the event
        loop's clock.

        Raises:
            AssertionError: The timeout expired. The message is that of `assert_event`.
            EventNameError: The pattern is malformed.
            RuntimeError: The caller is not an asyncio or trio task.
            ValueError: `count` is less than 1.
        """
        __tracebackhide__ = True
        expected = Expectation(pattern, measurements, metadata)
        name, library = running()
        if name == "trio":
            with library.move_on_after(timeout):
                return await self._wait_async(expected, count)
        else:
            with suppress(TimeoutError):
                async with library.timeout(timeout):
                    return await self._wait_async(expected, count)
        snapshot, describe_failure = self._find(expected, count, timeout)
        if snapshot is None:
            raise AssertionError(describe_failure())
        return snapshot

    async def _wait_async(self, expected: Expectation, count: int) -> Snapshot:
        while True:
            arrival, wake = signal()
            self._waiters.append(wake)
            try:
                snapshot, _ = self._find(expected, count)
                if snapshot is not None:
                    return snapshot
                await arrival()
            finally:
                self._waiters.remove(wake)

    def _find(
        self, expected: Expectation, count: int, timeout: float = 0
    ) -> tuple[Snapshot | None, Callable[[], str]]:
        """Return the `count`-th matching event, or None and a function that builds the message."""
        if count < 1:
            raise ValueError(f"count is {count}; wait for at least 1 event")
        snapshots = self._copy()
        matches = list(islice(filter(expected.is_met_by, snapshots), count))
        if len(matches) == count:
            return matches[-1], str

        def describe_failure() -> str:
            within = f" within {timeout:g} s"
            if not matches:
                return expected.describe_unmet(snapshots, within)
            summary = f"{len(matches)} of {count} {expected.pattern!r} arrived{within}"
            return f"{summary}\n{listing(snapshots)}"

        return None, describe_failure

    def _copy(self) -> list[Snapshot]:
        """Return a copy that emitters in other threads can't change."""
        return self._snapshots.copy()


def _blocked_loop_hint() -> str:
    """Return a hint for the failure message if `wait_for` was called on an event loop."""
    try:
        running()
    except RuntimeError:
        return ""
    return "\nwait_for blocked the event loop; use `await captured.until(...)` in a task"


@contextmanager
def capture(*patterns: NameOrHandle, telemetry: Telemetry | None = None) -> Iterator[Captured]:
    """Capture every event that any thread or task emits during the block.

        with capture("shop.order.*") as events:
            place_order(amount=5)

        events.assert_event("shop.order.placed", measurements={"amount": 5})

    Events are stored as snapshots, so the application may change its mappings afterward. An event
    whose measurements or metadata are not mappings raises `TypeError` in the emitting code.

    The project's and the installed catalogs apply as they do after `otel.configure()`: expected
    exceptions don't fail a span, and failure messages omit sensitive fields.

    Args:
        *patterns: Capture only events that match these patterns or handles. Defaults to all.
        telemetry: The dispatcher, or None for the default one.

    Raises:
        EventNameError: A pattern is malformed.
        TypeError: A pattern is neither a string nor a handle.
    """
    captured = Captured(patterns)
    discover_catalogs()
    dispatcher = default() if telemetry is None else telemetry
    with dispatcher.observe(captured._record, on_failure="raise"):
        yield captured
