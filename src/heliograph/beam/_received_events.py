# SPDX-License-Identifier: Apache-2.0
"""Re-emit a node's events in Python, preserving the span context of each Erlang process.

The OpenTelemetry bridge makes a span current in the context in which its start event is emitted.
Each Erlang process with open spans therefore gets its own `contextvars.Context`, so that spans have
the same parents as on the node.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Mapping
from contextvars import Context
from itertools import count
from time import monotonic
from traceback import StackSummary
from typing import Any, Final, NamedTuple

from heliograph import Telemetry
from heliograph._core.spans import SPAN_CONTEXT
from heliograph.beam._event_plan import HEADERS, Field, Plan, Route
from heliograph.beam._values import unknown_exception
from heliograph.beam.errors import NodeError
from heliograph.erlang import Atom, Term, decode
from heliograph.erlang.errors import DecodeError

__all__ = ["EventReceiver", "Process"]

# These limits bound memory use. Real workloads rarely have more open spans.
_MAX_PROCESSES: Final = 10_000
_MAX_OPEN_SPANS_PER_PROCESS: Final = 64

_STALE_EPOCH: Final = -1
"""The drop epoch of a process whose events may have been missed between two observations."""

# IDs for spans without a `telemetry_span_context`. They are never reused, because spans from an
# earlier observation may still be open.
_span_ids: Final = count(1)


class OpenSpan(NamedTuple):
    """A span that has started but not ended."""

    span: str
    context: Hashable
    """The span's `telemetry_span_context`."""
    metadata: Mapping[str, Any]
    """The metadata of the start event."""
    started_ns: int
    """The node's system time at the start."""
    started_monotonic_ns: int = 0


class Crash(NamedTuple):
    """The abnormal exit of a process that has open spans."""

    noticed_at: float
    """When the observer learned of the exit, on its monotonic clock."""
    time_ns: int
    """The node's system time at the exit."""
    reason: BaseException


class Process:
    """An Erlang process that has open spans.

    Attributes:
        context: The context in which the process's events are emitted. It holds the current span.
        open: The open spans, oldest first.
        latest: The most recently started span of each name, even if it has ended.
        root_context: A snapshot of the context from before the first span started.
        span_contexts: A snapshot of the context from just after each start, by span name and
            `telemetry_span_context`. Only includes spans that may become parents.
        ended_parents: The names of spans that ended before one of their children.
        drop_epoch: The number of drop reports that had been received when the context was created.
    """

    __slots__ = (
        "context",
        "drop_epoch",
        "ended_parents",
        "latest",
        "open",
        "root_context",
        "span_contexts",
    )

    def __init__(self, drop_epoch: int, context: Context) -> None:
        self.open: list[OpenSpan] = []
        self.latest: dict[str, OpenSpan] = {}
        self.reset_context(drop_epoch, context)

    def reset_context(self, drop_epoch: int, context: Context) -> None:
        """Switch to a new context, so that no open span becomes the parent of later spans."""
        self.context: Context = context
        self.root_context: Context = context.copy()
        self.span_contexts: dict[tuple[str, Hashable], Context] = {}
        self.ended_parents: set[str] = set()
        self.drop_epoch: int = drop_epoch

    def find_span(self, span: str | None, span_context: Hashable) -> OpenSpan | None:
        """Return the newest open span with this name and, unless it is None, this context."""
        for open_span in self.open[::-1]:
            if open_span.span == span and span_context in {None, open_span.context}:
                return open_span
        return None

    def exclude_as_parent(self, span: str) -> bool:
        """Exclude spans with this name as parents, and return whether another parent remains."""
        enclosing = [context for (name, _), context in self.span_contexts.items() if name != span]
        self.context = (enclosing[-1] if enclosing else self.root_context).copy()
        return bool(enclosing)


