# SPDX-License-Identifier: Apache-2.0
"""Fixtures for the tests of `heliograph modbus`: a schema file and a device."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from heliograph._cli.modbus.register_arguments import load_schema
from heliograph.modboss.virtual import VirtualDevice, VirtualServer
from tests.support.modbus import serve_on_virtual_time

BOILER_SOURCE = """
from heliograph.modboss import Schema, coil, holding_register, input_register

class Boiler(Schema):
    flow_temp = input_register(1, "int16", scale="0.1", unit="Cel")
    pressure = input_register(2, "uint16", scale="0.01", unit="bar")
    setpoint = holding_register(10, "int16", scale="0.1", unit="Cel", mode="rw")
    label = holding_register(range(20, 24), "utf8", mode="rw")
    command = holding_register(30, "uint16", mode="w")
    heating = coil(1, "boolean", mode="rw")
"""


@pytest.fixture
def boiler_py(workdir: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """The file that defines the schema `boiler:Boiler`."""
    (workdir / "boiler.py").write_text(BOILER_SOURCE, encoding="utf-8")
    monkeypatch.setattr(sys, "path", list(sys.path))
    yield workdir / "boiler.py"
    sys.modules.pop("boiler", None)


@pytest.fixture
def device(boiler_py: Path) -> VirtualDevice:
    """A virtual boiler."""
    values = {"flow_temp": 55.5, "pressure": 1.53, "setpoint": 60, "label": "Keller"}
    return VirtualDevice(load_schema("boiler:Boiler"), values)


@pytest.fixture
def url(device: VirtualDevice) -> Iterator[str]:
    """The URL of `device`, which a thread serves on a real socket."""
    with VirtualServer(device) as server:
        yield server.url


@pytest.fixture
def virtual_url(device: VirtualDevice) -> Iterator[str]:
    """Like `url`, but the commands run on virtual time."""
    server = VirtualServer(device, port=5020)
    with serve_on_virtual_time(server):
        yield server.url
