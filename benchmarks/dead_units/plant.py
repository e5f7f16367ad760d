# SPDX-License-Identifier: Apache-2.0
"""Run one case through a dusk, a night and a morning, and count the requests at the units."""

from __future__ import annotations

import asyncio
import itertools
import json
import math
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple
from unittest.mock import patch

from benchmarks.dead_units.cases import Case
from heliograph import modboss
from heliograph._util.randomness import rng
from tests.scenarios.simulation import START_MONOTONIC_NS, START_TIME_NS
from tests.support.gateway import run_gateway
from tests.support.shared_line import READ_REGISTERS, WRITE_REGISTER, SharedLine, call_proxy
from tests.support.virtual_time import run_in_virtual_time

UNITS = range(1, 11)
WATCHDOG_UNIT = 1
WRITTEN_UNIT = 2
PROXY_PORT = 5020

DAY_S = 30
DUSK_S = 300
NIGHT_S = 600
MAX_MORNING_S = 600
WRITE_INTERVAL_S = 17
PROXY_READ_INTERVAL_S = 5
LEASE_S = 60
LEASED_VALUE = 50
SAFE_VALUE = 5

NAMES = ("power", "energy", "temperature", "serial", "status", "set_point", "limit", "watchdog")
ADDRESSES = {name: 200 * index for index, name in enumerate(NAMES)}
"""The registers are far apart, so that each needs a separate request."""
POLLED = ["power", "energy"]
RULES = {
    "set_point": {},
    "limit": {"for": LEASE_S, "safe": SAFE_VALUE},
    "watchdog": {"for": 86_400, "safe": SAFE_VALUE, "repeats": True},
}


class Period(NamedTuple):
    """An interval on the monotonic clock."""

    start: float
    end: float

    def includes(self, moment: float) -> bool:
        return self.start <= moment < self.end


@dataclass(frozen=True)
class Result:
    """The figures of one run. Polls are percentages, and None means that a figure doesn't apply."""

    night_polls: float
    dusk_polls: float
    night_write_s: float | None
    dusk_write_s: float | None
    lost_writes: int
    watchdog_gap_s: float | None
    safe_delay_s: float | None
    try_gap_s: float | None
    return_s: float | None
    safe_return_s: float | None


def measure(case: Case, dead_count: int, over: str) -> Result:
    """Run a case with this many dead units, over `tcp` or `rtu`."""
    # Retries have jitter and polls align to the clock, so a repeatable run has to fix both.
    rng.seed(0)
    with (
        patch.multiple(
            time, monotonic_ns=lambda: START_MONOTONIC_NS, time_ns=lambda: START_TIME_NS
        ),
        TemporaryDirectory() as directory,
    ):
        plant = Plant(case, dead_count, Path(directory))
        return run_in_virtual_time(lambda: plant.run(over))


@asynccontextmanager
async def _in_background(clients: Iterable[Coroutine[Any, Any, None]]) -> AsyncIterator[None]:
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(client) for client in clients]
        yield
        for task in tasks:
            task.cancel()