class EventReceiver:
    """Decodes the events that the tap sends and emits them on a dispatcher.

    Attributes:
        counts: The number of events that were `executed` or were `dropped` by flow control on the
            node, and the number of events or individual values that were `unreadable`.
        processes: The processes that have open spans, by encoded pid.
    """

    def __init__(self, plan: Plan, telemetry: Telemetry) -> None:
        self.counts: Counter[str] = Counter()
        self._routes = plan.routes
        self._spans = plan.spans
        self._leaves = {name for name, span in plan.spans.items() if span.erlang.leaf}
        self._telemetry = telemetry
        self._execute = telemetry.execute
        self.processes: dict[bytes, Process] = {}
        # The process that started each span, for spans that any process can end.
        self._owners: dict[tuple[str | None, Hashable], bytes] = {}
        # The names of spans that have been started by one process and ended by another.
        self._handed_off: set[str] = set()
        self._crashed: dict[bytes, Crash] = {}
        self._drop_epoch = 0
        self._default_context = Context()

    def update_dropped(self, total: int) -> int:
        """Update the node's total of dropped events, and return the increase.

        A dropped event may have been the end of a span, so open spans stop being used as parents.
        """
        increase = total - self.counts["dropped"]
        if increase > 0:
            self.counts["dropped"] = total
            self._drop_epoch += 1
        return max(increase, 0)

    def receive(self, encoded_event: bytes) -> None:
        """Decode and emit an event, or count it as unreadable."""
        try:
            event: Any = decode(encoded_event)
            route_index, pids, values = event
            self._handle(self._routes[route_index], pids, values)
        except Exception:  # noqa: BLE001 - a malformed event must not affect other events
            self.counts["unreadable"] += 1
        else:
            self.counts["executed"] += 1

    def _handle(self, route: Route, pids: bytes | list[bytes], values: list[Term]) -> None:
        measurement_count = len(route.measurements)
        measurements = self._convert(route.measurements, values)
        metadata = self._convert(route.metadata, values[measurement_count:])
        kind = route.kind
        if kind == "undeclared":
            measurements = {**measurements.pop("numbers", {}), **measurements}
            metadata = metadata.get("samples", metadata)
        if isinstance(pids, bytes):
            pids = [pids]
        pid, *callers = pids  # only a task has callers
        if kind in {"point", "undeclared"}:
            _attach_frames(metadata)
            context = self._context_for(pid, *callers) or self._default_context
            context.run(self._execute, route.names[0], measurements, metadata)
        elif kind == "start":
            self._start(pid, callers, route, measurements, metadata, _parse_headers(values[-1]))
        elif kind == "whole":
            context = self._context_for(pid, *callers) or Context()
            self._emit_completed_span(context, route, measurements, metadata)
        else:
            self._end(pid, route, measurements, metadata)

    def _convert(self, fields: Iterable[Field], values: Iterable[Term]) -> dict[str, Any]:
        converted = {}
        for (key, convert, absent), value in zip(fields, values, strict=False):
            if type(value) is Atom and value in absent:
                continue
            try:
                converted[key] = convert(value)
            except DecodeError:
                self.counts["unreadable"] += 1
        return converted

    def _context_for(self, *pids: bytes) -> Context | None:
        """Return the context of the first of these processes that has open spans."""
        for pid in pids:
            process = self.processes.get(pid)
            if process is not None:
                return process.context
        return None

    def _start(
        self,
        pid: bytes,
        callers: Iterable[bytes],
        route: Route,
        measurements: Mapping[str, Any],
        metadata: dict[str, Any],
        headers: Mapping[str, str],
    ) -> None:
        """Emit a start event in its process's context, and track the span until it ends."""
        assert route.span is not None, "a start belongs to a span"
        span = route.span
        process = self._prepare_process(pid, callers, span)
        if SPAN_CONTEXT in metadata:
            self._owners[span, metadata[SPAN_CONTEXT]] = pid
        else:
            metadata[SPAN_CONTEXT] = next(_span_ids)
        span_context = metadata[SPAN_CONTEXT]

        if span in self._handed_off:
            # Jobs that a process hands off run concurrently, so they are siblings, not nested.
            has_parent = process.exclude_as_parent(span)
        else:
            has_parent = bool(process.span_contexts)
        carrier = {} if has_parent else headers  # a local parent takes precedence over the headers

        started_ns = _read_time(measurements, "system_time")
        monotonic_ns = _read_time(measurements, "monotonic_time")
        open_span = OpenSpan(span, span_context, metadata, started_ns, monotonic_ns)
        process.open.append(open_span)
        process.latest[span] = open_span
        is_leaf = span in self._leaves
        context = process.context.copy() if is_leaf else process.context
        context.run(self._emit_start, carrier, route.names[0], measurements, metadata)
        if not is_leaf:
            process.span_contexts[span, span_context] = context.copy()

    def _prepare_process(self, pid: bytes, callers: Iterable[bytes], span: str) -> Process:
        """Return the process that is starting a span, with the capacity and context for it."""
        self._enforce_limits(pid, span)
        process = self.processes.get(pid)
        if process is None:
            # A task's spans are children of its caller's current span.
            caller_context = self._context_for(*callers)
            context = Context() if caller_context is None else caller_context.copy()
            process = Process(self._drop_epoch, context)
            self.processes[pid] = process
        elif process.drop_epoch != self._drop_epoch or span in process.ended_parents:
            # The current span may never end, and would wrongly become the parent of all others.
            process.reset_context(self._drop_epoch, Context())
        return process

    def _enforce_limits(self, pid: bytes, span: str) -> None:
        """Evict a span or a process if tracking another span of `pid` would exceed a limit."""
        process = self.processes.get(pid)
        if process is None:
            if len(self.processes) >= _MAX_PROCESSES:
                oldest_pid = next(iter(self.processes))
                self.forget(oldest_pid)
        elif len(process.open) >= _MAX_OPEN_SPANS_PER_PROCESS:
            siblings = [open_span for open_span in process.open if open_span.span == span]
            if span in self._handed_off and siblings:
                # A request can hand off any number of jobs. An evicted job's end finds its span.
                self._close(pid, siblings[0])
            else:
                self.forget(pid)

    def _emit_start(
        self,
        headers: Mapping[str, str],
        event: str,
        measurements: Mapping[str, Any],
        metadata: Mapping[str, Any],
    ) -> None:
        """Emit a start event as a child of the remote span that `headers` identify, if any."""
        if not headers:
            self._execute(event, measurements, metadata)
            return
        with self._telemetry.propagator.extract(headers):
            self._execute(event, measurements, metadata)

    def record_crash(self, pid: bytes, time: int, reason: BaseException) -> None:
        """Record that a process crashed while it had open spans.

        Spans that no other process can end fail immediately. `fail_crashed` handles the rest.

        Args:
            pid: The encoded pid.
            time: The exit time, in nanoseconds since the epoch.
            reason: The exit reason.
        """
        if pid in self.processes:
            self._crashed[pid] = Crash(monotonic(), time, reason)
            self._fail(
                pid, lambda open_span: (open_span.span, open_span.context) not in self._owners
            )

    def fail_crashed(self, min_age_s: float) -> None:
        """Fail the remaining spans of processes that crashed at least `min_age_s` seconds ago."""
        for pid, crash in list(self._crashed.items()):
            if monotonic() - crash.noticed_at >= min_age_s:
                self._fail(pid, lambda _: True)
                self._crashed.pop(pid, None)

    def _fail(self, pid: bytes, is_lost: Callable[[OpenSpan], bool]) -> None:
        """Emit an exception event, dated at the process's exit, for each of its lost spans."""
        process = self.processes[pid]
        if process.drop_epoch != self._drop_epoch:
            return  # the spans may have ended in events that were dropped
        crash = self._crashed[pid]
        lost_spans = [open_span for open_span in process.open if is_lost(open_span)]
        for open_span in reversed(lost_spans):
            metadata = self._known_metadata(open_span, process)
            metadata[SPAN_CONTEXT] = open_span.context
            metadata.update(kind="exit", reason=crash.reason, stacktrace=StackSummary())
            duration = max(crash.time_ns - open_span.started_ns, 0)
            measurements = {
                "duration": duration,
                "monotonic_time": open_span.started_monotonic_ns + duration,
                "system_time": crash.time_ns,
            }
            process.context.run(
                self._execute, f"{open_span.span}.exception", measurements, metadata
            )
            self._close(pid, open_span)

    def _known_metadata(self, span: OpenSpan, process: Process) -> dict[str, Any]:
        """Return the fields of a lost span's exception event that it or its inner span has."""
        spec = self._spans.get(span.span)
        if spec is None:  # it was adopted from an observation with other catalogs
            return {}
        values = span.metadata
        inner = process.latest.get(spec.erlang.inner or "")
        if inner is not None and inner.started_ns >= span.started_ns:
            values = {**inner.metadata, **values}
        return {use.key: values[use.key] for use in spec.exception.metadata if use.key in values}

    def _close(self, pid: bytes, open_span: OpenSpan) -> None:
        """Stop tracking a span."""
        process = self.processes[pid]
        process.open.remove(open_span)
        process.span_contexts.pop((open_span.span, open_span.context), None)
        self._owners.pop((open_span.span, open_span.context), None)
        if not process.open:
            self.forget(pid)

    def forget(self, pid: bytes) -> list[OpenSpan]:
        """Stop tracking a process, and return its open spans."""
        remaining = self.processes.pop(pid).open
        for open_span in remaining:
            self._owners.pop((open_span.span, open_span.context), None)
        self._crashed.pop(pid, None)
        return remaining

    def take_over(
        self, earlier: EventReceiver, can_end: Callable[[Hashable], bool]
    ) -> list[OpenSpan]:
        """Adopt the open spans and known crashes of an earlier observation of the same node.

        Args:
            earlier: The earlier observation's receiver, which is left empty.
            can_end: Returns whether a `telemetry_span_context` identifies its span across
                observations.

        Returns:
            The spans that can no longer end. Those of crashed processes fail instead.
        """
        for pid in list(earlier._crashed):
            earlier._fail(pid, lambda span: not can_end(span.context))
        lost = []
        for pid, earlier_process in list(earlier.processes.items()):
            crash = earlier._crashed.get(pid)
            spans = earlier.forget(pid)
            lost += [span for span in spans if not can_end(span.context)]
            adopted = [span for span in spans if can_end(span.context)]
            if not adopted:
                continue
            process = self.processes.setdefault(pid, Process(_STALE_EPOCH, Context()))
            process.open[:0] = adopted
            for span in adopted:
                self._owners[span.span, span.context] = pid
            if crash is not None and earlier_process.drop_epoch == earlier._drop_epoch:
                self._crashed[pid] = crash
                process.drop_epoch = self._drop_epoch
        return lost

    def _end(
        self, pid: bytes, route: Route, measurements: Mapping[str, Any], metadata: dict[str, Any]
    ) -> None:
        """Emit a stop or exception event in the context of the process that started its span."""
        if route.kind == "exception":
            _complete_exception(metadata)
        span_context = metadata.setdefault(SPAN_CONTEXT, None)
        # A span may be ended by another process, even after the one that started it has exited.
        owner_pid = self._owners.get((route.span, span_context), pid)
        owner = self.processes.get(owner_pid)
        if owner is None:  # the start event wasn't observed
            self._default_context.run(self._execute, route.names[0], measurements, metadata)
            return
        open_span = owner.find_span(route.span, span_context)
        if open_span is not None:
            _inherit_start_metadata(metadata, route.metadata, open_span)
            if pid != owner_pid:
                self._handed_off.add(open_span.span)
            elif open_span is not owner.open[-1]:
                owner.ended_parents.add(open_span.span)
            self._close(owner_pid, open_span)
        owner.context.run(self._execute, route.names[0], measurements, metadata)

    def _emit_completed_span(
        self,
        context: Context,
        route: Route,
        measurements: dict[str, Any],
        metadata: dict[str, Any],
    ) -> None:
        """Emit a start and a stop event for a span that the node only reports on completion."""
        metadata[SPAN_CONTEXT] = next(_span_ids)
        duration = measurements.setdefault("duration", 0)
        start = {
            "system_time": measurements.pop("system_time") - duration,
            "monotonic_time": measurements["monotonic_time"] - duration,
        }
        start_metadata = {key: value for key, value in metadata.items() if key in route.at_start}
        context.run(self._execute, route.names[0], start, start_metadata)
        context.run(self._execute, route.names[1], measurements, metadata)


