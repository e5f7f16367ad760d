# SPDX-License-Identifier: Apache-2.0
"""What `AsyncDevice` needs from asyncio and Trio: waiting, concurrency and cancellation."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import anyio
import pytest
from pymodbus.client import ModbusTcpClient

from heliograph.modboss import AsyncDevice, Link, LinkLostError, Polling, Schema, holding_register
from heliograph.modboss.sunspec import SunSpec
from heliograph.modboss.virtual import Refuse, Silence, VirtualServer
from tests.support.modbus import FakeModbusServer, scripted_server
from tests.support.sunspec import model_block, sunspec_device
from tests.support.timeouts import WAIT_TIMEOUT_S

pytestmark = pytest.mark.anyio


class Tank(Schema):
    level = holding_register(0, "uint16", mode="rw")


@pytest.fixture(params=["asyncio", "trio"])
def anyio_backend(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture
def server() -> Iterator[VirtualServer]:
    with scripted_server(schema=Tank, values={"level": 4}) as serving:
        yield serving


@pytest.fixture
def inverter() -> Iterator[VirtualServer]:
    with FakeModbusServer(sunspec_device(model_block(1), model_block(103, W=5, W_SF=0))) as serving:
        yield serving


async def test_link_connects_and_disconnects(server: VirtualServer) -> None:
    async with Link(server.transport) as link:
        await link.connect()
        assert link.connected
        await link.disconnect()
        assert not link.connected


async def test_canceled_scope_still_closes_the_device(server: VirtualServer) -> None:
    with anyio.CancelScope() as scope:
        async with AsyncDevice(Tank, server.transport) as tank:
            await tank.read()
            scope.cancel()
            await anyio.sleep_forever()

    assert not tank.link.connected


async def test_queued_write_is_not_sent_after_cancellation(server: Any) -> None:
    server.device.responses.append(Silence())

    async def occupy_link() -> None:
        with pytest.raises(LinkLostError):
            await tank.read(retry=None)

    async with AsyncDevice(Tank, server.transport) as tank, anyio.create_task_group() as tasks:
        await tank.link.connect()
        tasks.start_soon(occupy_link)
        await anyio.to_thread.run_sync(server.device.wait_for_requests, 1)
        with anyio.move_on_after(0.01) as scope:
            await tank.write({"level": 9})
        server.drop_connections()

        assert scope.cancelled_caught
        assert await tank.read("level") == 4


async def test_verification_waits_for_the_value_to_settle(server: Any) -> None:
    server.device.responses.extend([None, [4], [9]])
    async with AsyncDevice(Tank, server.transport) as tank:
        await tank.write({"level": 9}, verify=True, settling_time=WAIT_TIMEOUT_S)

    assert [request.function for request in server.device.requests] == [6, 3, 3]


async def test_read_back_of_an_unconfirmed_write_is_retried(server: Any) -> None:
    server.device.responses.extend([Refuse(4), Refuse(6), [9]])
    async with AsyncDevice(Tank, server.transport) as tank:
        await tank.write({"level": 9})

    assert [request.function for request in server.device.requests] == [6, 3, 3]


async def test_change_bits_falls_back_to_read_modify_write(server: Any) -> None:
    server.device.responses.append(Refuse(1))
    async with AsyncDevice(Tank, server.transport) as tank:
        await tank.change_bits("level", set_bits=1)

    assert server.device["level"] == 5


async def test_sunspec_discovery_is_retried(inverter: VirtualServer) -> None:
    inverter.inject(Refuse(6), times=1)
    async with AsyncDevice(SunSpec, inverter.transport) as device:
        assert await device.read("103.W") == 5


async def test_synchronous_pymodbus_client_is_accepted(server: VirtualServer) -> None:
    with ModbusTcpClient("127.0.0.1", port=server.port, timeout=WAIT_TIMEOUT_S) as client:
        assert await AsyncDevice(Tank, client).read("level") == 4


@pytest.mark.parametrize("anyio_backend", ["trio"])
async def test_polling_on_trio_raises_a_clear_error() -> None:
    with pytest.raises(RuntimeError, match="requires asyncio"):
        await Polling().run()
