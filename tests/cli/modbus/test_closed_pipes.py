# SPDX-License-Identifier: Apache-2.0
"""Long-running commands exit when the reader of their output does, as in `... | head`."""

from __future__ import annotations

import json
import subprocess
import sys
from contextlib import suppress

import pytest

from heliograph.modboss import Device, DeviceError, transport_from_url
from heliograph.modboss.sample import Boiler
from heliograph.modboss.virtual import ramp
from tests.support.timeouts import WAIT_TIMEOUT_S

pytestmark = pytest.mark.thorough


@pytest.fixture
def start_command():
    """Return a function that starts `heliograph modbus` with its output in a pipe."""
    processes = []

    def start(*arguments):
        command = [sys.executable, "-m", "heliograph", "modbus", *arguments]
        processes.append(subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE))
        return processes[-1]

    yield start
    for process in processes:
        with process:
            process.kill()


def test_watch_exits_when_its_pipe_is_closed(start_command, url, device):
    device["flow_temp"] = ramp(0, 100, 10, repeat=True)  # only a change is printed
    process = start_command("watch", url, "input:1", "--every", "0.05")

    process.stdout.readline()
    process.stdout.close()

    process.wait(WAIT_TIMEOUT_S)
    assert b"Traceback" not in process.stderr.read()


def test_serve_exits_when_its_pipe_is_closed(start_command):
    process = start_command("serve", "-s", "heliograph.modboss.sample:Boiler", "--port=0", "--json")
    url = json.loads(process.stdout.readline())["url"]
    process.stdout.close()

    with suppress(DeviceError), Device(Boiler, transport_from_url(url)) as boiler:
        boiler.read("flow_temp")  # the server fails to log this request

    process.wait(WAIT_TIMEOUT_S)
    assert b"Traceback" not in process.stderr.read()
