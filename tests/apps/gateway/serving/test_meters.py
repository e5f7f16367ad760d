# SPDX-License-Identifier: Apache-2.0
"""Clients that know one maker's meter read another device through the gateway."""

from __future__ import annotations

import asyncio
import struct
from contextlib import asynccontextmanager

import pytest

from heliograph.modboss import AsyncDevice, Tcp
from heliograph.modboss.profiles import named_schema
from heliograph.modboss.sunspec import SunSpec
from heliograph.modboss.virtual import Silence, VirtualDevice, VirtualServer
from tests.support.gateway import modbus_client, run_gateway
from tests.support.ports import free_port
from tests.support.virtual_time import virtual_time

VALUES = {
    "active_power_l1": 1500,
    "active_power_l2": -300,
    "active_power_l3": -300,
    "voltage_l1": 231.2,
    "voltage_l2": 230.1,
    "voltage_l3": 229.9,
    "current_l1": 6.5,
    "current_l2": -1.3,
    "current_l3": -1.3,
    "energy_import": 4_200_000,
}


@asynccontextmanager
async def emulated_meters(directory, source, values, *kinds, unit=30, device_timeout=0.2, **serve):
    """Let a gateway poll a device, and yield the device and a port for each kind of meter."""
    ports = [free_port() for _ in kinds]
    device = VirtualDevice(named_schema(source), values, unit=unit)
    async with VirtualServer(device) as server:
        entry = {
            "address": server.url,
            "unit": unit,
            "schema": source,
            "timeout": device_timeout,
            "attempts": 1,
            "groups": {"all": {"every": 0.1}},
            "serve": [
                {"listen": f"127.0.0.1:{port}", "as": kind, **serve}
                for port, kind in zip(ports, kinds, strict=True)
            ],
        }
        async with run_gateway(directory, {"devices": {"meter": entry}}) as gateway:
            await gateway.wait_for_device("meter")
            yield device, *ports


@virtual_time
async def test_emulated_meters_serve_the_values_of_the_device(tmp_path):
    kinds = "eastron/sdm630", "carlo-gavazzi/em24-ethernet", "sunspec/213"

    async with emulated_meters(tmp_path, "victron/gx-grid-meter", VALUES, *kinds, cache_ttl=30) as (
        _,
        eastron,
        gavazzi,
        sunspec,
    ):
        wanted = {"active_power": 900, **VALUES}
        schemas = named_schema(kinds[0]), named_schema(kinds[1]), SunSpec
        for port, schema in zip((eastron, gavazzi, sunspec), schemas, strict=True):
            async with AsyncDevice(schema, Tcp("127.0.0.1", port)) as meter:
                found = await meter.read([*wanted])
                assert {
                    name: pytest.approx(value, abs=0.06) for name, value in wanted.items()
                } == found
        async with AsyncDevice(SunSpec, Tcp("127.0.0.1", sunspec)) as meter:
            assert (await meter.read("current")) == pytest.approx(3.9)


@virtual_time
async def test_a_client_sees_what_kind_of_meter_it_is_and_what_it_lacks(tmp_path):
    kinds = "eastron/sdm630", "carlo-gavazzi/em24-ethernet"
    async with emulated_meters(tmp_path, "victron/gx-grid-meter", VALUES, *kinds, cache_ttl=30) as (
        _,
        eastron,
        gavazzi,
    ):
        async with modbus_client(gavazzi) as client:
            assert (await client.read_holding_registers(0x0B)).registers == [1648]
            assert (await client.read_holding_registers(0xA000)).registers == [7]
            assert (await client.read_holding_registers(0x0A, count=2)).registers == [0, 0]
            assert (await client.read_holding_registers(0x9000)).exception_code == 2
            assert (await client.write_register(0xA000, 7)).exception_code == 1
        async with modbus_client(eastron) as client:
            found = await client.read_input_registers(18, count=2, device_id=7)
            assert str(struct.unpack(">f", struct.pack(">HH", *found.registers))[0]) == "nan"


@virtual_time
async def test_single_phase_device_is_served_as_phase_one(tmp_path):
    values = {"active_power": 460, "voltage": 230, "current": 2}
    async with (
        emulated_meters(
            tmp_path, "eastron/sdm120", values, "eastron/sdm630", unit=1, cache_ttl=30
        ) as (
            _,
            port,
        ),
        AsyncDevice(named_schema("eastron/sdm630"), Tcp("127.0.0.1", port)) as meter,
    ):
        found = await meter.read(["active_power_l1", "active_power_l2", "voltage_l1"])
        assert [*found.values()] == [460, 0, 230]


@pytest.mark.parametrize(
    ("device_timeout", "served_at", "refused_at"),
    [(0.2, 0.1, 0.8), (60, 0.8, 1.05)],
    ids=["poll fails", "poll hangs"],
)
@virtual_time
async def test_an_old_value_is_not_given_out(tmp_path, device_timeout, served_at, refused_at):
    meter = "victron/gx-grid-meter", VALUES, "eastron/sdm630"
    async with (
        emulated_meters(tmp_path, *meter, device_timeout=device_timeout, cache_ttl=1) as (
            device,
            port,
        ),
        modbus_client(port) as client,
    ):
        with device.inject(Silence()):
            await asyncio.sleep(served_at)
            assert not (await client.read_input_registers(52, count=2)).isError()
            await asyncio.sleep(refused_at - served_at)
            assert (await client.read_input_registers(52, count=2)).exception_code == 11
