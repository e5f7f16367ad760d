# SPDX-License-Identifier: Apache-2.0
"""Runs an application that exports to a collector: in this process, as a script or as a server.

    with exporting(collector, SHOP_YAML, signals=["logs"]) as app:
        app.telemetry.execute("shop.order.placed", {"count": 1})
    assert collector.log("shop.order.placed").attributes == {"shop.count": 1}

    run_script(SCRIPT, export_to=collector, OTEL_TRACES_SAMPLER="always_off")
    assert collector.spans == []

If the export is meant to fail, or the test stops it, use the `start_export` fixture instead of
`exporting`. The collector is any of those in `collectors` and `scripted_collector`, or a URL.
"""

from __future__ import annotations

import os
import shlex
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Protocol

from heliograph import Telemetry, otel
from heliograph.catalog import Catalog, load_text
from tests.support.http_client import http_request
from tests.support.ports import free_port, is_listening
from tests.support.processes import BIN, clean_environment, run_process
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import wait_until

NEVER_S = 600.0
"""An interval or backoff that doesn't elapse during a test."""
PROCESS_TIMEOUT_S = 6 * WAIT_TIMEOUT_S
"""How long a child may take to start, log a line or exit. It may have to start many workers."""


class Collector(Protocol):
    """What the fake, scripted and real collectors have in common."""

    def endpoint(self, protocol: str = ...) -> str:
        """Return the URL for `protocol`, which is "http/protobuf" or "grpc"."""


def _endpoint_of(collector: Collector | str, protocol: str | None) -> str:
    if isinstance(collector, str):
        return collector
    return collector.endpoint(protocol or "http/protobuf")


def unreachable_endpoint() -> str:
    """Return a URL on the loopback interface that refuses connections."""
    return f"http://127.0.0.1:{free_port()}"


@dataclass(frozen=True)
class ExportingApp:
    """A dispatcher in this process, and the bridge that exports its events."""

    telemetry: Telemetry
    bridge: otel.Bridge

    def flush(self) -> None:
        """Export all pending data, and assert that the collector has accepted it."""
        result = self.bridge.flush(WAIT_TIMEOUT_S)
        assert result, result


def configure_app(collector: Collector | str, catalogs: Any = None, **options: Any) -> ExportingApp:
    """Call `otel.configure`. This is the part that `exporting` and `start_export` share.

    Args:
        collector: The destination.
        catalogs: The YAML text of a catalog, or anything that `configure` accepts.
        **options: Arguments for `configure`. By default, the application has a new dispatcher, and
            nothing is exported on a schedule, so that the machine's speed doesn't affect batches.
            Pass None as `delay` or `metric_interval` to get heliograph's default.
    """
    if isinstance(catalogs, str) and "\n" in catalogs:
        catalogs = Catalog([load_text(catalogs)])
    telemetry = options.pop("telemetry", None) or Telemetry()
    defaults = {"delay": NEVER_S, "metric_interval": NEVER_S, "exit_timeout": WAIT_TIMEOUT_S}
    endpoint = _endpoint_of(collector, options.get("protocol"))
    bridge = otel.configure(endpoint, catalogs=catalogs, telemetry=telemetry, **defaults | options)
    return ExportingApp(telemetry, bridge)


@contextmanager
def exporting(
    collector: Collector | str, catalogs: Any = None, **options: Any
) -> Iterator[ExportingApp]:
    """Export the events of a block, and assert that the final export succeeds.

    The arguments are those of `configure_app`. To export the events of `heliograph.span` or of a
    generated module, pass `telemetry=heliograph.default()`.
    """
    app = configure_app(collector, catalogs, **options)
    try:
        yield app
    finally:
        result = app.bridge.shutdown(WAIT_TIMEOUT_S)
    assert result, result


def _child_variables(
    export_to: Collector | str | None, variables: dict[str, str]
) -> dict[str, str]:
    """Add the variables with which `otel.configure()` and the SDK export to `export_to`."""
    # Frameworks have their own deprecation warnings, and take seconds to import without bytecode.
    defaults = {"PYTHONWARNINGS": "", "PYTHONDONTWRITEBYTECODE": ""}
    if export_to is not None:
        protocol = variables.get("OTEL_EXPORTER_OTLP_PROTOCOL")
        defaults["OTEL_EXPORTER_OTLP_ENDPOINT"] = _endpoint_of(export_to, protocol)
    return defaults | variables


