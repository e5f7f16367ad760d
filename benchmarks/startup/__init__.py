# SPDX-License-Identifier: Apache-2.0
"""Startup cost: the instructions, CPU time and memory of a script that exports one span.

The scripts run in environments that contain only the built wheel and its `otel` extra. They run in
rotating order, each in a new interpreter, and export to a receiver on loopback. CPU time and
instructions cover all threads, so work that is merely deferred still counts for the whole script.

There are two baselines, which both use the OpenTelemetry SDK's OTLP/HTTP exporters. One sets up
traces, metrics and logs, as `otel.configure` does. The other only sets up traces. The startup of a
web application is measured in `benchmarks.service`.

The script runs without a catalog, with a generated module and with a YAML file. Instructions need
`valgrind`. They hardly vary, so each script is counted once. `benchmarks.counts` checks the same
scripts against their budgets.

The auto-instrumentation row times `otel.configure(auto_instrument=True)` from process start, with
and without five instrumentation packages whose libraries the script doesn't use. It runs the wheel
in the development environment, which has those packages.

The service that only serves metrics defines a counter, listens on loopback, increments the counter,
and scrapes itself once. Its baseline does the same with prometheus_client.

This benchmark requires Linux, because it reads the peak memory from /proc.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from importlib.metadata import entry_points
from importlib.resources import files
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING, NamedTuple

from benchmarks.harness import Row, compared
from benchmarks.wheel import built_wheel, install_in_directory, install_in_environment
from heliograph._tools.generators.python import render
from heliograph.apps.collect import Receiver
from heliograph.catalog import load_text

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from benchmarks.harness import Effort
    from heliograph.apps.collect import Batch

TITLE = "Startup"
DISTRIBUTIONS = ("opentelemetry-sdk", "prometheus_client")

GOALS = {"no catalog": 1.25, "generated module": 1.3, "YAML file": 1.4}
"""The maximum ratio to the SDK's instructions, for each variant of the script."""

