# SPDX-License-Identifier: Apache-2.0
"""Devices that borrow the application's pymodbus client.

To test an older pymodbus, put it first in PYTHONPATH.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator, Sequence
from contextlib import closing
from inspect import signature
from typing import Any

import pytest
from pymodbus.client import AsyncModbusTcpClient, ModbusTcpClient

from heliograph.modboss import (
    AsyncDevice,
    DesyncError,
    Device,
    IllegalDataAddressError,
    Link,
    LinkLostError,
    OptionError,
    ReplyTimeoutError,
    Schema,
    UnreachableError,
    WriteMismatchError,
    coil,
    discrete_input,
    holding_register,
    input_register,
)
from heliograph.modboss.virtual import Refuse, Reset, Silence, VirtualDevice, VirtualServer
from heliograph.testing import capture
from tests.modboss.links.support import mbap_frame, raw_server
from tests.support.pymodbus_versions import BEFORE_3_17
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.virtual_time import real_time

pytestmark = pytest.mark.usefixtures("quiet_pymodbus")

_parameters = signature(ModbusTcpClient.read_coils).parameters
UNIT: dict[str, Any] = {"device_id" if "device_id" in _parameters else "slave": 1}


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


def test_device_reads_and_writes_through_a_borrowed_client(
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
        # The name is the same as with a transport, so that metric series continue.
        assert thermostat.name == f"{server.url}/1"

    assert client.connected
    assert not client.read_coils(3, **UNIT).isError()


@pytest.mark.medium
@real_time
async def test_tasks_share_the_connection_with_a_device() -> None:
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

        results = await asyncio.gather(by_name(), by_address(), by_name(), by_address())
        assert results == [[-7] * 50, [[20, 2]] * 50] * 2

        await thermostat.write(CHANGED, verify=True)
        await thermostat.change_bits("setpoint", clear_bits=0b1000)
        assert await thermostat.read("setpoint") == 16
        await thermostat.close()
        assert client.connected
        client.close()


@pytest.mark.medium
def test_threads_share_the_connection_with_a_device(client: ModbusTcpClient) -> None:
    results: list[Any] = []

    def by_address() -> None:
        results.extend(
            client.read_holding_registers(10, count=2, **UNIT).registers for _ in range(50)
        )

    thread = threading.Thread(target=by_address)
    thread.start()
    thermostat = Device(Thermostat, client)
    assert [thermostat.read("outdoor_temp") for _ in range(50)] == [-7] * 50
    thread.join()
    assert results == [[20, 2]] * 50


@pytest.mark.medium
def test_request_retried_by_pymodbus_is_not_retried_again(server: VirtualServer) -> None:
    server.inject(Silence(), addresses=0)
    server.inject(Refuse(6), addresses=10, times=1)
    timeout_s = WAIT_TIMEOUT_S if BEFORE_3_17 else 3  # later versions ignore the change below
    with (
        ModbusTcpClient("127.0.0.1", port=server.port, timeout=timeout_s, retries=0) as client,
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
        # pymodbus doesn't retry exception responses, so heliograph does.
        assert Device(Thermostat, client).read("setpoint") == 20
        assert len(requests) == 2


@real_time
async def test_cancellation_propagates_to_the_caller() -> None:
    device = VirtualDevice(Thermostat, VALUES)
    async with VirtualServer(device) as server:
        server.inject(Silence(), addresses=10)
        for request_count, kind in enumerate((AsyncModbusTcpClient, ModbusTcpClient), 1):
            client: Any = kind("127.0.0.1", port=server.port, timeout=3, retries=0)
            if kind is AsyncModbusTcpClient:
                await client.connect()
            thermostat = AsyncDevice(Thermostat, client)
            reading = asyncio.ensure_future(thermostat.read("setpoint"))
            await device.await_requests(request_count)
            reading.cancel()
            with pytest.raises(asyncio.CancelledError):
                await reading
            if kind is ModbusTcpClient and not BEFORE_3_17:
                # In 3.17.0, closing the client would block the request's thread forever.
                await thermostat.read("outdoor_temp")
            client.close()


class ClientWithHiddenSender(ModbusTcpClient):
    """Sends through something other than its socket, so that its own `retries` have no effect."""

    connected = True

    def connect(self) -> bool:
        return True

    def execute(self, *_: Any) -> Any:
        raise TimeoutError


def test_write_is_rejected_if_the_client_may_resend_it_regardless() -> None:
    with Device(Thermostat, ClientWithHiddenSender("127.0.0.1")) as thermostat:
        with pytest.raises(OptionError, match="pymodbus"):
            thermostat.write({"setpoint": 25})
        with pytest.raises(ReplyTimeoutError):
            thermostat.read("setpoint")


def test_client_without_retries_may_write_through_a_hidden_sender() -> None:
    client = ClientWithHiddenSender("127.0.0.1", retries=0)
    with Device(Thermostat, client) as thermostat, pytest.raises(ReplyTimeoutError):
        thermostat.write({"setpoint": 25})


def test_write_is_rejected_if_the_client_has_no_retry_setting(
    client: ModbusTcpClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch, Device(Thermostat, client) as thermostat:
        patch.delattr(client, "retries")
        patch.delattr(client.transaction, "retries")
        if not BEFORE_3_17:
            patch.delattr(client._async_client.ctx, "retries")
        with pytest.raises(OptionError, match="pymodbus"):
            thermostat.write({"setpoint": 25})

    assert client.read_holding_registers(10, **UNIT).registers == [20]


def test_failed_connect_raises_unreachable(server: VirtualServer) -> None:
    client = ModbusTcpClient("127.0.0.1", port=server.port)
    server.stop_thread()
    with pytest.raises(UnreachableError, match="Failed to connect"):
        Device(Thermostat, client).read("setpoint")


@real_time
async def test_device_rejects_an_async_client_and_client_options() -> None:
    client = AsyncModbusTcpClient("127.0.0.1", port=5020)
    with pytest.raises(OptionError, match="pass the Device a ModbusTcpClient"):
        Device(Thermostat, client)
    with pytest.raises(OptionError, match="pass the Device a ModbusTcpClient"):
        Device(Thermostat, Link(client))
    with pytest.raises(OptionError, match="timeout and close_after: your pymodbus client"):
        AsyncDevice(Thermostat, client, timeout=1, close_after=5)


def test_client_recovers_from_a_connection_reset(server: VirtualServer) -> None:
    # Since 3.17, pymodbus keeps waiting for the response after a reset.
    error_class = LinkLostError if BEFORE_3_17 else ReplyTimeoutError
    timeout_s = WAIT_TIMEOUT_S if BEFORE_3_17 else 3
    server.inject(Reset(), times=1)
    with ModbusTcpClient("127.0.0.1", port=server.port, timeout=timeout_s, retries=0) as client:
        thermostat = Device(Thermostat, client)
        with pytest.raises(error_class):
            thermostat.read("setpoint")

        assert thermostat.read("hysteresis") == 2


@real_time
async def test_write_that_is_canceled_while_connecting_is_never_sent(server: VirtualServer) -> None:
    is_connecting = threading.Event()
    may_connect = threading.Event()

    class SlowClient(ModbusTcpClient):
        def connect(self) -> bool:
            is_connecting.set()
            return may_connect.wait(WAIT_TIMEOUT_S) and super().connect()

    with closing(SlowClient("127.0.0.1", port=server.port, timeout=WAIT_TIMEOUT_S)) as client:
        thermostat = AsyncDevice(Thermostat, client)
        write = asyncio.create_task(thermostat.write({"setpoint": 99}))
        assert await asyncio.to_thread(is_connecting.wait, WAIT_TIMEOUT_S)
        write.cancel()
        await asyncio.wait([write])
        may_connect.set()

        assert await thermostat.read("setpoint") == 20


def test_clamped_write_raises_write_mismatch() -> None:
    class ClampingDevice(VirtualDevice):
        def store(self, object_type: Any, address: int, values: Sequence[int]) -> None:
            maximum = 0 if object_type == "coil" else 30
            super().store(object_type, address, [min(value, maximum) for value in values])

    with (
        VirtualServer(ClampingDevice(Thermostat)) as server,
        ModbusTcpClient("127.0.0.1", port=server.port, timeout=WAIT_TIMEOUT_S) as client,
    ):
        thermostat = Device(Thermostat, client)
        thermostat.write({"setpoint": 25, "heating": False})
        for name, value, confirmed in (("setpoint", 70, 30), ("heating", True, 0)):
            with pytest.raises(WriteMismatchError) as raised:
                thermostat.write({name: value})
            assert (raised.value.requested, raised.value.confirmed) == (value, confirmed)


@pytest.mark.medium
@pytest.mark.skipif("no_response_expected" not in _parameters, reason="needs a newer pymodbus")
@pytest.mark.parametrize("kind", [AsyncModbusTcpClient, ModbusTcpClient])
@real_time
async def test_broadcast_is_sent_once_and_not_confirmed(kind: Any) -> None:
    device = VirtualDevice(Thermostat)
    async with VirtualServer(device, over="rtu+tcp") as server:
        client = kind("127.0.0.1", port=server.port, framer="rtu")
        if kind is AsyncModbusTcpClient:
            await client.connect()
        await AsyncDevice(Thermostat, client, 0).write({"setpoint": 5, "hysteresis": 1})
        await device.await_requests(1)
        client.close()
    assert device.written == [("setpoint", 5), ("hysteresis", 1)]


MISMATCHED_CONFIRMATIONS = [("10000a0001", "confirmed 1")]
if BEFORE_3_17:  # later versions discard a response to another function
    MISMATCHED_CONFIRMATIONS.append(("06000a0005", "for function 6"))


@pytest.mark.parametrize(("pdu", "problem"), MISMATCHED_CONFIRMATIONS)
@real_time
async def test_mismatched_confirmation_raises_desync(pdu: str, problem: str) -> None:
    async with raw_server(lambda request: [mbap_frame(request, bytes.fromhex(pdu))]) as port:
        with (
            ModbusTcpClient("127.0.0.1", port=port, timeout=WAIT_TIMEOUT_S) as client,
            pytest.raises(DesyncError, match=problem),
        ):
            await Link(client).unit().write("holding_register", 10, [5, 1])


def test_broadcast_that_the_client_is_configured_for_needs_no_confirmation(
    client: ModbusTcpClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    addresses = []

    def broadcast_like_pymodbus_3_6(address: int, **_: Any) -> bytes:
        addresses.append(address)
        return b"no response expected"

    monkeypatch.setattr(client, "write_register", broadcast_like_pymodbus_3_6)
    with Device(Thermostat, client, 0) as thermostats:
        thermostats.write({"setpoint": 25})

    assert addresses == [10]
