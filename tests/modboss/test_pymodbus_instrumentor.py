# SPDX-License-Identifier: Apache-2.0
"""Instrumentation of applications that use pymodbus directly."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Iterator
from inspect import signature
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from pymodbus.client import AsyncModbusTcpClient, ModbusTcpClient
from pymodbus.exceptions import ConnectionException, ModbusIOException
from pymodbus.server import ModbusTcpServer
from pymodbus.server.requesthandler import ServerRequestHandler
from pymodbus.simulator import DataType, SimData, SimDevice

from heliograph import Error, Ok
from heliograph.apps.collect import Receiver
from heliograph.modboss import AsyncDevice, Device, DeviceError, Schema, coil, holding_register
from heliograph.modboss._links.pymodbus_compat import fault_of
from heliograph.modboss._pymodbus_instrumentor import PymodbusInstrumentor
from heliograph.modboss.virtual import Refuse, VirtualDevice, VirtualServer
from heliograph.testing import capture
from tests.support.ports import free_port
from tests.support.processes import BIN, run_python
from tests.support.pymodbus_versions import build_register_write
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.virtual_time import real_time

pytestmark = pytest.mark.usefixtures("quiet_pymodbus")

_parameters = signature(ModbusTcpClient.read_coils).parameters
UNIT: dict[str, Any] = {"device_id" if "device_id" in _parameters else "slave": 1}
REQUESTS = ("modboss.read_callback.*", "modboss.write_callback.*")


class Boiler(Schema):
    setpoint = holding_register(10, "unsigned_int", mode="rw")
    heating = coil(3, "boolean", mode="rw")


@pytest.fixture
def instrumented() -> Iterator[None]:
    instrumentor = PymodbusInstrumentor()
    instrumentor.instrument()
    yield
    instrumentor.uninstrument()


@pytest.fixture
def server() -> Iterator[VirtualServer]:
    with VirtualServer(VirtualDevice(Boiler, {"setpoint": 20, "heating": True})) as served:
        served.inject(Refuse(2), addresses=500)
        yield served


@pytest.mark.usefixtures("instrumented")
def test_request_events_match_those_of_a_device(server: VirtualServer) -> None:
    def comparable_metadata(event: Any) -> dict[str, Any]:
        ignored = {"schema", "names", "telemetry_span_context", "attempt", "max_attempts"}
        return {key: value for key, value in event.metadata.items() if key not in ignored}

    with ModbusTcpClient("127.0.0.1", port=server.port, timeout=WAIT_TIMEOUT_S) as client:
        with capture(*REQUESTS) as by_address:
            client.read_holding_registers(10, count=1, **UNIT)
            client.write_register(10, 21, **UNIT)
            client.read_coils(3, count=1, **UNIT)
            client.read_holding_registers(500, count=2, **UNIT)
        with capture(*REQUESTS) as by_name:
            device = Device(Boiler, client)
            device.read("setpoint")
            device.write({"setpoint": 21})
            device.read("heating")
    before, after = list(by_address), list(by_name)
    assert [event.event for event in before[:6]] == [event.event for event in after]
    assert [comparable_metadata(event) for event in before[2:6]] == [
        comparable_metadata(event) for event in after[2:]
    ]
    assert before[1].metadata["result"] == Ok([20])
    assert before[-1].metadata["result"] == Error("illegal_data_address")
    assert before[-1].metadata["exception_code"] == 2


@pytest.mark.medium
@pytest.mark.usefixtures("instrumented")
@real_time
async def test_request_is_reported_once() -> None:
    async with VirtualServer(VirtualDevice(Boiler, {"setpoint": 20})) as server:
        client = AsyncModbusTcpClient("127.0.0.1", port=server.port, timeout=WAIT_TIMEOUT_S)
        await client.connect()
        with capture(*REQUESTS) as events:
            reads = [client.read_holding_registers(10, count=1, **UNIT) for _ in range(3)]
            await asyncio.gather(*reads, AsyncDevice(Boiler, client).read("setpoint"))
        assert len(events) == 8
        client.close()
        with capture(*REQUESTS) as events, pytest.raises(ConnectionException):
            await client.read_holding_registers(10, count=1, **UNIT)
        assert events[-1].metadata["result"] == Error("unreachable")


@pytest.mark.usefixtures("instrumented")
@real_time
async def test_server_events_match_client_events() -> None:
    unit = SimDevice(1, [SimData(10, values=[20, 21], datatype=DataType.REGISTERS)])
    server = ModbusTcpServer(unit, address=("127.0.0.1", 0))
    await server.serve_forever(background=True)
    transport: Any = server.transport
    client = AsyncModbusTcpClient("127.0.0.1", port=transport.sockets[0].getsockname()[1])
    try:
        await client.connect()
        assert (await client.read_holding_registers(10, count=2)).registers == [20, 21]
        with capture("modboss.serve.stop") as served, capture(*REQUESTS) as sent:
            await client.read_holding_registers(10, count=2)
            await client.write_registers(10, [1, 2])
            await client.write_coils(500, [True] * 5)
            await client.read_device_information()
    finally:
        client.close()
        await server.shutdown()

    keys = ("function_name", "starting_address", "address_count", "unit_id", "exception_code")
    reported = [[event.metadata.get(key) for key in keys] for event in served]
    assert reported == [[event.metadata.get(key) for key in keys] for event in list(sent)[1::2]]
    assert reported == [
        ["read_holding_registers", 10, 2, 1, None],
        ["write_registers", 10, 2, 1, None],
        ["write_coils", 500, 5, 1, 2],
    ]
    results = [event.metadata["result"] for event in served]
    assert results == [Ok(None), Ok(None), Error("illegal_data_address")]
    assert {event.metadata["client_address"] for event in served} == {"127.0.0.1"}


SERVERS = """
import asyncio, sys
sys.modules["opentelemetry.instrumentation"] = None
from heliograph import otel
from heliograph.modboss.virtual import VirtualDevice, VirtualServer
from pymodbus.client import AsyncModbusTcpClient
from pymodbus.server import ModbusTcpServer
from pymodbus.simulator import DataType, SimData, SimDevice

