# SPDX-License-Identifier: Apache-2.0
"""What a device says of itself by function 43/14, asked of pymodbus' own server."""

from __future__ import annotations

import asyncio

from pymodbus import ModbusDeviceIdentification
from pymodbus.server import ModbusTcpServer
from pymodbus.simulator import DataType, SimData, SimDevice

from heliograph.modboss import Link, Tcp
from heliograph.modboss.profiles import identify, profile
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
        # All servers of a process share it, those of other tests too.
        server.control.Identity.update(ModbusDeviceIdentification())


def test_a_device_says_who_made_it():
    [found] = asyncio.run(
        identified(VendorName="Acme", ProductCode="M3000", ModelName="Meter " + "x" * 200)
    )

    assert found.device_identification["vendor"] == "Acme"
    assert found.device_identification["product code"] == "M3000"
    assert found.device_identification["model"].startswith("Meter x")
    assert not found.known


def test_the_name_that_a_device_gives_decides_between_profiles_that_fit_alike():
    # Read as a float, it is 230 V: three profiles have a voltage there.
    [found] = asyncio.run(identified(0x4366, VendorName="Eastron", ModelName="SDM72D-M-2"))

    assert [each.profile.name for each in found.candidates[:1]] == ["eastron/sdm72-v2"]


async def looked_at(virtual):
    async with VirtualServer(virtual) as server, Link(server.transport) as link:
        return await identify(link)


def test_a_device_that_refuses_as_a_gateway_does_is_found_at_its_own_id():
    schema = profile("victron/gx").schema
    virtual = VirtualDevice(schema, {"battery_voltage": 52, "battery_charge": 0.8}, unit=100)
    held = {address for each in schema.mappings.values() for address in each.addresses}
    for begin, end in ((0, min(held)), (max(held) + 1, 65536)):
        virtual.inject(Refuse(10), addresses=range(begin, end))
    found = asyncio.run(looked_at(virtual))[-1]

    assert found.unit == 100
    assert found.candidates[0].profile.name == "victron/gx"
    assert found.known
