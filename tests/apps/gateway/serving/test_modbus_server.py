# SPDX-License-Identifier: Apache-2.0
"""Foreign clients use one device at once through a gateway; the device counts its requests."""

from __future__ import annotations

import asyncio
import json
from contextlib import AsyncExitStack, asynccontextmanager, suppress

import pytest
from pymodbus import ModbusDeviceIdentification
from pymodbus.server import ModbusTcpServer
from pymodbus.simulator import DataType, SimData, SimDevice

from heliograph.apps.collect import Receiver
from heliograph.modboss.virtual import Delay, Silence, VirtualDevice, VirtualServer
from heliograph.testing import capture
from tests.support.gateway import gateway_with_proxy, modbus_client, proxy_entry, run_gateway
from tests.support.ports import free_port
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.virtual_time import real_time, virtual_time
from tests.support.waiting import async_wait_until

DEVICE_FILE = """\
schema: Inverter
input_registers:
  power: {address: 0, codec: float32, unit: W}
  energy: {address: 2, count: 2, codec: uint32, unit: W.h}
"""


@pytest.fixture
def plant():
    """The server of a device whose holding registers hold their addresses. `serving` starts it."""
    raw = {
        "holding_register": {0: range(100)},
        "coil": {0: [1, 0, 1]},
        "input_register": {0: range(10)},
    }
    return VirtualServer(VirtualDevice(raw=raw), port=free_port())


@asynccontextmanager
async def serving(directory, plant, *, more=None, otlp=None, **serve):
    """Start the device and a gateway that reads its input registers 0 to 3, and yield its port."""
    (directory / "inverter.yaml").write_text(DEVICE_FILE)
    device = {
        "address": plant.url,
        "schema": "inverter.yaml",
        "groups": {"all": {"every": 3600}},
        "attempts": 1,
        "serve": [proxy_entry(**{"cache_ttl": 60, **serve})],
        **(more or {}),
    }
    config = {"devices": {"inverter": device}, **({"otlp": otlp} if otlp else {})}
    async with plant, run_gateway(directory, config) as gateway:
        await gateway.wait_for_device("inverter")
        yield gateway.proxy_port("inverter"), gateway


@virtual_time
async def test_many_clients_cost_the_device_one_request(tmp_path, plant):
    async with serving(tmp_path, plant) as (port, _):

        async def read(address, count):
            async with modbus_client(port) as client:
                return (await client.read_holding_registers(address, count=count)).registers

        plant.inject(Delay(0.05))
        assert await asyncio.gather(*(read(10, 8) for _ in range(10))) == [[*range(10, 18)]] * 10
        assert len(plant.device.requests) == 2  # the gateway's own is the first
        assert await read(12, 3) == [12, 13, 14]  # a part of an answer is from one moment
        assert len(plant.device.requests) == 2
        assert await read(15, 30) == [*range(15, 45)]  # two answers are never joined
        assert len(plant.device.requests) == 3
        async with modbus_client(port) as client:  # what the gateway polls needs no request
            assert (await client.read_input_registers(1, count=3)).registers == [1, 2, 3]
            assert len(plant.device.requests) == 3


@virtual_time
async def test_cached_response_is_never_older_than_the_ttl(tmp_path, plant):
    async with serving(tmp_path, plant, cache_ttl=0) as (port, _), modbus_client(port) as client:
        for requests in (2, 3):
            assert (await client.read_coils(0, count=3)).bits[:3] == [1, 0, 1]
            assert len(plant.device.requests) == requests


@virtual_time
async def test_refusals_and_silence_of_the_device_reach_the_client(tmp_path, plant):
    options = {"more": {"timeout": 0.3}}
    async with serving(tmp_path, plant, **options) as (port, _), modbus_client(port) as client:
        for _ in range(2):
            assert (await client.read_holding_registers(500)).exception_code == 2
        assert len(plant.device.requests) == 2  # it was not asked again
        assert (await client.write_register(7, 1)).exception_code == 1  # no client may write
        other = await client.read_holding_registers(7, device_id=9)
        assert other.exception_code == 11
        assert (await client.read_holding_registers(7, device_id=255)).registers == [7]
        with plant.inject(Silence()):
            assert (await client.read_holding_registers(8)).exception_code == 11
            requests = len(plant.device.requests)
            # Polls get the time that other requests to a silent device would cost.
            assert (await client.read_holding_registers(9)).exception_code == 11
            assert len(plant.device.requests) == requests


