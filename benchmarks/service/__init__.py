# SPDX-License-Identifier: Apache-2.0
"""What telemetry adds to a request of a service and to its start, in processor time.

Each side is the same FastAPI service as a process of its own, observed by something else. Each
request makes one SQL statement and one log line. Requests
go to them in turns. The processor time of a process includes its exporting threads, and is taken
until its next turn, so that what is exported later counts as well.

Every side runs with its default settings, and sends only to a receiver on the loopback interface.
"""

from __future__ import annotations

import http.client
import os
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

from benchmarks.harness import Row, compared
from benchmarks.service.sentry_receiver import sentry_receiver
from benchmarks.service.shop import MANUAL_SDK
from heliograph.apps.collect import Receiver

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from benchmarks.harness import Effort
    from heliograph.apps.collect import Batch

    Taken = dict[str, list[float]]
    """Seconds of processor time that each round took, by kind."""

__all__ = ["DISTRIBUTIONS", "TITLE", "rows"]

TITLE = "Web request overhead"
DISTRIBUTIONS = ("fastapi", "sqlalchemy", "opentelemetry-sdk", "logfire", "sentry-sdk")

PLAIN, OURS = "no telemetry", "heliograph"
# Of what each adds, heliograph may add so much.
BASELINES = {MANUAL_SDK: 0.5, "opentelemetry-instrument": 0.5, "logfire": 0.5, "sentry-sdk": 0.5}
OPTIONAL_MODULES = {
    "opentelemetry-instrument": "opentelemetry.distro",
    "logfire": "logfire",
    "sentry-sdk": "sentry_sdk",
}
# Nanoseconds that heliograph may add to the start.
START = 0.3e9
REQUESTS = 200
PATIENCE = 60.0
ROOT = Path(__file__).parents[2]


class Service:
    """The service as a process, observed by one of the kinds."""

    def __init__(self, kind: str, folder: Path, collector: str) -> None:
        self._port = _free_port()
        self.url = f"http://127.0.0.1:{self._port}"
        command = [sys.executable, "-m", "benchmarks.service.shop"]
        if kind == "opentelemetry-instrument":
            command.insert(0, str(Path(sys.executable).with_name(kind)))
        # As installed, modules are compiled once, not each time they are imported.
        variables = {
            key: text
            for key, text in os.environ.items()
            if not key.startswith(("OTEL_", "LOGFIRE_", "SENTRY_"))
            and key != "PYTHONDONTWRITEBYTECODE"
            and not key.lower().endswith("_proxy")
        }
        variables |= {
            "PYTHONPATH": os.pathsep.join(filter(None, [str(ROOT), os.environ.get("PYTHONPATH")])),
            "OTEL_EXPORTER_OTLP_ENDPOINT": collector,
            "OTEL_EXPORTER_OTLP_PROTOCOL": "http/protobuf",
            "OTEL_SERVICE_NAME": kind,
            # The launcher finds heliograph as well, which is here.
            "OTEL_PYTHON_DISTRO": "distro",
            "OTEL_PYTHON_DISABLED_INSTRUMENTATIONS": "heliograph",
        }
        if kind == "sentry-sdk":
            variables["SENTRY_DSN"] = collector
        if kind != "logfire":
            variables["PYDANTIC_DISABLE_PLUGINS"] = "__all__"  # or they would load it everywhere
        self._log = (folder / f"{kind}.log").open("wb")
        self._process = subprocess.Popen(
            [*command, kind, str(self._port), str(folder / f"{kind}.sqlite")],
            cwd=folder,  # not in a project that has catalogs of its own
            env=variables,
            stdout=self._log,
            stderr=self._log,
        )
        self._connection = http.client.HTTPConnection("127.0.0.1", self._port, timeout=PATIENCE)

    def wait(self) -> float:
        """Ask until there is an answer; return the processor time until then, in seconds."""
        end = time.monotonic() + PATIENCE
        while True:
            try:
                self.ask(1)
            except OSError:
                self._connection.close()
                if self._process.poll() is not None or time.monotonic() > end:
                    raise
                time.sleep(0.01)
            else:
                return self.used()

    def ask(self, times: int) -> None:
        """Send so many requests, one after the other."""
        for number in range(times):
            self._connection.request("GET", f"/orders/{number}")
            answer = self._connection.getresponse()
            assert answer.read() == b'{"found":0}', answer.status

    def used(self) -> float:
        """The processor time that the process has had, in seconds."""
        # How Linux names the clock of another process, by `clock_getcpuclockid`.
        return time.clock_gettime(~self._process.pid << 3 | 2)

    def close(self) -> None:
        """End it."""
        self._connection.close()
        self._process.terminate()
        self._process.wait()
        self._log.close()


