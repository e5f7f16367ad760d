# SPDX-License-Identifier: Apache-2.0
"""Short programs whose instructions are compared with those of the same job without heliograph.

The script that exports one span is in `benchmarks.startup`.
"""

from __future__ import annotations

import os
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from benchmarks.modboss.server import serving
from benchmarks.startup import FIRST_SCRAPE, PROMETHEUS_CLIENT_SERVICE, Runner, Script
from benchmarks.wheel import install_in_environment

_SERVICE = """
import heliograph
from heliograph import metrics, web
orders = metrics.counter("probe.orders", event="probe.ordered")
{setup}
port = web.serve(0).port
heliograph.execute("probe.ordered", {{}})
"""
_CONFIGURE = """
from heliograph import otel
otel.configure("none", service_name="probe", metrics=[orders])
"""
_AGGREGATE = """
aggregate = metrics.Aggregate([orders])
aggregate.attach()
"""
# A service keeps running, so its shutdown doesn't count.
_SCRAPE_AND_STOP = f"""
{FIRST_SCRAPE}
import os
report()
sys.stdout.flush()
os._exit(0)
"""
_MODBUS_READ = """
from heliograph.modboss import Device, Schema, holding_register, transport_from_url
class Pump(Schema):
    level = holding_register(42)
with Device(Pump, transport_from_url(f"tcp://127.0.0.1:{sys.argv[1]}"), timeout=60) as pump:
    assert pump.read("level") == 42
ready = time.process_time_ns()
"""
_PYMODBUS_READ = """
from pymodbus.client import ModbusTcpClient
with ModbusTcpClient("127.0.0.1", port=int(sys.argv[1]), timeout=60) as client:
    assert client.read_holding_registers(42).registers == [42]
ready = time.process_time_ns()
"""
_PYTEST = """
import pytest
assert pytest.main("-q -p no:cacheprovider {options} test_nothing.py".split()) == 0
ready = time.process_time_ns()
"""


class Program(NamedTuple):
    """The code with and without heliograph, and the goal for the ratio of their instructions."""

    name: str
    ours: str
    theirs: str
    goal: float


PROGRAMS = (
    Program(
        "instructions until the first scrape, configure()",
        _SERVICE.format(setup=_CONFIGURE) + _SCRAPE_AND_STOP,
        PROMETHEUS_CLIENT_SERVICE + _SCRAPE_AND_STOP,
        2.7,
    ),
    Program(
        "instructions until the first scrape, Aggregate",
        _SERVICE.format(setup=_AGGREGATE) + _SCRAPE_AND_STOP,
        PROMETHEUS_CLIENT_SERVICE + _SCRAPE_AND_STOP,
        1.4,
    ),
    Program("instructions of a script that reads one register", _MODBUS_READ, _PYMODBUS_READ, 1.3),
    Program(
        "instructions of pytest with heliograph's plugins",
        _PYTEST.format(options=""),
        _PYTEST.format(options="-p no:heliograph -p no:heliograph-modbus"),
        1.05,
    ),
)


def count_programs(wheel: Path) -> dict[str, float]:
    """Return the millions of instructions for each piece of code in `PROGRAMS`."""
    python = install_in_environment(
        wheel, sys.executable, "modbus,otel", "prometheus_client", "pytest"
    )
    sources = dict.fromkeys(code for program in PROGRAMS for code in (program.ours, program.theirs))
    with (
        serving() as [port],
        TemporaryDirectory() as directory,
        ThreadPoolExecutor(os.cpu_count()) as pool,
    ):
        runner = Runner(str(port), Path(directory))
        Path(directory, "test_nothing.py").write_text("def test_nothing(): pass\n", "utf-8")
        counts = pool.map(runner.count_instructions, [Script(python, code) for code in sources])
        return dict(zip(sources, counts, strict=True))
