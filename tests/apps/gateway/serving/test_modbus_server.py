# SPDX-License-Identifier: Apache-2.0
"""The Modbus proxy's cache, connections and reloads, tested with third-party clients."""

from __future__ import annotations

import asyncio
import json
import time
from contextlib import AsyncExitStack, asynccontextmanager, suppress

import pytest
from pymodbus import ModbusDeviceIdentification
from pymodbus.server import ModbusTcpServer
from pymodbus.simulator import DataType, SimData, SimDevice

from heliograph.apps.collect import Receiver
from heliograph.modboss.virtual import Delay, Silence, VirtualDevice, VirtualServer
from heliograph.testing import capture
from tests.support.gateway import gateway_with_proxy, modbus_client, proxy_entry, run_gateway
from tests.support.modbus import scripted_server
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
async def serving(directory, plant, *, device_settings=None, otlp=None, **serve):
    """Start the device and a gateway that reads its input registers 0 to 3, and yield its port."""
    (directory / "inverter.yaml").write_text(DEVICE_FILE)
    device = {
        "address": plant.url,
        "schema": "inverter.yaml",
        "groups": {"all": {"every": 3600}},
        "attempts": 1,
        "serve": [proxy_entry(**{"cache_ttl": 60, **serve})],
        **(device_settings or {}),
    }
    config = {"devices": {"inverter": device}, **({"otlp": otlp} if otlp else {})}
    async with plant, run_gateway(directory, config) as gateway:
        await gateway.wait_for_device("inverter")
        yield gateway.proxy_port("inverter"), gateway


@virtual_time
async def test_concurrent_and_cached_reads_share_one_device_request(tmp_path, plant):
    async with serving(tmp_path, plant) as (port, _):

        async def read(address, count):
            async with modbus_client(port) as client:
                return (await client.read_holding_registers(address, count=count)).registers

        plant.inject(Delay(0.05))
        assert await asyncio.gather(*(read(10, 8) for _ in range(10))) == [[*range(10, 18)]] * 10
        assert len(plant.device.requests) == 2  # the first was the gateway's poll
        assert await read(12, 3) == [12, 13, 14]  # part of a cached response
        assert len(plant.device.requests) == 2
        assert await read(15, 30) == [*range(15, 45)]  # responses are never combined
        assert len(plant.device.requests) == 3
        async with modbus_client(port) as client:  # polled registers are cached too
            assert (await client.read_input_registers(1, count=3)).registers == [1, 2, 3]
            assert len(plant.device.requests) == 3


@pytest.mark.medium
@virtual_time
async def test_cached_response_is_never_older_than_the_ttl(tmp_path, plant):
    async with serving(tmp_path, plant, cache_ttl=0) as (port, _), modbus_client(port) as client:
        for requests in (2, 3):
            assert (await client.read_coils(0, count=3)).bits[:3] == [1, 0, 1]
            assert len(plant.device.requests) == requests


@pytest.mark.medium
@virtual_time
async def test_device_exceptions_and_timeouts_reach_the_client(tmp_path, plant):
    options = {"device_settings": {"timeout": 0.3}}
    async with serving(tmp_path, plant, **options) as (port, _), modbus_client(port) as client:
        for _ in range(2):
            assert (await client.read_holding_registers(500)).exception_code == 2
        assert len(plant.device.requests) == 2  # the exception was cached
        assert (await client.write_register(7, 1)).exception_code == 1  # no client may write
        other = await client.read_holding_registers(7, device_id=9)
        assert other.exception_code == 11
        assert (await client.read_holding_registers(7, device_id=255)).registers == [7]
        with plant.inject(Silence()):
            assert (await client.read_holding_registers(8)).exception_code == 11
            requests = len(plant.device.requests)
            # A repeat is rejected immediately, which leaves time for the polls.
            assert (await client.read_holding_registers(8)).exception_code == 11
            assert len(plant.device.requests) == requests


