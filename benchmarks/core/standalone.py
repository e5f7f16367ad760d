# SPDX-License-Identifier: Apache-2.0
"""Measure one span and one histogram in a library's generated standalone module.

Each case runs in a new process and measures CPU time with `timeit`, after one warm-up round:

- No telemetry package is imported. There is no baseline.
- heliograph and the OpenTelemetry API are imported, but not configured.
- The OpenTelemetry SDK is configured, with an in-memory metric reader and no span processor.

The baseline of the last two records the same span and histogram through the OpenTelemetry API.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING

from benchmarks.harness import Row, compared
from heliograph._tools.generators import standalone
from heliograph.catalog import load_text

if TYPE_CHECKING:
    from collections.abc import Iterator

    from benchmarks.harness import Effort

MAX_IDLE_RATIO = 1.0
MAX_SDK_RATIO = 1.4
CATALOG = """
catalog: shop
version: 1.0.0
brief: A shop
fields:
  order_id: {type: string, brief: The order, cardinality: high, examples: [A-17]}
  method: {type: string, brief: How it is paid, examples: [card]}
spans:
  shop.checkout: {brief: An order is paid, metadata: [order_id, method]}
metrics:
  shop.checkout.duration:
    brief: Duration of a checkout
    instrument: histogram
    event: [shop.checkout.stop, shop.checkout.exception]
    measurement: duration
    unit: s
    tags: [method, error.type]
"""
# The module depends on what the application has imported, so each row needs its own process.
PROGRAM = """
import json, time, timeit
from shop_telemetry import CHECKOUT

def generated():
    with CHECKOUT(order_id="A-17", method="card"):
        pass

sides = [generated]
{setup}
timers = [timeit.Timer(side, timer=time.process_time_ns) for side in sides]
rounds = [[timer.timeit({times}) / {times} for timer in timers] for _ in range({rounds} + 1)]
print(json.dumps(rounds[1:]))  # the first round is a warm-up
"""
BY_HAND = """
from opentelemetry import metrics, trace
tracer = trace.get_tracer("by_hand")
duration = metrics.get_meter("by_hand").create_histogram("shop.checkout.duration", "s")

def by_hand():
    tags, started = {"shop.method": "card"}, time.perf_counter()
    attributes = {"shop.order_id": "A-17", **tags}
    with tracer.start_as_current_span("shop.checkout", attributes=attributes):
        try:
            pass
        except Exception as error:
            tags["error.type"] = type(error).__qualname__
            raise
        finally:
            duration.record(time.perf_counter() - started, tags)

sides.append(by_hand)
"""
SDK = """
from opentelemetry import metrics, trace
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from opentelemetry.sdk.trace import TracerProvider
trace.set_tracer_provider(TracerProvider())
metrics.set_meter_provider(MeterProvider([InMemoryMetricReader()]))
"""


def rows(effort: Effort) -> Iterator[Row]:
    """Measure the span without telemetry packages, with idle ones, and under the plain SDK."""
    unused = median(each[0] for each in _measure("", effort.rounds, effort.times(20_000)))
    yield Row(
        "standalone module span, no telemetry package imported", unused, None, None, None, None
    )
    for case, setup, times, threshold in (
        ("heliograph and OpenTelemetry unconfigured", "import heliograph", 5_000, MAX_IDLE_RATIO),
        ("OpenTelemetry SDK configured", SDK, 500, MAX_SDK_RATIO),
    ):
        rounds = _measure(setup + BY_HAND, effort.rounds, effort.times(times))
        ours, theirs = zip(*rounds, strict=True)
        name = f"standalone module span, {case}"
        yield compared(name, ours, "hand-written OpenTelemetry", theirs, threshold)


def _measure(setup: str, rounds: int, times: int) -> list[list[float]]:
    """Return each side's CPU time per operation in nanoseconds, for each round."""
    program = PROGRAM.format(setup=setup, rounds=rounds, times=times)
    environment = {name: value for name, value in os.environ.items() if "OTEL_" not in name}
    with TemporaryDirectory() as directory:
        module = Path(directory, "shop_telemetry.py")
        module.write_text(standalone.render(load_text(CATALOG)), "utf-8")
        command = [sys.executable, "-c", program]
        measured: list[list[float]]
        measured = json.loads(subprocess.check_output(command, cwd=directory, env=environment))
    return measured