def run_script(
    script: str | Path,
    *arguments: str | Path,
    export_to: Collector | str | None = None,
    cwd: Path | None = None,
    launcher: Sequence[str | Path] = (),
    exit_code: int = 0,
    **variables: str,
) -> subprocess.CompletedProcess[str]:
    """Run a Python script to completion, assert its exit code, and return its captured output.

    Args:
        script: The source code, or the path of a file.
        *arguments: The script's command-line arguments.
        export_to: The collector for `OTEL_EXPORTER_OTLP_ENDPOINT`.
        cwd: The working directory, from which source code can import modules.
        launcher: A command that starts the interpreter, such as `opentelemetry-instrument`.
        exit_code: The expected exit code, or the negated number of the expected fatal signal.
        **variables: Environment variables.
    """
    source = [script] if isinstance(script, Path) else ["-c", script]
    command = [*launcher, sys.executable, *source, *arguments]
    completed = run_process(*command, cwd=cwd, **_child_variables(export_to, variables))
    assert completed.returncode == exit_code, (
        f"exit code {completed.returncode}, expected {exit_code}:\n"
        f"{completed.stdout}{completed.stderr}"
    )
    return completed


@dataclass(frozen=True)
class RunningApp:
    """An application in a child process. `port` is the one in its command, if there is one."""

    process: subprocess.Popen[bytes]
    port: int
    log_file: Path

    def output(self) -> str:
        """Return what the process and its workers have written to stdout and stderr."""
        return self.log_file.read_text("utf-8", errors="replace")

    def wait_for_output(self, text: str, count: int = 1) -> None:
        """Wait until `text` has appeared in the output at least `count` times."""
        wait_until(
            lambda: self.output().count(text) >= count,
            timeout=PROCESS_TIMEOUT_S,
            process=self.process,
            describe=self.output,
        )

    def request(self, path: str, body: bytes | None = None) -> str:
        """GET `path`, or POST `body` to it; assert status 200, and return the response body."""
        response = http_request(f"http://127.0.0.1:{self.port}{path}", body=body)
        assert response.status == 200, response
        return response.body.decode()

    def stop(self, signum: int = signal.SIGTERM) -> int:
        """Send a signal to the main process, wait until it exits, and return its exit code."""
        self.process.send_signal(signum)
        return self.process.wait(PROCESS_TIMEOUT_S)


@contextmanager
def running_app(
    command: str | Sequence[str],
    *,
    cwd: Path,
    export_to: Collector | str | None = None,
    port: int | None = None,
    **variables: str,
) -> Iterator[RunningApp]:
    """Run a server or a worker, and kill its process group after the block. Requires POSIX.

    Args:
        command: A command of this environment, such as "uvicorn shop:app --port {port}". If it
            contains `{port}`, the block starts once that port accepts connections.
        cwd: The working directory.
        export_to: The collector for `OTEL_EXPORTER_OTLP_ENDPOINT`.
        port: The value of `{port}`. Defaults to a free port.
        **variables: Environment variables.
    """
    words = shlex.split(command) if isinstance(command, str) else command
    port = port or free_port()
    executable, *arguments = [word.replace("{port}", str(port)) for word in words]
    with tempfile.NamedTemporaryFile(suffix=".log") as log:
        process = subprocess.Popen(
            [BIN / executable, *arguments],
            cwd=cwd,
            env=clean_environment(**_child_variables(export_to, variables)),
            stdout=log,
            stderr=log,
            start_new_session=True,
        )
        app = RunningApp(process, port, Path(log.name))
        try:
            if any("{port}" in word for word in words):
                wait_until(lambda: is_listening(port), timeout=PROCESS_TIMEOUT_S, process=process)
            yield app
        finally:
            with suppress(ProcessLookupError):  # the whole group has already exited
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
            print(app.output())  # pytest shows it if the test fails