@pytest.mark.thorough
@real_time
async def test_garbage_and_strangers_are_disconnected_and_reported_once(tmp_path, plant):
    async def refused(port, garbage):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(garbage)
        writer.write_eof()
        with suppress(ConnectionResetError):
            assert await reader.read() == b""
        writer.close()

    with capture("gateway.client.refused") as seen:
        async with serving(tmp_path, plant) as (port, _):
            async with modbus_client(port):
                pass
            for garbage in 2 * (b"GET / HTTP/1.1\r\n\r\n", b"\0\1\0\0\0\1\1", b"\0\1\0\0\0\6\1\3"):
                await refused(port, garbage)
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.write(b"\0\7\0\0\0\6\1\3\0\7\0\1" * 10_000)
            found = await reader.readexactly(11 * 10_000)
            assert found == b"\0\7\0\0\0\5\1\3\2\0\7" * 10_000
            writer.close()
    assert [each.metadata["reason"] for each in seen] == [
        "it sent data that is not Modbus/TCP",
        "it sent an incomplete request",
    ]


@virtual_time
async def test_a_client_that_vanished_makes_room_for_the_next_one(tmp_path, plant):
    request = bytes([0, 1, 0, 0, 0, 6, 1, 4, 0, 0, 0, 2])

    async def ask(reader, writer):
        writer.write(request)
        return await reader.readexactly(13)

    with capture("gateway.client.refused") as seen:
        async with serving(tmp_path, plant) as (port, _), AsyncExitStack() as stack:
            async with modbus_client(port):  # it listens by now
                pass
            clients = []
            for _ in range(64):
                clients.append(await asyncio.open_connection("127.0.0.1", port))
                stack.callback(clients[-1][1].close)
                await ask(*clients[-1])
            first, second, *others = clients
            await ask(*first)  # so the second one is silent for longest
            for _ in range(2):
                clients.append(await asyncio.open_connection("127.0.0.1", port))
                stack.callback(clients[-1][1].close)
                await ask(*clients[-1])
            assert await second[0].read() == b""
            assert await others[0][0].read() == b""
            await ask(*first)
            await ask(*others[1])
    reason = "it was idle the longest when the limit of 64 clients was reached"
    assert [each.metadata["reason"] for each in seen] == [reason]


@virtual_time
async def test_only_allowed_clients_get_in(tmp_path, plant):
    with capture("gateway.client.refused") as seen:
        serve = serving(tmp_path, plant, allow=["192.0.2.0/24"])
        async with serve as (port, _), modbus_client(port):
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            with suppress(ConnectionResetError):
                assert await reader.read() == b""
            writer.close()
    assert [each.metadata["reason"] for each in seen] == ["its address is not in `allow`"]


@virtual_time
async def test_client_requests_and_their_cost_are_observable(tmp_path, plant):
    with capture("gateway.client.*") as seen:
        async with serving(tmp_path, plant) as (port, gateway), modbus_client(port) as client:
            for _ in range(3):
                await client.read_holding_registers(7)
            state = await gateway.health()
            assert state["devices"]["inverter"]["clients"] == {f"127.0.0.1:{port}": ["127.0.0.1"]}
            series = [
                line
                for line in (await gateway.get("/metrics")).splitlines()
                if line.startswith("gateway_client_requests_total{")
            ]
            assert {line.rpartition(" ")[2] for line in series if '"memory"' in line} == {"2"}
            assert {line.rpartition(" ")[2] for line in series if '"request"' in line} == {"1"}
    names = [each.event.rpartition(".")[2] for each in seen]
    assert names == ["connected", *["served"] * 3, "disconnected"]


@real_time
async def test_requests_of_clients_count_at_the_collector_and_are_no_spans(tmp_path, plant):
    batches = []
    with Receiver(batches.append) as receiver:
        endpoint = f"http://{receiver.http}"
        otlp, slow = {"endpoint": endpoint}, {"timeout": WAIT_TIMEOUT_S}
        async with (
            serving(tmp_path, plant, otlp=otlp, more=slow) as (port, _),
            modbus_client(port) as client,
        ):
            for _ in range(3):
                await client.read_holding_registers(7)
    metrics = {each.name: each for batch in batches for each in batch.metrics}
    assert [each.value for each in metrics["modbus.server.requests"].points] == [3]
    assert "modbus.server.operation.duration" in metrics
    spans = {each.name for batch in batches for each in batch.spans}
    assert "modboss.read" in spans
    assert "modboss.serve" not in spans


