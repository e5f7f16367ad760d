# SPDX-License-Identifier: Apache-2.0
"""Passes the time that a request spent in a link's queue to the callback span that contains it.

Read and write functions only return values, so the link finds the span through the context. That
also works for a synchronous `Device`, whose requests run in a copy of the caller's context.
"""

from __future__ import annotations

from contextvars import ContextVar
from typing import Any, Final

callback_measurements: Final = ContextVar[Any]("heliograph_callback_measurements", default=None)
"""The measurements of the latest callback span. This is never reset, because an operation may be
closed from another context. Later additions are harmless, since a span's final event has a copy."""


def add_queue_wait(waited_ns: int) -> None:
    """Add to the current callback's `queue_wait`. A write that is read back queues repeatedly."""
    measurements = callback_measurements.get()
    if measurements is not None:
        measurements["queue_wait"] = measurements.get("queue_wait", 0) + waited_ns
