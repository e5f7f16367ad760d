# SPDX-License-Identifier: Apache-2.0
"""Measure the overhead of the OTLP bridge, compared with hand-written OpenTelemetry SDK code.

In the row names, `configure()` is heliograph's own export pipeline, and `instrument()` is the
bridge to the application's SDK providers. Only the rows for `logging` and those marked "exported"
or "with export" include encoding and network I/O. Each module describes the method of its cases.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from benchmarks.harness import measure
from benchmarks.otel import (
    auto_instrument,
    bound,
    export,
    logs,
    metrics,
    single_call,
    single_span,
    spans,
)

if TYPE_CHECKING:
    from benchmarks.harness import Effort, Row

__all__ = ["DISTRIBUTIONS", "TITLE", "rows"]

TITLE = "OTLP bridge"
DISTRIBUTIONS = ("opentelemetry-sdk",)


def rows(effort: Effort) -> Iterator[Row]:
    """Run the bridge benchmarks and yield their rows in table order."""
    yield from single_span.rows(effort)
    yield from single_call.rows(effort)
    for module in (metrics, spans, export, auto_instrument, logs, bound):
        for case in module.cases():
            yield from measure(case, effort)
