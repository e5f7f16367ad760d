# SPDX-License-Identifier: Apache-2.0
"""Separates background work from the trace in which it was started.

A task inherits the current span. If it outlives that span, all of its later work would join one
endless trace and share that trace's sampling decision.
"""

from __future__ import annotations

import sys
from contextvars import Context, copy_context


def background_context() -> Context:
    """Return a copy of the current context in which no span is current."""
    context = copy_context()
    context.run(leave_trace)
    return context


def leave_trace() -> None:
    """Clear the current span for the rest of this task. Bound fields and baggage are kept."""
    if "opentelemetry.trace" not in sys.modules:
        return  # the package is optional, and no span can be current without it
    from opentelemetry import context, trace

    context.attach(trace.set_span_in_context(trace.INVALID_SPAN))
