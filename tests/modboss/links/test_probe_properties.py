# SPDX-License-Identifier: Apache-2.0
"""Whatever a unit delays, loses or ignores, no response is accepted for another request.

Set `PROBE_TEST_SEEDS` to the number of seeds to try for each client and route.
"""

from __future__ import annotations

import asyncio
import os
import random
import time
from contextlib import suppress
from typing import Any

import pytest

from heliograph.modboss import (
    AsyncDevice,
    ExceptionReplyError,
    Link,
    LinkError,
    Schema,
    holding_register,
)
from tests.modboss.links.support import DROP, StrictBusDevice
from tests.support.modbus_clients import CLIENTS, open_client
from tests.support.virtual_time import virtual_time

pytestmark = pytest.mark.usefixtures("quiet_pymodbus")

SEEDS = range(int(os.environ.get("PROBE_TEST_SEEDS", "2")))
TIMEOUT_S = 3.0
HOLDING = "holding_register"
COMMAND = 90
REJECTED = 70


class Meter(Schema):
    flow = holding_register(10, "uint32")
    volume = holding_register(20, "uint32")
    state = holding_register(30, "uint16")
    command = holding_register(COMMAND, "uint16", mode="w")


def generate_delays(rng: random.Random) -> list[float]:
    """Return the unit's processing times, for five kinds of trouble in a random order."""
    phases = [
        rng.choices([0.03, 0.03, 0.03, 1.1, 3.7, 7.1, DROP], k=15),
        [DROP] * rng.randrange(1, 12) + [3.7],
        [rng.uniform(3, 20)],
        [DROP, *rng.choices([0.03, 3.7], [20, 1], k=rng.choice([0, 0, 200]))],
        # A unit that is kept busy stays one response behind, here for over a minute.
        [3.7] + [rng.uniform(1.6, 2.2)] * 40,
    ]
    rng.shuffle(phases)
    return [delay for phase in phases for delay in phase]


async def check_write(unit: Any, device: StrictBusDevice, value: int) -> None:
    started_at = time.monotonic()
    await unit.write(HOLDING, COMMAND, value)
    assert device.last_write.pdu[-1] == value
    assert device.last_write.received_at >= started_at, "an earlier write was confirmed"


async def check_read(unit: Any, address: int, count: int) -> None:
    if address == REJECTED:
        with pytest.raises(ExceptionReplyError):
            await unit.read(HOLDING, address, count)
    else:
        assert await unit.read(HOLDING, address, count) == list(range(address, address + count))


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("route", ["rtu", "rtu+tcp", "tcp", "tcp, latest ID"])
@pytest.mark.parametrize("kind", CLIENTS)
@virtual_time(timeout=86_400)
async def test_late_response_never_passes_for_another(kind: str, route: str, seed: int) -> None:
    rng = random.Random(f"{kind} {route} {seed}")
    reads = [(10, 2), (20, 2), *rng.choice([[], [], [(30, 1)]])]
    ignores = rng.random() < 0.7
    device = StrictBusDevice(route, *generate_delays(rng), reads=reads, ignores=ignores)
    requested = reads if ignores else [*reads, (REJECTED, 2)]
    write_share = rng.choice([0, 0, 0.3, 1])
    pauses_s = rng.choice([[0], [0], [0, 0.5], [0, 0, 0, 0, 1, 70]])
    async with (
        device.serve(TIMEOUT_S) as transport,
        open_client(kind, transport, retries=rng.choice([0, 0, 3])) as client,
        Link(client) as link,
    ):
        unit = AsyncDevice(Meter, link).unit if rng.random() < 0.7 else link.unit()
        while device.delays:
            try:
                if rng.random() < write_share:
                    await check_write(unit, device, rng.randrange(3))
                else:
                    await check_read(unit, *rng.choice(requested))
            except LinkError:
                await asyncio.sleep(0.05)
            await asyncio.sleep(rng.choice(pauses_s))

        for read in reads * 3:
            await asyncio.sleep(30)
            with suppress(LinkError):
                await check_read(unit, *read)
        for read in reads:
            await check_read(unit, *read)
