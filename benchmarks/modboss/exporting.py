# SPDX-License-Identifier: Apache-2.0
"""Measure asynchronous Modbus reads whose telemetry is exported, and what head sampling saves.

The rows marked "exported" encode the spans and metrics and send them to a receiver on the loopback
interface, on both sides. The sampling rows compare the CPU time that telemetry adds to a read, in
all threads, if 1% of the traces are sampled and if all are.
"""

from __future__ import annotations

import asyncio
import time
from contextlib import closing, contextmanager, nullcontext
from functools import partial
from typing import TYPE_CHECKING

from opentelemetry.sdk.trace.sampling import DEFAULT_ON, ParentBasedTraceIdRatio

from benchmarks.harness import Baseline, Case, compared, measure
from benchmarks.modboss import reading
from benchmarks.modboss.server import serving
from benchmarks.otel.discarding_receiver import discarding_receiver
from benchmarks.otel.export import SdkExport, configured, then_flush

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from contextlib import AbstractContextManager

    from opentelemetry.sdk.trace.sampling import Sampler

    from benchmarks.harness import Effort, Row, Side

    Flush = Callable[[], None]

__all__ = ["rows"]

MAX_SAMPLED_RATIO = 0.65
READS_PER_ROUND = 500
WARM_UP_READS = 20


def rows(effort: Effort) -> Iterator[Row]:
    """Measure an exported read against the SDK, and then the effect of sampling."""
    with (
        serving() as [port],
        discarding_receiver() as endpoint,
        closing(asyncio.new_event_loop()) as loop,
        reading.open_clients(loop, port, reading.register_schema(50)) as clients,
    ):
        read = clients.repeated(lambda: clients.device.read("register_0"))
        with configured(endpoint) as flush, closing(SdkExport(endpoint)) as sdk:
            by_hand = reading.HandInstrumentedRead(
                clients.block(1), ["register_0"], sdk.tracer, sdk.meter
            )
            theirs = then_flush(clients.repeated(by_hand.read), sdk.flush)
            name = "raw pymodbus with hand-written OpenTelemetry, exported"
            case = Case(
                "async read 1 mapping with configure(), exported",
                then_flush(read, flush),
                [Baseline(name, theirs, 1.0)],
                times=READS_PER_ROUND,
            )
            yield from measure(case, effort)
        name = "CPU time that configure() adds to an async read at 1% sampling"
        yield _sampling_row(name, read, _discarding, effort)
        yield _sampling_row(f"{name}, exported", read, partial(configured, endpoint), effort)


@contextmanager
def _discarding(*, sampler: Sampler) -> Iterator[Flush]:
    with reading.exporting(sampler):
        yield _skip_flush


def _skip_flush() -> None:
    """Do nothing, because no data is exported."""


def _sampling_row(
    name: str, read: Side, set_up: Callable[..., AbstractContextManager[Flush]], effort: Effort
) -> Row:
    times = effort.times(READS_PER_ROUND)

    def measure_cpu_ns(setup: AbstractContextManager[Flush]) -> float:
        with setup as flush:
            side = then_flush(read, flush)
            side(WARM_UP_READS)
            start = time.process_time_ns()
            side(times)
            return (time.process_time_ns() - start) / times

    sampled: list[float] = []
    complete: list[float] = []
    for _ in range(effort.rounds):
        plain = measure_cpu_ns(nullcontext(_skip_flush))
        sampled.append(measure_cpu_ns(set_up(sampler=ParentBasedTraceIdRatio(0.01))) - plain)
        complete.append(measure_cpu_ns(set_up(sampler=DEFAULT_ON)) - plain)
    return compared(name, sampled, "the same without sampling", complete, MAX_SAMPLED_RATIO)
