# SPDX-License-Identifier: Apache-2.0
"""What the real Home Assistant makes of a gateway's devices, as its own interface tells it."""

from __future__ import annotations

import asyncio
import json
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any
from unicodedata import normalize

import pytest

from heliograph.apps.gateway._mqtt.device_classes import UNITS_BY_CLASS
from heliograph.apps.gateway._mqtt.missed_hours import MissedHours, Total
from heliograph.modboss import Schema
from heliograph.modboss.profiles import named_schema
from heliograph.modboss.virtual import Refuse, VirtualDevice, VirtualServer
from tests.apps.gateway.home_assistant.client import (
    HOME_ASSISTANT_PYTHON,
    HomeAssistant,
    run_home_assistant,
)
from tests.support.gateway import run_gateway, shorten_discovery_delay
from tests.support.mqtt import Broker, Subscriber
from tests.support.sunspec import COMMON_MODEL, model_block, sunspec_device
from tests.support.waiting import wait_until


@pytest.fixture
def home(tmp_path: Path, broker: Broker) -> Iterator[HomeAssistant]:
    with run_home_assistant(tmp_path, broker) as home:
        yield home


def test_devices_of_three_manufacturers_appear_with_their_values(
    tmp_path: Path, broker: Broker, home: HomeAssistant, monkeypatch: pytest.MonkeyPatch
) -> None:
    shorten_discovery_delay(monkeypatch, 0.5)
    meter = VirtualDevice(
        named_schema("eastron/sdm630"), {"voltage_l1": 230.5, "energy_import": 4200000}
    )
    battery = VirtualDevice(named_schema("victron/gx"), {"battery_charge": 0.5}, unit=100)
    inverter = sunspec_device(model_block(1, **COMMON_MODEL), model_block(103, W=1500, W_SF=0))

    def follow() -> None:
        def wanted(states: dict[str, Any]) -> Any:
            voltage = states["sensor.meter_voltage_l1"]
            about = voltage["attributes"]
            assert (about["unit_of_measurement"], about["device_class"]) == ("V", "voltage")
            return (
                float(voltage["state"]) == 230.5
                and states["sensor.battery_battery_charge"]["state"] == "50.0"
                and float(states["sensor.inverter_active_power"]["state"]) == 1500
            )

        home.wait_for_states(wanted)
        named = {each["name"]: each for each in home.call("config/device_registry/list")}
        assert (named["meter"]["manufacturer"], named["meter"]["model"]) == (
            "Eastron",
            "Eastron SDM630",
        )
        assert (named["inverter"]["manufacturer"], named["inverter"]["model"]) == (
            "Maker",
            "Model",
        )

    async def main() -> None:
        with (
            VirtualServer(meter) as first,
            VirtualServer(battery) as second,
            VirtualServer(inverter) as third,
        ):
            document = {
                "devices": {
                    "meter": {"address": first.url, "schema": "eastron/sdm630"},
                    "battery": {"address": second.url, "schema": "victron/gx"},
                    "inverter": {"address": third.url, "schema": "sunspec"},
                },
                "mqtt": {"broker": broker.url, "home_assistant": True},
            }
            async with run_gateway(tmp_path, document):
                await asyncio.to_thread(follow)
            gone = "sensor.meter_voltage_l1"
            await asyncio.to_thread(
                home.wait_for_states, lambda states: states[gone]["state"] == "unavailable"
            )

    asyncio.run(main())