@virtual_time
async def test_a_file_may_change_what_is_served_while_clients_are_connected(tmp_path, plant):
    async with serving(tmp_path, plant) as (port, gateway), modbus_client(port) as client:
        assert (await client.read_holding_registers(7)).registers == [7]
        file, other = tmp_path / "gateway.yaml", free_port()
        text = file.read_text()
        file.write_text(
            text.replace('"serve": [', f'"serve": [{{"listen": "127.0.0.1:{other}"}}, ')
        )
        gateway.gateway.reload()
        async with modbus_client(other) as second:
            assert (await second.read_holding_registers(7)).registers == [7]
        assert (await client.read_holding_registers(7)).registers == [7]
        file.write_text(text.replace(str(port), str(other)))
        gateway.gateway.reload()
        await async_wait_until(lambda: not client.connected)
        with pytest.raises(ConnectionRefusedError):
            await asyncio.open_connection("127.0.0.1", port)


@virtual_time
async def test_a_port_that_is_taken_is_a_trouble_until_it_is_free(tmp_path, plant):
    async with serving(tmp_path, plant, listen=plant.url.partition("//")[2]) as (_, gateway):
        troubles = await async_wait_until(lambda: gateway.gateway.state()["troubles"])
        assert [each["part"] for each in troubles] == ["serve"]


@virtual_time
async def test_a_client_learns_who_made_the_device(tmp_path):
    identity = ModbusDeviceIdentification(info_name={"VendorName": "Acme", "ModelName": "M3"})
    unit = SimDevice(1, [SimData(0, count=10, values=7, datatype=DataType.REGISTERS)])
    server = ModbusTcpServer(unit, identity=identity, address=("127.0.0.1", 0))
    await server.listen()
    try:
        address = f"tcp://127.0.0.1:{server.transport.sockets[0].getsockname()[1]}"
        async with gateway_with_proxy(tmp_path, DEVICE_FILE, address=address) as (*_, client):
            found = await client.read_device_information(read_code=1)
            assert found.information[0] == b"Acme"
            found = await client.read_device_information(read_code=2)
            assert found.information[5] == b"M3"
    finally:
        await server.shutdown()
        # All servers of a process share it, those of other tests too.
        server.control.Identity.update(ModbusDeviceIdentification())


@virtual_time
async def test_a_device_can_be_served_from_a_reload_on(tmp_path, plant):
    async with serving(tmp_path, plant) as (port, gateway):
        file = tmp_path / "gateway.yaml"
        served = json.loads(file.read_text())
        unserved = {**served, "devices": {"inverter": {**served["devices"]["inverter"]}}}
        del unserved["devices"]["inverter"]["serve"]
        for given in (unserved, served):
            file.write_text(json.dumps(given))
            gateway.gateway.reload()
            requests = len(plant.device.requests)
            await async_wait_until(lambda: len(plant.device.requests) > requests)  # noqa: B023
        async with modbus_client(port) as client:
            requests = len(plant.device.requests)
            assert (await client.read_input_registers(0, count=4)).registers == [0, 1, 2, 3]
            assert len(plant.device.requests) == requests


@virtual_time
async def test_the_devices_of_a_serial_line_share_an_address_by_their_ids(tmp_path):
    (tmp_path / "inverter.yaml").write_text(DEVICE_FILE)
    units = [VirtualDevice(raw={"input_register": {0: [at] * 4}}, unit=at) for at in (3, 4)]

    async with VirtualServer(*units, over="rtu") as line:
        port = free_port()
        entry = {
            "address": str(line.transport),
            "schema": "inverter.yaml",
            "serve": [{"listen": f"127.0.0.1:{port}"}],
        }
        devices = {f"meter-{each.unit}": {**entry, "unit": each.unit} for each in units}
        async with run_gateway(tmp_path, {"devices": devices}), modbus_client(port) as client:
            for unit in (3, 4):
                found = await client.read_input_registers(0, count=2, device_id=unit)
                assert found.registers == [unit, unit]
            # No device is "the device itself" here.
            assert (await client.read_input_registers(0, device_id=255)).exception_code == 11
