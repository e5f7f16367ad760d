# SPDX-License-Identifier: Apache-2.0
"""Relate the spans that several bridges create for one operation, which are called *twins*.

The last twin becomes current, each has its parent in its own bridge, and in the built-in pipeline
they share their IDs.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from opentelemetry.context import Context
from opentelemetry.trace import set_span_in_context

from heliograph import EMPTY
from heliograph.otel._recording.current_span import CURRENT_SPAN, ContextSpan


def find_twins(
    open_spans: Mapping[object, ContextSpan | None], context: Context
) -> dict[object, ContextSpan]:
    """Return the spans that other bridges have just started for an operation, oldest first.

    Args:
        open_spans: The span that each other bridge has open for the operation, if any.
        context: The current context.
    """
    for other, span in open_spans.items():
        if span is not None and span.current is context:
            return {**span.twins, other: span}
    return {}


def parent_context(bridge: object, context: Context) -> Context:
    """Return the context with its current span replaced by its twin in `bridge`, if it has one."""
    span = context.get(CURRENT_SPAN)
    if isinstance(span, ContextSpan) and bridge in span.twins and not span.left_behind:
        return set_span_in_context(span.twins[bridge], context)
    return context


def join_twin(span: ContextSpan, twin: ContextSpan) -> None:
    """Make `span` restore the context from before its twin, and share the twin's bound fields."""
    span.token = twin.token
    if span.request is not None and twin.request is not None:
        span.request.end()
        span.request = twin.request


def has_current_twin(bridge: object, span: ContextSpan, context: Context) -> bool:
    """Return whether the current span is a later twin of the span that `bridge` has started."""
    twins: Any = getattr(context.get(CURRENT_SPAN), "twins", EMPTY)
    return twins.get(bridge) is span
