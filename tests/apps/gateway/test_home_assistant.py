# SPDX-License-Identifier: Apache-2.0
"""Home Assistant discovery: entity configurations, stable IDs and removal."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path
from typing import Any

import pytest

from heliograph.apps.gateway import load
from heliograph.apps.gateway._devices.readings import DeviceReading
from heliograph.apps.gateway._mqtt import home_assistant
from heliograph.apps.gateway._mqtt.discovery import Discovery
from heliograph.apps.gateway._mqtt.latest_values import DeviceValues
from heliograph.apps.gateway._mqtt.missed_hours import Total
from heliograph.modboss import Schema
from heliograph.modboss.virtual import VirtualDevice, VirtualServer
from tests.support.gateway import run_gateway
from tests.support.mqtt import Broker, Subscriber
from tests.support.waiting import async_wait_until

DISCOVERY_TOPIC = "homeassistant/device/heliograph_pump/config"


def schema(directory: Path, *names: str, mode: str = "rw") -> str:
    """Write a device file with these values, and return its name."""
    rows = {name: {"address": at, "codec": "uint16", "mode": mode} for at, name in enumerate(names)}
    path = directory / f"{'-'.join(names)}.yaml"
    path.write_text(json.dumps({"holding_registers": rows}))
    return path.name


def platforms(described: dict[str, Any]) -> dict[str, str]:
    """Return each entity's platform, or `gone` if the payload removes the entity."""
    return {
        name: part["p"] if len(part) > 1 else "gone" for name, part in described["cmps"].items()
    }


def test_retyped_and_deleted_entities_are_removed_before_the_update(
    tmp_path: Path, broker: Broker
) -> None:
    before = schema(tmp_path, "speed", "power", "power_l1", "limit")
    after = schema(tmp_path, "speed", "load", "power_l1", "limit")
    device = VirtualDevice(Schema.from_file(tmp_path / before), {"speed": 7, "power_l1": 9})

    async def main() -> None:
        with VirtualServer(device) as server, Subscriber(broker) as subscriber:
            groups = {"all": {"every": 0.1}}
            pump = {"address": server.url, "schema": before, "groups": groups}
            pump["writes"] = {"limit": {}}
            file = {
                "devices": {"pump": pump},
                "mqtt": {"broker": broker.url, "home_assistant": True, "writes": True},
            }
            async with run_gateway(tmp_path, file):
                discovered = await asyncio.to_thread(subscriber.wait_for, DISCOVERY_TOPIC)
            was = {"speed": "sensor", "power": "sensor", "power_l1": "sensor", "limit": "number"}
            assert platforms(discovered) == was

            pump |= {"schema": after, "writes": {"speed": {}}}
            count = len(subscriber.payloads(DISCOVERY_TOPIC))
            async with run_gateway(tmp_path, file):
                new = lambda _: len(subscriber.payloads(DISCOVERY_TOPIC)) > count + 1  # noqa: E731
                await asyncio.to_thread(subscriber.wait_for, DISCOVERY_TOPIC, new)
            [removing, last] = subscriber.payloads(DISCOVERY_TOPIC)[count:]
            now = {"speed": "number", "load": "sensor", "power_l1": "sensor", "limit": "sensor"}
            assert platforms(last) == now
            assert platforms(removing) == {**now, "speed": "gone", "power": "gone", "limit": "gone"}

    asyncio.run(main())


@pytest.mark.thorough
def test_discovery_is_republished_if_the_broker_loses_it_at_night(
    tmp_path: Path, broker: Broker
) -> None:
    (tmp_path / "pump.yaml").write_text(
        "holding_registers:\n"
        "  power: {address: 0, codec: int16, missing: -32768}\n"
        "  speed: {address: 1, codec: uint16}\n"
    )
    device = VirtualDevice(Schema.from_file(tmp_path / "pump.yaml"), {"power": 5, "speed": 7})

    async def main() -> None:
        with VirtualServer(device) as server:
            groups = {"all": {"every": 0.1}}
            pump = {"address": server.url, "schema": "pump.yaml", "groups": groups}
            mqtt = {"broker": broker.url, "home_assistant": True}
            async with run_gateway(tmp_path, {"devices": {"pump": pump}, "mqtt": mqtt}):
                with Subscriber(broker) as subscriber:
                    await asyncio.to_thread(subscriber.wait_for, DISCOVERY_TOPIC)
                    device["power"] = None
                    missing = lambda payload: payload["values"]["power"] is None  # noqa: E731
                    await asyncio.to_thread(subscriber.wait_for, "heliograph/pump/state", missing)
                broker.stop()
                broker.start()
                with Subscriber(broker) as subscriber:
                    discovered = await asyncio.to_thread(subscriber.wait_for, DISCOVERY_TOPIC)
        assert [*discovered["cmps"]] == ["power", "speed"]

    asyncio.run(main())


