# SPDX-License-Identifier: Apache-2.0
"""Restore the context when a span ends while something else is attached on top of it.

There are two causes, which look the same in the context:

*   The span's body left something attached, such as baggage or the span of a suspended generator.
    That must be discarded, as the SDK does, or it would apply to all later operations.
*   The span ends out of order, in a generator or a callback. Whatever is attached belongs to code
    that is still running, and must stay.

The call stack tells them apart. Spans whose own context is current never get here.
"""

from __future__ import annotations

import contextvars
import sys
from inspect import CO_ASYNC_GENERATOR, CO_GENERATOR, currentframe
from types import FrameType
from typing import Any, Final

from opentelemetry.trace import get_current_span

from heliograph.otel.recording.current_span import CURRENT_CONTEXT, EMPTY_CONTEXT, ContextSpan

_EXIT_METHODS: Final = frozenset({"__exit__", "__aexit__"})
_INITIAL_CONTEXT: Final = contextvars.Context().run(CURRENT_CONTEXT.get)


def unwind_context(span: ContextSpan) -> None:
    """Discard what the body of an ending span left attached, and update `span.left_behind`."""
    attached = CURRENT_CONTEXT.get()
    current = get_current_span(attached)
    ends_block = not _has_outlived_parent(span, current) and _is_exiting_block()
    span.left_behind = True
    if not ends_block and current is not span:
        # A twin that has already restored the context has also released its `previous`.
        span.left_behind = all(twin.previous is not EMPTY_CONTEXT for twin in span.twins.values())
        return
    try:
        CURRENT_CONTEXT.reset(span.token)
    except ValueError:  # the span started in another context
        return
    except RuntimeError:  # a twin has already used the token
        span.left_behind = any(twin.left_behind for twin in span.twins.values())
        return
    # `SafeContext` accepts the token of another context, but then leaves this one unchanged.
    if ends_block and CURRENT_CONTEXT.get() is not attached:
        span.left_behind = not _unwind_inner_spans(span, current)


def _has_outlived_parent(span: ContextSpan, current: Any) -> bool:
    """Return whether an enclosing block has exited, whose context must not become current again."""
    if span.is_unwound or CURRENT_CONTEXT.get() is _INITIAL_CONTEXT:
        return True
    # Another tracer's span doesn't set `is_unwound`.
    parent_end_ns = getattr(get_current_span(span.previous), "end_time", None) or 0
    return parent_end_ns >= span.start_time and current is not span and current.is_recording()


def _unwind_inner_spans(span: ContextSpan, current: Any) -> bool:
    """Keep the spans inside `span` from making it current again, and return whether that worked.

    It doesn't work for another tracer's span, which always restores its predecessor when it ends.
    """
    inner_spans: list[ContextSpan] = []
    while isinstance(current, ContextSpan) and hasattr(current, "previous"):
        if current is span or span in current.twins.values():
            for inner in inner_spans:
                inner.is_unwound = True
            return True
        inner_spans += [current, *current.twins.values()]
        current = get_current_span(current.previous)
    other = current.get_span_context()
    return bool(other.is_remote or not other.is_valid)


def _is_exiting_block() -> bool:
    """Return whether the current event comes from a `with` statement outside of a generator.

    Only the body of such a statement can have changed the context since the span started.
    """
    frame = currentframe()
    while frame is not None and frame.f_code.co_name not in _EXIT_METHODS:
        if not frame.f_globals.get("__name__", "").startswith("heliograph."):
            return False  # the application emitted the event itself
        frame = frame.f_back
    while frame is not None and _is_context_manager(frame):
        frame = frame.f_back
    return not (frame is None or _is_generator(frame) or _calls_exit(frame))


def _is_context_manager(frame: FrameType) -> bool:
    """Return whether a frame is an exit method, its helper, or a `@contextmanager` generator."""
    if frame.f_code.co_name in _EXIT_METHODS:
        return True
    if frame.f_back is None or frame.f_back.f_code.co_name not in _EXIT_METHODS:
        return False
    if _is_generator(frame):
        return not isinstance(sys.exception(), GeneratorExit)  # rules out `contextlib.closing`
    return _calls_exit(frame)


def _calls_exit(frame: FrameType) -> bool:
    """Return whether a frame's code names an exit method, which a `with` statement doesn't do."""
    return not _EXIT_METHODS.isdisjoint(frame.f_code.co_names)


def _is_generator(frame: FrameType) -> bool:
    return bool(frame.f_code.co_flags & (CO_GENERATOR | CO_ASYNC_GENERATOR))
