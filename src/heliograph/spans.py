# SPDX-License-Identifier: Apache-2.0
"""The span types and the clocks that time them. The implementation is in `heliograph._core`."""

from heliograph._core.dispatcher import Span, Spans
from heliograph._core.spans import (
    SPAN_CONTEXT,
    ActiveSpan,
    make_span,
    now,
    set_sources,
    stacktrace,
    wall_clock,
)
from heliograph._core.values import EMPTY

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