def _free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as server:
        port: int = server.getsockname()[1]
        return port


class Collector:
    """Counts the requests of which a span arrived: no side is quick because it exports nothing."""

    def __init__(self) -> None:
        self.requests: Counter[str] = Counter()

    def take(self, batch: Batch) -> None:
        """Count the spans of requests."""
        for span in batch.spans:
            self.requests[span.source.service] += span.kind == "server"


def starts(kinds: Sequence[str], times: int, folder: Path, collector: str) -> Taken:
    """Start all kinds in turns; give the processor time of each until its first answer."""
    taken: Taken = {kind: [] for kind in kinds}
    for _ in range(times):
        for kind in kinds:
            with closing(Service(kind, folder, collector)) as service:
                taken[kind].append(service.wait())
    return taken


def requests(
    kinds: Sequence[str], effort: Effort, folder: Path, collector: str, arrived: Collector
) -> Taken:
    """Send requests to all kinds in turns; give the processor time of one request of each."""
    times = effort.times(REQUESTS)
    taken: Taken = {kind: [] for kind in kinds}
    with ExitStack() as stack:
        endpoints = dict.fromkeys(kinds, collector)
        if "sentry-sdk" in kinds:
            endpoints["sentry-sdk"] = stack.enter_context(sentry_receiver(arrived.requests))
        services = {
            kind: stack.enter_context(closing(Service(kind, folder, endpoint)))
            for kind, endpoint in endpoints.items()
        }
        for service in services.values():
            service.wait()
            service.ask(times)  # what happens on first use only is not what is measured
        before = {}
        for turn in range(effort.rounds + 1):
            for kind, service in services.items():
                used = service.used()
                if turn:
                    taken[kind].append((used - before[kind]) / times)
                before[kind] = used
                service.ask(times)
        # The SDK exports every five seconds, and not at the end of a service that is told to end.
        end = time.monotonic() + PATIENCE
        while not all(arrived.requests[kind] for kind in kinds[1:]) and time.monotonic() < end:
            time.sleep(0.1)
    return taken


def added(taken: Taken, kind: str) -> list[float]:
    """What each round took with some telemetry more than without, in nanoseconds."""
    return [1e9 * (a - b) for a, b in zip(taken[kind], taken[PLAIN], strict=True)]


def rows(effort: Effort) -> Iterator[Row]:
    """Measure all kinds that are installed."""
    absent = {kind for kind, module in OPTIONAL_MODULES.items() if find_spec(module) is None}
    kinds = [each for each in (PLAIN, OURS, *BASELINES) if each not in absent]
    collector = Collector()
    with (
        TemporaryDirectory(prefix="heliograph-") as name,
        Receiver(collector.take, waits=False) as receiver,
    ):
        place = Path(name), f"http://{receiver.http}"
        request = requests(kinds, effort, *place, collector)
        start = starts([PLAIN, OURS, MANUAL_SDK], max(1, effort.rounds // 3), *place)
    missing = [kind for kind in kinds[1:] if not collector.requests[kind]]
    assert not missing, f"nothing arrived of {missing}"
    case = "CPU time added to a FastAPI request"
    ours = added(request, OURS)
    for kind, threshold in BASELINES.items():
        if kind in absent:
            yield Row(case, median(ours), kind, None, None, threshold)
        else:
            yield compared(case, ours, kind, added(request, kind), threshold)
    case = "CPU time added to application startup"
    ours, theirs = added(start, OURS), added(start, MANUAL_SDK)
    yield Row(case, median(ours), None, None, None, START)
    yield compared(case, ours, MANUAL_SDK, theirs, 1.0)
