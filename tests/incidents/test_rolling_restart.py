# SPDX-License-Identifier: Apache-2.0
"""The nodes of plant.py shut down gracefully on SIGTERM."""

import re
import subprocess
import sys
from contextlib import ExitStack

import pytest

from heliograph import modboss
from heliograph.modboss.virtual import VirtualDevice, VirtualServer, sine
from tests.incidents.backends import EXAMPLE
from tests.support.ports import free_port
from tests.support.processes import clean_environment
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import wait_until


class Tank(modboss.Schema):
    level = modboss.input_register(0, "uint16", scale="0.001", unit="m")


@pytest.mark.slow
def test_rolling_restart_loses_no_reading(collector, capfd):
    ports = [free_port(), free_port()]
    tanks = [VirtualDevice(Tank, {"level": sine(2, 1, 60)}, unit=unit) for unit in (1, 2, 3)]
    environment = clean_environment(
        OTEL_EXPORTER_OTLP_ENDPOINT=collector.http, OTEL_BSP_SCHEDULE_DELAY="200"
    )

    def start(role):
        command = [sys.executable, EXAMPLE / "plant.py", role, *map(str, ports), "0"]
        process = subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL)
        stack.enter_context(process)
        stack.callback(process.kill)
        return process

    def stop(process):
        process.terminate()
        assert process.wait(WAIT_TIMEOUT_S) == 0

    def count_readings():
        return sum(log.event_name == "plant.reading.archived" for log in collector.logs)

    def count_reports():
        return sum(
            span.name == "plant.report" and span.status != "error" for span in collector.spans
        )

    def wait_for_traffic():
        readings = count_readings()
        reports = count_reports()
        wait_until(lambda: count_readings() > readings + len(tanks))
        wait_until(lambda: count_reports() > reports + 2)

    with VirtualServer(*tanks, port=ports[0]), ExitStack() as stack:
        nodes = {role: start(role) for role in ("station", "archive", "office")}
        wait_for_traffic()
        for role in list(nodes):
            stop(nodes[role])
            nodes[role] = start(role)
            wait_for_traffic()
        for process in nodes.values():
            stop(process)

    sent = re.findall(r"(\d+) readings sent", capfd.readouterr().out)
    assert count_readings() == sum(map(int, sent))
