# SPDX-License-Identifier: Apache-2.0
"""Every client writes a NumPy integer like the `int` with the same value."""

from __future__ import annotations

import numpy
import pytest

from heliograph.modboss import AsyncDevice, Link, Schema, holding_register
from heliograph.modboss.virtual import VirtualDevice, VirtualServer
from tests.support.modbus_clients import CLIENTS, open_client
from tests.support.virtual_time import virtual_time

pytestmark = [
    pytest.mark.usefixtures("quiet_pymodbus"),
    pytest.mark.parametrize("client_kind", CLIENTS),
    pytest.mark.parametrize("kind", [numpy.int8, numpy.uint8, numpy.int16, numpy.uint64]),
]


class Boiler(Schema):
    target = holding_register(0, "int16", scale=0.1, mode="rw")
    raw = holding_register(1, mode="rw")
    stage = holding_register(2, "uint16", bit=(8, 11), mode="rw")
    options = holding_register(3, "uint16", mode="rw")


@virtual_time
async def test_device_writes_numpy_integers(client_kind, kind):
    boiler = VirtualDevice(Boiler)
    boiler["options"] = 0xFF02
    async with (
        VirtualServer(boiler) as server,
        open_client(client_kind, server.transport) as client,
        AsyncDevice(Boiler, client) as device,
    ):
        await device.write({"target": kind(30), "raw": kind(7), "stage": kind(3)}, verify=True)
        await device.change_bits("options", set_bits=kind(1), clear_bits=kind(2))
    assert boiler.raw("holding_register", 0, 4) == [300, 7, 0x0300, 0xFF01]


@virtual_time
async def test_unit_writes_numpy_integers(client_kind, kind):
    device = VirtualDevice(raw={"holding_register": {126: 4 * [0]}, "coil": {126: 10 * [0]}})
    async with (
        VirtualServer(device) as server,
        open_client(client_kind, server.transport) as client,
        Link(client) as link,
    ):
        unit = link.unit()
        await unit.write("holding_register", kind(126), kind(127))
        await unit.write("holding_register", kind(127), [kind(1), kind(2), kind(3)])
        await unit.change_bits(kind(127), set_bits=kind(4))
        await unit.write("coil", kind(126), kind(1))
        await unit.write("coil", kind(127), 9 * [kind(1)])
    assert device.raw("holding_register", 126, 4) == [127, 5, 2, 3]
    assert device.raw("coil", 126, 10) == 10 * [1]


@virtual_time
async def test_numpy_address_does_not_overflow_when_choosing_a_probe(client_kind, kind):
    class Tank(Schema):
        level = holding_register(40_000, "uint16")

    tank = VirtualDevice(Tank, raw={"holding_register": {5: [0, 0]}})
    for address, uses_mask in (5, False), (6, True):
        async with (
            VirtualServer(tank, over="rtu+tcp") as server,
            open_client(client_kind, server.transport) as client,
            AsyncDevice(Tank, client) as device,
        ):
            if uses_mask:
                await device.unit.change_bits(kind(address), set_bits=1)
            else:
                await device.unit.write("holding_register", kind(address), 1)
    assert tank.raw("holding_register", 5, 2) == [1, 1]
