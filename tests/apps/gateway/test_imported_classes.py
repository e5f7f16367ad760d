# SPDX-License-Identifier: Apache-2.0
"""Entities imported from Home Assistant keep their classes in MQTT discovery."""

from __future__ import annotations

import asyncio
from pathlib import Path

import yaml

from heliograph._tools.importers.tool_detection import read_configuration
from heliograph.modboss import Schema
from heliograph.modboss.virtual import VirtualDevice, VirtualServer
from tests.support.gateway import run_gateway
from tests.support.mqtt import Broker, Subscriber

# Name -> unit, device class and state class. Several names suggest other classes than these.
SENSORS = {
    "Tagesertrag": ("kWh", "energy", "total_increasing"),
    "Daily balance": ("kWh", "energy", "total"),
    "Total energy left": ("kWh", "energy_storage", "measurement"),
    "Gas": ("m³", "gas", "total_increasing"),
    "Zisterne": ("L", "water", "total"),
    "Akku": ("%", "battery", "measurement"),
    "Keller": ("%", "humidity", "measurement"),
    "Vorlauf": ("°C", "temperature", "measurement"),
    "Netz": ("W", "power", "measurement"),
    "Scheinleistung": ("VA", "apparent_power", "measurement"),
    "Starts": (None, None, "total_increasing"),
}
KEYS = ("unit_of_measurement", "device_class", "state_class")


def test_imported_entities_are_announced_with_their_classes(tmp_path: Path, broker: Broker) -> None:
    sensors = [
        {"name": name, "address": address, **dict(zip(KEYS, classes, strict=True))}
        for address, (name, classes) in enumerate(SENSORS.items())
    ]
    door = {"name": "Klappe", "address": 0, "device_class": "door"}
    hub = {"type": "tcp", "host": "127.0.0.1", "sensors": sensors, "binary_sensors": [door]}
    (tmp_path / "configuration.yaml").write_text(yaml.safe_dump({"modbus": [hub]}))
    _, (imported,) = read_configuration(tmp_path / "configuration.yaml")
    assert not imported.left_out
    (tmp_path / "roof.yaml").write_text(imported.dumps(), encoding="utf-8")
    device = VirtualDevice(Schema.from_file(tmp_path / "roof.yaml"))

    async def announce():
        with VirtualServer(device) as server, Subscriber(broker) as listener:
            file = {
                "devices": {"roof": {"address": server.url, "schema": "roof.yaml"}},
                "mqtt": {"broker": broker.url, "home_assistant": True},
            }
            async with run_gateway(tmp_path, file):
                topic = "homeassistant/device/heliograph_roof/config"
                return await asyncio.to_thread(listener.wait_for, topic)

    announced = {
        component["name"]: tuple(map(component.get, KEYS))
        for component in asyncio.run(announce())["cmps"].values()
    }
    assert announced == {**SENSORS, "Klappe": (None, "door", None)}