@pytest.mark.medium
@pytest.mark.parametrize("in_use", [False, True])
def test_entity_ids_are_unique_and_stable(tmp_path: Path, broker: Broker, *, in_use: bool) -> None:
    """The names in each pair collide when they are joined with `_`."""
    values = {"heat": "pump_power", "heat_pump": "power", "hall/1": "speed", "hall_1": "speed"}
    devices = {
        name: VirtualDevice(Schema.from_file(tmp_path / schema(tmp_path, value)), unit=unit)
        for unit, (name, value) in enumerate(values.items(), 1)
    }

    async def ids(file: dict[str, Any]) -> dict[str, tuple[str, str]]:
        """Return each device's ID and its entity's ID, as a new subscriber sees them."""

        def described() -> dict[str, Any]:
            by_device = {
                payload["dev"]["name"]: payload
                for topic, payload, _ in subscriber.messages
                if topic.startswith("homeassistant/") and payload
            }
            return by_device if by_device.keys() == values.keys() else {}

        async with run_gateway(tmp_path, file):
            with Subscriber(broker) as subscriber:
                by_device = await async_wait_until(described)
        return {
            name: (item["dev"]["ids"][0], *(part["unique_id"] for part in item["cmps"].values()))
            for name, item in by_device.items()
        }

    async def main() -> None:
        with VirtualServer(*devices.values()) as server:
            described = {
                name: {"address": server.url, "unit": unit, "schema": f"{value}.yaml"}
                for unit, (name, value) in enumerate(values.items(), 1)
            }
            file = {"devices": described, "mqtt": {"broker": broker.url, "home_assistant": True}}
            if in_use:  # release 0.1.0 has only announced the pump
                topic, entity = "heliograph/heat_pump", "heliograph_heat_pump_power"
                part = {
                    "p": "sensor",
                    "unique_id": entity,
                    "value_template": "{{ value_json['values'].get(\"power\") }}",
                }
                old = {"o": {"name": "heliograph"}, "state_topic": f"{topic}/state"}
                old |= {"dev": {"ids": ["heliograph_heat_pump"], "name": "heat_pump"}}
                with Subscriber(broker) as subscriber:
                    place = "homeassistant/device/heliograph_heat_pump/config"
                    text = json.dumps({**old, "cmps": {"power": part}})
                    subscriber.client.publish(place, text, qos=1, retain=True).wait_for_publish()
            first = await ids(file)
            assert len({item for pair in first.values() for item in pair}) == 8
            keeps = "heat_pump" if in_use else "heat"
            assert first[keeps][1] == "heliograph_heat_pump_power"
            assert first["hall/1"][0] == "heliograph_hall_1"
            file["devices"] = dict(reversed(described.items()))
            assert await ids(file) == first

    asyncio.run(main())


@pytest.mark.medium
def test_reload_makes_an_entity_writable_and_removes_a_device(
    tmp_path: Path, broker: Broker
) -> None:
    name = schema(tmp_path, "speed")
    device = VirtualDevice(Schema.from_file(tmp_path / name), {"speed": 7})

    async def main() -> None:
        with VirtualServer(device) as server, Subscriber(broker) as subscriber:
            pump = {"address": server.url, "schema": name, "groups": {"all": {"every": 3600}}}
            mqtt = {"broker": broker.url, "home_assistant": True, "writes": True}
            async with run_gateway(tmp_path, {"devices": {"pump": pump}, "mqtt": mqtt}) as gateway:
                discovered = await asyncio.to_thread(subscriber.wait_for, DISCOVERY_TOPIC)
                assert platforms(discovered) == {"speed": "sensor"}
                pump["writes"] = {"speed": {}}
                file = {"devices": {"pump": pump}, "mqtt": mqtt}
                (tmp_path / "gateway.yaml").write_text(json.dumps(file))
                gateway.gateway.reload()
                is_number = lambda payload: platforms(payload) == {"speed": "number"}  # noqa: E731
                await asyncio.to_thread(subscriber.wait_for, DISCOVERY_TOPIC, is_number)

                # Home Assistant logs an error for each value of an empty state.
                (tmp_path / "gateway.yaml").write_text(json.dumps({"devices": {}, "mqtt": mqtt}))
                gateway.gateway.reload()
                state = "heliograph/pump/state"
                await asyncio.to_thread(subscriber.wait_for, state, lambda payload: payload == "")
                removed = [topic for topic, payload, _ in subscriber.messages if payload == ""]
                assert removed[:2] == [DISCOVERY_TOPIC, state]

    asyncio.run(main())


