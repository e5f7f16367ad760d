# SPDX-License-Identifier: Apache-2.0
"""Measure the CPU time of a log line, a logged exception and an unsampled span, with any export.

Each side runs in its own process, because it patches `logging` and sets the global providers.
heliograph's calls `otel.configure(auto_instrument=True)`, and the SDK's uses the `logging`
instrumentation. The times include `logging` itself, but no handler that prints. Every call runs in
an unsampled span. A round of log records ends with a flush over OTLP/HTTP.
"""

from __future__ import annotations

import logging
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from time import process_time_ns
from typing import Any, NamedTuple
from uuid import uuid4

from opentelemetry import trace
from opentelemetry.logs import set_logger_provider
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.sampling import ParentBasedTraceIdRatio

import heliograph
from benchmarks.harness import REPOSITORY, Effort, Row, compared, run
from benchmarks.otel.discarding_receiver import discarding_receiver
from benchmarks.otel.export import FLUSH_TIMEOUT_S, SdkExport
from benchmarks.otel.single_span import CATALOG
from heliograph import otel
from heliograph.catalog import Catalog, load_text

__all__ = ["CALLS", "rows", "side_process"]

FRAMES = 30
_SAMPLER = ParentBasedTraceIdRatio(0)
_log = logging.getLogger("kiosk")


class Setup(NamedTuple):
    """One side's way to open a declared span, to start an API span, and to flush."""

    declared_span: Callable[[str, dict[str, Any]], AbstractContextManager[object]]
    tracer: trace.Tracer
    flush: Callable[[], object]


class Call(NamedTuple):
    """An operation on an order's ID, which a round repeats `times` times."""

    run: Callable[[Setup, str], None]
    baseline: str
    times: int
    is_exported: bool


def _log_line(_setup: Setup, order: str) -> None:
    _log.info("placed order %s with %d items", order, 3)


def _charge(order: str, frames: int) -> int:
    """Raise from a deep stack, through alternating lines, which a traceback doesn't abbreviate."""
    if frames == 1:
        raise ValueError(f"order {order} was declined")
    if frames % 2:
        return _charge(order, frames - 1)
    return 1 + _charge(order, frames - 1)


def _log_exception(_setup: Setup, order: str) -> None:
    try:
        _charge(order, FRAMES - 1)
    except ValueError:
        _log.exception("could not place order %s", order)


def _declared_span(setup: Setup, order: str) -> None:
    fields = {"order": order, "method": "card", "items": 3, "total": 9.5}
    with setup.declared_span("kiosk.pay", fields):
        pass


def _api_span(setup: Setup, order: str) -> None:
    fields: dict[str, Any] = {"order": order, "method": "card", "items": 3, "total": 9.5}
    with setup.tracer.start_as_current_span("kiosk.pay", attributes=fields):
        pass


_SDK_LOGGING = "SDK's logging instrumentation"
_SDK_SPAN = "hand-written SDK span"
CALLS = {
    "a log line": Call(_log_line, _SDK_LOGGING, 400, is_exported=True),
    f"a logged exception with {FRAMES} frames": Call(
        _log_exception, _SDK_LOGGING, 40, is_exported=True
    ),
    "an unsampled declared span": Call(_declared_span, _SDK_SPAN, 2000, is_exported=False),
    "an unsampled OpenTelemetry API span": Call(_api_span, _SDK_SPAN, 2000, is_exported=False),
}


def _set_up_heliograph(endpoint: str) -> Setup:
    bridge = otel.configure(
        endpoint,
        service_name="benchmark",
        catalogs=Catalog([load_text(CATALOG)]),
        sampler=_SAMPLER,
        auto_instrument=True,
    )
    return Setup(heliograph.span, trace.get_tracer("kiosk"), lambda: bridge.flush(FLUSH_TIMEOUT_S))


def _set_up_sdk(endpoint: str) -> Setup:
    from opentelemetry.instrumentation.logging import LoggingInstrumentor

    sdk = SdkExport(endpoint)
    set_logger_provider(sdk.providers["logger_provider"])
    LoggingInstrumentor().instrument(log_code_attributes=True, inject_trace_context=True)
    tracer = TracerProvider(_SAMPLER).get_tracer("kiosk")
    start = tracer.start_as_current_span
    return Setup(lambda name, fields: start(name, attributes=fields), tracer, sdk.flush)


def _time_round(setup: Setup, call: Call, times: int) -> float:
    """Return the nanoseconds per call in all threads."""
    orders = [str(uuid4()) for _ in range(times)]

    def work(_times: int) -> None:
        with setup.declared_span("kiosk.pay", {}):
            for order in orders:
                call.run(setup, order)
        if call.is_exported:
            setup.flush()

    return run(work, times, process_time_ns) / times


@contextmanager
def side_process(side: str, endpoint: str) -> Iterator[Callable[[str, int], float]]:
    """Start one side, and yield a function that has it time a round of one of `CALLS`."""
    command = [sys.executable, "-c", f"from {__name__} import serve; serve({side!r}, {endpoint!r})"]
    pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen(command, cwd=REPOSITORY, **pipes) as process:

        def time_round(name: str, times: int) -> float:
            assert process.stdout is not None
            print(times, name, file=process.stdin, flush=True)
            return float(process.stdout.readline())

        yield time_round


def serve(side: str, endpoint: str) -> None:
    """Time the rounds that standard input requests."""
    _log.setLevel(logging.INFO)
    _log.addHandler(logging.NullHandler())
    setup = _set_up_sdk(endpoint) if side == "sdk" else _set_up_heliograph(endpoint)
    for line in sys.stdin:
        times, name = line.strip().split(maxsplit=1)
        print(_time_round(setup, CALLS[name], int(times)), flush=True)


def rows(effort: Effort) -> Iterator[Row]:
    """Yield one row for each call."""
    with (
        discarding_receiver() as endpoint,
        side_process("heliograph", endpoint) as time_ours,
        side_process("sdk", endpoint) as time_theirs,
    ):
        for name, call in CALLS.items():
            times = effort.times(call.times)
            _warm_up, *rounds = (
                (time_ours(name, times), time_theirs(name, times)) for _ in range(effort.rounds + 1)
            )
            ours, theirs = zip(*rounds, strict=True)
            yield compared(f"CPU time of {name}, configure()", ours, call.baseline, theirs, None)
