# SPDX-License-Identifier: Apache-2.0
"""Devices over a client of pymodbus that the program goes on using.

Run with an older pymodbus first in PYTHONPATH, it holds for that one.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator
from inspect import signature
from typing import Any

import pytest
from pymodbus.client import AsyncModbusTcpClient, ModbusTcpClient

from heliograph.modboss import (
    AsyncDevice,
    Device,
    IllegalDataAddressError,
    Link,
    OptionError,
    ReplyTimeoutError,
    Schema,
    UnreachableError,
    coil,
    discrete_input,
    holding_register,
    input_register,
)
from heliograph.modboss.virtual import Refuse, Silence, VirtualDevice, VirtualServer
from heliograph.testing import capture
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.virtual_time import real_time

pytestmark = pytest.mark.usefixtures("quiet_pymodbus")

_known = signature(ModbusTcpClient.read_coils).parameters
UNIT: dict[str, Any] = {"device_id" if "device_id" in _known else "slave": 1}


class Thermostat(Schema):
    outdoor_temp = input_register(0, "signed_int")
    setpoint = holding_register(10, "unsigned_int", mode="rw")
    hysteresis = holding_register(11, "unsigned_int", mode="rw")
    heating = coil(3, "boolean", mode="rw")
    cooling = coil(4, "boolean", mode="rw")
    window = discrete_input(9, "boolean")
    lacking = holding_register(500)


VALUES = {
    "outdoor_temp": -7,
    "setpoint": 20,
    "hysteresis": 2,
    "heating": True,
    "cooling": False,
    "window": True,
}
CHANGED = {"setpoint": 24, "hysteresis": 3, "heating": False, "cooling": True}


@pytest.fixture
def server() -> Iterator[VirtualServer]:
    with VirtualServer(VirtualDevice(Thermostat, VALUES)) as served:
        served.inject(Refuse(2), addresses=500)
        yield served


@pytest.fixture
def client(server: VirtualServer) -> Iterator[ModbusTcpClient]:
    with ModbusTcpClient("127.0.0.1", port=server.port, timeout=WAIT_TIMEOUT_S) as connected:
        yield connected


def test_a_program_reads_and_writes_by_name_on_the_connection_it_has(
    server: VirtualServer, client: ModbusTcpClient
) -> None:
    with Device(Thermostat, client) as thermostat:
        assert thermostat.read(list(VALUES)) == VALUES
        thermostat.write(CHANGED, verify=True)
        thermostat.write({"setpoint": 25}, verify=True)
        thermostat.change_bits("setpoint", set_bits=0b10)
        assert thermostat.read("setpoint") == 27
        with pytest.raises(IllegalDataAddressError, match="address 500"):
            thermostat.read("lacking")
        # The same names as with a connection of heliograph's own, so that metrics go on.
        assert thermostat.name == f"{server.url}/1"

    assert client.connected
    assert not client.read_coils(3, **UNIT).isError()


@real_time
async def test_requests_of_the_program_run_beside_those_by_name() -> None:
    async with VirtualServer(VirtualDevice(Thermostat, VALUES)) as server:
        client = AsyncModbusTcpClient("127.0.0.1", port=server.port, timeout=WAIT_TIMEOUT_S)
        assert await client.connect()
        thermostat = AsyncDevice(Thermostat, client)

        async def by_name() -> list[Any]:
            return [await thermostat.read("outdoor_temp") for _ in range(50)]

        async def by_address() -> list[Any]:
            return [
                (await client.read_holding_registers(10, count=2, **UNIT)).registers
                for _ in range(50)
            ]

        found = await asyncio.gather(by_name(), by_address(), by_name(), by_address())
        assert found == [[-7] * 50, [[20, 2]] * 50] * 2

        await thermostat.write(CHANGED, verify=True)
        await thermostat.change_bits("setpoint", clear_bits=0b1000)
        assert await thermostat.read("setpoint") == 16
        await thermostat.close()
        assert client.connected
        client.close()


def test_threads_share_the_connection_with_a_device(client: ModbusTcpClient) -> None:
    found: list[Any] = []

    def by_address() -> None:
        found.extend(
            client.read_holding_registers(10, count=2, **UNIT).registers for _ in range(50)
        )

    thread = threading.Thread(target=by_address)
    thread.start()
    thermostat = Device(Thermostat, client)
    assert [thermostat.read("outdoor_temp") for _ in range(50)] == [-7] * 50
    thread.join()
    assert found == [[20, 2]] * 50


def test_request_retried_by_pymodbus_is_not_retried_again(server: VirtualServer) -> None:
    server.inject(Silence(), addresses=0)
    server.inject(Refuse(6), addresses=10, times=1)
    with (
        ModbusTcpClient("127.0.0.1", port=server.port, timeout=WAIT_TIMEOUT_S, retries=0) as client,
        capture("modboss.read_callback.start") as requests,
    ):
        client.comm_params.timeout_connect = 0.02  # it has connected, and no response will come
        thermostat = Device(Thermostat, client)
        with pytest.raises(ReplyTimeoutError):
            thermostat.read("outdoor_temp")
        assert len(requests) == 1
    with (
        ModbusTcpClient("127.0.0.1", port=server.port, timeout=WAIT_TIMEOUT_S) as client,
        capture("modboss.read_callback.start") as requests,
    ):
        # For the client, an answer of a busy device is an answer.
        assert Device(Thermostat, client).read("setpoint") == 20
        assert len(requests) == 2


@real_time
async def test_a_cancelled_caller_is_cancelled() -> None:
    device = VirtualDevice(Thermostat, VALUES)
    async with VirtualServer(device) as server:
        server.inject(Silence())
        for asked, kind in enumerate((AsyncModbusTcpClient, ModbusTcpClient), 1):
            client: Any = kind("127.0.0.1", port=server.port, timeout=3, retries=0)
            if kind is AsyncModbusTcpClient:
                await client.connect()
            thermostat = AsyncDevice(Thermostat, client)
            reading = asyncio.ensure_future(thermostat.read("setpoint"))
            await device.await_requests(asked)
            reading.cancel()
            with pytest.raises(asyncio.CancelledError):
                await reading
            client.close()


def test_a_client_without_a_connection_says_so(server: VirtualServer) -> None:
    client = ModbusTcpClient("127.0.0.1", port=server.port)
    server.stop_thread()
    with pytest.raises(UnreachableError, match="Failed to connect"):
        Device(Thermostat, client).read("setpoint")


@real_time
async def test_a_device_refuses_what_its_client_decides() -> None:
    client = AsyncModbusTcpClient("127.0.0.1", port=5020)
    with pytest.raises(OptionError, match="pass the Device a ModbusTcpClient"):
        Device(Thermostat, client)
    with pytest.raises(OptionError, match="pass the Device a ModbusTcpClient"):
        Device(Thermostat, Link(client))
    with pytest.raises(OptionError, match="timeout and close_after: your pymodbus client"):
        AsyncDevice(Thermostat, client, timeout=1, close_after=5)
