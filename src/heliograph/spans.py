# SPDX-License-Identifier: Apache-2.0
"""Spans: operations with a duration, opened by `span(...)`, `Span(...)` and `traced(...)`."""

from __future__ import annotations

from heliograph._core.active_span import (
    EMPTY,
    SPAN_CONTEXT,
    ActiveSpan,
    make_span,
    now,
    set_sources,
    stacktrace,
    wall_clock,
)
from heliograph.telemetry import Span, Spans

__all__ = [
    "EMPTY",
    "SPAN_CONTEXT",
    "ActiveSpan",
    "Span",
    "Spans",
    "make_span",
    "now",
    "set_sources",
    "stacktrace",
    "wall_clock",
]
