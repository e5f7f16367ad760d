# SPDX-License-Identifier: Apache-2.0
"""Serve the register dumps of five real devices, each on a separate port.

Requires the `gateway` extra. Run each command in a separate terminal:

    python examples/devices/simulate.py
    heliograph collect                                  # shows what arrives
    heliograph gateway examples/devices/gateway.yaml

Owners of the devices published the dumps; `source` in each file names the origin. Power and energy
start at the published values, and then vary with simulated cloud cover.
"""

from __future__ import annotations

import asyncio
import math
import sys
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from pathlib import Path

from heliograph.modboss import Schema, holding_register
from heliograph.modboss.profiles import profile
from heliograph.modboss.snapshot import Snapshot
from heliograph.modboss.virtual import VirtualServer

DUMPS_DIR = Path(__file__).parents[2] / "tests" / "data" / "devices"


class SolarEdge(Schema):
    """The registers of this inverter that change."""

    power = holding_register(40083, "int16")  # in 0.1 W
    energy = holding_register((40093, 40094), "uint32")  # in W.h
    dc_power = holding_register(40100, "int16")  # in 0.1 W
    grid_power = holding_register(40206, "int16")  # in W


def sun(seconds: float) -> float:
    """Return the fraction of sunlight that passes the clouds: 1 at the start, and at least 0.3."""
    return 0.65 + 0.25 * math.cos(seconds / 60) + 0.1 * math.cos(seconds / 13)


# For each dump: the schema that names its registers, and the values that change over time.
DEVICES: dict[str, tuple[type[Schema] | None, dict[str, Callable[[float], float]]]] = {
    "sunspec-solaredge": (
        SolarEdge,
        {
            "power": lambda now: round(13_950 * sun(now)),
            "energy": lambda now: 14_676_442 + round(now / 4),
            "dc_power": lambda now: round(14_163 * sun(now)),
            "grid_power": lambda now: round(1395 * sun(now)) - 1453,
        },
    ),
    "eastron-sdm630": (
        profile("eastron/sdm630").schema,
        {"energy_import": lambda now: 2_314_087 + now * 3},
    ),
    "goodwe-et": (
        profile("goodwe/et").schema,
        {
            "pv_power_1": lambda now: round(1695 * sun(now)),
            "pv_power_2": lambda now: round(1761 * sun(now)),
            "pv_energy": lambda now: 6_085_300 + now // 120 * 100,
            "battery_power": lambda now: 944 - round(3456 * sun(now)),
        },
    ),
    "huawei-sun2000": (None, {}),
    "sungrow-sh-discharging": (None, {}),
}


async def main(first_port: int = 1502) -> None:
    """Serve until interrupted."""
    async with AsyncExitStack() as servers:
        for number, (name, (schema, changing)) in enumerate(DEVICES.items()):
            device = Snapshot.load(DUMPS_DIR / f"{name}.json").virtual(schema)
            for mapping, script in changing.items():
                device[mapping] = script
            port = first_port + number if first_port else 0
            server = await servers.enter_async_context(VirtualServer(device, port=port))
            print(f"{name}: {server.url}, unit {device.unit}", flush=True)
        await asyncio.get_running_loop().create_future()


if __name__ == "__main__":
    with suppress(KeyboardInterrupt):
        asyncio.run(main(*map(int, sys.argv[1:])))