def _read_time(measurements: Mapping[str, Any], key: str) -> int:
    """Return a time in nanoseconds, or 0 if the emitter didn't supply a valid one."""
    time = measurements.get(key)
    return time if type(time) is int else 0


def _complete_exception(metadata: dict[str, Any]) -> None:
    """Ensure that an exception event has a reason and a stack trace."""
    if metadata.get("reason") is None:  # a span only counts as failed if it has a reason
        metadata["reason"] = unknown_exception()
    metadata.setdefault("stacktrace", StackSummary())
    _attach_frames(metadata)


def _attach_frames(metadata: Mapping[str, Any]) -> None:
    """Attach the node's stack trace to the exception as a note, since it has no traceback."""
    frames = metadata.get("stacktrace")
    if frames and type(frames) is StackSummary and isinstance(metadata.get("reason"), NodeError):
        text = "".join(frames.format()).rstrip()
        metadata["reason"].add_note(f"On the node (most recent call last):\n{text}")


def _inherit_start_metadata(
    metadata: dict[str, Any], fields: Iterable[Field], open_span: OpenSpan
) -> None:
    """Copy the fields that an end event omits from its start event."""
    metadata[SPAN_CONTEXT] = open_span.context
    for field in fields:
        if field.key in open_span.metadata:
            metadata.setdefault(field.key, open_span.metadata[field.key])


def _parse_headers(values: Term) -> dict[str, str]:
    """Return the trace context headers of a start event, which has none without a request."""
    if type(values) is not list:
        return {}
    return {
        name: value.decode("latin-1")
        for name, value in zip(HEADERS, values, strict=False)
        if type(value) is bytes
    }
