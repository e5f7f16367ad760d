# SPDX-License-Identifier: Apache-2.0
"""Restore the context when a span or an `extract` block ends under something attached later.

If its own body attached that, such as baggage, it must be discarded, or it would apply to all later
operations. If other code did, while a generator was suspended or a callback was pending, it must
stay. Each end is therefore classified first, and its `_Ending` decides what happens:

    Ending         Condition                                         Previous context
    -------------  ------------------------------------------------  -----------------------
    IN_ORDER       Its `with` statement exits, outside a generator.  Restored
    STILL_CURRENT  It ends out of order, and its span is current.    Restored
    SUPERSEDED     It ends out of order, and its span is not.        Not restored
    OUTLIVED       A span that started in the block is still open.   Restored when that ends

An end is never in order if an enclosing block has already exited, as can happen with an
`ExitStack`, because restoring the context would bring that block back.

The manual states the first rule in `opentelemetry/mapping.md`. Two flags keep an ended span from
being a parent:

*   `left_behind`: the span has ended, but is still in a context or may return to one. It reports
    its predecessor's IDs from then on.
*   `is_unwound`: the span is open, but an enclosing span has ended in order. Its own end is then
    out of order, so that it doesn't bring that span back.

*Twins* are the spans that several bridges create for one operation. They share one token, so only
one of them can restore the context.
"""

from __future__ import annotations

import contextvars
import sys
from collections.abc import Callable
from enum import Enum, auto
from types import FrameType
from typing import Final, TypeGuard

from opentelemetry.context import Context, create_key
from opentelemetry.trace import Span, get_current_span

from heliograph._core.context import MessageBlock
from heliograph.otel._recording.current_span import CURRENT_CONTEXT, EMPTY_CONTEXT, ContextSpan
from heliograph.otel._recording.with_statements import is_exiting_with_statement, is_part_of_exit

# What a thread or task sees while nothing is attached.
_INITIAL_CONTEXT: Final = contextvars.Context().run(CURRENT_CONTEXT.get)
# Identifies the innermost `ContextBlock` that a context was derived from.
_BLOCK_ID_KEY: Final = create_key("heliograph-block")


class _Ending(Enum):
    IN_ORDER = auto()
    STILL_CURRENT = auto()
    SUPERSEDED = auto()
    OUTLIVED = auto()  # only for blocks


def unwind_context(span: ContextSpan) -> None:
    """Apply the rules to an ending span whose context isn't current, and set `left_behind`."""
    current_span = get_current_span()
    ending = _classify_span_end(span, current_span)
    if ending is _Ending.SUPERSEDED:
        span.left_behind = not _was_removed_by_twin(span)
        return

    try:
        is_restored = _reset_context(span.token)
    except RuntimeError:  # a twin has already used the token, so its result applies
        span.left_behind = any(twin.left_behind for twin in span.twins.values())
        return

    if is_restored and ending is _Ending.IN_ORDER:
        _unwind_inner_spans(span, current_span)
    else:
        # The span is still set in another context, or running code holds a token that restores it.
        span.left_behind = True


def _classify_span_end(span: ContextSpan, current_span: Span) -> _Ending:
    if not _has_outlived_parent(span, current_span) and is_exiting_with_statement():
        return _Ending.IN_ORDER
    return _Ending.STILL_CURRENT if current_span is span else _Ending.SUPERSEDED


def _has_outlived_parent(span: ContextSpan, current_span: Span) -> bool:
    """Return whether an enclosing block has exited, whose context must not become current again."""
    if span.is_unwound or CURRENT_CONTEXT.get() is _INITIAL_CONTEXT:
        return True
    # Another tracer's span doesn't set `is_unwound`, so infer that its block has exited.
    parent_end_ns = getattr(get_current_span(span.previous), "end_time", None) or 0
    parent_ended_meanwhile = parent_end_ns >= span.start_time
    return parent_ended_meanwhile and current_span is not span and current_span.is_recording()


def _was_removed_by_twin(span: ContextSpan) -> bool:
    # An ended span releases its `previous` unless it is left behind.
    return any(twin.previous is EMPTY_CONTEXT for twin in span.twins.values())


def _reset_context(token: contextvars.Token[Context]) -> bool:
    """Restore the context from before `token`, or return False if another task or thread has it."""
    attached = CURRENT_CONTEXT.get()
    try:
        CURRENT_CONTEXT.reset(token)
    except ValueError:
        return False
    return CURRENT_CONTEXT.get() is not attached  # `SafeContext` ignores such a token silently