def test_values_can_be_set_and_missed_hours_are_backfilled(
    tmp_path: Path, broker: Broker, home: HomeAssistant, monkeypatch: pytest.MonkeyPatch
) -> None:
    shorten_discovery_delay(monkeypatch, 0.5)
    (tmp_path / "pump.yaml").write_text(
        "holding_registers:\n"
        "  limit: {address: 0, codec: uint16, unit: W, mode: rw}\n"
        "  energy: {address: 1, codec: uint32, unit: W.h}\n"
        "  level: {address: 3, enum: {0: low, 1: high}, mode: rw}\n"
        "coils:\n"
        "  valve: {address: 0, codec: boolean, mode: rw}\n"
    )
    pump = VirtualDevice(Schema.from_file(tmp_path / "pump.yaml"), {"limit": 5000, "energy": 1})
    energy = "sensor.pump_energy"

    def follow() -> None:
        home.wait_for_states(lambda states: float(states["number.pump_limit"]["state"]) == 5000)
        # Each platform loads separately, and Home Assistant ignores calls to unavailable entities.
        others = ("select.pump_level", "switch.pump_valve", energy)
        home.wait_for_states(
            lambda states: all(states[name]["state"] != "unavailable" for name in others)
        )
        for entity, service, data in (
            ("number.pump_limit", "set_value", {"value": 3000}),
            ("select.pump_level", "select_option", {"option": "high"}),
            ("switch.pump_valve", "turn_on", {}),
        ):
            home.call(
                "call_service",
                domain=entity.partition(".")[0],
                service=service,
                service_data={"entity_id": entity, **data},
            )
        home.wait_for_states(lambda states: float(states["number.pump_limit"]["state"]) == 3000)
        home.wait_for_states(lambda states: states["select.pump_level"]["state"] == "high")
        home.wait_for_states(lambda states: states["switch.pump_valve"]["state"] == "on")

    async def main() -> None:
        with VirtualServer(pump) as server:
            writes = {"limit": {"minimum": 500, "maximum": 5000}, "level": {}, "valve": {}}
            described = {"address": server.url, "schema": "pump.yaml", "writes": writes}
            document = {
                "devices": {"pump": described},
                "mqtt": {"broker": broker.url, "home_assistant": True, "writes": True},
            }
            async with run_gateway(tmp_path, document):
                await asyncio.to_thread(follow)
        assert (pump["limit"], pump["level"], pump["valve"]) == (3000, "high", True)

    asyncio.run(main())
    # Not the latest hour: if Home Assistant has looked at its last minutes, it leaves the hour out.
    hours = [(int(time.time()) // 3600 - ago) * 3600 for ago in range(8, 1, -1)]
    home.simulate_hour(energy, hours[0], 100_000, 101_000)  # it was off for four hours
    home.simulate_hour(energy, hours[5], 140_000, 141_000)
    missed = MissedHours(home.url, home.token, tmp_path / "hours", lambda: now)
    now = {"heliograph_pump_energy": Total(101, "")}  # before the user added the unit
    missed.record_hour(hours[1])
    for number, hour in enumerate(hours[2:6], 1):
        now = {"heliograph_pump_energy": Total(101_000 + 9750 * number, "Wh")}
        missed.record_hour(hour)
    assert asyncio.run(missed.fill()) == 4
    # This also waits until the import has been stored.
    home.simulate_hour(energy, hours[6], 142_000, 143_000)
    assert asyncio.run(missed.fill()) == 0

    answer = home.call(
        "recorder/statistics_during_period",
        start_time=time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(hours[0] - 3600)),
        statistic_ids=[energy],
        period="hour",
        types=["change"],
        units={"energy": "Wh"},
    )
    assert [each["change"] for each in answer[energy]] == [1000, *[9750] * 4, 1000, 2000]


LONG = [f"{at}{100 * 'x'}" for at in range(3)]
PUMP = f"""\
about: {{device: Example P1}}
holding_registers:
  energy: {{address: 0, codec: uint32, unit: kWh, counter: true}}
  energy_left: {{address: 2, codec: uint16, unit: W.h}}
  temperature: {{address: 3, codec: int16, scale: 0.1, unit: °C, missing: -32768}}
  flow: {{address: 4, codec: uint16, unit: l/h}}
  alarms: {{address: 5, flags: {{0: too hot, 1: no water}}}}
  faults: {{address: 6, flags: {json.dumps(dict(enumerate(LONG)))}}}
  power: {{address: 210, codec: uint16, unit: W}}
  power_limit: {{address: 211, codec: uint16, scale: 0.1, unit: kW, mode: rw, missing: 65535}}
  level: {{address: 212, enum: {{0: low, 1: high}}, mode: rw}}
  label: {{address: 213-216, codec: ascii, mode: rw}}
  on: {{address: 217, codec: boolean, mode: rw}}
  g: {{address: 7, unit: m3, quantity: gas, kind: total_increasing, display_name: Gas today}}
  door: {{address: 8, bit: 0, quantity: door, kind: diagnostic}}
  target: {{address: 9, unit: Cel, kind: setting}}
"""
VALUES = {
    "energy": 1000,
    "energy_left": 5000,
    "temperature": 21.5,
    "flow": 600,
    "alarms": {"too hot"},
    "faults": {*LONG},
    "power": 230,
    "power_limit": 5.5,
    "level": "high",
    "label": "A1",
    "on": True,
    "g": 3,
    "door": True,
    "target": 21,
}
WRITES = {"power_limit": {"maximum": 10}, "level": {}, "label": {}, "on": {}}
SHOWN = {
    "sensor.pump_energy": "1000",
    "sensor.pump_energy_left": "5000",
    "sensor.pump_temperature": "21.5",
    "sensor.pump_flow": "10.0",
    "sensor.pump_alarms": "too hot",
    "binary_sensor.pump_alarms_too_hot": "on",
    "binary_sensor.pump_alarms_no_water": "off",
    "sensor.pump_faults": ", ".join(LONG)[:254] + "…",
    **{f"binary_sensor.pump_faults_{each}": "on" for each in LONG},
    "sensor.pump_power": "230",
    "number.pump_power_limit": "5.5",
    "select.pump_level": "high",
    "text.pump_label": "A1",
    "switch.pump_on": "on",
    "sensor.pump_gas_today": "3",
    "binary_sensor.pump_door": "on",
    "sensor.pump_target": "21",
}
ABOUT = {
    "sensor.pump_energy": {
        "device_class": "energy",
        "state_class": "total_increasing",
        "unit_of_measurement": "kWh",
    },
    "sensor.pump_energy_left": {"device_class": "energy_storage", "state_class": "measurement"},
    "sensor.pump_temperature": {"device_class": "temperature", "unit_of_measurement": "°C"},
    "sensor.pump_flow": {"device_class": "volume_flow_rate", "unit_of_measurement": "L/min"},
    "binary_sensor.pump_alarms_too_hot": {"device_class": "problem"},
    "number.pump_power_limit": {"min": 0, "max": 10, "step": 0.1, "unit_of_measurement": "kW"},
    "text.pump_label": {"max": 8},
    "sensor.pump_gas_today": {"device_class": "gas", "state_class": "total_increasing"},
    "binary_sensor.pump_door": {"device_class": "door"},
}


def wait_for_pump(home: HomeAssistant, wanted: dict[str, str]) -> dict[str, Any]:
    """Wait until the pump has these entities, with these states, and no others."""

    def ours(states: dict[str, Any]) -> dict[str, str]:
        return {name: each["state"] for name, each in states.items() if ".pump_" in name}

    return home.wait_for_states(lambda states: ours(states) == wanted and states)


def test_values_appear_once_and_match_the_device_file(
    tmp_path: Path, broker: Broker, monkeypatch: pytest.MonkeyPatch
) -> None:
    shorten_discovery_delay(monkeypatch, 0.5)
    (tmp_path / "pump.yaml").write_text(PUMP, encoding="utf-8")
    pump = VirtualDevice(Schema.from_file(tmp_path / "pump.yaml"), VALUES)

    async def main() -> None:
        with VirtualServer(pump) as server:
            groups = {"all": {"every": 0.2}}
            device = {"address": server.url, "schema": "pump.yaml", "groups": groups}
            document = {
                "devices": {"pump": {**device, "writes": WRITES}},
                "mqtt": {"broker": broker.url, "home_assistant": True, "writes": True},
            }
            with ExitStack() as stack:
                async with run_gateway(tmp_path, document):
                    # It starts when the gateway has sent all values, none of which changes.
                    with Subscriber(broker) as subscriber:
                        described = "homeassistant/device/heliograph_pump/config"
                        for topic in (described, "heliograph/pump/state"):
                            await asyncio.to_thread(subscriber.wait_for, topic)
                    home = await asyncio.to_thread(
                        stack.enter_context, run_home_assistant(tmp_path, broker)
                    )
                    states = await asyncio.to_thread(wait_for_pump, home, SHOWN)
                    for name, about in ABOUT.items():
                        attributes = states[name]["attributes"]
                        assert {key: attributes.get(key) for key in about} == about, name

                    # What the device lacks is unknown.
                    with pump.inject(Refuse(2), addresses=range(209, 218)):
                        pump["temperature"] = None
                        lost = ("power", "power_limit", "level", "label", "on", "temperature")
                        unknown = {
                            name: "unknown" if name.partition("pump_")[2] in lost else state
                            for name, state in SHOWN.items()
                        }
                        await asyncio.to_thread(wait_for_pump, home, unknown)
                        # The broker forgets everything, and the gateway tells it again.
                        broker.stop()
                        broker.start()
                        await asyncio.to_thread(wait_for_pump, home, unknown)

    asyncio.run(main())


def test_changed_or_removed_value_leaves_no_stale_entity(
    tmp_path: Path, broker: Broker, home: HomeAssistant, monkeypatch: pytest.MonkeyPatch
) -> None:
    shorten_discovery_delay(monkeypatch, 0.5)
    rows = "holding_registers: {{speed: {{address: 0, codec: uint16, mode: rw}}, {}: 1}}"
    (tmp_path / "before.yaml").write_text(rows.format("power"))
    (tmp_path / "after.yaml").write_text(rows.format("load"))
    pump = VirtualDevice(Schema.from_file(tmp_path / "before.yaml"), {"speed": 7, "power": 9})

    def registered() -> set[str]:
        found = home.call("config/entity_registry/list")
        return {each["entity_id"] for each in found if each["platform"] == "mqtt"}

    async def main() -> None:
        with VirtualServer(pump) as server:
            device = {"address": server.url, "schema": "before.yaml"}
            document = {
                "devices": {"pump": device},
                "mqtt": {"broker": broker.url, "home_assistant": True, "writes": True},
            }
            async with run_gateway(tmp_path, document):
                wanted = {"sensor.pump_speed": "7", "sensor.pump_power": "9"}
                await asyncio.to_thread(wait_for_pump, home, wanted)
            device |= {"schema": "after.yaml", "writes": {"speed": {}}}
            async with run_gateway(tmp_path, document):
                wanted = {"number.pump_speed": "7", "sensor.pump_load": "9"}
                await asyncio.to_thread(wait_for_pump, home, wanted)
                assert registered() == {*wanted}
            document["devices"] = {"motor": device}
            async with run_gateway(tmp_path, document):
                await asyncio.to_thread(
                    home.wait_for_states, lambda states: states["number.motor_speed"]
                )
                motor = {"number.motor_speed", "sensor.motor_load"}
                await asyncio.to_thread(
                    wait_until, lambda: registered() == motor, describe=registered
                )

    asyncio.run(main())


def test_units_match_their_device_classes() -> None:
    """Home Assistant refuses a value whose unit is none of its class."""
    code = (
        "import json; from homeassistant.components.sensor.const import *;"
        "found = {str(name): [*map(str, units)] for name, units in DEVICE_CLASS_UNITS.items()};"
        "print(json.dumps(found))"
    )
    answer = subprocess.run(
        [HOME_ASSISTANT_PYTHON, "-c", code], capture_output=True, text=True, check=True
    )
    known = json.loads(answer.stdout)

    # Later versions spell the micro sign as a Greek mu, and accept both.
    def spellings(units: Any) -> set[str]:
        return {normalize("NFKC", str(each)) for each in units}

    for name, units in UNITS_BY_CLASS.items():
        assert spellings(units) <= spellings(known[name]), name
