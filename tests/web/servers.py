# SPDX-License-Identifier: Apache-2.0
"""Runs real servers, such as gunicorn and uvicorn, in separate processes."""

from __future__ import annotations

import os
import re
import signal
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Self
from urllib.error import URLError

from tests.support.http_client import http_get
from tests.support.ports import free_port, is_listening
from tests.support.processes import BIN, clean_environment
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import wait_until

REQUEST_COUNT = int(os.environ.get("HELIOGRAPH_REQUESTS", "120"))
"""How many requests the tests of shared metrics send to a server."""


class ServerProcess:
    """A server that runs until the `with` block exits, and writes its output to a file.

    Args:
        command: The command, which is looked up in the Python environment first.
        log_file: The file that receives the server's stdout and stderr.
        cwd: The working directory. Defaults to the directory of `log_file`.
        **variables: Additional environment variables.
    """

    def __init__(
        self,
        command: Sequence[str | Path],
        log_file: Path,
        *,
        cwd: Path | None = None,
        **variables: str,
    ) -> None:
        self.log_file = log_file
        defaults = {
            "OTEL_EXPORTER_OTLP_ENDPOINT": f"http://127.0.0.1:{free_port()}",  # unreachable
            "PATH": f"{BIN}{os.pathsep}{os.environ['PATH']}",
            "PYTHONWARNINGS": "",  # servers and frameworks have warnings that aren't ours
        }
        with log_file.open("wb") as log:
            self.process = subprocess.Popen(
                command,
                cwd=cwd or log_file.parent,
                env=clean_environment(**(defaults | variables)),
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        try:
            self.stop()
        except subprocess.TimeoutExpired:
            os.killpg(self.process.pid, signal.SIGKILL)  # includes workers that are stuck
            self.process.wait()

    def stop(self) -> None:
        """Shut the server down with SIGTERM, and wait for it to exit."""
        self.process.terminate()
        self.process.wait(WAIT_TIMEOUT_S)

    def read_log(self) -> str:
        """Return the server's output so far."""
        return self.log_file.read_text("utf-8", errors="replace")

    def wait_for_log(self, pattern: str, count: int = 1) -> str:
        """Wait until the log has `count` matches of a regular expression, and return the first."""
        wait_until(
            lambda: len(re.findall(pattern, self.read_log())) >= count,
            process=self.process,
            describe=self.read_log,
        )
        return re.findall(pattern, self.read_log())[0]

    def wait_for_port(self, port: int) -> None:
        """Wait until the server accepts connections on `port`."""
        wait_until(lambda: is_listening(port), process=self.process, describe=self.read_log)


def shop_variables(collector_port: int, data_directory: Path) -> dict[str, str]:
    """Return the environment variables that `shop.py` and `library_shop.py` need."""
    return {
        "COLLECTOR_ENDPOINT": f"http://127.0.0.1:{collector_port}",
        "DATA_DIRECTORY": str(data_directory),
        "HOME": str(data_directory.parent),
        "PYTHONPATH": str(Path(__file__).parent),
    }


def get_from_any_worker(port: int, path: str) -> str:
    """Return the body of a successful response from a server whose workers come and go.

    A worker that is killed or recycled drops the connections that it has accepted, so those
    requests are sent again. An error status or a timeout fails the test.
    """
    bodies: list[str] = []

    def try_request() -> bool:
        try:
            bodies.append(http_get(f"http://127.0.0.1:{port}{path}"))
        except ConnectionError:
            return False
        except URLError as error:
            if isinstance(error.reason, ConnectionError):
                return False
            raise
        return True

    wait_until(try_request, interval=0.1, describe=lambda: f"no worker responds to {path}")
    return bodies[0]


def sum_samples(exposition: str, name: str) -> float:
    """Return the sum of a metric's samples in the Prometheus text format."""
    samples = [line for line in exposition.splitlines() if line.startswith(name)]
    return sum(float(sample.split()[-1]) for sample in samples)
