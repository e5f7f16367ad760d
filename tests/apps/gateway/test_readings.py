# SPDX-License-Identifier: Apache-2.0
"""The readings that subscribers receive: values, types, units and timestamps."""

from __future__ import annotations

import logging
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from heliograph.apps.gateway import Gateway
from heliograph.apps.gateway._alarms import AlarmWatch
from heliograph.apps.gateway._devices.readings import DeviceReading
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


class Recorder:
    """A subscriber that stores all readings."""

    def __init__(self) -> None:
        self.readings: list[DeviceReading] = []

    def take(self, reading: DeviceReading) -> None:
        self.readings.append(reading)

    async def until(self, mapping: str, value: Any) -> DeviceReading:
        """Wait for a reading with this value."""
        matches = await async_wait_until(
            lambda: [
                reading for reading in self.readings if reading.values.get(mapping, "") == value
            ]
        )
        return matches[0]


def gateway_config(server: VirtualServer, **group: Any) -> dict[str, Any]:
    """Return a gateway configuration that polls the pump."""
    groups = {"all": {"every": 0.05, **group}}
    schema = "tests.apps.gateway.pump_schema:Pump"
    return {"devices": {"pump": {"address": server.url, "schema": schema, "groups": groups}}}


def with_subscribers(**callbacks: Callable[[DeviceReading], object]) -> Callable[[Gateway], None]:
    """Return a function that subscribes these callbacks to a gateway's readings."""

    def add(gateway: Gateway) -> None:
        for name, take in callbacks.items():
            gateway._polls.subscribers.add(name, take)

    return add


@pytest.mark.parametrize("log", [True, False])
@virtual_time
async def test_reading_has_typed_values_units_and_timestamps(tmp_path: Path, *, log: bool) -> None:
    recorder = Recorder()
    device = VirtualDevice(Pump, START)
    async with (
        VirtualServer(device) as server,
        run_gateway(
            tmp_path, gateway_config(server, log=log), with_subscribers(test=recorder.take)
        ),
    ):
        first = await recorder.until("speed", 50)
        device["name"] = "B2"
        second = await recorder.until("name", "B2")
        device["flow"] = None
        third = await recorder.until("flow", None)
    assert first.values == READ
    assert {name: type(value) for name, value in first.values.items()} == {
        name: type(value) for name, value in READ.items()
    }
    assert first.units == {"speed": "Hz"}
    # Each later reading has only the changed value, and a new timestamp.
    assert (second.values, third.values) == ({"name": "B2"}, {"flow": None})
    assert first.at < second.at < third.at


@pytest.mark.medium
@virtual_time
async def test_failing_subscriber_is_logged_once_and_does_not_affect_others(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def fail(*_: Any) -> None:
        raise RuntimeError("injected")

    monkeypatch.setattr(AlarmWatch, "check_limits", fail)

    with (
        caplog.at_level(logging.ERROR, "heliograph.gateway"),
        capture("gateway.device.value") as events,
    ):
        recorder, device = Recorder(), VirtualDevice(Pump, START)
        async with (
            VirtualServer(device) as server,
            run_gateway(
                tmp_path, gateway_config(server), with_subscribers(page=fail, test=recorder.take)
            ),
        ):
            for speed in (50, 70, 71):
                device["speed"] = speed
                await recorder.until("speed", speed)
        speeds = {
            event.measurements["value"] for event in events if event.metadata["mapping"] == "speed"
        }
        assert speeds == {50, 70, 71}
    failures = [record for record in caplog.records if record.exc_info]
    assert sorted(record.getMessage().split(" failed")[0] for record in failures) == [
        "pump: alarms",
        "pump: page",
    ]
    assert all("injected" in str(record.exc_info[1]) for record in failures)
