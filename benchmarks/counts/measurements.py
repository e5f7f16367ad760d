# SPDX-License-Identifier: Apache-2.0
"""Measure everything that has a budget.

Memory is the anonymous part of the resident set, without huge pages, because the rest depends on
the kernel's settings and its page cache. The gateway's is read after a number of polls rather than
after a time, so that a slow machine does the same work.
"""

from __future__ import annotations

import asyncio
import ctypes
import os
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks import startup
from benchmarks.counts import operations
from benchmarks.counts.callgrind import count_instructions
from benchmarks.counts.programs import PROGRAMS, count_programs
from benchmarks.gateway.load import DEVICES, MAPPINGS, counting_plant, write_files
from benchmarks.harness import Effort
from benchmarks.modboss.reading import open_clients, register_schema, scattered_rows
from benchmarks.modboss.server import serving
from benchmarks.otel.discarding_receiver import discarding_receiver
from benchmarks.wheel import built_wheel, install_in_directory, install_in_environment

GROUPS = (
    *(group for group in operations.GROUPS if group != "sdk"),
    "startup",
    "memory",
    "requests",
)

_SPAN_GOALS = {"span with an ID, configure()": 0.75, "span with an ID, instrument()": 1.4}
_POLLS_PER_DEVICE = 25  # enough for two exports of the metrics
_PR_SET_THP_DISABLE = 41


@dataclass(frozen=True)
class Result:
    """An amount, its baseline's amount in the same unit, and an optional goal for their ratio."""

    group: str
    name: str
    amount: float
    unit: str
    baseline: float = 1
    goal: float | None = None

    @property
    def value(self) -> float:
        """The figure that the budget applies to."""
        return self.amount / self.baseline


def measure(groups: Sequence[str]) -> list[Result]:
    """Build and install the wheel, and return the results of the given groups."""
    ctypes.CDLL(None).prctl(_PR_SET_THP_DISABLE, 1, 0, 0, 0)  # child processes inherit this
    results: list[Result] = []
    with (
        built_wheel() as wheel,
        discarding_receiver() as endpoint,
        startup.script_runner() as runner,
        ThreadPoolExecutor(1) as pool,
    ):
        installation = install_in_directory(wheel)
        if "memory" in groups:
            # The gateway mostly waits, so it runs alongside the other measurements.
            gateway_mib = pool.submit(_measure_gateway_memory, installation, endpoint)
        if "startup" in groups or "memory" in groups:
            python = install_in_environment(wheel, sys.executable)
        if "requests" in groups:
            results.append(_count_requests())
        if "startup" in groups:
            results += _count_startup(runner, python)
            results += _count_programs(wheel)
        if "memory" in groups:
            results += _memory_results(runner, python, gateway_mib.result())
        if counted := [group for group in operations.GROUPS if group in groups]:
            results += _count_operations(installation, counted)
    return results


def _count_operations(installation: str, groups: Sequence[str]) -> Iterator[Result]:
    counts = count_instructions(installation, [*groups, "sdk"])
    baseline = counts["sdk"]["span with an ID, SDK"] / 1000
    for group in groups:
        for name, count in sorted(counts[group].items()):
            yield Result(group, name, count / 1000, "k", baseline, _SPAN_GOALS.get(name))


def _count_startup(runner: startup.Runner, python: str) -> Iterator[Result]:
    for row in startup.instruction_rows(runner, python):
        assert row.ours is not None
        assert row.theirs is not None
        yield Result("startup", row.case, row.ours, "M", row.theirs, row.threshold)


def _count_programs(wheel: Path) -> Iterator[Result]:
    counts = count_programs(wheel)
    for name, ours, theirs, goal in PROGRAMS:
        yield Result("startup", name, counts[ours], "M", counts[theirs], goal)


def _count_requests() -> Result:
    with (
        serving() as [port],
        closing(asyncio.new_event_loop()) as loop,
        open_clients(loop, port, register_schema(2000)) as clients,
    ):
        row = next(scattered_rows(clients, Effort()))
    assert row.ours is not None
    return Result("requests", row.case, row.ours, "")


def _memory_results(runner: startup.Runner, python: str, gateway_mib: float) -> Iterator[Result]:
    # The first run may have to compile a module.
    memory = {
        variant: min(runner.run(script).anonymous_mib for _ in range(2))
        for variant, script in runner.variants(python).items()
    }
    baseline = memory.pop("SDK")
    for variant, mib in memory.items():
        name = f"memory of a script that exports one span, {variant}"
        yield Result("memory", name, mib, "MiB", baseline)
    name = f"memory of a gateway that polls {DEVICES} devices"
    yield Result("memory", name, gateway_mib, "MiB", baseline)


def _measure_gateway_memory(installation: str, endpoint: str) -> float:
    _run_gateway(installation, endpoint, polls=1)  # writes the dependencies' missing bytecode
    return _run_gateway(installation, endpoint, _POLLS_PER_DEVICE)


def _run_gateway(installation: str, endpoint: str, polls: int) -> float:
    """Return the MiB of a gateway with the load test's configuration, after `polls` per device."""
    with TemporaryDirectory() as directory, counting_plant(DEVICES) as (ports, registers_served):
        configuration = write_files(Path(directory), ports, endpoint)
        command = [sys.executable, "-m", "heliograph", "gateway", str(configuration), "--json"]
        environment = {
            "HOME": directory,
            "PATH": os.defpath,
            "PYTHONHASHSEED": "0",
            "PYTHONPATH": installation,
        }
        deadline = time.monotonic() + operations.TIMEOUT_S
        with subprocess.Popen(
            command, cwd=directory, env=environment, stdout=subprocess.DEVNULL
        ) as gateway:
            try:
                while registers_served() < polls * DEVICES * MAPPINGS:
                    if gateway.poll() is not None or time.monotonic() > deadline:
                        raise RuntimeError("the gateway exited or stopped polling")
                    time.sleep(0.2)
                status = Path(f"/proc/{gateway.pid}/status").read_text("utf-8")
            finally:
                gateway.terminate()
    return int(status.partition("RssAnon:")[2].split()[0]) / 1024