async def ask(port):
    async with AsyncModbusTcpClient("127.0.0.1", port=port, timeout=30) as client:
        await client.read_holding_registers(10, count=2)
        await client.write_registers(10, [1, 2])
        await client.read_holding_registers(500, count=5)

async def main(kind, port):
    if kind == "own":
        device = VirtualDevice(raw={"holding_register": {10: [20, 21]}})
        async with VirtualServer(device, port=port, events=True):
            return await ask(port)
    unit = SimDevice(1, [SimData(10, values=[20, 21], datatype=DataType.REGISTERS)])
    server = ModbusTcpServer(unit, address=("127.0.0.1", port))
    await server.serve_forever(background=True)
    await ask(port)
    await server.shutdown()

otel.configure(service_name="plant", endpoint=sys.argv[3], auto_instrument=True)
asyncio.run(main(sys.argv[1], int(sys.argv[2])))
"""


@pytest.mark.slow
def test_pymodbus_server_and_simulator_export_the_same_telemetry() -> None:
    port, exported = str(free_port()), []
    for kind in ("pymodbus", "own"):
        batches: list[Any] = []
        with Receiver(batches.append) as receiver:
            run_python("-c", SERVERS, kind, port, f"http://{receiver.http}")
        spans = [
            (item.kind, item.status, item.attributes)
            for batch in batches
            for item in batch.spans
            if item.name == "modboss.serve"
        ]
        metrics = {
            item.name: [
                (point.attributes, getattr(point, "count", None) or point.value)
                for point in item.points
            ]
            for batch in batches
            for item in batch.metrics
            if item.name.startswith("modbus.server.")
        }
        exported.append((spans, metrics))

    assert exported[0] == exported[1]
    assert len(spans) == 3
    assert [count for _, count in metrics["modbus.server.requests"]] == [3]
    assert [count for _, count in metrics["modbus.server.operation.duration"]] == [2, 1]


@pytest.mark.medium
@pytest.mark.parametrize("over", ["tcp", "udp", "rtu"])
def test_simulator_emits_events_only_if_enabled(over: Any) -> None:
    for events in (False, True):
        with (
            capture("modboss.serve.stop") as seen,
            VirtualServer(VirtualDevice(Boiler), over=over, events=events) as server,
            Device(Boiler, server.transport, timeout=WAIT_TIMEOUT_S) as device,
        ):
            device.read("setpoint")
        assert [event.metadata["result"] for event in seen] == [Ok(None)] * events
    assert seen[0].metadata.get("client_address") == (None if over == "rtu" else "127.0.0.1")


@pytest.mark.usefixtures("instrumented")
def test_keyword_request_without_a_response_is_reported(server: VirtualServer) -> None:
    request = build_register_write(10, 21)
    with ModbusTcpClient("127.0.0.1", port=server.port) as client, capture(*REQUESTS) as events:
        client.execute(True, request=request)
    assert events[-1].metadata["result"] == Ok(None)


def test_error_values_of_older_pymodbus_versions_are_reported() -> None:
    assert fault_of(b"Broadcast write sent - no response expected", "") is None
    assert fault_of(SimpleNamespace(function_code=0xFF), "") is None
    lost = ModbusIOException(str(ConnectionException("Connection unexpectedly closed")))
    assert type(fault_of(lost, "")).__name__ == "LinkLostError"


def test_uninstrument_restores_the_original_methods() -> None:
    before, handling = ModbusTcpClient.execute, ServerRequestHandler.handle_request
    instrumentor = PymodbusInstrumentor()
    instrumentor.instrument()
    instrumentor.instrument()
    assert ModbusTcpClient.execute is not before
    instrumentor.uninstrument()
    assert ModbusTcpClient.execute is before
    assert ServerRequestHandler.handle_request is handling


PROGRAM = """
import sys
{setup}
assert "pymodbus" not in sys.modules
from pymodbus.client import ModbusTcpClient
with ModbusTcpClient("127.0.0.1", port=int(sys.argv[1]), timeout=30) as client:
    client.read_holding_registers(10, count=1)
