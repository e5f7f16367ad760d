# SPDX-License-Identifier: Apache-2.0
"""Trace assembly from spans that may arrive out of order, in several batches, or not at all.

A trace is shown after a short quiet period once its root span has arrived, or after a longer one
if it has not. A late span causes the trace to be shown again. Memory use is bounded. The caller
passes in the current time, in seconds of any clock.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from heliograph.apps.collect._model import Span

_MAX_INDENT_CHARS: Final = 3 * 32
"""Limits the indentation, because a chain of jobs may be thousands of levels deep."""


@dataclass(frozen=True, slots=True)
class FlushDelays:
    """How long to wait for more data before showing what has arrived."""

    quiet: float = 0.25
    """Idle time in seconds if the data seems complete."""
    rootless_idle_s: float = 2.0
    """Idle time in seconds if the root span is missing."""
    max_delay_s: float = 5.0
    """Maximum delay in seconds, even if data keeps arriving."""


@dataclass(frozen=True, slots=True)
class Trace:
    """The spans of a trace received so far."""

    trace_id: str
    spans: tuple[Span, ...]
    late: frozenset[str] = frozenset()
    """The IDs of spans that arrived after the trace was last shown. Empty the first time."""


@dataclass(slots=True)
class _TraceState:
    spans: dict[str, Span] = field(default_factory=dict)
    unshown: set[str] = field(default_factory=set)
    shown: bool = False
    has_root: bool = False
    first_arrival: float = 0.0
    last_arrival: float = 0.0


class Traces:
    """Groups spans by trace and decides when to show each trace.

    It retains up to `capacity` spans, even after showing them, so late spans can join their trace.
    """

    def __init__(self, delays: FlushDelays | None = None, capacity: int = 20_000) -> None:
        self._delays = delays or FlushDelays()
        self._capacity = capacity
        self._span_count = 0
        self._states: OrderedDict[str, _TraceState] = OrderedDict()
        self._pending: dict[str, _TraceState] = {}
        self._evicted: list[Trace] = []

    def add(self, span: Span, now: float) -> None:
        trace_id = span.trace_id
        state = self._states.setdefault(trace_id, _TraceState())
        if state.spans.get(span.span_id) == span:
            return  # the sender has retried a request
        self._states.move_to_end(trace_id)
        if not state.unshown:
            state.first_arrival = now
            self._pending[trace_id] = state
        if span.span_id not in state.spans:
            self._span_count += 1
        state.spans[span.span_id] = span
        state.unshown.add(span.span_id)
        state.last_arrival = now
        state.has_root = state.has_root or span.parent_id is None
        while self._span_count > self._capacity:
            oldest_id, oldest = self._states.popitem(last=False)
            self._span_count -= len(oldest.spans)
            if self._pending.pop(oldest_id, None) is not None:
                self._evicted.append(_mark_shown(oldest_id, oldest))

    def due(self, now: float) -> list[Trace]:
        ready, self._evicted = self._evicted, []
        for trace_id, state in list(self._pending.items()):
            if self._deadline(state) <= now:
                del self._pending[trace_id]
                ready.append(_mark_shown(trace_id, state))
        return ready

    def rest(self) -> list[Trace]:
        """Return all traces that have not been shown yet, regardless of their deadline."""
        ready, self._evicted = self._evicted, []
        ready += [_mark_shown(trace_id, state) for trace_id, state in self._pending.items()]
        self._pending.clear()
        return ready

    def next_due(self) -> float | None:
        """Return when the next trace is due, or None if none is pending."""
        if self._evicted:
            return float("-inf")
        return min(map(self._deadline, self._pending.values()), default=None)

    def _deadline(self, state: _TraceState) -> float:
        delays = self._delays
        wait = delays.quiet if state.has_root else delays.rootless_idle_s
        return min(state.last_arrival + wait, state.first_arrival + delays.max_delay_s)


def _mark_shown(trace_id: str, state: _TraceState) -> Trace:
    late = frozenset(state.unshown) if state.shown else frozenset()
    state.unshown.clear()
    state.shown = True
    return Trace(trace_id, tuple(state.spans.values()), late)


@dataclass(frozen=True, slots=True)
class Branch:
    """A span's row in the trace tree."""

    span: Span
    guide: str
    """The tree-drawing characters that precede the span's name."""
    is_orphan: bool
    """Whether the span's parent is missing."""


def branches(spans: Iterable[Span]) -> list[Branch]:
    """Arrange spans as a tree in depth-first order, with siblings sorted by start time.

    Each span appears exactly once. If parent IDs form a cycle, its earliest span becomes a root.
    """
    by_id = {span.span_id: span for span in spans}
    ordered = sorted(by_id.values(), key=lambda span: (span.start, -span.end))
    children: dict[str, list[Span]] = {}
    roots: list[Span] = []
    for span in ordered:
        if span.parent_id in by_id and span.parent_id != span.span_id:
            children.setdefault(str(span.parent_id), []).append(span)
        else:
            roots.append(span)
    seen: set[str] = set()
    rows = list(_walk(roots, children, seen))
    for span in ordered:
        if span.span_id not in seen:
            rows.extend(_walk([span], children, seen))
    return rows


def _walk(
    roots: Iterable[Span], children: Mapping[str, Sequence[Span]], seen: set[str]
) -> Iterator[Branch]:
    for root in roots:
        # Use an explicit stack, because a trace may be deeper than the recursion limit.
        stack = [(root, "", "")]
        seen.add(root.span_id)
        while stack:
            span, guide, child_prefix = stack.pop()
            # A top-level span with a parent ID is an orphan or part of a cycle.
            yield Branch(span, guide, is_orphan=not guide and span.parent_id is not None)
            unseen_children = [
                child for child in children.get(span.span_id, ()) if child.span_id not in seen
            ]
            seen.update(child.span_id for child in unseen_children)
            for index, child in enumerate(reversed(unseen_children)):
                connector, continuation = ("└─ ", "   ") if index == 0 else ("├─ ", "│  ")
                if len(child_prefix) >= _MAX_INDENT_CHARS:
                    # The dotted connector marks a child that is not indented any further.
                    connector, continuation = "└┄ ", ""
                stack.append((child, child_prefix + connector, child_prefix + continuation))
