# SPDX-License-Identifier: Apache-2.0
"""Restore the context when a span or block ends while something else is attached on top of it.

There are two causes, which look the same in the context:

*   The span's body left something attached, such as baggage or the span of a suspended generator.
    That must be discarded, as the SDK does, or it would apply to all later operations.
*   The span ends out of order, in a generator or a callback. Whatever is attached belongs to code
    that is still running, and must stay.

The call stack tells them apart: a `with` statement outside of a generator runs nothing but its
body, so whatever is attached when it exits was left by that body. Spans whose own context is
current never get here.

Three terms are used below:

*   A span is *left behind* if it has ended, but is still in a context or may return to one. It then
    reports its predecessor's IDs, so that it doesn't become the parent of later spans.
*   A span is *unwound* if it is still open, but an enclosing block has removed it from the context.
    When it ends, it must not restore that block's context.
*   *Twins* are the spans that several bridges create for one operation. They share one token, so
    only one of them can restore the context.
"""

from __future__ import annotations

import contextvars
import sys
from collections.abc import Callable
from inspect import CO_ASYNC_GENERATOR, CO_GENERATOR, currentframe
from types import FrameType
from typing import Any, Final

from opentelemetry.context import Context, create_key
from opentelemetry.trace import get_current_span

from heliograph.otel.recording.current_span import CURRENT_CONTEXT, EMPTY_CONTEXT, ContextSpan

_EXIT_METHODS: Final = frozenset({"__exit__", "__aexit__"})
# What a thread or task sees while nothing is attached.
_INITIAL_CONTEXT: Final = contextvars.Context().run(CURRENT_CONTEXT.get)
# Identifies the innermost `ContextBlock` that a context was derived from.
_BLOCK_ID_KEY: Final = create_key("heliograph-block")


class ContextBlock:
    """A context manager that attaches a context, and unwinds it on exit as a span does.

    The exception is a span that starts in the block and is still open, as in a framework's "before
    request" hook. It stays current, and restores the block's previous context when it ends.

    Args:
        derive: Receives the current context on entry, and returns the one to attach.
    """

    __slots__ = ("_context", "_derive", "_previous", "_token")

    def __init__(self, derive: Callable[[Context], Context]) -> None:
        self._derive = derive

    def __enter__(self) -> None:
        self._previous = CURRENT_CONTEXT.get()
        # The ID isn't `self`, or each context would keep all of its predecessors alive.
        self._context = Context({**self._derive(self._previous), _BLOCK_ID_KEY: object()})
        self._token = CURRENT_CONTEXT.set(self._context)

    def __exit__(self, *_: object) -> None:
        attached = CURRENT_CONTEXT.get()
        if attached is not self._context:
            if self._has_open_span(attached):
                self._hand_over(attached)
                return
            if not self._was_left_by_body(attached, caller=sys._getframe(1)):
                return
        try:
            CURRENT_CONTEXT.reset(self._token)
        except ValueError:  # the block was entered in another task or thread
            if self._encloses(attached):
                CURRENT_CONTEXT.set(self._previous)

    def _encloses(self, context: Context) -> bool:
        return context.get(_BLOCK_ID_KEY) is self._context[_BLOCK_ID_KEY]

    def _was_left_by_body(self, attached: Context, caller: FrameType) -> bool:
        if not self._encloses(attached):
            # Either the body has replaced the whole context, or this block was already unwound.
            # The latter takes a generator or a wrapper, such as `ExitStack`.
            return not _is_part_of_exit(caller) and _is_exiting_with_statement()
        return not self._has_other_span(attached) or _is_exiting_with_statement()

    def _has_other_span(self, context: Context) -> bool:
        own_ids = get_current_span(self._context).get_span_context()
        return get_current_span(context).get_span_context() != own_ids

    def _has_open_span(self, context: Context) -> bool:
        """Return whether the context's span became current in this block, and has yet to end."""
        if not (self._encloses(context) and self._has_other_span(context)):
            return False
        span = get_current_span(context)
        ids = span.get_span_context()
        return ids.is_valid and not ids.is_remote and not _has_ended(span)

    def _hand_over(self, attached: Context) -> None:
        """Make the outermost open span restore the previous context, unless it is not ours."""
        span = get_current_span(attached)
        while isinstance(span, ContextSpan) and hasattr(span, "previous"):
            if not self._has_open_span(span.previous):
                for twin in (span, *span.twins.values()):
                    twin.previous = self._previous
                    twin.token = self._token
                return
            span = get_current_span(span.previous)


