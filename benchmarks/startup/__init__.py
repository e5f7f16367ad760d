# SPDX-License-Identifier: Apache-2.0
"""Startup cost: the CPU time and memory of a script that sets up the export and emits one span.

The scripts run in rotating order, each in a new interpreter, and export to a receiver on loopback.
CPU time covers all threads, so work that is merely deferred still counts for the whole script.

There are two baselines, which both use the OpenTelemetry SDK's OTLP/HTTP exporters. One sets up
traces, metrics and logs, as `otel.configure` does. The other only sets up traces. The startup of a
web application is measured in `benchmarks.service`.

The auto-instrumentation row times `otel.configure(auto_instrument=True)` from process start, with
and without five instrumentation packages whose libraries the script doesn't use.

This benchmark requires Linux, because it reads the peak memory from /proc.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from importlib.metadata import entry_points
from statistics import median
from typing import TYPE_CHECKING, NamedTuple

from benchmarks.harness import Row, compared
from heliograph.apps.collect import Receiver

if TYPE_CHECKING:
    from collections.abc import Iterator

    from benchmarks.harness import Effort
    from heliograph.apps.collect import Batch

TITLE = "Startup"
DISTRIBUTIONS = ("opentelemetry-sdk",)

_MAX_ROUNDS = 15
_UNUSED_INSTRUMENTATIONS = ("django", "flask", "grpc", "requests", "sqlite3")

_HELIOGRAPH = """
import heliograph
from heliograph import otel
otel.configure(service_name="probe", endpoint=sys.argv[1], auto_instrument={auto_instrument})
ready = time.process_time_ns()
with heliograph.span("probe.order", dict(items=1)):
    pass
"""
_SDK_TRACES = """
from opentelemetry import trace
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor
resource = Resource.create({"service.name": "probe"})
provider = TracerProvider(resource=resource)
provider.add_span_processor(BatchSpanProcessor(OTLPSpanExporter(sys.argv[1] + "/v1/traces")))
trace.set_tracer_provider(provider)
"""
_SDK_METRICS_AND_LOGS = """
from opentelemetry import _logs, metrics
from opentelemetry.exporter.otlp.proto.http._log_exporter import OTLPLogExporter
from opentelemetry.exporter.otlp.proto.http.metric_exporter import OTLPMetricExporter
from opentelemetry.sdk._logs import LoggerProvider
from opentelemetry.sdk._logs.export import BatchLogRecordProcessor
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import PeriodicExportingMetricReader
reader = PeriodicExportingMetricReader(OTLPMetricExporter(sys.argv[1] + "/v1/metrics"))
metrics.set_meter_provider(MeterProvider([reader], resource=resource))
loggers = LoggerProvider(resource=resource)
loggers.add_log_record_processor(BatchLogRecordProcessor(OTLPLogExporter(sys.argv[1] + "/v1/logs")))
_logs.set_logger_provider(loggers)
"""
_SDK_SPAN = """
ready = time.process_time_ns()
with trace.get_tracer("probe").start_as_current_span("probe.order", attributes={"items": 1}):
    pass
"""
# This exit handler is registered first, so it runs after the final export. It reads the peak memory
# from /proc, because `ru_maxrss` would include that of the benchmark process before the fork.
_REPORT = """
import atexit, sys, time
@atexit.register
def report():
    with open("/proc/self/status") as status:
        print(ready, status.read().partition("VmHWM:")[2].split()[0])
"""


class Script(NamedTuple):
    """Source code, and the value of OTEL_PYTHON_DISABLED_INSTRUMENTATIONS to run it with."""

    code: str
    disabled: str = ""


class Cost(NamedTuple):
    """The measurements of one run."""

    ready_ns: float
    total_ns: float
    memory_mib: float


def run(script: Script, endpoint: str, directory: str) -> Cost:
    """Run a script outside the repository, whose pyproject.toml would add catalogs."""
    import resource  # not available on Windows

    environment = {
        key: value
        for key, value in os.environ.items()
        if not key.startswith(("OTEL_", "HELIOGRAPH_", "PYTHONDONTWRITEBYTECODE"))
        and not key.lower().endswith("_proxy")
    }
    environment["OTEL_PYTHON_DISABLED_INSTRUMENTATIONS"] = script.disabled
    command = [sys.executable, "-c", _REPORT + script.code, endpoint]
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    done = subprocess.run(command, cwd=directory, env=environment, capture_output=True, check=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    seconds = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
    ready_ns, memory_kib = map(int, done.stdout.split())
    return Cost(ready_ns, seconds * 1e9, memory_kib / 1024)


def _auto_instrumented_with(packages: tuple[str, ...]) -> Script:
    """Return the `auto_instrument=True` script with only these instrumentation packages enabled."""
    installed = entry_points(group="opentelemetry_instrumentor")
    modules = {f"opentelemetry.instrumentation.{each}" for each in packages}
    if missing := modules - {each.module for each in installed}:
        raise LookupError(f"not installed: {', '.join(sorted(missing))}")
    others = [
        each.name
        for each in installed
        if each.module not in modules and not each.module.startswith("heliograph")
    ]
    return Script(_HELIOGRAPH.format(auto_instrument=True), ",".join(others))


def rows(effort: Effort) -> Iterator[Row]:
    """Measure the scripts, and compare them with the thresholds."""
    scripts = [
        Script(_HELIOGRAPH.format(auto_instrument=False)),
        Script(_SDK_TRACES + _SDK_METRICS_AND_LOGS + _SDK_SPAN),
        Script(_SDK_TRACES + _SDK_SPAN),
        _auto_instrumented_with(_UNUSED_INSTRUMENTATIONS),
        _auto_instrumented_with(()),
    ]
    costs: list[list[Cost]] = [[] for _ in scripts]
    batches: list[Batch] = []
    rounds = min(effort.rounds, _MAX_ROUNDS) + 1  # the first one only writes bytecode
    with Receiver(batches.append) as receiver, tempfile.TemporaryDirectory() as directory:
        for number in range(rounds):
            for offset in range(len(scripts)):
                turn = (number + offset) % len(scripts)
                costs[turn].append(run(scripts[turn], f"http://{receiver.http}", directory))
    if sum(len(batch.spans) for batch in batches) != rounds * len(scripts):
        raise RuntimeError("not every script exported exactly one span")
    ready = [[cost.ready_ns for cost in each[1:]] for each in costs]
    total = [[cost.total_ns for cost in each[1:]] for each in costs]
    three_signals = "OpenTelemetry SDK, three signals"
    traces_only = "OpenTelemetry SDK, traces only"
    case = "CPU time until otel.configure() returns"
    yield compared(case, ready[0], three_signals, ready[1], 0.9)
    yield compared(case, ready[0], traces_only, ready[2], 1.25)
    case = "CPU time of a script that exports one span"
    yield compared(case, total[0], three_signals, total[1], 1.05)
    yield compared(case, total[0], traces_only, total[2], 1.25)
    case = "CPU time until ready, auto-instrumenting 5 unused libraries"
    yield compared(case, ready[3], "no instrumentation packages", ready[4], 1.1)
    memory_mib = round(median(cost.memory_mib for cost in costs[0][1:]), 1)
    case = "peak resident memory of a script that exports one span"
    yield Row(case, memory_mib, None, None, None, 35, "MiB")