def _unwind_inner_spans(span: ContextSpan, innermost: Span) -> None:
    """Mark the spans inside `span` as unwound, or leave `span` behind if one of them isn't ours."""
    inner_spans: list[ContextSpan] = []
    candidate = innermost
    while _is_event_span(candidate):
        if span in _with_twins(candidate):
            for inner in inner_spans:
                inner.is_unwound = True
            span.left_behind = False
            return
        inner_spans += _with_twins(candidate)
        candidate = get_current_span(candidate.previous)
    # Another tracer's span always restores its predecessor when it ends.
    span.left_behind = _is_local(candidate)


class ContextBlock:
    """A context manager that attaches a context, and applies the rules above on exit.

    It also ends the fields that are bound in it.

    Args:
        derive: Receives the current context on entry, and returns the one to attach.
    """

    __slots__ = ("_bindings", "_context", "_derive", "_previous", "_token")

    def __init__(self, derive: Callable[[Context], Context]) -> None:
        self._derive = derive
        self._bindings = MessageBlock()

    def __enter__(self) -> None:
        self._bindings.__enter__()
        self._previous = CURRENT_CONTEXT.get()
        # The ID isn't `self`, or each context would keep all of its predecessors alive.
        self._context = Context({**self._derive(self._previous), _BLOCK_ID_KEY: object()})
        self._token = CURRENT_CONTEXT.set(self._context)

    def __exit__(self, *_: object) -> None:
        attached = CURRENT_CONTEXT.get()
        if attached is self._context:
            self._restore(attached)
            self._bindings.end(hand_over=True)
            return
        ending = self._classify_end(attached, caller=sys._getframe(1))
        if ending is _Ending.OUTLIVED:
            self._hand_over(attached)
        elif ending is not _Ending.SUPERSEDED:
            self._restore(attached)
        self._bindings.end(hand_over=ending not in {_Ending.OUTLIVED, _Ending.SUPERSEDED})

    def _classify_end(self, attached: Context, caller: FrameType) -> _Ending:
        if self._has_open_span(attached):  # as after a framework's "before request" hook
            return _Ending.OUTLIVED
        if self._encloses(attached) and self._has_same_span(attached):
            return _Ending.STILL_CURRENT
        if not self._encloses(attached) and is_part_of_exit(caller):
            # A wrapper such as `ExitStack` may have kept this block open beyond an enclosing one.
            return _Ending.SUPERSEDED
        return _Ending.IN_ORDER if is_exiting_with_statement() else _Ending.SUPERSEDED

    def _restore(self, attached: Context) -> None:
        try:
            CURRENT_CONTEXT.reset(self._token)
        except ValueError:  # the block was entered in another task or thread
            if self._encloses(attached):
                CURRENT_CONTEXT.set(self._previous)

    def _hand_over(self, attached: Context) -> None:
        """Make the outermost open span restore the previous context, unless it is not ours."""
        span = get_current_span(attached)
        while _is_event_span(span) and self._has_open_span(span.previous):
            span = get_current_span(span.previous)
        if _is_event_span(span):
            for twin in _with_twins(span):
                twin.previous = self._previous
                twin.token = self._token

    def _encloses(self, context: Context) -> bool:
        return context.get(_BLOCK_ID_KEY) is self._context[_BLOCK_ID_KEY]

    def _has_same_span(self, context: Context) -> bool:
        own_ids = get_current_span(self._context).get_span_context()
        return get_current_span(context).get_span_context() == own_ids

    def _has_open_span(self, context: Context) -> bool:
        """Return whether the context's span became current in this block, and has yet to end."""
        span = get_current_span(context)
        is_inner_span = self._encloses(context) and not self._has_same_span(context)
        return is_inner_span and _is_local(span) and not _has_ended(span)


def _with_twins(span: ContextSpan) -> list[ContextSpan]:
    return [span, *span.twins.values()]


def _is_event_span(span: Span) -> TypeGuard[ContextSpan]:
    """Return whether an event started the span, as opposed to the OpenTelemetry API."""
    return isinstance(span, ContextSpan) and hasattr(span, "previous")


def _is_local(span: Span) -> bool:
    """Return whether a span ends in this process, unlike a remote parent or the invalid span."""
    ids = span.get_span_context()
    return ids.is_valid and not ids.is_remote


def _has_ended(span: Span) -> bool:
    return (
        getattr(span, "end_time", None) is not None  # a sampled span
        or getattr(span, "has_ended", False)  # a library's unsampled span
        or getattr(span, "left_behind", False)  # an event's unsampled span
    )
