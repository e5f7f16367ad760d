# SPDX-License-Identifier: Apache-2.0
"""Which outages a link takes for a unit's restart."""

import asyncio
import time
from contextlib import asynccontextmanager, suppress

import pytest
from pymodbus.client import AsyncModbusTcpClient

from heliograph.modboss import (
    DeviceError,
    GatewayPathError,
    Link,
    ReplyTimeoutError,
    Schema,
    transport_from_url,
)
from heliograph.modboss._links.restarts import Restart, RestartDetector
from heliograph.modboss.virtual import Reset, VirtualDevice, VirtualServer
from tests.support.shared_line import PATH_UNAVAILABLE, TARGET_FAILED, SharedLine
from tests.support.virtual_time import real_time, virtual_time
from tests.support.waiting import async_wait_until

UNITS = (1, 2, 3, 4)


@asynccontextmanager
async def link_to_line(over="tcp"):
    line = SharedLine()
    async with line.serve(over) as url, Link(transport_from_url(url)) as link:
        await read(link, *UNITS)
        yield link, line


async def read(link, *units):
    for unit in units:
        with suppress(DeviceError):
            await link.unit(unit).read("holding_register", 0, 1)


async def lose_requests(link, line, *units):
    line.dead.update(units)
    await read(link, *units)
    line.dead.clear()


def restarted_units(link, since_ns):
    restarts = {unit: link.detect_restart(unit, since_ns) for unit in UNITS}
    assert set(restarts.values()) <= {Restart.ASSUMED, Restart.NONE}
    return {unit for unit in UNITS if restarts[unit] is Restart.ASSUMED}


@pytest.mark.parametrize(
    ("over", "exception"),
    [("tcp", None), ("rtu", None), ("tcp", PATH_UNAVAILABLE), ("tcp", TARGET_FAILED)],
)
@pytest.mark.parametrize(
    ("unanswered", "restarted"),
    [((2, 2), set()), ((2, 3), set()), ((2, 2, 2), {2}), ((2, 3, 2), set(UNITS))],
)
@virtual_time
async def test_three_unanswered_requests_are_a_restart(over, exception, unanswered, restarted):
    async with link_to_line(over) as (link, line):
        if exception is not None:
            line.converter_timeout_s = 1
            line.converter_exception = exception
        since_ns = time.monotonic_ns()
        await lose_requests(link, line, *unanswered)
        assert link.detect_restart(2, since_ns) is Restart.UNDECIDED
        await read(link, *UNITS)
        assert restarted_units(link, since_ns) == restarted
        assert restarted_units(link, time.monotonic_ns()) == set()


@virtual_time
async def test_exception_10_for_a_probe_does_not_end_an_outage():
    async with link_to_line("rtu") as (link, line):
        since_ns = time.monotonic_ns()
        await lose_requests(link, line, 2)
        line.converter_timeout_s = 1
        line.converter_exception = PATH_UNAVAILABLE
        line.dead.add(2)
        for address in (10, 20):
            with pytest.raises(GatewayPathError):
                await link.unit(2).read("holding_register", address, 1)
        line.dead.clear()
        await read(link, *UNITS)
        assert restarted_units(link, since_ns) == {2}


@pytest.mark.parametrize("client", ["built-in", "pymodbus"])
@pytest.mark.parametrize("exception", [PATH_UNAVAILABLE, TARGET_FAILED])
@virtual_time
async def test_gateway_exception_for_an_overdue_write_does_not_end_an_outage(client, exception):
    line = SharedLine()
    async with line.serve("tcp") as url:
        transport = transport_from_url(url)
        if client == "pymodbus":
            transport = AsyncModbusTcpClient(transport.host, port=transport.port, retries=0)
            await transport.connect()
        async with Link(transport) as link:
            await read(link, *UNITS)
            since_ns = time.monotonic_ns()
            line.dead.add(2)
            # One write is lost, and two fail on their probes, which makes the next one overdue.
            for _ in range(3):
                with pytest.raises(ReplyTimeoutError):
                    await link.unit(2).write("holding_register", 0, [1])
            line.converter_timeout_s = 1
            line.converter_exception = exception
            with pytest.raises(DeviceError) as caught:
                await link.unit(2).write("holding_register", 0, [2])
            assert line.requests[-1].is_write
            assert caught.value.doubt, "the exception may belong to the first write"
            assert link.detect_restart(2, since_ns) is Restart.UNDECIDED
        if client == "pymodbus":
            transport.close()


