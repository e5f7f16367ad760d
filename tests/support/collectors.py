# SPDX-License-Identifier: Apache-2.0
"""OTLP collectors that accept everything: a fake one to inspect, and a real one to go through.

For error responses and raw requests, see `scripted_collector`.
"""

from __future__ import annotations

import functools
import os
import subprocess
import threading
from collections.abc import Callable, Mapping
from importlib.resources import files
from importlib.util import find_spec
from pathlib import Path
from typing import Self, TypeVar

import pytest

from heliograph.apps.collect import Address, Batch, Log, Metric, Receiver, Span
from tests.support.omitted_packages import require_module
from tests.support.ports import free_port, is_listening
from tests.support.processes import clean_environment, run_process
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import wait_until

T = TypeVar("T")


class FakeCollector:
    """Receives OTLP over HTTP and gRPC, and stores the decoded spans, metrics and log records.

    Attributes:
        http: The URL for OTLP/HTTP.
        grpc: The URL for OTLP/gRPC, which only works if grpcio is installed.
    """

    def __init__(self, port: int = 0) -> None:
        """Start listening. `port` is the HTTP port; by default, a free one is chosen."""
        self._changed = threading.Condition()
        self._batches: list[Batch] = []
        # The interpreters of .ci/windows-tests and .ci/without-gil have no grpcio.
        grpc = Address("127.0.0.1", 0) if find_spec("grpc") else None
        self._receiver = Receiver(self._store, http=Address("127.0.0.1", port), grpc=grpc)
        assert self._receiver.http is not None
        self.http = f"http://{self._receiver.http}"
        self.grpc = f"http://{self._receiver.grpc}"

    def _store(self, batch: Batch) -> None:
        with self._changed:
            self._batches.append(batch)
            self._changed.notify_all()

    def endpoint(self, protocol: str = "http/protobuf") -> str:
        """Return the URL for `protocol`, which is "http/protobuf" or "grpc"."""
        return self.grpc if protocol == "grpc" else self.http

    @property
    def batches(self) -> list[Batch]:
        """The decoded requests, in order of arrival."""
        return list(self._batches)

    @property
    def spans(self) -> list[Span]:
        """The spans received so far."""
        return [span for batch in self.batches for span in batch.spans]

    @property
    def metrics(self) -> list[Metric]:
        """The metrics received so far, except those that some versions of rotel add."""
        metrics = [metric for batch in self.batches for metric in batch.metrics]
        return [metric for metric in metrics if not metric.name.startswith("rotel_")]

    @property
    def logs(self) -> list[Log]:
        """The log records received so far."""
        return [log for batch in self.batches for log in batch.logs]

    def span(self, name: str) -> Span:
        """Wait for a span with this name, assert that there is only one, and return it."""
        (span,) = self.wait_until(lambda: [span for span in self.spans if span.name == name])
        return span

    def metric(self, name: str) -> Metric:
        """Wait for a metric with this name, and return its latest export."""
        exports = self.wait_until(
            lambda: [metric for metric in self.metrics if metric.name == name]
        )
        return exports[-1]

    def log(self, name: str) -> Log:
        """Wait for a record with this event name, assert that there is only one, and return it."""
        (log,) = self.wait_until(lambda: [log for log in self.logs if log.event_name == name])
        return log

    def wait_until(self, condition: Callable[[], T]) -> T:
        """Call `condition` after each request until it returns a true value, and return that."""
        with self._changed:
            result = self._changed.wait_for(condition, WAIT_TIMEOUT_S)
        assert result, f"timed out after receiving {self._summary()}"
        return result

    def _summary(self) -> dict[str, set[str]]:
        return {
            "spans": {span.name for span in self.spans},
            "metrics": {metric.name for metric in self.metrics},
            "logs": {log.event_name or str(log.body) for log in self.logs},
        }

    def close(self) -> None:
        """Stop listening. The received data remains available."""
        self._receiver.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


@functools.cache
def require_rotel() -> str:
    """Return the help of `rotel start`, or skip the test if rotel can't run here."""
    require_module("rotel")
    completed = run_process(RotelProcess.BINARY, "start", "--help")
    if "GLIBC_" in completed.stderr:
        pytest.skip("this rotel needs glibc 2.38; set HELIOGRAPH_ROTEL to another build")
    assert completed.returncode == 0, completed.stderr
    return completed.stdout


class RotelProcess:
    """Runs rotel, a real OTLP collector, with the exporter that environment variables specify.

    Attributes:
        log: The file that receives its output.
    """

    if find_spec("rotel"):  # it isn't built for Windows or for free-threaded Python
        BINARY = Path(os.environ.get("HELIOGRAPH_ROTEL") or str(files("rotel") / "rotel-agent"))

    def __init__(self, directory: Path, variables: Mapping[str, str]) -> None:
        """Start the collector, with its log and its PID file in `directory`."""
        require_rotel()
        self.log = directory / "rotel.log"
        self._ports = {"http/protobuf": free_port(), "grpc": free_port()}
        self._environment = clean_environment(
            **variables,
            ROTEL_OTLP_HTTP_ENDPOINT=f"127.0.0.1:{self._ports['http/protobuf']}",
            ROTEL_OTLP_GRPC_ENDPOINT=f"127.0.0.1:{self._ports['grpc']}",
            ROTEL_PID_FILE=str(directory / "rotel.pid"),
        )
        self._process: subprocess.Popen[bytes] | None = None
        self.start()

    def endpoint(self, protocol: str = "http/protobuf") -> str:
        """Return the URL for `protocol`, which is "http/protobuf" or "grpc"."""
        return f"http://127.0.0.1:{self._ports[protocol]}"

    def start(self) -> None:
        """Start the process, and wait until it listens on both ports."""
        assert self._process is None
        with self.log.open("ab") as log:
            self._process = subprocess.Popen(
                [self.BINARY, "start"], env=self._environment, stdout=log, stderr=log
            )
        wait_until(
            lambda: all(is_listening(port) for port in self._ports.values()),
            interval=0.01,
            process=self._process,
            describe=self.log.read_text,
        )

    def kill(self) -> None:
        """Kill the process, as in a crash. Data that it hasn't forwarded is lost."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None

    def stop(self) -> None:
        """Shut the process down gracefully, so that it forwards its pending data."""
        if self._process is not None:
            self._process.terminate()
            self._process.wait(WAIT_TIMEOUT_S)
            self._process = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()


class Rotel(RotelProcess):
    """Runs rotel so that it forwards everything to another OTLP collector."""

    def __init__(self, destination: str, protocol: str, directory: Path) -> None:
        """Start forwarding to the URL `destination` over `protocol`, which is "http" or "grpc"."""
        variables = {
            "ROTEL_EXPORTER": "otlp",
            "ROTEL_OTLP_EXPORTER_ENDPOINT": destination,
            "ROTEL_OTLP_EXPORTER_PROTOCOL": protocol,
            "ROTEL_BATCH_TIMEOUT": "20ms",
            "ROTEL_OTLP_EXPORTER_RETRY_INITIAL_BACKOFF": "50ms",
        }
        super().__init__(directory, variables)
