# SPDX-License-Identifier: Apache-2.0
"""Two rooms that are units on one Modbus link, and the programs that use them."""

import asyncio
import itertools
import math
from contextlib import asynccontextmanager, suppress

import anyio

from heliograph import modboss
from heliograph.modboss.virtual import VirtualDevice, VirtualServer
from tests.alerting.simulation import FAULT_DURATION_S, FAULT_MINUTE

PORT = 5020
UNIT_IDS = (1, 2)


class Room(modboss.Schema):
    air = modboss.holding_register(0, "uint16", ignore_above=1000)
    mode = modboss.holding_register(1, enum={0: "off"})
    target = modboss.holding_register(2, "uint16", mode="rw")


class ColdStore:
    """The devices. Each method causes a fault at `FAULT_MINUTE`, and returns after its repair."""

    def __init__(self, world):
        self._world = world
        self.units = {unit_id: VirtualDevice(Room, unit=unit_id) for unit_id in UNIT_IDS}
        self.server = VirtualServer(*self.units.values(), port=PORT)

    async def break_unit_2(self, fault, *, seconds=FAULT_DURATION_S, **options):
        await self._world.until(FAULT_MINUTE)
        self.units[2].inject(fault, **options)
        await asyncio.sleep(seconds)
        self.units[2].faults.clear()

    async def garble_unit_1(self, *, address, seconds=FAULT_DURATION_S):
        await self._world.until(FAULT_MINUTE)
        self.units[1].set_raw("holding_register", address, 7777)
        await asyncio.sleep(seconds)
        self.units[1].set_raw("holding_register", address, 0)

    async def cut_link(self, *, seconds=FAULT_DURATION_S, minute=FAULT_MINUTE):
        await self._world.until(minute)
        await self.server.stop()
        await asyncio.sleep(seconds)
        await self.server.start()


async def open_store(world, program=None):
    """Start the devices, and a process with `program`."""
    store = ColdStore(world)
    await world.resources.enter_async_context(store.server)
    if program is not None:
        world.start(program)
    return store


@asynccontextmanager
async def connect_rooms():
    async with modboss.Link(modboss.Tcp("127.0.0.1", PORT)) as link:
        yield [modboss.AsyncDevice(Room, link, unit, name=f"room{unit}") for unit in UNIT_IDS]


async def poll(_process, *, every=10, seconds=math.inf):
    async with connect_rooms() as rooms:
        polling = modboss.Polling()
        for room in rooms:
            polling.add(room, ["air", "mode"], every=every)
        async with polling:
            await anyio.sleep(seconds)


async def read(_process, *, every=10, deadline=None):
    async with connect_rooms() as rooms:
        while True:
            for room in rooms:
                with suppress(modboss.ModbossError), anyio.move_on_after(deadline):
                    await room.read(["air", "mode"])
            await asyncio.sleep(every)


async def write(_process, *, every=10):
    async with connect_rooms() as rooms:
        for target in itertools.count():
            for room in rooms:
                with suppress(modboss.ModbossError):
                    await room.write({"target": target}, verify=True)
            await asyncio.sleep(every)
