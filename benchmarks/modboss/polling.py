# SPDX-License-Identifier: Apache-2.0
"""Measure the CPU time needed to poll 300 devices once per second.

The devices are simulated in a separate process, whose CPU time is not counted. heliograph's
`Polling` reads and decodes 40 mappings per device, detects changes and delivers the updates to one
consumer. The baseline uses one pymodbus client and one task per device. Each task reads a block of
40 registers on a fixed schedule, and stores them without decoding. The baseline runs twice: with
the polls staggered over ten slots per second, and with all devices polled simultaneously.

In each round, every implementation warms up for 1.5 seconds and is then measured for 4 seconds. The
result is the CPU time per second of polling. The last row counts heliograph's missed polls, failed
polling groups and undelivered updates over all rounds.
"""

from __future__ import annotations

import asyncio
import gc
import time
from collections.abc import Callable, Coroutine, Iterator
from functools import partial
from typing import TYPE_CHECKING, Any

from pymodbus.client import AsyncModbusTcpClient

from benchmarks.harness import Row, compared
from benchmarks.modboss.reading import register_schema
from benchmarks.modboss.server import serving
from heliograph.modboss import AsyncDevice, Polling, Tcp

if TYPE_CHECKING:
    from benchmarks.harness import Effort

__all__ = ["rows"]

DEVICES = 300
MAPPINGS = 40
# The staggered baseline uses as many time slots per second as `Polling`. Using only one
# slot causes a burst, whereas waking up separately for each device costs more CPU time.
SLOTS = 10
# The measured time per implementation and round, excluding the warm-up.
ROUND_DURATION_S = 4.0
MAX_ROUNDS = 5
THRESHOLDS = {"raw pymodbus, staggered polls": 1.4, "raw pymodbus, simultaneous polls": 2.1}


async def poll_with_heliograph(ports: list[int], seconds: float) -> tuple[float, int]:
    """Poll with `Polling`, and return the CPU seconds and the number of missed or failed polls."""
    schema = register_schema(MAPPINGS)
    devices = [AsyncDevice(schema, Tcp("127.0.0.1", port)) for port in ports]
    polling = Polling()
    groups = [polling.add(device, every=1.0) for device in devices]
    updates = 0

    async def read() -> None:
        nonlocal updates
        async for _ in polling.updates():
            updates += 1

    async with polling:
        reader = asyncio.create_task(read())
        await asyncio.sleep(1.5)
        updates = 0
        began = time.process_time()
        await asyncio.sleep(seconds)
        used = time.process_time() - began
    await reader
    for device in devices:
        await device.close()
    # Register 0 changes with every request, so every poll should produce an update.
    expected = round(seconds) * len(ports)
    missed = sum(group.missed for group in groups) + sum(
        group.failure is not None for group in groups
    )
    return used, missed + max(0, expected - updates)


async def poll_with_pymodbus(
    ports: list[int], seconds: float, slots: int = SLOTS
) -> tuple[float, int]:
    """Poll with raw pymodbus calls, and return the CPU seconds and the number of missed polls."""
    clients = [AsyncModbusTcpClient("127.0.0.1", port=port) for port in ports]
    loop = asyncio.get_running_loop()
    latest: dict[int, list[int]] = {}
    missed, stopping = 0, False
    began = loop.time()

    async def poll(client: AsyncModbusTcpClient, number: int) -> None:
        nonlocal missed
        await client.connect()
        due = began + number % slots / slots
        while not stopping:
            await asyncio.sleep(max(0.0, due - loop.time()))
            reply = await client.read_holding_registers(0, count=MAPPINGS, device_id=1)
            latest[number] = list(reply.registers)
            due += 1.0
            missed += due < loop.time()

    tasks = [asyncio.create_task(poll(client, n)) for n, client in enumerate(clients)]
    await asyncio.sleep(1.5)
    before = time.process_time()
    await asyncio.sleep(seconds)
    used = time.process_time() - before
    stopping = True
    await asyncio.gather(*tasks)
    for client in clients:
        client.close()
    assert len(latest) == len(ports)
    return used, missed


def rows(effort: Effort) -> Iterator[Row]:
    """Run the implementations in alternating rounds and compare their CPU time."""
    devices = max(1, round(DEVICES * effort.share))
    seconds = ROUND_DURATION_S if effort.share > 0.1 else 1.0
    sides: dict[str, Callable[[list[int], float], Coroutine[Any, Any, tuple[float, int]]]] = {
        "ours": poll_with_heliograph,
        "raw pymodbus, staggered polls": poll_with_pymodbus,
        "raw pymodbus, simultaneous polls": partial(poll_with_pymodbus, slots=1),
    }
    used: dict[str, list[float]] = {name: [] for name in sides}
    missed = 0
    with serving(devices) as ports:
        for _ in range(min(MAX_ROUNDS, effort.rounds)):
            for name, side in sides.items():
                gc.collect()
                with asyncio.Runner() as runner:
                    cpu_seconds, missed_in_round = runner.run(side(ports, seconds))
                used[name].append(cpu_seconds / seconds)
                missed += missed_in_round if name == "ours" else 0
    case = f"poll {devices} devices x {MAPPINGS} mappings at 1 Hz"
    ours = used.pop("ours")
    for name, theirs in used.items():
        ours_ns, theirs_ns = ([1e9 * each for each in side] for side in (ours, theirs))
        yield compared(f"{case}: CPU time per second", ours_ns, name, theirs_ns, THRESHOLDS[name])
    yield Row(f"{case}: missed polls", missed, None, None, None, 0, "")
