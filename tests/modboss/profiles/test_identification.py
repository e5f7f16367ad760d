# SPDX-License-Identifier: Apache-2.0
"""Device identification, including function 43/14 against a pymodbus server."""

from __future__ import annotations

import asyncio

import pytest
from pymodbus import ModbusDeviceIdentification
from pymodbus.server import ModbusTcpServer
from pymodbus.simulator import DataType, SimData, SimDevice

from heliograph.modboss import Link, Schema, Tcp
from heliograph.modboss.profiles import UNITS, identify, profile
from heliograph.modboss.virtual import Refuse, VirtualDevice, VirtualServer
from tests.support.timeouts import WAIT_TIMEOUT_S


async def identified(values=7, /, **names):
    identity = ModbusDeviceIdentification(info_name=names)
    unit = SimDevice(1, [SimData(0, count=10, values=values, datatype=DataType.REGISTERS)])
    server = ModbusTcpServer(unit, identity=identity, address=("127.0.0.1", 0))
    await server.listen()
    port = server.transport.sockets[0].getsockname()[1]
    try:
        async with Link(Tcp("127.0.0.1", port, timeout=WAIT_TIMEOUT_S)) as link:
            return await identify(link, [1])
    finally:
        await server.shutdown()
        # pymodbus shares the identity among all servers in the process.
        server.control.Identity.update(ModbusDeviceIdentification())


def test_device_identification_is_read():
    [found] = asyncio.run(
        identified(VendorName="Acme", ProductCode="M3000", ModelName="Meter " + "x" * 200)
    )

    assert found.device_identification["vendor"] == "Acme"
    assert found.device_identification["product code"] == "M3000"
    assert found.device_identification["model"].startswith("Meter x")
    assert not found.known


@pytest.mark.medium
def test_device_identification_ranks_equally_plausible_profiles():
    # Read as a float, it is 230 V: three profiles have a voltage there.
    [found] = asyncio.run(identified(0x4366, VendorName="Eastron", ModelName="SDM72D-M-2"))

    assert [each.profile.name for each in found.candidates[:1]] == ["eastron/sdm72-v2"]


async def identify_virtual(virtual):
    async with VirtualServer(virtual) as server, Link(server.transport) as link:
        return await identify(link)


def test_device_that_uses_a_gateway_exception_code_is_identified():
    schema = profile("victron/gx").schema
    virtual = VirtualDevice(schema, {"battery_voltage": 52, "battery_charge": 0.8}, unit=100)
    held = {address for each in schema.mappings.values() for address in each.addresses}
    for begin, end in ((0, min(held)), (max(held) + 1, 65536)):
        virtual.inject(Refuse(10), addresses=range(begin, end))
    found = asyncio.run(identify_virtual(virtual))[-1]

    assert found.unit == 100
    assert found.candidates[0].profile.name == "victron/gx"
    assert found.known


@pytest.mark.medium
def test_unknown_device_on_an_rtu_link_is_reported_without_probing_the_broadcast_address():
    schema = Schema.from_mappings("Pump", [{"name": "speed", "type": "coil", "address": 0}])
    pumps = [VirtualDevice(schema, unit=unit) for unit in UNITS if unit]

    async def identify_over_rtu():
        async with VirtualServer(*pumps, over="rtu+tcp") as server, Link(server.transport) as link:
            return await identify(link)

    results = asyncio.run(identify_over_rtu())

    assert [result.unit for result in results] == [pump.unit for pump in pumps]