@pytest.mark.medium
@virtual_time
async def test_all_reads_are_rejected_after_a_timeout_while_polls_fail(tmp_path, plant):
    options = {"device_settings": {"timeout": 0.3, "groups": {"all": {"every": 10}}}}
    async with (
        serving(tmp_path, plant, **options) as (port, gateway),
        modbus_client(port) as client,
    ):
        plant.inject(Silence())
        await gateway.wait_for_device("inverter", "failing")
        await asyncio.sleep(0.4)
        assert (await client.read_holding_registers(8)).exception_code == 11
        requests = len(plant.device.requests)
        assert (await client.read_holding_registers(9)).exception_code == 11
        assert len(plant.device.requests) == requests


@pytest.mark.medium
@virtual_time
async def test_unanswered_registers_do_not_block_other_reads(tmp_path, plant):
    async with serving(tmp_path, plant) as (port, _), modbus_client(port) as client:
        with plant.inject(Silence()):
            for address in (500, 600):
                assert (await client.read_holding_registers(address)).exception_code == 11
        assert (await client.read_holding_registers(9)).registers == [9]


@pytest.mark.medium
@virtual_time
async def test_response_with_too_few_registers_is_not_cached(tmp_path):
    server = scripted_server([0, 0, 0, 0], [10, 11])
    async with (
        server,
        gateway_with_proxy(tmp_path, DEVICE_FILE, address=server.url) as (*_, client),
    ):
        await client.read_holding_registers(10, count=4)
        assert (await client.read_holding_registers(12, count=2)).registers == [12, 13]


@pytest.mark.medium
@virtual_time
async def test_spacing_applies_to_identification_requests(tmp_path, plant):
    options = {"device_settings": {"spacing": 2}}
    async with serving(tmp_path, plant, **options) as (port, _), modbus_client(port) as client:
        await client.read_holding_registers(7)
        started_at = time.monotonic()
        await client.read_device_information(read_code=1)
        assert time.monotonic() - started_at > 1.9


@pytest.mark.thorough
@real_time
async def test_malformed_requests_close_the_connection_and_are_reported_once(tmp_path, plant):
    async def refused(port, garbage):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(garbage)
        writer.write_eof()
        with suppress(ConnectionResetError):
            assert await reader.read() == b""
        writer.close()

    with capture("gateway.client.refused") as events:
        async with serving(tmp_path, plant) as (port, _):
            async with modbus_client(port):
                pass
            for garbage in 2 * (b"GET / HTTP/1.1\r\n\r\n", b"\0\1\0\0\0\1\1", b"\0\1\0\0\0\6\1\3"):
                await refused(port, garbage)
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.write(b"\0\7\0\0\0\6\1\3\0\7\0\1" * 10_000)
            response = await reader.readexactly(11 * 10_000)
            assert response == b"\0\7\0\0\0\5\1\3\2\0\7" * 10_000
            writer.close()
    assert [event.metadata["reason"] for event in events] == [
        "it sent data that is not Modbus/TCP",
        "it sent an incomplete request",
    ]


@pytest.mark.medium
@virtual_time
async def test_idlest_client_is_evicted_at_the_connection_limit(tmp_path, plant):
    request = bytes([0, 1, 0, 0, 0, 6, 1, 4, 0, 0, 0, 2])

    async def send_request(reader, writer):
        writer.write(request)
        return await reader.readexactly(13)

    with capture("gateway.client.refused") as events:
        async with serving(tmp_path, plant) as (port, _), AsyncExitStack() as stack:
            async with modbus_client(port):  # wait until the proxy is listening
                pass
            clients = []
            for _ in range(64):
                clients.append(await asyncio.open_connection("127.0.0.1", port))
                stack.callback(clients[-1][1].close)
                await send_request(*clients[-1])
            first, second, *others = clients
            await send_request(*first)  # the second client is now the idlest
            for _ in range(2):
                clients.append(await asyncio.open_connection("127.0.0.1", port))
                stack.callback(clients[-1][1].close)
                await send_request(*clients[-1])
            assert await second[0].read() == b""
            assert await others[0][0].read() == b""
            await send_request(*first)
            await send_request(*others[1])
    reason = "it was idle the longest when the limit of 64 clients was reached"
    assert [event.metadata["reason"] for event in events] == [reason]


