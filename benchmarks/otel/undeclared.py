# SPDX-License-Identifier: Apache-2.0
"""Measure the CPU time of a span that no catalog declares, excluding its export.

The span has a new ID, a word, an integer and a float, and heliograph checks its strings for
secrets. With `configure()`, it also records a duration histogram, which the SDK's side lacks. The
budgets of these cases apply to their instructions, in `benchmarks.counts`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import repeat
from time import process_time_ns

from benchmarks.counts.operations import StartSpan, sdk_span, span_with_id
from benchmarks.harness import Effort, Row, compared, run
from benchmarks.otel.discarding_receiver import discarding_receiver
from benchmarks.otel.export import FLUSH_TIMEOUT_S
from benchmarks.otel.yardstick import tracer_provider
from heliograph import Telemetry, otel

__all__ = ["rows"]

SPANS_PER_ROUND = 200  # less than a batch, so that a round doesn't start an export


def _cpu_times(
    start_span: StartSpan, flush: Callable[[], object], effort: Effort
) -> Iterator[float]:
    """Yield the nanoseconds per span of each round."""
    spans = effort.times(SPANS_PER_ROUND)
    record_span = span_with_id(start_span, spans * (effort.rounds + 1))

    def side(times: int) -> None:
        for _ in repeat(None, times):
            record_span()

    side(spans)  # warm-up
    for _ in range(effort.rounds):
        flush()
        yield run(side, spans, process_time_ns) / spans


def _compare(setup: str, telemetry: Telemetry, flush: Callable[[], object], effort: Effort) -> Row:
    provider = tracer_provider()
    alternating_rounds = zip(
        _cpu_times(telemetry.span, flush, effort),
        _cpu_times(sdk_span(provider), provider.force_flush, effort),
        strict=True,
    )
    ours, theirs = zip(*alternating_rounds, strict=True)
    provider.shutdown()
    case = f"CPU time of a span with an ID and no catalog, {setup}"
    return compared(case, ours, "hand-written SDK span", theirs, None)


def rows(effort: Effort) -> Iterator[Row]:
    """Yield the rows for `configure()` and `instrument()`."""
    telemetry = Telemetry()
    with (
        discarding_receiver() as endpoint,
        otel.configure(
            endpoint, service_name="benchmark", telemetry=telemetry, undeclared="export"
        ) as bridge,
    ):
        yield _compare("configure()", telemetry, lambda: bridge.flush(FLUSH_TIMEOUT_S), effort)

    provider = tracer_provider()
    with otel.instrument(
        tracer_provider=provider, signals=["traces"], telemetry=telemetry, undeclared="export"
    ):
        yield _compare("instrument()", telemetry, provider.force_flush, effort)
    provider.shutdown()