def _has_ended(span: Any) -> bool:
    # Unsampled spans have no end time. A library's has a flag instead, and an event's can only be
    # current after its end if it was left behind.
    return (
        getattr(span, "end_time", None) is not None
        or getattr(span, "has_ended", False)
        or getattr(span, "left_behind", False)
    )


def unwind_context(span: ContextSpan) -> None:
    """Discard what the body of an ending span left attached, and update `span.left_behind`."""
    attached = CURRENT_CONTEXT.get()
    current_span = get_current_span(attached)
    ends_in_order = not _has_outlived_parent(span, current_span) and _is_exiting_with_statement()

    # The span counts as left behind unless one of the steps below shows that it was removed.
    span.left_behind = True
    if not ends_in_order and current_span is not span:
        # The current span belongs to running code, so the context stays as it is. This span is
        # only gone from it if a twin has restored the context, which releases its `previous`.
        span.left_behind = all(twin.previous is not EMPTY_CONTEXT for twin in span.twins.values())
        return

    try:
        CURRENT_CONTEXT.reset(span.token)
    except ValueError:  # the span started in another context, which can't be changed from here
        return
    except RuntimeError:  # a twin has already used the token, so its result applies
        span.left_behind = any(twin.left_behind for twin in span.twins.values())
        return

    # After an out-of-order end, running code may still hold a token that brings the span back.
    # `SafeContext` accepts the token of another context, but then leaves this one unchanged.
    if ends_in_order and CURRENT_CONTEXT.get() is not attached:
        span.left_behind = not _unwind_inner_spans(span, current_span)


def _has_outlived_parent(span: ContextSpan, current_span: Any) -> bool:
    """Return whether an enclosing block has exited, whose context must not become current again."""
    if span.is_unwound or CURRENT_CONTEXT.get() is _INITIAL_CONTEXT:
        return True
    # Another tracer's span doesn't set `is_unwound`. Its block has exited if it ended during this
    # span, and a different open span has become current.
    parent_end_ns = getattr(get_current_span(span.previous), "end_time", None) or 0
    return (
        parent_end_ns >= span.start_time
        and current_span is not span
        and current_span.is_recording()
    )


def _unwind_inner_spans(span: ContextSpan, current_span: Any) -> bool:
    """Keep the spans inside `span` from making it current again, and return whether that worked.

    It doesn't work for another tracer's span, which always restores its predecessor when it ends.
    """
    # Follow the predecessors from the current span down to `span`. Spans that were started through
    # the OpenTelemetry API have no `previous`.
    inner_spans: list[ContextSpan] = []
    while isinstance(current_span, ContextSpan) and hasattr(current_span, "previous"):
        if current_span is span or span in current_span.twins.values():
            for inner in inner_spans:
                inner.is_unwound = True
            return True
        inner_spans += [current_span, *current_span.twins.values()]
        current_span = get_current_span(current_span.previous)
    # The chain ended early. A remote parent or an empty context never ends, so it restores nothing.
    foreign_ids = current_span.get_span_context()
    return bool(foreign_ids.is_remote or not foreign_ids.is_valid)


def _is_exiting_with_statement() -> bool:
    """Return whether the current event comes from a `with` statement outside of a generator.

    Only the body of such a statement can have changed the context since the span started.
    """
    frame = currentframe()
    # Skip heliograph's event dispatch, up to the exit method that emitted the event.
    while frame is not None and frame.f_code.co_name not in _EXIT_METHODS:
        if not frame.f_globals.get("__name__", "").startswith("heliograph."):
            return False  # the application emitted the event itself
        frame = frame.f_back
    # Skip that method and any wrappers, such as `ExitStack`, up to the code that uses them.
    while frame is not None and _is_part_of_exit(frame):
        frame = frame.f_back
    return not (frame is None or _is_generator(frame) or _calls_exit_explicitly(frame))


def _is_part_of_exit(frame: FrameType) -> bool:
    """Return whether a frame is an exit method, its helper, or a `@contextmanager` generator."""
    if frame.f_code.co_name in _EXIT_METHODS:
        return True
    if frame.f_back is None or frame.f_back.f_code.co_name not in _EXIT_METHODS:
        return False
    # An exit method has called or resumed this frame.
    if _is_generator(frame):
        return not isinstance(sys.exception(), GeneratorExit)  # rules out `contextlib.closing`
    return _calls_exit_explicitly(frame)


def _calls_exit_explicitly(frame: FrameType) -> bool:
    """Return whether a frame's code names an exit method, which a `with` statement doesn't do."""
    return not _EXIT_METHODS.isdisjoint(frame.f_code.co_names)


def _is_generator(frame: FrameType) -> bool:
    return bool(frame.f_code.co_flags & (CO_GENERATOR | CO_ASYNC_GENERATOR))
