# SPDX-License-Identifier: Apache-2.0
"""The whole toolkit: one cluster node reads and writes a Modbus device through another.

    heliograph collect -- python remote_boiler.py

By default, it only exports the trace. To see everything, add the arguments `traces metrics logs`.
The device is simulated. This example needs the `cli`, `cluster`, `modbus` and `otel` extras.

A call can still run after it has timed out. Before you control real equipment this way, see
"Rejecting stale commands" in docs/clustering/messaging.md.
"""

import asyncio
import logging
import sys
from pathlib import Path

from heliograph import catalog, modboss, otel
from heliograph.modboss.virtual import VirtualDevice, VirtualServer
from heliograph.partisan import Node


class Boiler(modboss.Schema):
    """The device's register map."""

    flow_temp = modboss.input_register(1, "int16", scale="0.1", unit="Cel")
    setpoint = modboss.holding_register(10, "int16", scale="0.1", unit="Cel", mode="rw")


def print_duration(event, measurements, metadata, config):
    """Handle an event. Durations are in nanoseconds."""
    print(f"{event} took {measurements['duration'] / 1e6:.1f} ms")


async def main(transport):
    """Serve the boiler on one node, and control it from the other."""
    async with (
        modboss.AsyncDevice(Boiler, transport) as boiler,
        Node("plant@127.0.0.1") as plant,
        Node("office@127.0.0.1") as office,
    ):

        async def heat(margin):
            setpoint = await boiler.read("flow_temp") + margin
            await boiler.write({"setpoint": setpoint})
            return setpoint

        plant.serve("boiler", "heat", heat)
        await office.sync_join(plant.name, plant.listen_addrs)
        print("new setpoint:", await office.call(plant.name, "boiler", "heat", [10]))


logging.basicConfig(level=logging.INFO, format="%(levelname)s %(message)s")
events = catalog.load("modboss", "partisan")
events.attach("durations", ["modboss.read.stop", "partisan.rpc.call.stop"], print_duration)
catalog.attach_from_config(Path(__file__).with_name("handlers.yaml"))
otel.configure(service_name="boiler-room", signals=sys.argv[1:] or ["traces"])

with VirtualServer(VirtualDevice(Boiler, {"flow_temp": 55.5})) as server:
    asyncio.run(main(server.transport))
