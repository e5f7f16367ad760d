# SPDX-License-Identifier: Apache-2.0
"""What the parts of a gateway get of each reading: all values, with their types and times."""

from __future__ import annotations

import logging
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from heliograph.apps.gateway import Gateway
from heliograph.apps.gateway.alarms import AlarmWatch
from heliograph.apps.gateway.devices.readings import DeviceReading
from heliograph.modboss.virtual import VirtualDevice, VirtualServer
from heliograph.testing import capture
from tests.apps.gateway.pump_schema import Fan, Fault, Pump
from tests.support.gateway import run_gateway
from tests.support.virtual_time import virtual_time
from tests.support.waiting import async_wait_until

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

    def take(self, reading: DeviceReading) -> None:
        self.readings.append(reading)

    async def until(self, mapping: str, value: Any) -> DeviceReading:
        """Wait for the reading that says so."""
        matches = await async_wait_until(
            lambda: [each for each in self.readings if each.values.get(mapping, "") == value]
        )
        return matches[0]


def document(server: VirtualServer, **group: Any) -> dict[str, Any]:
    """A gateway's file with the pump."""
    groups = {"all": {"every": 0.05, **group}}
    schema = "tests.apps.gateway.pump_schema:Pump"
    return {"devices": {"pump": {"address": server.url, "schema": schema, "groups": groups}}}


def taking(**takers: Callable[[DeviceReading], object]) -> Callable[[Gateway], None]:
    """Let these parts take all readings of a gateway."""

    def add(gateway: Gateway) -> None:
        for name, take in takers.items():
            gateway._polls.subscribers.add(name, take)

    return add


@pytest.mark.parametrize("log", [True, False])
@virtual_time
async def test_a_reading_has_all_values_as_the_device_file_types_them(
    tmp_path: Path, *, log: bool
) -> None:
    taker = Taker()
    device = VirtualDevice(Pump, START)
    async with (
        VirtualServer(device) as server,
        run_gateway(tmp_path, document(server, log=log), taking(test=taker.take)),
    ):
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


@virtual_time
async def test_a_part_that_fails_is_named_once_and_costs_the_others_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def fail(*_: Any) -> None:
        raise RuntimeError("a fault of its own")

    monkeypatch.setattr(AlarmWatch, "check_limits", fail)

    with (
        caplog.at_level(logging.ERROR, "heliograph.gateway"),
        capture("gateway.device.value") as events,
    ):
        taker, device = Taker(), VirtualDevice(Pump, START)
        async with (
            VirtualServer(device) as server,
            run_gateway(tmp_path, document(server), taking(page=fail, test=taker.take)),
        ):
            for speed in (50, 70, 71):
                device["speed"] = speed
                await taker.until("speed", speed)
        found = {
            each.measurements["value"] for each in events if each.metadata["mapping"] == "speed"
        }
        assert found == {50, 70, 71}
    failures = [each for each in caplog.records if each.exc_info]
    assert sorted(each.getMessage().split(" failed")[0] for each in failures) == [
        "pump: alarms",
        "pump: page",
    ]
    assert all("a fault of its own" in str(each.exc_info[1]) for each in failures)