class Plant:
    """The line, the application that polls it, and that application's clients."""

    def __init__(self, case: Case, dead_count: int, directory: Path) -> None:
        self._case = case
        self._schema_file = directory / "unit.yaml"
        self._line = SharedLine(converter_timeout_s=case.converter_timeout_s)
        self._healthy_units = UNITS[: len(UNITS) - dead_count]
        self._dying_units = UNITS[len(UNITS) - dead_count :]
        self._write_calls: dict[int, Period] = {}
        """The finished calls that wrote the set point, by their unique value."""

    async def run(self, over: str) -> Result:
        registers = {name: {"address": ADDRESSES[name], "mode": "rw"} for name in NAMES}
        self._schema_file.write_text(json.dumps({"holding_registers": registers}), "utf-8")
        application = self._run_gateway if self._case.uses_gateway else self._run_library
        async with self._line.serve(over) as url, application(url):
            await asyncio.sleep(DAY_S)
            self._line.dead.update(self._dying_units)
            dusk = await self._wait(DUSK_S)
            night = await self._wait(NIGHT_S)
            self._line.dead.clear()
            while True:
                await asyncio.sleep(10)
                result = self._evaluate(dusk, night)
                are_all_back = math.inf not in (result.return_s, result.safe_return_s)
                if are_all_back or time.monotonic() - night.end > MAX_MORNING_S:
                    return result

    async def _wait(self, seconds: float) -> Period:
        start = time.monotonic()
        await asyncio.sleep(seconds)
        return Period(start, start + seconds)

    # -- Applications -----------------------------------------------------------------------------

    @asynccontextmanager
    async def _run_library(self, url: str) -> AsyncIterator[None]:
        schema = modboss.Schema.from_file(self._schema_file)
        link = modboss.Link(modboss.transport_from_url(url))
        devices = {unit: modboss.AsyncDevice(schema, link, unit) for unit in UNITS}
        polling = modboss.Polling()
        for device in devices.values():
            polling.add(device, POLLED, every=self._case.poll_interval_s)
        writer = self._keep_writing(lambda value: devices[WRITTEN_UNIT].write({"set_point": value}))
        async with link, polling, _in_background([writer]):
            yield

    @asynccontextmanager
    async def _run_gateway(self, url: str) -> AsyncIterator[None]:
        devices = {f"unit{unit}": self._device_entry(url, unit) for unit in UNITS}
        config = {"devices": devices, "prometheus": False, "disk_buffer": False}
        async with run_gateway(self._schema_file.parent, config):
            await asyncio.sleep(10)
            await self._write(WATCHDOG_UNIT, "watchdog", LEASED_VALUE)
            clients = [
                self._keep_writing(lambda value: self._write(WRITTEN_UNIT, "set_point", value)),
                self._keep_leasing(),
            ]
            for unit in self._dying_units:
                if self._case.has_expired_leases:
                    await self._write(unit, "limit", LEASED_VALUE)
                if self._case.has_proxy_readers:
                    clients.append(self._keep_reading(unit))
            async with _in_background(clients):
                yield

    def _device_entry(self, url: str, unit: int) -> dict[str, object]:
        groups = {"fast": {"every": self._case.poll_interval_s, "names": POLLED}}
        if self._case.has_slow_groups:
            groups["slow"] = {"every": 60, "names": ["temperature"]}
            groups["hourly"] = {"every": 3600, "names": ["serial"]}
        return {
            "address": url,
            "unit": unit,
            "schema": self._schema_file.name,
            "groups": groups,
            "writes": RULES,
            "serve": [{"listen": f"127.0.0.1:{PROXY_PORT}", "writes": list(RULES)}],
            **self._case.device_keys,
        }

    # -- Clients ----------------------------------------------------------------------------------

    async def _write(self, unit: int, name: str, value: int) -> None:
        await call_proxy(PROXY_PORT, unit, WRITE_REGISTER, ADDRESSES[name], value)

    async def _keep_writing(self, write: Callable[[int], Awaitable[object]]) -> None:
        for value in itertools.count(1):
            await asyncio.sleep(WRITE_INTERVAL_S)
            start = time.monotonic()
            with suppress(modboss.DeviceError):  # the line shows whether the write was lost
                await write(value)
            self._write_calls[value] = Period(start, time.monotonic())

    async def _keep_leasing(self) -> None:
        while True:
            if self._line.value(WRITTEN_UNIT, ADDRESSES["limit"]) != LEASED_VALUE:
                await self._write(WRITTEN_UNIT, "limit", LEASED_VALUE)
            await asyncio.sleep(WRITE_INTERVAL_S)

    async def _keep_reading(self, unit: int) -> None:
        while True:
            await call_proxy(PROXY_PORT, unit, READ_REGISTERS, ADDRESSES["status"], 1)
            await asyncio.sleep(PROXY_READ_INTERVAL_S)

    # -- Figures ----------------------------------------------------------------------------------

    def _evaluate(self, dusk: Period, night: Period) -> Result:
        writes = self._line.executed(WRITTEN_UNIT, WRITE_REGISTER, ADDRESSES["set_point"])
        safe_return_s = None
        if self._case.has_expired_leases:
            safe_return_s = self._slowest_return(night, WRITE_REGISTER, "limit")
        return Result(
            night_polls=self._poll_percentage(night),
            dusk_polls=self._poll_percentage(dusk),
            night_write_s=self._slowest_write(night),
            dusk_write_s=self._slowest_write(dusk),
            lost_writes=len(self._write_calls.keys() - {write.number for write in writes}),
            watchdog_gap_s=self._longest_watchdog_gap(),
            safe_delay_s=self._longest_safe_delay(),
            try_gap_s=self._longest_try_gap(night),
            return_s=self._slowest_return(night, READ_REGISTERS, POLLED[-1]),
            safe_return_s=safe_return_s,
        )

    def _times(self, unit: int, function: int, name: str) -> list[float]:
        return [request.at for request in self._line.executed(unit, function, ADDRESSES[name])]

    def _poll_percentage(self, period: Period) -> float:
        polls = 0
        for unit in self._healthy_units:
            reads = [self._times(unit, READ_REGISTERS, name) for name in POLLED]
            polls += min(sum(map(period.includes, times)) for times in reads)
        polls_due = (period.end - period.start) / self._case.poll_interval_s
        return 100 * polls / (polls_due * len(self._healthy_units))

    def _slowest_write(self, period: Period) -> float | None:
        calls = [call for call in self._write_calls.values() if period.includes(call.start)]
        return max((call.end - call.start for call in calls), default=None)

    def _longest_watchdog_gap(self) -> float | None:
        feeds = [*self._times(WATCHDOG_UNIT, WRITE_REGISTER, "watchdog"), time.monotonic()]
        return max((later - earlier for earlier, later in itertools.pairwise(feeds)), default=None)

    def _longest_safe_delay(self) -> float | None:
        writes = self._line.executed(WRITTEN_UNIT, WRITE_REGISTER, ADDRESSES["limit"])
        next_times = [*(write.at for write in writes[1:]), time.monotonic()]
        delays = [
            next_at - write.at - LEASE_S
            for write, next_at in zip(writes, next_times, strict=False)
            if write.number == LEASED_VALUE
        ]
        return max(delays, default=None)

    def _longest_try_gap(self, night: Period) -> float | None:
        requests = [request for request in self._line.requests if night.includes(request.at)]
        gaps = []
        for unit in self._dying_units:
            tries = [request.at for request in requests if request.unit == unit]
            pairs = itertools.pairwise([night.start, *tries, night.end])
            gaps += [later - earlier for earlier, later in pairs]
        return max(gaps, default=None)

    def _slowest_return(self, night: Period, function: int, name: str) -> float | None:
        """Return the time from the end of the night until every returning unit had this request."""
        delays = []
        for unit in self._dying_units:
            times = [at for at in self._times(unit, function, name) if at >= night.end]
            delays.append(min(times, default=math.inf) - night.end)
        return max(delays, default=None)