@virtual_time
async def test_silent_line_is_no_outage_if_a_unit_stays_silent():
    async with link_to_line() as (link, line):
        since_ns = time.monotonic_ns()
        await lose_requests(link, line, 2, 3, 4)
        await read(link, 1, 2, 3)
        assert link.detect_restart(1, since_ns) is Restart.UNDECIDED
        await lose_requests(link, line, 4)
        await read(link, 4)
        assert restarted_units(link, since_ns) == set()
        assert link._connected_at > since_ns, "the timeouts caused a reconnect"


@virtual_time
async def test_silent_line_is_no_outage_if_a_unit_is_not_tried_again():
    async with link_to_line() as (link, line):
        since_ns = time.monotonic_ns()
        await lose_requests(link, line, 2, 3, 4)
        await read(link, 1, 2, 3)
        await asyncio.sleep(60)
        assert link.detect_restart(1, since_ns) is Restart.NONE
        await read(link, 4)
        assert restarted_units(link, since_ns) == set()


@virtual_time
async def test_unit_that_was_already_silent_does_not_hide_a_power_cut():
    async with link_to_line() as (link, line):
        await lose_requests(link, line, 4)
        await read(link, 1)
        since_ns = time.monotonic_ns()
        await lose_requests(link, line, 2, 3, 4, 2)
        line.dead.add(4)
        await read(link, 1, 4, 2, 3)
        assert link.detect_restart(1, since_ns) is Restart.ASSUMED


@virtual_time
async def test_units_that_return_together_do_not_make_a_power_cut():
    async with link_to_line() as (link, line):
        since_ns = time.monotonic_ns()
        for _ in range(2):
            await lose_requests(link, line, 2, 3)
            await read(link, 1)
        await lose_requests(link, line, 2, 3, 2, 3)
        await read(link, *UNITS)
        assert restarted_units(link, since_ns) == {2, 3}


@pytest.mark.parametrize(
    ("previous_end", "attempts", "restart"),
    [
        ("reset", 1, Restart.ASSUMED),
        ("closed", 2, Restart.ASSUMED),
        (None, 1, Restart.UNOBSERVED),
        ("ended", 1, Restart.UNOBSERVED),
        ("closed", 1, Restart.NONE),
        ("silence", 1, Restart.NONE),
        ("corrupt", 1, Restart.NONE),
    ],
)
def test_only_a_failed_connection_is_an_outage(previous_end, attempts, restart):
    detector = RestartDetector()
    detector.record_connect(200, previous_end, attempts)
    detector.record_response(1)
    assert detector.detect(1, 100) is restart
    assert detector.detect(1, 300) is Restart.NONE


@pytest.mark.parametrize(
    ("is_idle", "restart"), [(True, Restart.UNOBSERVED), (False, Restart.ASSUMED)]
)
@real_time
async def test_reset_is_only_an_outage_during_a_request(tmp_path, is_idle, restart):
    (tmp_path / "unit.yaml").write_text("holding_registers: {power: {address: 0}}")
    device = VirtualDevice(Schema.from_file(tmp_path / "unit.yaml"))
    async with VirtualServer(device) as server, Link(server.transport) as link:
        await read(link, 1, 1)
        since_ns = time.monotonic_ns()
        if is_idle:
            server.drop_connections()
        else:
            device.inject(Reset(), times=1)
            await read(link, 1)
        await async_wait_until(lambda: not link.connected)
        await read(link, 1)
        assert link.detect_restart(1, since_ns) is restart