@pytest.mark.security
@virtual_time
async def test_client_outside_the_allowlist_is_disconnected(tmp_path, plant):
    with capture("gateway.client.refused") as events:
        serve = serving(tmp_path, plant, allow=["192.0.2.0/24"])
        async with serve as (port, _), modbus_client(port):
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            with suppress(ConnectionResetError):
                assert await reader.read() == b""
            writer.close()
    assert [event.metadata["reason"] for event in events] == ["its address is not in `allow`"]


@pytest.mark.medium
@virtual_time
async def test_client_requests_and_their_cost_are_observable(tmp_path, plant):
    with capture("gateway.client.*") as events:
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
    names = [event.event.rpartition(".")[2] for event in events]
    assert names == ["connected", *["served"] * 3, "disconnected"]


@pytest.mark.medium
@real_time
async def test_client_requests_are_exported_as_metrics_but_not_spans(tmp_path, plant):
    batches = []
    with Receiver(batches.append) as receiver:
        endpoint = f"http://{receiver.http}"
        otlp = {"endpoint": endpoint}
        slow = {"timeout": WAIT_TIMEOUT_S}
        async with (
            serving(tmp_path, plant, otlp=otlp, device_settings=slow) as (port, _),
            modbus_client(port) as client,
        ):
            for _ in range(3):
                await client.read_holding_registers(7)
    metrics = {metric.name: metric for batch in batches for metric in batch.metrics}
    assert [point.value for point in metrics["modbus.server.requests"].points] == [3]
    assert "modbus.server.operation.duration" in metrics
    spans = {span.name for batch in batches for span in batch.spans}
    assert "modboss.read" in spans
    assert "modboss.serve" not in spans


@pytest.mark.medium
@virtual_time
async def test_reload_disconnects_only_the_clients_of_removed_addresses(tmp_path, plant):
    async with serving(tmp_path, plant) as (port, gateway), modbus_client(port) as client:
        assert (await client.read_holding_registers(7)).registers == [7]
        file = tmp_path / "gateway.yaml"
        other = free_port()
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


@pytest.mark.medium
@virtual_time
async def test_port_in_use_is_reported_as_a_problem(tmp_path, plant):
    async with serving(tmp_path, plant, listen=plant.url.partition("//")[2]) as (_, gateway):
        failures = await async_wait_until(lambda: gateway.gateway.state()["failures"])
        assert [problem["part"] for problem in failures] == ["serve"]


@pytest.mark.medium
@virtual_time
async def test_device_identification_is_forwarded(tmp_path):
    identity = ModbusDeviceIdentification(info_name={"VendorName": "Acme", "ModelName": "M3"})
    unit = SimDevice(1, [SimData(0, count=10, values=7, datatype=DataType.REGISTERS)])
    server = ModbusTcpServer(unit, identity=identity, address=("127.0.0.1", 0))
    await server.listen()
    try:
        address = f"tcp://127.0.0.1:{server.transport.sockets[0].getsockname()[1]}"
        async with gateway_with_proxy(tmp_path, DEVICE_FILE, address=address) as (*_, client):
            response = await client.read_device_information(read_code=1)
            assert response.information[0] == b"Acme"
            response = await client.read_device_information(read_code=2)
            assert response.information[5] == b"M3"
    finally:
        await server.shutdown()
        # pymodbus shares the identity among all servers of a process.
        server.control.Identity.update(ModbusDeviceIdentification())


@pytest.mark.medium
@virtual_time
async def test_reload_that_adds_serve_enables_the_cache(tmp_path, plant):
    async with serving(tmp_path, plant) as (port, gateway):
        file = tmp_path / "gateway.yaml"
        served = json.loads(file.read_text())
        unserved = {**served, "devices": {"inverter": {**served["devices"]["inverter"]}}}
        del unserved["devices"]["inverter"]["serve"]
        for config in (unserved, served):
            file.write_text(json.dumps(config))
            gateway.gateway.reload()
            requests = len(plant.device.requests)
            await async_wait_until(lambda: len(plant.device.requests) > requests)  # noqa: B023
        async with modbus_client(port) as client:
            requests = len(plant.device.requests)
            assert (await client.read_input_registers(0, count=4)).registers == [0, 1, 2, 3]
            assert len(plant.device.requests) == requests