@pytest.mark.medium
def test_written_value_is_published_before_the_next_reading(tmp_path: Path, broker: Broker) -> None:
    (tmp_path / "pump.yaml").write_text(
        "holding_registers:\n"
        "  limit: {address: 0, codec: uint16, scale: 0.5, mode: rw}\n"
        "  level: {address: 1, enum: {0: low, 1: high}, mode: rw}\n"
        "  alarms: {address: 2, flags: {0: dry}, mode: rw}\n"
        "coils: {valve: {address: 0, codec: boolean, mode: rw}}\n"
    )
    start = {"limit": 5, "level": "low", "valve": False}
    device = VirtualDevice(Schema.from_file(tmp_path / "pump.yaml"), start)

    async def main() -> None:
        with VirtualServer(device) as server, Subscriber(broker) as subscriber:
            pump = {"address": server.url, "schema": "pump.yaml"}
            pump |= {"writes": {name: {} for name in start}, "groups": {"all": {"every": 3600}}}
            file = {"devices": {"pump": pump}, "mqtt": {"broker": broker.url, "writes": True}}
            async with run_gateway(tmp_path, file):
                await asyncio.to_thread(subscriber.wait_for, "heliograph/pump/state")
                for name, text, value in (
                    ("limit", "7.5", 7.5),
                    ("level", "high", "high"),
                    ("valve", "true", True),
                ):
                    subscriber.client.publish(f"heliograph/pump/{name}/set", text, qos=1)
                    shown = lambda payload, n=name, v=value: payload["values"][n] == v  # noqa: E731
                    await asyncio.to_thread(subscriber.wait_for, "heliograph/pump/state", shown)

    asyncio.run(main())


@pytest.mark.medium
def test_device_stays_available_during_a_takeover(tmp_path: Path, broker: Broker) -> None:
    """Home Assistant treats an availability topic as `offline` until it receives a status."""
    name = schema(tmp_path, "speed")
    device = VirtualDevice(Schema.from_file(tmp_path / name), {"speed": 7})
    former = [{"topic": "heliograph/gateways/g1@a/status"}, {"topic": "heliograph/pump/status"}]

    async def main() -> None:
        with VirtualServer(device) as server, Subscriber(broker) as subscriber:
            pump = {"address": server.url, "schema": name}
            mqtt = {"broker": broker.url, "home_assistant": True}
            file = {"devices": {"pump": pump}, "mqtt": mqtt}
            async with run_gateway(tmp_path, file):
                discovered = await asyncio.to_thread(subscriber.wait_for, DISCOVERY_TOPIC)
            text = json.dumps({**discovered, "availability": former})
            subscriber.client.publish(DISCOVERY_TOPIC, text, qos=1, retain=True).wait_for_publish()
            await asyncio.to_thread(
                subscriber.wait_for,
                DISCOVERY_TOPIC,
                lambda payload: payload["availability"] == former,
            )
            count = len(subscriber.payloads(DISCOVERY_TOPIC))
            async with run_gateway(tmp_path, file):
                last = lambda payload: len(subscriber.payloads(DISCOVERY_TOPIC)) >= count + 2  # noqa: E731
                await asyncio.to_thread(subscriber.wait_for, DISCOVERY_TOPIC, last)
            [both, alone] = subscriber.payloads(DISCOVERY_TOPIC)[count:]
        availability = discovered["availability"]
        assert (both["availability"], both["availability_mode"]) == (
            [availability[0], *former],
            "any",
        )
        assert (alone["availability"], alone["availability_mode"]) == (availability, "all")
        assert both["cmps"] == alone["cmps"]
        with Subscriber(broker) as later:
            assert await asyncio.to_thread(later.wait_for, DISCOVERY_TOPIC) == alone

    asyncio.run(main())


