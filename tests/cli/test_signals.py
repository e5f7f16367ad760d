# SPDX-License-Identifier: Apache-2.0
"""An idle command stops on a signal, even if it isn't the main thread that receives it."""

from __future__ import annotations

import json
import os
import signal
import sys
from pathlib import Path

import pytest

from tests.support.http_client import http_request
from tests.support.otlp_samples import traces_request
from tests.support.processes import background_process
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import wait_until

pytestmark = pytest.mark.thorough

HELIOGRAPH = (sys.executable, "-m", "heliograph")
COLLECT = (*HELIOGRAPH, "collect", "--http", "127.0.0.1:0", "--grpc", "off")


def assert_stops_when_another_thread_is_signaled(process):
    """Linux delivers a signal that is sent to a thread's ID to that thread."""
    threads = Path(f"/proc/{process.pid}/task")
    main_thread = threads / str(process.pid)
    wait_until(lambda: "(sleeping)" in (main_thread / "status").read_text())
    other_thread = next(thread for thread in threads.iterdir() if thread != main_thread)

    os.kill(int(other_thread.name), signal.SIGTERM)

    assert process.wait(WAIT_TIMEOUT_S) >= 0  # it has shut down, and wasn't killed


def test_collect_stops(tmp_path):
    with background_process(*COLLECT, "--json", cwd=tmp_path) as process:
        address = json.loads(process.stdout.readline())["http"]
        # Until the first span arrives, the command wakes up regularly anyway.
        http_request(
            f"http://{address}/v1/traces",
            body=traces_request().SerializeToString(),
            headers={"Content-Type": "application/x-protobuf"},
        )
        assert any('"kind": "span"' in line for line in process.stdout)

        assert_stops_when_another_thread_is_signaled(process)


def test_collect_with_a_catalog_stops(tmp_path):
    with background_process(*COLLECT, "--catalog", "modboss", cwd=tmp_path) as process:
        assert "Listening" in process.stdout.readline()

        assert_stops_when_another_thread_is_signaled(process)


def test_modbus_serve_stops(tmp_path):
    # Resolving the host name starts a thread.
    options = ("--schema", "eastron/sdm630", "--host", "localhost", "--port", "0")
    with background_process(*HELIOGRAPH, "modbus", "serve", *options, cwd=tmp_path) as process:
        assert "Serving" in process.stdout.readline()

        assert_stops_when_another_thread_is_signaled(process)