@pytest.mark.medium
@virtual_time
async def test_serial_devices_on_one_address_are_routed_by_unit_id(tmp_path):
    (tmp_path / "inverter.yaml").write_text(DEVICE_FILE)
    units = [
        VirtualDevice(raw={"input_register": {0: [unit_id] * 4}}, unit=unit_id)
        for unit_id in (3, 4)
    ]

    async with VirtualServer(*units, over="rtu") as line:
        port = free_port()
        entry = {
            "address": str(line.transport),
            "schema": "inverter.yaml",
            "serve": [{"listen": f"127.0.0.1:{port}"}],
        }
        devices = {f"meter-{device.unit}": {**entry, "unit": device.unit} for device in units}
        async with run_gateway(tmp_path, {"devices": devices}), modbus_client(port) as client:
            for unit in (3, 4):
                response = await client.read_input_registers(0, count=2, device_id=unit)
                assert response.registers == [unit, unit]
            # Unit ID 255 is ambiguous with two devices.
            assert (await client.read_input_registers(0, device_id=255)).exception_code == 11


@pytest.mark.medium
@virtual_time
async def test_reads_are_forwarded_again_after_an_outage(tmp_path, plant):
    settings = {"timeout": 0.3}
    async with (
        serving(tmp_path, plant, device_settings=settings) as (port, _),
        modbus_client(port) as client,
    ):
        with plant.inject(Silence()):
            assert (await client.read_holding_registers(8)).exception_code == 11
        await asyncio.sleep(5)
        assert (await client.read_holding_registers(8)).registers == [8]


@pytest.mark.medium
@virtual_time
async def test_reload_while_an_address_is_being_resolved_keeps_the_gateway_running(
    tmp_path, plant, monkeypatch
):
    start_server = asyncio.start_server
    resolving = asyncio.Event()

    async def start_slowly(*args):
        resolving.set()
        await asyncio.sleep(3)
        return await start_server(*args)

    async with serving(tmp_path, plant) as (port, gateway), modbus_client(port) as client:
        monkeypatch.setattr(asyncio, "start_server", start_slowly)
        entries = gateway.config["devices"]["inverter"]["serve"]
        removed_port = free_port()
        entries.append({"listen": f"127.0.0.1:{removed_port}"})
        gateway.reload()
        await resolving.wait()
        entries.pop()
        gateway.reload()
        await asyncio.sleep(5)
        assert (await client.read_holding_registers(7)).registers == [7]
        with pytest.raises(ConnectionRefusedError):
            await asyncio.open_connection("127.0.0.1", removed_port)


@pytest.mark.medium
@virtual_time
async def test_status_is_available_while_a_reload_adds_an_address(tmp_path, plant):
    statuses = []
    async with serving(tmp_path, plant) as (_, gateway):
        entry = gateway.config["devices"]["inverter"]
        entry["serve"].append(proxy_entry())
        entry["attempts"] = 2  # the reload has to close the device's connection first
        gateway.reload()
        for _ in range(20):
            await asyncio.sleep(0)
            statuses.append(gateway.gateway.state())
    assert len(statuses[-1]["devices"]["inverter"]["clients"]) == 2


@pytest.mark.medium
@virtual_time
async def test_reloaded_spacing_applies_to_client_reads_on_a_shared_connection(tmp_path, plant):
    async with serving(tmp_path, plant) as (port, gateway), modbus_client(port) as client:
        devices = gateway.config["devices"]
        devices["other"] = {**devices["inverter"], "unit": 2, "serve": [proxy_entry()]}
        gateway.reload()
        await asyncio.sleep(2)
        devices["inverter"]["spacing"] = 0.5
        gateway.reload()
        await asyncio.sleep(3)
        started_at = time.monotonic()
        for address in (20, 30, 40):
            await client.read_holding_registers(address)
        assert time.monotonic() - started_at >= 1
