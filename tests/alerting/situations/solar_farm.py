# SPDX-License-Identifier: Apache-2.0
"""Ten inverters on one Modbus link, of which eight switch off for long enough to be demoted."""

import anyio

from heliograph import modboss
from heliograph.modboss.virtual import Silence, VirtualDevice, VirtualServer
from tests.alerting.simulation import FAULT_MINUTE, REPAIR_MINUTE
from tests.support.gateway import run_gateway

PORT = 5020
UNIT_IDS = range(1, 11)
DEAD_UNIT_IDS = range(3, 11)
POLL_INTERVAL_S = 10


class Inverter(modboss.Schema):
    power = modboss.holding_register(0, "uint16")


async def serve_inverters(world):
    units = {unit_id: VirtualDevice(Inverter, unit=unit_id) for unit_id in UNIT_IDS}
    await world.resources.enter_async_context(VirtualServer(*units.values(), port=PORT))
    await world.until(FAULT_MINUTE)
    for unit_id in DEAD_UNIT_IDS:
        units[unit_id].inject(Silence())
    await world.until(REPAIR_MINUTE)
    for unit in units.values():
        unit.faults.clear()


async def poll_inverters(_process):
    async with modboss.Link(modboss.Tcp("127.0.0.1", PORT)) as link:
        polling = modboss.Polling()
        for unit_id in UNIT_IDS:
            # A group that only has demoted units must not look stalled.
            group = "roof" if unit_id in DEAD_UNIT_IDS else "carport"
            device = modboss.AsyncDevice(Inverter, link, unit_id)
            polling.add(device, every=POLL_INTERVAL_S, group=group)
        await polling.run()


def start_inverter_gateway(world, **dead_settings):
    """Start a gateway. `dead_settings` apply to the inverters that will switch off."""
    devices = {
        f"inverter{unit_id}": {
            "address": f"tcp://127.0.0.1:{PORT}",
            "unit": unit_id,
            "schema": f"{__name__}:Inverter",
            "groups": {"all": {"every": POLL_INTERVAL_S}},
            **(dead_settings if unit_id in DEAD_UNIT_IDS else {}),
        }
        for unit_id in UNIT_IDS
    }

    async def program(_process):
        async with run_gateway(world.make_directory(), {"devices": devices}):
            await anyio.sleep_forever()

    world.start(program, stable_id=True)
