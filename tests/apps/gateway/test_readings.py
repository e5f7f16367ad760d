# SPDX-License-Identifier: Apache-2.0
"""What the parts of a gateway get of each reading: all values, with their types and times."""

from __future__ import annotations

import asyncio
import enum
import logging
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from heliograph.apps.gateway import Gateway
from heliograph.apps.gateway.alarms import AlarmWatch
from heliograph.apps.gateway.devices.readings import DeviceReading
from heliograph.modboss import Schema, holding_register
from heliograph.modboss.virtual import VirtualDevice, VirtualServer
from heliograph.testing import capture
from tests.support.gateway import run_gateway
from tests.support.timeouts import WAIT_TIMEOUT_S


class Fan(enum.IntEnum):
    OFF = 0
    FAST = 2


class Fault(enum.IntFlag):
    HOT = 1
    DRY = 2


class Pump(Schema):
    speed = holding_register(0, "uint16", unit="Hz", alarm_above=60)
    flow = holding_register(1, "int16", scale=0.5, missing=-32768)
    fan = holding_register(2, Fan)
    faults = holding_register(3, Fault)
    name = holding_register(range(4, 6), "ascii")
    on = holding_register(6, "boolean")
    counter = holding_register(range(7, 11), "uint64")


START = {
    "speed": 50,
    "flow": 7.5,
    "fan": Fan.FAST,
    "faults": Fault.HOT | Fault.DRY,
    "name": "A1",
    "on": False,
    "counter": 2**60 + 1,
}
READ = {**START, "fan": "FAST", "faults": frozenset({"DRY", "HOT"})}


class Taker:
    """A part that keeps all readings."""

    def __init__(self) -> None:
        self.readings: list[DeviceReading] = []
        self.news = asyncio.Event()

    def take(self, reading: DeviceReading) -> None:
        self.readings.append(reading)
        self.news.set()

    async def until(self, mapping: str, value: Any) -> DeviceReading:
        """Wait for the reading that says so."""
        async with asyncio.timeout(WAIT_TIMEOUT_S):
            while True:
                for each in self.readings:
                    if each.values.get(mapping, "") == value:
                        return each
                self.news.clear()
                await self.news.wait()


def document(server: VirtualServer, **group: Any) -> dict[str, Any]:
    """A gateway's file with the pump."""
    groups = {"all": {"every": 0.05, **group}}
    schema = "tests.apps.gateway.test_readings:Pump"
    return {"devices": {"pump": {"address": server.url, "schema": schema, "groups": groups}}}


def taking(**takers: Callable[[DeviceReading], object]) -> Callable[[Gateway], None]:
    """Let these parts take all readings of a gateway."""

    def add(gateway: Gateway) -> None:
        for name, take in takers.items():
            gateway._polls.subscribers.add(name, take)

    return add


@pytest.mark.medium
@pytest.mark.parametrize("log", [True, False])
def test_a_reading_has_all_values_as_the_device_file_types_them(
    tmp_path: Path, *, log: bool
) -> None:
    async def main() -> None:
        taker = Taker()
        device = VirtualDevice(Pump, START)
        with VirtualServer(device) as server:
            async with run_gateway(tmp_path, document(server, log=log), taking(test=taker.take)):
                first = await taker.until("speed", 50)
                device["name"] = "B2"
                second = await taker.until("name", "B2")
                device["flow"] = None
                third = await taker.until("flow", None)
        assert first.values == READ
        assert {name: type(each) for name, each in first.values.items()} == {
            name: type(each) for name, each in READ.items()
        }
        assert first.units == {"speed": "Hz"}
        # What alone has changed has its own time, whatever it is.
        assert (second.values, third.values) == ({"name": "B2"}, {"flow": None})
        assert first.at < second.at < third.at

    asyncio.run(main())


@pytest.mark.medium
def test_a_part_that_fails_is_named_once_and_costs_the_others_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def fail(*_: Any) -> None:
        raise RuntimeError("a fault of its own")

    monkeypatch.setattr(AlarmWatch, "check_limits", fail)

    async def main() -> None:
        taker, device = Taker(), VirtualDevice(Pump, START)
        with VirtualServer(device) as server, capture("gateway.device.value") as events:
            async with run_gateway(tmp_path, document(server), taking(page=fail, test=taker.take)):
                for speed in (50, 70, 71):
                    device["speed"] = speed
                    await taker.until("speed", speed)
        found = {
            each.measurements["value"] for each in events if each.metadata["mapping"] == "speed"
        }
        assert found == {50, 70, 71}

    with caplog.at_level(logging.ERROR, "heliograph.gateway"):
        asyncio.run(main())
    failures = [each for each in caplog.records if each.exc_info]
    assert sorted(each.getMessage().split(" failed")[0] for each in failures) == [
        "pump: alarms",
        "pump: page",
    ]
    assert all("a fault of its own" in str(each.exc_info[1]) for each in failures)
