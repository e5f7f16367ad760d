# SPDX-License-Identifier: Apache-2.0
"""Writes through a gateway to mappings whose values aren't plain integers."""

from __future__ import annotations

import asyncio
import enum
from contextlib import asynccontextmanager

import pytest

from heliograph.apps.gateway._cluster.device_assignment import owner
from heliograph.apps.gateway._config_warnings import warnings
from heliograph.modboss import Schema, holding_register
from heliograph.modboss.codecs import Codec
from heliograph.modboss.virtual import VirtualDevice, VirtualServer
from tests.support.gateway import (
    gateway_with_proxy,
    modbus_client,
    proxy_entry,
    run_cluster,
    run_gateway,
    serve_device,
)
from tests.support.virtual_time import virtual_time


class Mode(enum.Enum):
    OFF = 0
    AUTO = 1
    BOOST = 2


class Lamps(enum.Flag):
    RED = 1
    GREEN = 2


class BaudRate(Codec):
    """Raises KeyError for the values that its device never uses."""

    name = "baud_rate"

    def decode(self, value, _metadata, /):
        return {1: 9600, 2: 19200}[value]

    def encode(self, value, _metadata, /):
        return {9600: 1, 19200: 2}[value]


class Heater(Schema):
    program = holding_register(0, Mode, mode="rw")
    lamps = holding_register(1, Lamps, mode="rw")
    pulse = holding_register(2, "tenths", mode="w")
    clock = holding_register(range(10, 12), "timestamp", mode="rw")
    host = holding_register(range(12, 14), "ipv4", mode="rw")

    @staticmethod
    def encode_tenths(seconds):
        return round(10 * seconds)


class Adapter(Schema):
    baud_rate = holding_register(0, BaudRate(), mode="rw")


@asynccontextmanager
async def gateway_with_class(directory, schema, writes, values=None):
    """Yield a gateway, its device named `unit` and a client of its proxy."""
    device = VirtualDevice(schema, values)
    async with VirtualServer(device) as server:
        entry = {
            "address": server.url,
            "schema": f"{__name__}:{schema.__name__}",
            "writes": writes,
            "serve": [proxy_entry(writes=list(writes))],
        }
        async with (
            run_gateway(directory, {"devices": {"unit": entry}}) as gateway,
            modbus_client(gateway.proxy_port("unit")) as client,
        ):
            await gateway.wait_for_device("unit")
            yield gateway, device, client


async def write_text(gateway, device, name, text):
    """Write a value as typed by a user, and return the error message, if any."""
    texts = {name: text}
    message = {"device": device, "values": texts, "texts": texts, "writer": "me", "reason": ""}
    response = await gateway.send_command(message)
    return response.get("error")


@virtual_time
async def test_enum_class_is_written_by_name_by_proxy_and_as_safe_value(tmp_path):
    writes = {"program": {"for": 30, "safe": "OFF"}}
    async with gateway_with_class(tmp_path, Heater, writes) as (gateway, device, client):
        assert await write_text(gateway, "unit", "program", "AUTO") is None
        assert device["program"] is Mode.AUTO
        assert not (await client.write_register(0, 2)).isError()
        assert device["program"] is Mode.BOOST
        await gateway.restart()
        await asyncio.sleep(35)
        assert device["program"] is Mode.OFF


@pytest.mark.medium
@pytest.mark.parametrize(
    ("name", "text"), [("lamps", "RED"), ("clock", "2026-05-01T10:00:00Z"), ("host", "10.0.0.5")]
)
@virtual_time
async def test_unwritable_type_is_a_warning_and_is_rejected(tmp_path, name, text):
    async with gateway_with_class(tmp_path, Heater, {name: {}}) as (gateway, device, _):
        [warning] = warnings(gateway.gateway.config)
        assert warning.startswith(name)
        assert "can't be written" in warning
        assert "number, state or string" in await write_text(gateway, "unit", name, text)
    assert device.written == []


@virtual_time
async def test_command_register_needs_no_decoder(tmp_path):
    async with gateway_with_class(tmp_path, Heater, {"pulse": {"maximum": 3}}) as running:
        gateway, device, _ = running
        assert "maximum" in await write_text(gateway, "unit", "pulse", "3.5")
        assert await write_text(gateway, "unit", "pulse", "2.5") is None
    assert [list(request.values) for request in device.requests if request.values] == [[25]]


