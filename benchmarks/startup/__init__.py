# SPDX-License-Identifier: Apache-2.0
"""Startup cost: the instructions, CPU time and memory of a script that exports one span.

The scripts run in environments that contain only the built wheel and its `otel` extra. They run in
rotating order, each in a new interpreter, and export to a receiver on loopback. CPU time and
instructions cover all threads, so work that is merely deferred still counts for the whole script.

There are two baselines, which both use the OpenTelemetry SDK's OTLP/HTTP exporters. One sets up
traces, metrics and logs, as `otel.configure` does. The other only sets up traces. The startup of a
web application is measured in `benchmarks.service`.

Only the instruction counts have thresholds. They hardly vary, so each script is counted once. They
need `valgrind` on PATH, and the row for the second Python version also needs `python3.14`.

The auto-instrumentation row times `otel.configure(auto_instrument=True)` from process start, with
and without five instrumentation packages whose libraries the script doesn't use. It runs the wheel
in the development environment, which has those packages.

This benchmark requires Linux, because it reads the peak memory from /proc.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import tempfile
from importlib.metadata import entry_points
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING, NamedTuple

from benchmarks.harness import Row, compared
from benchmarks.wheel import built_wheel, install_in_directory, install_in_environment
from heliograph.apps.collect import Receiver

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from benchmarks.harness import Effort
    from heliograph.apps.collect import Batch

TITLE = "Startup"
DISTRIBUTIONS = ("opentelemetry-sdk",)

_MAX_ROUNDS = 15
_SECOND_VERSION = "3.14"
_THREE_SIGNALS = "OpenTelemetry SDK, three signals"
_TRACES_ONLY = "OpenTelemetry SDK, traces only"
_UNUSED_INSTRUMENTATIONS = ("django", "flask", "grpc", "requests", "sqlite3")

_CATALOG = """
catalog: probe
version: 1.0.0
brief: The benchmark's script
fields:
  items: {type: int, brief: Number of items in the order}
spans:
  probe.order: {brief: An order, metadata: [items]}
"""
# The long timeout lets the final export finish under valgrind.
_HELIOGRAPH = """
import heliograph
from heliograph import otel
otel.configure(
    sys.argv[1], service_name="probe", auto_instrument={auto_instrument}, exit_timeout=60
)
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
_OURS = _HELIOGRAPH.format(auto_instrument=False)
_SDK = _SDK_TRACES + _SDK_METRICS_AND_LOGS + _SDK_SPAN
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
    """Source code, with the interpreter and the additional environment variables to run it with."""

    python: str
    code: str
    variables: Mapping[str, str] = {}


class Cost(NamedTuple):
    """The measurements of one run."""

    ready_ns: float
    total_ns: float
    memory_mib: float


class Runner:
    """Runs scripts outside the repository, whose pyproject.toml would add catalogs."""

    def __init__(self, endpoint: str, directory: Path) -> None:
        self.runs = 0
        self.directory = directory
        self._endpoint = endpoint
        self._sdk_instructions: dict[str, float] = {}

    def run(self, script: Script, launcher: Sequence[str] = ()) -> Cost:
        """Run a script once, and return its cost."""
        import resource  # not available on Windows

        environment = {
            key: value
            for key, value in os.environ.items()
            if not key.startswith(("OTEL_", "HELIOGRAPH_", "PYTHON"))
            and not key.lower().endswith("_proxy")
        }
        environment |= {"PYTHONHASHSEED": "0", **script.variables}
        command = [*launcher, script.python, "-c", _REPORT + script.code, self._endpoint]
        before = resource.getrusage(resource.RUSAGE_CHILDREN)
        done = subprocess.run(
            command,
            cwd=self.directory,
            env=environment,
            capture_output=True,
            text=True,
            check=False,
        )
        after = resource.getrusage(resource.RUSAGE_CHILDREN)
        if done.returncode != 0:
            raise RuntimeError(f"a script exited with status {done.returncode}\n{done.stderr}")
        self.runs += 1
        seconds = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
        ready_ns, memory_kib = map(int, done.stdout.split())
        return Cost(ready_ns, seconds * 1e9, memory_kib / 1024)

    def count_instructions(self, script: Script) -> float:
        """Return the millions of instructions that a script executes."""
        self.run(script)  # writes any missing bytecode
        options = ("--cache-sim=no", "--cachegrind-out-file=counts")
        self.run(script, ("valgrind", "--tool=cachegrind", *options))
        counts = (self.directory / "counts").read_text("utf-8")
        [total] = re.findall(r"^summary: (\d+)", counts, re.MULTILINE)
        return int(total) / 1e6

    def count_sdk_instructions(self, python: str) -> float:
        """Return the baseline's millions of instructions, which several rows share."""
        if python not in self._sdk_instructions:
            self._sdk_instructions[python] = self.count_instructions(Script(python, _SDK))
        return self._sdk_instructions[python]


