# SPDX-License-Identifier: Apache-2.0
"""Measure the CPU time that telemetry adds to a web request and to application startup.

The same FastAPI service (`shop.py`) runs in one process per telemetry setup, and in one without
telemetry, whose CPU time is subtracted from the others. Each request executes one SQL statement and
logs one line. In each round, the processes receive a batch of sequential requests, one process at a
time. CPU time covers all threads and is counted until the process's next batch, so it includes
background exports. Startup is the CPU time from process start to the first response. The
processes import heliograph from an installed wheel.

Every setup uses its default settings, and exports only to a receiver on the loopback interface. The
benchmark fails if a setup exports no request spans. The row for the stable HTTP conventions sets
`OTEL_SEMCONV_STABILITY_OPT_IN=http` for heliograph only, so that both rows have the same baseline.
"""

from __future__ import annotations

import http.client
import os
import shutil
import socket
import subprocess
import sys
import time
from collections import Counter
from contextlib import ExitStack, closing
from importlib.util import find_spec
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING
from unittest.mock import patch

from benchmarks.harness import Row, compared
from benchmarks.service.sentry_receiver import sentry_receiver
from benchmarks.service.shop import MANUAL_SDK, STABLE_HTTP
from benchmarks.wheel import built_wheel, install_in_directory
from heliograph.apps.collect import Receiver

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from benchmarks.harness import Effort
    from heliograph.apps.collect import Batch

    CpuTimes = dict[str, list[float]]
    """The CPU time of each round in seconds, by telemetry setup."""

__all__ = ["DISTRIBUTIONS", "TITLE", "rows"]

TITLE = "Web request overhead"
DISTRIBUTIONS = ("fastapi", "sqlalchemy", "opentelemetry-sdk", "logfire", "sentry-sdk")

PLAIN, OURS = "no telemetry", "heliograph"
# The maximum ratio of heliograph's overhead to each baseline's.
BASELINES = {MANUAL_SDK: 0.45, "opentelemetry-instrument": 0.5, "logfire": 0.5, "sentry-sdk": 0.5}
# The maximum ratio to the manual SDK setup when heliograph uses the stable HTTP conventions.
STABLE_HTTP_THRESHOLD = 0.35
OPTIONAL_MODULES = {
    "opentelemetry-instrument": "opentelemetry.distro",
    "logfire": "logfire",
    "sentry-sdk": "sentry_sdk",
}
REQUESTS_PER_ROUND = 200
PATIENCE = 60.0


class Service:
    """A service process that uses the telemetry setup named by `kind`."""

    def __init__(self, kind: str, directory: Path, collector: str) -> None:
        self._port = _free_port()
        self.url = f"http://127.0.0.1:{self._port}"
        # heliograph would load the catalogs of a pyproject.toml above the script.
        script = shutil.copy(Path(__file__).with_name("shop.py"), directory / f"{self._port}.py")
        command = [sys.executable, str(script)]
        if kind == "opentelemetry-instrument":
            command.insert(0, str(Path(sys.executable).with_name(kind)))
        # Allow bytecode caching, as in a normal installation, and ignore inherited settings.
        environment = {
            key: text
            for key, text in os.environ.items()
            if not key.startswith(("OTEL_", "LOGFIRE_", "SENTRY_"))
            and key != "PYTHONDONTWRITEBYTECODE"
            and not key.lower().endswith("_proxy")
        }
        environment |= {
            "OTEL_EXPORTER_OTLP_ENDPOINT": collector,
            "OTEL_EXPORTER_OTLP_PROTOCOL": "http/protobuf",
            "OTEL_SERVICE_NAME": kind,
            # Otherwise, opentelemetry-instrument would also load heliograph's entry points.
            "OTEL_PYTHON_DISTRO": "distro",
            "OTEL_PYTHON_DISABLED_INSTRUMENTATIONS": "heliograph",
        }
        if kind == STABLE_HTTP:
            environment["OTEL_SEMCONV_STABILITY_OPT_IN"] = "http"
        if kind == "sentry-sdk":
            environment["SENTRY_DSN"] = collector
        if kind != "logfire":
            environment["PYDANTIC_DISABLE_PLUGINS"] = "__all__"  # or Pydantic would import logfire
        self._log = (directory / f"{kind}.log").open("wb")
        self._process = subprocess.Popen(
            [*command, kind, str(self._port), str(directory / f"{kind}.sqlite")],
            cwd=directory,  # outside the repository, whose catalogs would be loaded
            env=environment,
            stdout=self._log,
            stderr=self._log,
        )
        self._connection = http.client.HTTPConnection("127.0.0.1", self._port, timeout=PATIENCE)

    def wait(self) -> float:
        """Poll until the service responds, and return its CPU time so far, in seconds."""
        end = time.monotonic() + PATIENCE
        while True:
            try:
                self.send_requests(1)
            except OSError:
                self._connection.close()
                if self._process.poll() is not None or time.monotonic() > end:
                    raise
                time.sleep(0.01)
            else:
                return self.used()

    def send_requests(self, times: int) -> None:
        """Send `times` sequential requests."""
        for number in range(times):
            self._connection.request("GET", f"/orders/{number}")
            response = self._connection.getresponse()
            assert response.read() == b'{"found":0}', response.status

    def used(self) -> float:
        """Return the CPU time that the process has used, in seconds."""
        # The Linux clock ID for another process, as `clock_getcpuclockid` computes it.
        return time.clock_gettime(~self._process.pid << 3 | 2)

    def close(self) -> None:
        """Stop the process."""
        self._connection.close()
        self._process.terminate()
        self._process.wait()
        self._log.close()


