# SPDX-License-Identifier: Apache-2.0
"""Measure a third-party library's span under auto-instrumentation (`auto_instrument=True`).

Each repetition calls `start_as_current_span()` of the OpenTelemetry API and sets three attributes.
The case uses heliograph's global tracer provider, and the baseline uses the SDK's provider with a
`BatchSpanProcessor`. Both exporters discard the spans.
"""

from __future__ import annotations

from itertools import repeat
from typing import TYPE_CHECKING, Any

from opentelemetry import trace

from benchmarks.harness import Baseline, Case
from benchmarks.otel.spans import own_queue
from benchmarks.otel.yardstick import tracer_provider
from heliograph.catalog._catalog import Catalog
from heliograph.otel._auto_instrumentation.global_providers import get_global_providers
from heliograph.otel._auto_instrumentation.providers import (
    LibraryExport,
    LibraryMetrics,
)
from heliograph.otel._auto_instrumentation.shared_instruments import flush_nothing
from heliograph.otel._recording.bound_fields import BoundFields
from heliograph.otel._settings.configuration import Options, resolve_settings

if TYPE_CHECKING:
    from collections.abc import Iterator

    from benchmarks.harness import Side

__all__ = ["cases"]


def _span_loop(tracer: trace.Tracer) -> Side:
    attributes: dict[str, Any] = {"http.request.method": "GET", "http.route": "/order/{order}"}

    def side(times: int) -> None:
        for _ in repeat(None, times):
            with tracer.start_as_current_span("GET /order/{order}", attributes=attributes) as span:
                span.set_attribute("http.response.status_code", 200)

    return side


def cases() -> Iterator[Case]:
    """Yield the auto-instrumentation case."""
    settings = resolve_settings(Options(signals=["traces"]), {})
    export = LibraryExport(
        settings=settings,
        putter=own_queue,
        flush=flush_nothing,
        metrics=LibraryMetrics(settings),
        bound=BoundFields(Catalog([])),
        span_processors=[],
    )
    get_global_providers().connect(export)
    ours, theirs = trace.get_tracer("library"), tracer_provider().get_tracer("library")
    baselines = [Baseline("SDK with BatchSpanProcessor", _span_loop(theirs), 0.6)]
    yield Case(
        "OpenTelemetry API span, configure(auto_instrument=True)",
        _span_loop(ours),
        baselines,
        times=1000,
    )