def _auto_instrumented_with(packages: tuple[str, ...], installation: str) -> Script:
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
    variables = {
        "OTEL_PYTHON_DISABLED_INSTRUMENTATIONS": ",".join(others),
        "PYTHONPATH": installation,
    }
    return Script(sys.executable, _HELIOGRAPH.format(auto_instrument=True), variables)


def _instruction_row(runner: Runner, variant: str, script: Script, threshold: float) -> Row:
    """Compare a script with the SDK's on the same interpreter, unless a tool is missing."""
    case = f"instructions of a script that exports one span, configure(), {variant}"
    for tool in ("valgrind", script.python):
        if shutil.which(tool) is None:
            return Row(
                case, None, f"{_THREE_SIGNALS} (needs {tool} on PATH)", None, None, threshold
            )
    ours = runner.count_instructions(script)
    theirs = runner.count_sdk_instructions(script.python)
    return Row(case, ours, _THREE_SIGNALS, theirs, ours / theirs, threshold, "million")


def instruction_rows(runner: Runner, python: str, wheel: Path) -> Iterator[Row]:
    """Yield the rows that have thresholds."""
    version = f"Python {sys.version_info.major}.{sys.version_info.minor}"
    yield _instruction_row(runner, version, Script(python, _OURS), 1.35)

    second_python = f"python{_SECOND_VERSION}"
    if path := shutil.which(second_python):
        second_python = install_in_environment(wheel, path)
    variant = f"the same wheel on Python {_SECOND_VERSION}"
    yield _instruction_row(runner, variant, Script(second_python, _OURS), 1.4)

    catalog = runner.directory / "probe.yaml"
    catalog.write_text(_CATALOG, "utf-8")
    script = Script(python, _OURS, {"HELIOGRAPH_CATALOGS": str(catalog)})
    yield _instruction_row(runner, f"{version}, with its own catalog", script, 1.6)


def _timed_rows(runner: Runner, python: str, wheel: Path, effort: Effort) -> Iterator[Row]:
    installation = install_in_directory(wheel)
    scripts = [
        Script(python, _OURS),
        Script(python, _SDK),
        Script(python, _SDK_TRACES + _SDK_SPAN),
        _auto_instrumented_with(_UNUSED_INSTRUMENTATIONS, installation),
        _auto_instrumented_with((), installation),
    ]
    costs: list[list[Cost]] = [[] for _ in scripts]
    rounds = min(effort.rounds, _MAX_ROUNDS) + 1  # the first one only writes bytecode
    for number in range(rounds):
        for offset in range(len(scripts)):
            turn = (number + offset) % len(scripts)
            costs[turn].append(runner.run(scripts[turn]))
    ready = [[cost.ready_ns for cost in each[1:]] for each in costs]
    total = [[cost.total_ns for cost in each[1:]] for each in costs]
    case = "CPU time of a script that exports one span, configure()"
    yield compared(case, total[0], _THREE_SIGNALS, total[1], None)
    yield compared(case, total[0], _TRACES_ONLY, total[2], None)
    case = "CPU time until configure() returns"
    yield compared(case, ready[0], _THREE_SIGNALS, ready[1], None)
    yield compared(case, ready[0], _TRACES_ONLY, ready[2], None)
    case = "CPU time until configure() returns, auto-instrumenting 5 unused libraries"
    yield compared(case, ready[3], "no instrumentation packages", ready[4], None)
    memory_mib = round(median(cost.memory_mib for cost in costs[0][1:]), 1)
    case = "peak resident memory of a script that exports one span, configure()"
    yield Row(case, memory_mib, None, None, None, None, "MiB")


def rows(effort: Effort) -> Iterator[Row]:
    """Build and install the wheel, and measure the scripts."""
    batches: list[Batch] = []
    with (
        built_wheel() as wheel,
        Receiver(batches.append) as receiver,
        tempfile.TemporaryDirectory() as directory,
    ):
        python = install_in_environment(wheel, sys.executable)
        runner = Runner(f"http://{receiver.http}", Path(directory))
        yield from instruction_rows(runner, python, wheel)
        yield from _timed_rows(runner, python, wheel, effort)
    if sum(len(batch.spans) for batch in batches) != runner.runs:
        raise RuntimeError("not every script exported exactly one span")
