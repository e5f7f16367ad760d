# SPDX-License-Identifier: Apache-2.0
"""Meter emulation: clients read a device through the registers of another meter model."""

from __future__ import annotations

import asyncio
import struct
from contextlib import asynccontextmanager

import pytest

from heliograph.modboss import AsyncDevice, Schema, Tcp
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
    """Run a gateway that polls a device, and yield the device and a port per meter model."""
    ports = [free_port() for _ in kinds]
    schema = named_schema(source) or Schema.from_file(directory / source)
    device = VirtualDevice(schema, values, unit=unit)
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
        expected = {"active_power": 900, **VALUES}
        schemas = named_schema(kinds[0]), named_schema(kinds[1]), SunSpec
        for port, schema in zip((eastron, gavazzi, sunspec), schemas, strict=True):
            async with AsyncDevice(schema, Tcp("127.0.0.1", port)) as meter:
                reading = await meter.read([*expected])
                assert {
                    name: pytest.approx(value, abs=0.06) for name, value in expected.items()
                } == reading
        async with AsyncDevice(SunSpec, Tcp("127.0.0.1", sunspec)) as meter:
            assert (await meter.read("current")) == pytest.approx(3.9)


@pytest.mark.medium
@virtual_time
async def test_meter_serves_its_id_codes_and_nan_for_unsupplied_values(tmp_path):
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
            response = await client.read_input_registers(18, count=2, device_id=7)
            assert str(struct.unpack(">f", struct.pack(">HH", *response.registers))[0]) == "nan"


@pytest.mark.medium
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
        reading = await meter.read(["active_power_l1", "active_power_l2", "voltage_l1"])
        assert [*reading.values()] == [460, 0, 230]


@pytest.mark.medium
@pytest.mark.parametrize(
    ("device_timeout", "served_at", "refused_at"),
    [(0.2, 0.1, 0.8), (60, 0.8, 1.05)],
    ids=["poll fails", "poll hangs"],
)
@virtual_time
async def test_stale_value_is_exception_11(tmp_path, device_timeout, served_at, refused_at):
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


INVERTER_FILE = """\
holding_registers:
  active_power: {address: 0, codec: int16, unit: W}
  grid_active_power: {address: 1, codec: int16, scale: 0.001, unit: kW, ignore_above: 20}
  grid_energy_import: {address: 2, codec: uint32, scale: 0.01, unit: kWh}
  grid_active_power_l1: {add: [grid_active_power], unit: kW}
  grid_voltage: {address: 4, codec: uint16, unit: V}
  grid_current: {address: 5, codec: uint16, unit: mA, missing: 0}
  grid_power_factor: {address: 6, codec: uint16, unit: "%"}
"""
INVERTER_VALUES = {
    "active_power": 3200,
    "grid_active_power": 1.5,
    "grid_energy_import": 123.4,
    "grid_voltage": 230,
    "grid_current": 6500,
    "grid_power_factor": 95,
}
SDM630_CURRENT_L1 = 6
SDM630_TOTAL_POWER = 52


def emulated_inverter(directory, kind="eastron/sdm630", **values):
    (directory / "inverter.yaml").write_text(INVERTER_FILE)
    return emulated_meters(directory, "inverter.yaml", INVERTER_VALUES | values, kind)


@pytest.mark.medium
@pytest.mark.parametrize("kind", ["eastron/sdm630", "carlo-gavazzi/em24-ethernet", "sunspec/213"])
@virtual_time
async def test_values_are_converted_to_the_units_of_the_meter(tmp_path, kind):
    expected = {"active_power": 1500, "energy_import": 123_400, "voltage_l1": 230}
    expected |= {"current_l1": 6.5, "power_factor": 0.95}
    schema = SunSpec if kind == "sunspec/213" else named_schema(kind)
    async with (
        emulated_inverter(tmp_path, kind) as (_, port),
        AsyncDevice(schema, Tcp("127.0.0.1", port)) as meter,
    ):
        assert dict(await meter.read(list(expected))) == pytest.approx(expected)


@pytest.mark.medium
@virtual_time
async def test_filtered_grid_power_is_not_replaced_by_the_inverter_power(tmp_path):
    async with (
        emulated_inverter(tmp_path, grid_active_power=30) as (_, port),
        modbus_client(port) as client,
    ):
        response = await client.read_input_registers(SDM630_TOTAL_POWER, count=2)
        assert response.exception_code == 11


@pytest.mark.medium
@virtual_time
async def test_missing_value_is_exception_11_once_the_device_has_supplied_it(tmp_path):
    async with (
        emulated_inverter(tmp_path, grid_current=None) as (device, port),
        modbus_client(port) as client,
    ):
        exception_codes = []
        for current in (None, 6500, None, 6500):
            device["grid_current"] = current
            await asyncio.sleep(0.5)
            response = await client.read_input_registers(SDM630_CURRENT_L1, count=2)
            exception_codes.append(response.exception_code)
            assert not (await client.read_input_registers(SDM630_TOTAL_POWER, count=2)).isError()
        assert exception_codes == [0, 0, 11, 0]


@pytest.mark.medium
@virtual_time
async def test_missing_phase_is_not_derived_from_the_total(tmp_path):
    (tmp_path / "meter.yaml").write_text(
        "holding_registers:\n"
        "  voltage: {address: 0, unit: V}\n"
        "  active_power: {address: 1, unit: W}\n"
        "  active_power_l1: {address: 2, codec: int16, unit: W, missing: 0}\n"
    )
    values = {"voltage": 230, "active_power": 900, "active_power_l1": 900}
    async with (
        emulated_meters(tmp_path, "meter.yaml", values, "eastron/sdm630") as (device, port),
        modbus_client(port) as client,
    ):
        device["active_power_l1"] = None
        await asyncio.sleep(0.5)
        assert (await client.read_input_registers(12, count=2)).exception_code == 11


@pytest.mark.medium
@virtual_time
async def test_grid_power_limit_is_not_taken_for_the_grid_power(tmp_path):
    (tmp_path / "meter.yaml").write_text(
        "holding_registers: {active_power: {address: 0, unit: W}, grid_active_power_limit: 1}"
    )
    values = {"active_power": 900, "grid_active_power_limit": 5000}
    async with (
        emulated_meters(tmp_path, "meter.yaml", values, "eastron/sdm630") as (_, port),
        AsyncDevice(named_schema("eastron/sdm630"), Tcp("127.0.0.1", port)) as meter,
    ):
        assert await meter.read("active_power") == 900