def test_counters_are_available_without_a_broker(tmp_path: Path) -> None:
    rows = {
        "energy": {"address": 0, "codec": "uint16", "unit": "kWh"},
        "energy_left": {"address": 1, "codec": "uint16", "unit": "W.h"},
        "starts": {"address": 2, "codec": "uint16", "kind": "total_increasing"},
    }
    (tmp_path / "pump.yaml").write_text(json.dumps({"holding_registers": rows}))
    device = {"address": "tcp://127.0.0.1:9", "schema": "pump.yaml"}
    mqtt = {"broker": "mqtt://127.0.0.1:9", "home_assistant": True}
    file = tmp_path / "gateway.yaml"
    file.write_text(json.dumps({"devices": {"pump": device}, "mqtt": mqtt}))
    config, device_values = load(file), DeviceValues()
    units = {"energy": "kWh", "energy_left": "W.h"}
    device_values.take(
        DeviceReading("pump", 1, {"energy": 7, "energy_left": 9, "starts": 3}, units)
    )
    mappings = config.devices["pump"].schema.mappings
    discovery = Discovery(
        config.mqtt,
        lambda: config,
        "g",
        "heliograph/gateways/g",
        {"pump": device_values},
        lambda _: mappings,
    )

    assert discovery.totals() == {
        "heliograph_pump_energy": Total(7, "kWh"),
        "heliograph_pump_starts": Total(3, ""),
    }


CASES = {
    "energy_import: {codec: uint32, unit: kWh}": ("energy", "total_increasing", "kWh"),
    "used: {codec: uint32, unit: W.h, counter: true}": ("energy", "total_increasing", "Wh"),
    "used_today: {codec: uint32, unit: W.h}": ("energy", "total_increasing", "Wh"),
    "balance: {codec: int32, unit: MWh}": ("energy", "total", "MWh"),
    "energy_left: {codec: uint32, unit: kW.h}": ("energy_storage", "measurement", "kWh"),
    "level: {codec: uint32, unit: L}": ("volume_storage", "measurement", "L"),
    "water: {codec: uint32, unit: m³}": ("volume", "total", "m³"),
    "room: {codec: int32, scale: 0.1, unit: °C}": ("temperature", "measurement", "°C"),
    "flow: {codec: uint32, unit: l/h}": ("volume_flow_rate", "measurement", "L/min"),
    "power: {codec: uint32, unit: MW}": ("power", "measurement", "kW"),
    "battery_charge: {codec: float32, unit: '1'}": ("battery", "measurement", "%"),
    "turns: {codec: uint32, unit: rpm}": (None, "measurement", "rpm"),
    "count: {codec: uint32}": (None, "measurement", None),
    "running: {codec: uint32, unit: h, counter: true}": ("duration", "total_increasing", "h"),
    "TodayYield: {codec: uint32, unit: kWh}": ("energy", "total_increasing", "kWh"),
    "x: {codec: uint32, unit: kWh, kind: total_increasing}": ("energy", "total_increasing", "kWh"),
    "x: {codec: uint32, unit: m3, quantity: gas}": ("gas", "total", "m³"),
    "x: {codec: uint32, unit: '%', quantity: humidity}": ("humidity", "measurement", "%"),
    "x: {codec: uint32, unit: '%RF', quantity: humidity}": (None, "measurement", "%RF"),
    "x: {codec: uint32, unit: kvar}": (None, "measurement", "kvar"),
    "x: {codec: uint32, unit: kvar, quantity: reactive_power}": (
        ("reactive_power", "measurement", "var")
    ),
    "x: {codec: uint32, unit: kvar.h, quantity: reactive_energy}": (None, "total", "kvarh"),
    "x: {codec: uint32, unit: kWh, kind: setting}": ("energy", None, "kWh"),
    "x: {codec: uint32, unit: Cel, kind: total}": (None, "total", "°C"),
    "x: {codec: uint32, unit: W, quantity: power, kind: total}": ("power", "total", "W"),
    "x: {codec: uint32, unit: mS}": (None, "measurement", "mS"),
    "x: {codec: uint32, unit: S}": (None, "measurement", "S"),
}


def entity_config(directory: Path, row: str, value: Any, rule: dict[str, Any] | None = None) -> Any:
    """Return the discovery configuration of one value's entity."""
    name, _, options = row.partition(": {")
    (directory / "pump.yaml").write_text(
        f"holding_registers: {{{name}: {{address: 0-1, mode: rw, {options}}}", encoding="utf-8"
    )
    device = {"address": "tcp://127.0.0.1:9", "schema": "pump.yaml"}
    device["writes"] = {} if rule is None else {name: rule}
    (directory / "gateway.yaml").write_text(json.dumps({"devices": {"pump": device}}))
    config = load(directory / "gateway.yaml").devices["pump"]
    mappings = config.schema.mappings
    device_values = DeviceValues()
    unit = mappings[name].unit
    device_values.take(
        DeviceReading("pump", 1, {name: value}, {} if unit is None else {name: unit})
    )
    payload = home_assistant.description(
        config,
        device_values,
        mappings,
        name="pump",
        topic="heliograph/pump",
        gateway="heliograph/gateways/g/status",
        before={},
        taken=lambda _: False,
    )
    return payload["cmps"][name]


