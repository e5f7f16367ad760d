# SPDX-License-Identifier: Apache-2.0
"""Probes read harmless registers, and neither block requests nor multiply them indefinitely."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

import pytest

from heliograph.modboss import (
    AsyncDevice,
    DesyncError,
    Link,
    LinkLostError,
    ReplyTimeoutError,
    Schema,
    Tcp,
    holding_register,
    input_register,
)
from heliograph.modboss.virtual import Close
from tests.modboss.links.support import DROP, StrictBusDevice, mbap_frame
from tests.modboss.support import stream_server
from tests.support.modbus import scripted_server
from tests.support.modbus_clients import CLIENTS, open_client
from tests.support.virtual_time import virtual_time

pytestmark = pytest.mark.usefixtures("quiet_pymodbus")
every_client = pytest.mark.parametrize("kind", CLIENTS)
every_framing = pytest.mark.parametrize("route", ["tcp", "rtu"])

READS = [(10, 1), (20, 1)]
VALUES = {"rate": 10, "target": 20}


class Doser(Schema):
    rate = holding_register(10, "uint16")
    target = holding_register(20, "uint16")
    events = holding_register(21, "uint16", gap_safe=False)
    strokes = input_register(20, "uint16", gap_safe=False)
    run = holding_register(90, "uint16", mode="w")


@asynccontextmanager
async def open_doser(
    kind: str, device: StrictBusDevice, retries: int = 0, **options: Any
) -> AsyncIterator[AsyncDevice[Doser]]:
    async with (
        device.serve(3) as transport,
        open_client(kind, transport, retries) as client,
        Link(client, **options) as link,
    ):
        yield AsyncDevice(Doser, link, retry=None)


async def lose_request(device: StrictBusDevice, request: Any) -> None:
    device.delays = [DROP]
    with pytest.raises(ReplyTimeoutError):
        await request


@every_client
@pytest.mark.parametrize("ignores", [False, True], ids=["refuses", "ignores"])
@virtual_time
async def test_probes_avoid_registers_with_side_effects(kind: str, ignores: bool) -> None:
    device = StrictBusDevice("tcp", reads=[*READS, (21, 1)], ignores=ignores)
    async with open_doser(kind, device) as doser:
        await doser.read("events")
        await lose_request(device, doser.read("rate"))

        assert await doser.read("target") == 20
    assert not {(3, 21, 1), (3, 20, 2), (4, 20, 1)} & set(device.log[1:])


@every_client
@virtual_time
async def test_probe_is_a_read_that_the_unit_has_answered(kind: str) -> None:
    device = StrictBusDevice("tcp", reads=[(10, 1)])
    async with open_doser(kind, device) as doser:
        await doser.read("rate")
        await lose_request(device, doser.write({"run": 1}))
        await doser.write({"run": 0})

    assert device.log == [(3, 10, 1), (6, 90, 1), (3, 10, 1), (6, 90, 0)]


@every_client
@pytest.mark.parametrize("sizes", [(4, 2, 1), (1, 2, 4), (1, 1, 2), (2, 2, 1)], ids=str)
@virtual_time
async def test_read_keeps_working_while_the_unit_ignores_the_others(
    kind: str, sizes: tuple[int, int, int]
) -> None:
    working, *ignored = reads = [(10 * index, size) for index, size in enumerate(sizes, 1)]
    fields = {
        f"r{address}": holding_register(address, f"uint{16 * size}") for address, size in reads
    }
    device = StrictBusDevice("tcp", reads=reads)
    async with (
        device.serve(3) as transport,
        open_client(kind, transport, 0) as client,
        Link(client) as link,
    ):
        schema = type("Inverter", (Schema,), fields)
        unit = AsyncDevice(schema, link).unit
        for read in reads:
            await unit.read("holding_register", *read)
        device.reads = [working]
        for _ in range(6):
            for read in ignored:
                with pytest.raises(ReplyTimeoutError):
                    await unit.read("holding_register", *read)
                await asyncio.sleep(2)
            assert await unit.read("holding_register", *working) == list(range(10, 10 + sizes[0]))


@virtual_time
async def test_echo_probe_reads_a_gap_safe_register_if_one_is_known() -> None:
    device = StrictBusDevice("rtu", reads=READS)
    async with open_doser("built-in", device) as doser:
        await doser.write({"run": 1})

    assert device.log == [(3, 20, 1), (6, 90, 1)]


class PulseCounter(Schema):
    """Reading either register clears it."""

    pulses = holding_register(10, "uint16", mode="rw", gap_safe=False)
    overflows = input_register(10, "uint16", gap_safe=False)


@virtual_time
async def test_write_fails_unsent_if_the_only_echo_probe_has_side_effects() -> None:
    device = StrictBusDevice("rtu", reads=READS)
    async with device.serve(3) as transport, AsyncDevice(PulseCounter, transport) as counter:
        with pytest.raises(DesyncError, match="local_echo") as raised:
            await counter.write({"pulses": 7})

    assert (device.log, raised.value.unknown) == ([], ())


@every_client
@virtual_time
async def test_unit_without_a_harmless_probe_is_written_again_after_a_timeout(kind: str) -> None:
    device = StrictBusDevice("tcp", reads=READS)
    async with device.serve(3) as transport, open_client(kind, transport, 0) as client:
        counter = AsyncDevice(PulseCounter, client, retry=None)
        await lose_request(device, counter.write({"pulses": 1}))
        for _ in range(2):
            with pytest.raises(DesyncError, match="gap_safe"):
                await counter.write({"pulses": 2})
        await counter.write({"pulses": 3})
        await counter.close()

    assert device.log == [(6, 10, 1), (6, 10, 3)]


@virtual_time
async def test_echo_probe_reads_a_write_only_register_as_a_last_resort() -> None:
    class Relay(Schema):
        state = holding_register(10, "uint16", mode="w")

    device = StrictBusDevice("rtu", reads=READS)
    async with device.serve(3) as transport, AsyncDevice(Relay, transport) as relay:
        await relay.write({"state": 1})

    assert device.log == [(3, 10, 1), (6, 10, 1)]


@pytest.mark.medium
@every_client
@every_framing
@pytest.mark.parametrize("has_schema", [True, False], ids=["schema", "addresses"])
@virtual_time
async def test_repeats_end_if_the_unit_ignores_other_reads(
    kind: str, route: str, has_schema: bool
) -> None:
    device = StrictBusDevice(route, reads=READS)
    async with open_doser(kind, device) as doser:
        unit = doser.unit if has_schema else doser.link.unit(2)
        await lose_request(device, unit.read("holding_register", 20, 1))
        if not has_schema:
            for _ in range(2):
                with pytest.raises(ReplyTimeoutError, match="probe"):
                    await unit.read("holding_register", 10, 1)
        for address, count in READS * 35:
            assert await unit.read("holding_register", address, count) == [address]

    assert device.log[-4:] == [(3, 10, 1), (3, 20, 1)] * 2


@pytest.mark.medium
@pytest.mark.parametrize("route", ["tcp, latest ID", "rtu"])
@pytest.mark.parametrize("delay_s", [2.5, 3.5, 5])
@virtual_time
async def test_unit_that_stays_behind_for_minutes_is_not_trusted(
    route: str, delay_s: float
) -> None:
    device = StrictBusDevice(route, 4, *[delay_s] * 150, reads=READS)
    values = []
    async with open_doser("built-in", device) as doser:
        for name in ["rate"] * 40 + [*VALUES] * 60:
            with suppress(ReplyTimeoutError):
                values.append((name, await doser.read(name)))
            await asyncio.sleep(delay_s - 2.5)

    assert set(values) == set(VALUES.items())


@pytest.mark.medium
@every_client
@every_framing
@virtual_time
async def test_dead_unit_costs_one_timeout_per_call(kind: str, route: str) -> None:
    device = StrictBusDevice(route, reads=READS)
    async with open_doser(kind, device) as doser:
        await doser.read(VALUES)
        for _ in range(8):
            for call in (doser.read("rate"), doser.write({"run": 0}), doser.read("target")):
                device.requests.clear()
                await lose_request(device, call)
                assert len(device.requests) == 1
                await asyncio.sleep(10)

        assert await doser.read(VALUES) == VALUES


@every_client
@every_framing
@pytest.mark.parametrize("value", [0, 1], ids=["another value", "the same value"])
@virtual_time
async def test_write_is_sent_after_two_failed_probes(kind: str, route: str, value: int) -> None:
    device = StrictBusDevice(route, reads=READS)
    async with open_doser(kind, device) as doser:
        await doser.read("rate")
        await lose_request(device, doser.write({"run": 1}))
        device.reads = []
        for _ in range(2):
            with pytest.raises(
                ReplyTimeoutError, match=r"function 3 .*probe.*function 6"
            ) as raised:
                await doser.write({"run": value})
            assert not raised.value.doubt
        await asyncio.sleep(2)  # pymodbus reconnects after this many timeouts

        if value:
            with pytest.raises(ReplyTimeoutError, match="earlier write") as raised:
                await doser.write({"run": value})
            assert raised.value.doubt
        else:
            await doser.write({"run": value})
    assert device.log[-1] == (6, 90, value)


async def feed_watchdog(doser: AsyncDevice[Doser], times: int) -> list[bool]:
    """Repeat a write every five seconds, and return whether each one was confirmed."""
    confirmed = []
    for _ in range(times):
        interval = asyncio.create_task(asyncio.sleep(5))
        try:
            await doser.write({"run": 1})
        except ReplyTimeoutError:
            confirmed.append(False)
        else:
            confirmed.append(True)
        await interval
    return confirmed


@pytest.mark.medium
@every_client
@every_framing
@virtual_time
async def test_unit_that_ignores_reads_gets_every_write_and_recovers(kind: str, route: str) -> None:
    device = StrictBusDevice(route, reads=READS)
    async with open_doser(kind, device) as doser:
        await doser.read("rate")
        device.reads = []
        device.delays = [DROP]
        await feed_watchdog(doser, 3)  # the lost write and two probes
        device.requests.clear()
        confirmed = await feed_watchdog(doser, 20)

    assert device.log.count((6, 90, 1)) == 20
    assert len(device.log) == 22
    assert not any(confirmed[:12])
    assert all(confirmed[14:])


@every_client
@every_framing
@virtual_time
async def test_readable_unit_has_one_unconfirmed_write_after_a_dropout(
    kind: str, route: str
) -> None:
    device = StrictBusDevice(route, reads=READS)
    async with open_doser(kind, device) as doser:
        await doser.read("rate")
        device.delays = [DROP] * 3
        await feed_watchdog(doser, 3)

        assert await feed_watchdog(doser, 3) == [False, True, True]


@pytest.mark.medium
@pytest.mark.parametrize("route", ["tcp, latest ID", "rtu"])
@pytest.mark.parametrize("delay_s", [3.7, 5, 5.2, 7])
@virtual_time
async def test_slow_unit_that_ignores_reads_never_has_a_write_confirmed(
    route: str, delay_s: float
) -> None:
    device = StrictBusDevice(route, reads=READS)
    async with open_doser("built-in", device) as doser:
        await doser.read("rate")
        device.reads = []
        device.delays = [16, *[delay_s] * 100]

        assert not any(await feed_watchdog(doser, 22))


@every_client
@every_framing
@virtual_time
async def test_link_without_probes_only_sends_the_requests(kind: str, route: str) -> None:
    device = StrictBusDevice(route, reads=READS)
    async with open_doser(kind, device, probes=False) as doser:
        await lose_request(device, doser.write({"run": 1}))
        await doser.write({"run": 1})
        await lose_request(device, doser.read("rate"))
        await doser.read("target")

    assert device.log == [(6, 90, 1), (6, 90, 1), (3, 10, 1), (3, 20, 1)]


@pytest.mark.medium
@virtual_time
async def test_device_that_disconnects_for_unsupported_reads_stays_readable() -> None:
    async with scripted_server(None, None, Close()) as server, Link(server.transport) as link:
        server.inject(Close(), object_type="input_register")
        server.inject(Close(), count=set(range(2, 126)))
        for address in range(2):
            await link.unit().read("holding_register", address, 1)
        with pytest.raises(LinkLostError):
            await link.unit().read("holding_register", 99, 1)

        for address in range(90):
            assert await link.unit().read("holding_register", address, 1) == [address]
    assert [request.address for request in server.device.requests[-3:]] == [87, 88, 89]


@pytest.mark.medium
@virtual_time
async def test_probes_do_not_stall_a_device_that_disconnects_after_each_response() -> None:
    async def respond_once(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        request = await reader.readexactly(12)
        count = request[11]
        writer.write(mbap_frame(request, bytes([request[7], 2 * count]) + request[8:10] * count))
        await asyncio.sleep(0.02)

    async with (
        stream_server(respond_once) as port,
        AsyncDevice(Doser, Tcp("127.0.0.1", port, timeout=30)) as doser,
        asyncio.timeout(10),
    ):
        for _ in range(20):
            assert await doser.read(VALUES) == VALUES