def _free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as server:
        port: int = server.getsockname()[1]
        return port


class Collector:
    """Counts request spans by service, so that no setup can look fast by exporting nothing."""

    def __init__(self) -> None:
        self.requests: Counter[str] = Counter()

    def take(self, batch: Batch) -> None:
        """Count the server spans in a batch."""
        for span in batch.spans:
            self.requests[span.source.service] += span.kind == "server"


def measure_startup(kinds: Sequence[str], times: int, directory: Path, collector: str) -> CpuTimes:
    """Start each setup `times` times, and return the CPU times until the first response."""
    taken: CpuTimes = {kind: [] for kind in kinds}
    for _ in range(times):
        for kind in kinds:
            with closing(Service(kind, directory, collector)) as service:
                taken[kind].append(service.wait())
    return taken


def requests(
    kinds: Sequence[str], effort: Effort, directory: Path, collector: str, arrived: Collector
) -> CpuTimes:
    """Send batches of requests to each setup in turn, and return the CPU times per request."""
    times = effort.times(REQUESTS_PER_ROUND)
    taken: CpuTimes = {kind: [] for kind in kinds}
    with ExitStack() as stack:
        endpoints = dict.fromkeys(kinds, collector)
        if "sentry-sdk" in kinds:
            endpoints["sentry-sdk"] = stack.enter_context(sentry_receiver(arrived.requests))
        services = {
            kind: stack.enter_context(closing(Service(kind, directory, endpoint)))
            for kind, endpoint in endpoints.items()
        }
        for service in services.values():
            service.wait()
            service.send_requests(times)  # warm-up
        before = {}
        for turn in range(effort.rounds + 1):
            for kind, service in services.items():
                used = service.used()
                if turn:
                    taken[kind].append((used - before[kind]) / times)
                before[kind] = used
                service.send_requests(times)
        # Wait for the spans, because the SDK exports every 5 s and doesn't flush on SIGTERM.
        end = time.monotonic() + PATIENCE
        while not all(arrived.requests[kind] for kind in kinds[1:]) and time.monotonic() < end:
            time.sleep(0.1)
    return taken


def added(taken: CpuTimes, kind: str) -> list[float]:
    """Return a setup's overhead in each round, relative to no telemetry, in nanoseconds."""
    return [1e9 * (a - b) for a, b in zip(taken[kind], taken[PLAIN], strict=True)]


def rows(effort: Effort) -> Iterator[Row]:
    """Measure every installed setup, and report the others as not measured."""
    absent = {kind for kind, module in OPTIONAL_MODULES.items() if find_spec(module) is None}
    kinds = [each for each in (PLAIN, OURS, STABLE_HTTP, *BASELINES) if each not in absent]
    collector = Collector()
    with (
        built_wheel() as wheel,
        patch.dict(os.environ, PYTHONPATH=install_in_directory(wheel)),
        TemporaryDirectory(prefix="heliograph-") as name,
        Receiver(collector.take, waits=False) as receiver,
    ):
        place = Path(name), f"http://{receiver.http}"
        request = requests(kinds, effort, *place, collector)
        start = measure_startup([PLAIN, OURS, MANUAL_SDK], max(1, effort.rounds // 3), *place)
    missing = [kind for kind in kinds[1:] if not collector.requests[kind]]
    assert not missing, f"received no request spans from {missing}"
    case = "CPU time that configure() adds to a FastAPI request"
    ours = added(request, OURS)
    for kind, threshold in BASELINES.items():
        if kind in absent:
            yield Row(case, median(ours), kind, None, None, threshold)
        else:
            yield compared(case, ours, kind, added(request, kind), threshold)
    yield compared(
        f"{case}, stable HTTP conventions",
        added(request, STABLE_HTTP),
        MANUAL_SDK,
        added(request, MANUAL_SDK),
        STABLE_HTTP_THRESHOLD,
    )
    case = "CPU time that configure() adds to application startup"
    yield compared(case, added(start, OURS), MANUAL_SDK, added(start, MANUAL_SDK), None)