_MAX_ROUNDS = 13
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
_WITH_MODULE = """
from heliograph import otel
from probe_events import ORDER
otel.configure(sys.argv[1], service_name="probe", auto_instrument=False, exit_timeout=60)
ready = time.process_time_ns()
with ORDER(items=1):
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
from opentelemetry import logs, metrics
from opentelemetry.exporter.otlp.proto.http.log_exporter import OTLPLogExporter
from opentelemetry.exporter.otlp.proto.http.metric_exporter import OTLPMetricExporter
from opentelemetry.sdk.logs import LoggerProvider
from opentelemetry.sdk.logs.export import BatchLogRecordProcessor
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import PeriodicExportingMetricReader
reader = PeriodicExportingMetricReader(OTLPMetricExporter(sys.argv[1] + "/v1/metrics"))
metrics.set_meter_provider(MeterProvider([reader], resource=resource))
loggers = LoggerProvider(resource=resource)
loggers.add_log_record_processor(BatchLogRecordProcessor(OTLPLogExporter(sys.argv[1] + "/v1/logs")))
logs.set_logger_provider(loggers)
"""
_SDK_SPAN = """
ready = time.process_time_ns()
with trace.get_tracer("probe").start_as_current_span("probe.order", attributes={"items": 1}):
    pass
"""
_METRICS_SERVICE = """
import heliograph
from heliograph import metrics, otel, web
orders = metrics.counter("probe.orders", event="probe.ordered")
otel.configure("none", service_name="probe", metrics=[orders], signals=["metrics"])
port = web.serve(0).port
heliograph.execute("probe.ordered", {})
"""
PROMETHEUS_CLIENT_SERVICE = """
import prometheus_client
orders = prometheus_client.Counter("probe_orders", "Orders")
server, _ = prometheus_client.start_http_server(0, "127.0.0.1")
port = server.server_port
orders.inc()
"""
# This uses a plain socket, because an HTTP client would add imports to the measurement.
FIRST_SCRAPE = r"""
import socket
with socket.socket() as connection:
    connection.connect(("127.0.0.1", port))
    connection.sendall(b"GET /metrics HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n\r\n")
    response = connection.makefile("rb").read()
ready = time.process_time_ns()
assert b"\nprobe_orders_total" in response, response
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
        words = status.read().split()
    print(ready, words[words.index("VmHWM:") + 1], words[words.index("RssAnon:") + 1])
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
    anonymous_mib: float


class Runner:
    """Runs scripts outside the repository, whose pyproject.toml would add catalogs."""

    def __init__(self, endpoint: str, directory: Path) -> None:
        self.completed: list[Script] = []
        self.directory = directory
        self._endpoint = endpoint
        (directory / "probe.yaml").write_text(_CATALOG, "utf-8")
        (directory / "probe_events.py").write_text(render(load_text(_CATALOG)), "utf-8")

    def variants(self, python: str) -> dict[str, Script]:
        """Return the script for each key of `GOALS`, and their baseline as "SDK"."""
        catalog = str(self.directory / "probe.yaml")
        return {
            "no catalog": Script(python, _OURS),
            "generated module": Script(python, _WITH_MODULE),
            "YAML file": Script(python, _OURS, {"HELIOGRAPH_CATALOGS": catalog}),
            "SDK": Script(python, _SDK),
        }

    def run(self, script: Script, launcher: Sequence[str] = ()) -> Cost:
        """Run a script once, and return its cost. Concurrent runs distort `total_ns`."""
        import resource  # not available on Windows

        # Nothing else is inherited, because both sides' cost grows with the environment's size.
        environment = {"PATH": os.environ["PATH"], "PYTHONHASHSEED": "0", **script.variables}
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
        self.completed.append(script)
        seconds = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
        ready_ns, memory_kib, anonymous_kib = map(int, done.stdout.splitlines()[-1].split())
        return Cost(ready_ns, seconds * 1e9, memory_kib / 1024, anonymous_kib / 1024)

    def count_instructions(self, script: Script) -> float:
        """Return the millions of instructions that a script executes."""
        self.run(script)  # writes any missing bytecode
        with tempfile.TemporaryDirectory() as directory:
            output = Path(directory, "counts")
            options = ("--cache-sim=no", f"--cachegrind-out-file={output}")
            self.run(script, ("valgrind", "--tool=cachegrind", *options))
            counts = output.read_text("utf-8")
        [total] = re.findall(r"^summary: (\d+)", counts, re.MULTILINE)
        return int(total) / 1e6


@contextmanager
def script_runner() -> Iterator[Runner]:
    """Yield a runner with a receiver, and finally check that every script exported its span."""
    batches: list[Batch] = []
    with Receiver(batches.append) as receiver, tempfile.TemporaryDirectory() as directory:
        runner = Runner(f"http://{receiver.http}", Path(directory))
        yield runner
    if sum(len(batch.spans) for batch in batches) != len(runner.completed):
        raise RuntimeError("not every script exported exactly one span")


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


def instruction_rows(runner: Runner, python: str) -> Iterator[Row]:
    """Compare each variant's instructions with the SDK's, unless valgrind is missing."""
    case = "instructions of a script that exports one span"
    if shutil.which("valgrind") is None:
        baseline = f"{_THREE_SIGNALS} (needs valgrind on PATH)"
        for variant, goal in GOALS.items():
            yield Row(f"{case}, {variant}", None, baseline, None, None, goal)
        return
    scripts = runner.variants(python)
    with ThreadPoolExecutor(os.cpu_count()) as pool:
        counts = {name: pool.submit(runner.count_instructions, scripts[name]) for name in scripts}
    theirs = counts["SDK"].result()
    for variant, goal in GOALS.items():
        ours = counts[variant].result()
        name = f"{case}, {variant}"
        yield Row(name, ours, _THREE_SIGNALS, theirs, ours / theirs, goal, "million")


def _run_rounds(
    runner: Runner, scripts: Mapping[str, Script], effort: Effort
) -> dict[str, list[Cost]]:
    for script in scripts.values():
        runner.run(script)  # writes any missing bytecode
    names = list(scripts)
    costs: dict[str, list[Cost]] = {name: [] for name in names}
    for number in range(min(effort.rounds, _MAX_ROUNDS)):
        for offset in range(len(names)):
            name = names[(number + offset) % len(names)]
            costs[name].append(runner.run(scripts[name]))
    return costs


def _total_time_rows(costs: Mapping[str, list[Cost]]) -> Iterator[Row]:
    total = {name: [cost.total_ns for cost in rounds] for name, rounds in costs.items()}
    for variant in GOALS:
        case = f"CPU time of a script that exports one span, {variant}"
        yield compared(case, total[variant], _THREE_SIGNALS, total["SDK"], None)
        if variant == "no catalog" and "SDK traces" in total:
            yield compared(case, total[variant], _TRACES_ONLY, total["SDK traces"], None)


def metrics_service_rows(python: str, effort: Effort) -> Iterator[Row]:
    """Compare a service that only serves metrics with prometheus_client, up to its first scrape."""
    with tempfile.TemporaryDirectory() as directory:
        # The wheel's environment lacks prometheus_client, which has no dependencies.
        packages = Path(directory, "packages")
        packages.mkdir()
        (packages / "prometheus_client").symlink_to(str(files("prometheus_client")))
        scripts = {
            "ours": Script(python, _METRICS_SERVICE + FIRST_SCRAPE),
            "theirs": Script(
                python, PROMETHEUS_CLIENT_SERVICE + FIRST_SCRAPE, {"PYTHONPATH": str(packages)}
            ),
        }
        costs = _run_rounds(Runner("none", Path(directory)), scripts, effort)
    service = "a service that only serves metrics"
    baseline = "prometheus_client"
    ready = {name: [cost.ready_ns for cost in rounds] for name, rounds in costs.items()}
    case = f"CPU time until the first scrape of {service}"
    yield compared(case, ready["ours"], baseline, ready["theirs"], None)
    our_mib = median(cost.memory_mib for cost in costs["ours"])
    their_mib = median(cost.memory_mib for cost in costs["theirs"])
    case = f"peak resident memory of {service}"
    yield Row(case, our_mib, baseline, their_mib, our_mib / their_mib, None, "MiB")


def _script_rows(runner: Runner, wheel: Path, effort: Effort) -> Iterator[Row]:
    python = install_in_environment(wheel, sys.executable)
    yield from instruction_rows(runner, python)

    installation = install_in_directory(wheel)
    scripts = runner.variants(python) | {
        "SDK traces": Script(python, _SDK_TRACES + _SDK_SPAN),
        "packages": _auto_instrumented_with(_UNUSED_INSTRUMENTATIONS, installation),
        "no packages": _auto_instrumented_with((), installation),
    }
    costs = _run_rounds(runner, scripts, effort)
    yield from _total_time_rows(costs)
    ready = {name: [cost.ready_ns for cost in rounds] for name, rounds in costs.items()}
    case = "CPU time until configure() returns"
    yield compared(case, ready["no catalog"], _THREE_SIGNALS, ready["SDK"], None)
    yield compared(case, ready["no catalog"], _TRACES_ONLY, ready["SDK traces"], None)
    case = "CPU time until configure() returns, auto-instrumenting 5 unused libraries"
    baseline = "no instrumentation packages"
    yield compared(case, ready["packages"], baseline, ready["no packages"], None)
    memory_mib = round(median(cost.memory_mib for cost in costs["no catalog"]), 1)
    case = "peak resident memory of a script that exports one span, no catalog"
    yield Row(case, memory_mib, None, None, None, None, "MiB")
    yield from metrics_service_rows(python, effort)


def rows(effort: Effort) -> Iterator[Row]:
    """Build and install the wheel, and measure the scripts."""
    with built_wheel() as wheel, script_runner() as runner:
        yield from _script_rows(runner, wheel, effort)
