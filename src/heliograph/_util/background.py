# SPDX-License-Identifier: Apache-2.0
"""Separates background work from the trace in which it was started.

A task inherits the current span. If it outlives that span, all of its later work would join one
endless trace and share that trace's sampling decision.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import Context, copy_context
from typing import Any


def background_context() -> Context:
    """Return a copy of the current context in which no span is current."""
    with outside_trace():
        return copy_context()


@contextmanager
def outside_trace() -> Iterator[None]:
    """Clear the current span for a block and the tasks that it starts. Bound fields are kept."""
    # OpenTelemetry is optional, and no span can be current until it has been imported.
    trace: Any = sys.modules.get("opentelemetry.trace")
    if not hasattr(trace, "use_span"):
        yield
        return
    with trace.use_span(trace.INVALID_SPAN):
        yield