"""


@pytest.mark.medium
@pytest.mark.parametrize("launcher", [False, True])
def test_auto_instrument_exports_pymodbus_requests(
    server: VirtualServer, tmp_path: Path, launcher: bool
) -> None:
    # None of OpenTelemetry's instrumentations is installed with heliograph.
    setup = """
sys.modules["opentelemetry.instrumentation"] = None
from heliograph import otel
otel.configure(auto_instrument=True)
"""
    (tmp_path / "plant.py").write_text(PROGRAM.format(setup="" if launcher else setup), "utf-8")
    launch = [BIN / "opentelemetry-instrument", sys.executable] if launcher else []
    batches: list[Any] = []
    with Receiver(batches.append) as receiver:
        variables = {
            "OTEL_EXPORTER_OTLP_ENDPOINT": f"http://{receiver.http}",
            "OTEL_EXPORTER_OTLP_PROTOCOL": "http/protobuf",
            "OTEL_SERVICE_NAME": "plant",
            "OTEL_PYTHON_DISTRO": "heliograph",
        }
        output = run_python(*launch, "plant.py", str(server.port), cwd=tmp_path, **variables)
    assert "not instrumented" not in output
    [span] = [span for batch in batches for span in batch.spans]
    assert span.attributes["modbus.function.name"] == "read_holding_registers"
    metrics = {metric.name for batch in batches for metric in batch.metrics}
    assert {"modbus.client.requests", "modbus.client.operation.duration"} <= metrics


@pytest.mark.usefixtures("instrumented")
def test_failure_is_reported_once_with_its_unit(server: VirtualServer) -> None:
    server.inject(Refuse(4))
    with (
        ModbusTcpClient("127.0.0.1", port=server.port, timeout=WAIT_TIMEOUT_S) as client,
        capture("modboss.request.failed") as events,
    ):
        client.read_holding_registers(10, count=1, **UNIT)
        with pytest.raises(DeviceError):
            Device(Boiler, client, retry=None).read("setpoint")

    expected = {
        "server_address": "127.0.0.1",
        "server_port": server.port,
        "network_transport": "tcp",
        "unit_id": 1,
        "result": Error("device_failure"),
    }
    assert [event.metadata for event in events] == [expected] * 2