@pytest.mark.parametrize("row", CASES)
def test_sensor_has_its_device_class_state_class_and_unit(tmp_path: Path, row: str) -> None:
    part = entity_config(tmp_path, row, 5)

    assert CASES[row] == (
        part.get("device_class"),
        part.get("state_class"),
        part.get("unit_of_measurement"),
    )


@pytest.mark.parametrize(
    ("row", "value", "rule", "expected"),
    [
        ("x: {codec: uint32, display_name: Tank 2_b}", 5, None, {"name": "Tank 2_b"}),
        ("x: {bit: 0, quantity: door}", True, None, {"device_class": "door"}),
        ("x: {bit: 0, quantity: energy}", True, None, {"device_class": None}),
        ("firmware: {codec: ascii}", "A1", None, {"entity_category": "diagnostic"}),
        ("x: {codec: uint32, kind: setting}", 5, None, {"entity_category": "diagnostic"}),
        ("x: {codec: uint32, kind: setting}", 5, {}, {"entity_category": "config"}),
        ("limit: {codec: uint32}", 5, {}, {"entity_category": None}),
    ],
)
def test_entity_has_its_declared_name_class_and_category(tmp_path, row, value, rule, expected):
    part = entity_config(tmp_path, row, value, rule)

    assert {key: part.get(key) for key in expected} == expected


@pytest.mark.parametrize("options", ["codec: timestamp", "codec: timestamp, missing: 0"])
def test_timestamp_is_not_a_numeric_sensor(tmp_path: Path, options: str) -> None:
    part = entity_config(tmp_path, f"started: {{{options}}}", 1796119200.0)

    assert part["device_class"] == "timestamp"
    assert "state_class" not in part


@pytest.mark.medium
def test_writable_coil_without_a_codec_is_a_switch(tmp_path: Path, broker: Broker) -> None:
    (tmp_path / "pump.yaml").write_text("coils: {pump: {address: 0, mode: rw}, valve: 1}")
    device = VirtualDevice(Schema.from_file(tmp_path / "pump.yaml"), {"pump": 0, "valve": 1})

    async def main() -> None:
        with VirtualServer(device) as server, Subscriber(broker) as subscriber:
            pump = {"address": server.url, "schema": "pump.yaml", "writes": {"pump": {}}}
            pump["groups"] = {"all": {"every": 0.1}}
            mqtt = {"broker": broker.url, "home_assistant": True, "writes": True}
            async with run_gateway(tmp_path, {"devices": {"pump": pump}, "mqtt": mqtt}):
                discovered = await asyncio.to_thread(subscriber.wait_for, DISCOVERY_TOPIC)
                assert platforms(discovered) == {"pump": "switch", "valve": "binary_sensor"}
                part = discovered["cmps"]["pump"]
                subscriber.client.publish(part["command_topic"], part["payload_on"], qos=1)
                is_on = lambda payload: payload["values"]["pump"] == 1  # noqa: E731
                await asyncio.to_thread(subscriber.wait_for, "heliograph/pump/state", is_on)

    asyncio.run(main())


@pytest.mark.parametrize(
    ("row", "rule", "limits"),
    [
        ("limit: {codec: uint32, scale: 0.5}", {"maximum": 80}, (0, 80, 0.5)),
        ("limit: {codec: uint32, scale: 10, offset: 5, maximum: 95}", {}, (5, 95, 10)),
        ("limit: {codec: int32, scale: 0.0001}", {"minimum": -1, "maximum": 1}, (-1, 1, 0.001)),
        ("limit: {codec: float32, minimum: 1}", {}, (1, 2**32, 0.01)),
    ],
)
def test_number_entity_has_the_limits_and_step_of_its_mapping(
    tmp_path: Path, row: str, rule: dict[str, Any], limits: tuple[float, ...]
) -> None:
    part = entity_config(tmp_path, row, 5.5, rule)

    assert (part["min"], part["max"], part["step"]) == limits