@pytest.mark.medium
@virtual_time
async def test_codec_subclass_may_raise_for_values_that_never_occur(tmp_path):
    running = gateway_with_class(tmp_path, Adapter, {"baud_rate": {}}, {"baud_rate": 9600})
    async with running as (gateway, device, _):
        await gateway.write("unit", baud_rate=19200)
        assert device["baud_rate"] == 19200


@pytest.mark.medium
@pytest.mark.parametrize("text", ["70000", "-1", "1.5"])
@virtual_time
async def test_invalid_raw_register_is_rejected_and_keeps_the_lease(tmp_path, text):
    schema = "holding_registers: {limit: {address: 0, mode: rw}}"
    writes = {"limit": {"for": 600, "safe": 5, "repeats": True}}
    async with gateway_with_proxy(tmp_path, schema, writes=writes) as (gateway, device, _):
        await gateway.write("pump", limit=3)
        assert await write_text(gateway, "pump", "limit", text) is not None
        device["limit"] = 5
        await asyncio.sleep(12)
        assert device["limit"] == 3


@pytest.mark.medium
@pytest.mark.parametrize("codec", ["float32", "float16", "float32, scale: 1000"])
@virtual_time
async def test_float_may_equal_its_limits(tmp_path, codec):
    schema = f"holding_registers: {{factor: {{address: 0, mode: rw, codec: {codec}}}}}"
    writes = {"factor": {"minimum": 0.9, "maximum": 1.1, "for": 60, "safe": 0.9}}
    async with gateway_with_proxy(tmp_path, schema, writes=writes) as (gateway, _, _):
        await gateway.write("pump", factor=0.9)
        await gateway.write("pump", factor=1.1)
        assert "minimum" in await write_text(gateway, "pump", "factor", "0.899")
        assert "maximum" in await write_text(gateway, "pump", "factor", "1.101")


@pytest.mark.medium
@virtual_time
async def test_standby_accepts_a_float32_safe_value_at_its_limit(tmp_path):
    schema = "holding_registers: {factor: {address: 0, mode: rw, codec: float32}}"
    settings = {
        "writes": {"factor": {"minimum": 0.9, "for": 60, "safe": 0.9}},
        "groups": {"all": {"every": 60}},
    }
    names = ["g1@127.0.0.1", "g2@127.0.0.1"]
    async with (
        serve_device(tmp_path, schema, **settings) as (device, config),
        run_cluster(tmp_path, dict.fromkeys(names, config)) as gateways,
    ):
        poller = gateways[owner("pump", names)]
        await poller.wait_for_device("pump")
        await poller.write("pump", factor=1)
        await asyncio.sleep(1)
        await poller.stop()
        await asyncio.sleep(70)
        assert device["factor"] == pytest.approx(0.9)


@pytest.mark.medium
@pytest.mark.parametrize(
    ("codec", "register", "is_accepted"),
    [
        ("uint8", 0x012C, False),
        ("uint8", 0x002C, True),
        ("uint8", 0x072C, True),
        ("int8", 0xFFFB, True),
        ("int8", 0x01FB, False),
    ],
)
@virtual_time
async def test_proxy_rejects_new_bits_in_an_unused_byte(tmp_path, codec, register, is_accepted):
    schema = f"""
    holding_registers:
      limit: {{address: 0, codec: {codec}, mode: rw}}
      register: {{address: 0, shared: true}}
    """
    writes = {"limit": {"maximum": 100}}
    values = {"register": 0x0700}
    async with gateway_with_proxy(tmp_path, schema, values, writes=writes) as (*_, client):
        response = await client.write_register(0, register)
    assert response.isError() is not is_accepted


@pytest.mark.medium
@virtual_time
async def test_proxy_writes_both_permitted_bytes_of_a_register(tmp_path):
    schema = """
    holding_registers:
      limit: {address: 0, bit: 0-7, mode: rw}
      stage: {address: 0, bit: 8-15, mode: rw}
    """
    writes = {"limit": {}, "stage": {}}
    async with gateway_with_proxy(tmp_path, schema, writes=writes) as (_, device, client):
        assert not (await client.write_register(0, 0x012C)).isError()
    assert (device["limit"], device["stage"]) == (44, 1)
