# SPDX-License-Identifier: Apache-2.0
"""Requests whose caller, link, event loop or main thread stops before they complete."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from heliograph.modboss import Link, LinkClosedError, ReplyTimeoutError, Tcp, UnreachableError
from heliograph.modboss._links.blocking_calls import start_blocking
from heliograph.modboss.sample import Boiler
from heliograph.modboss.virtual import Delay, VirtualDevice, VirtualServer
from heliograph.testing import capture
from tests.modboss.links.support import DROP, FakeBusDevice
from tests.modboss.support import stream_server
from tests.support.modbus import tls_server_context, tls_transport
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.virtual_time import real_time, stall_loop, virtual_time

_SCRIPT_IMPORTS = """
import atexit, sys, threading
import heliograph
from heliograph.modboss import Device, Tcp, Tls
from heliograph.modboss.sample import Boiler
"""


def run_script(script: str) -> str:
    """Run a script in a new process, check that it reports no error, and return its output."""
    process = subprocess.run(
        [sys.executable, "-c", _SCRIPT_IMPORTS + script],
        capture_output=True,
        text=True,
        timeout=3 * WAIT_TIMEOUT_S,
        check=True,
    )
    assert not process.stderr
    return process.stdout


@pytest.mark.parametrize(
    ("delays", "ends"), [((DROP, DROP, DROP), ["silence"]), ((DROP, DROP, 2, DROP), [])]
)
@virtual_time
async def test_consecutive_timeouts_of_cancelled_calls_drop_the_connection(
    delays: tuple[float, ...], ends: list[str]
) -> None:
    async with FakeBusDevice("tcp", *delays).serve(3) as transport, Link(transport) as link:
        with capture("modboss.link.disconnected") as events:
            for _ in delays:
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(link.unit().read("holding_register", 1, 1), 1)
                await asyncio.sleep(3)
        assert [event.metadata["end"] for event in events] == ends


@virtual_time
async def test_request_times_out_in_the_same_turn_as_its_caller() -> None:
    device = FakeBusDevice("tcp", DROP, DROP, DROP)
    async with device.serve(3) as transport, Link(transport) as link:
        with capture("modboss.link.disconnected") as events:
            for _ in range(3):
                asyncio.get_running_loop().call_later(2, stall_loop, 2)
                with pytest.raises(TimeoutError):
                    async with asyncio.timeout(3):
                        await link.unit().read("holding_register", 1, 1)
            assert len(await link.unit().read("holding_register", 1, 1)) == 1
        assert [event.metadata["end"] for event in events] == ["silence"]


@virtual_time
async def test_response_in_the_same_turn_as_a_cancellation_frees_the_link() -> None:
    async with FakeBusDevice("tcp").serve(60) as transport, Link(transport) as link:
        expected = await link.unit().read("holding_register", 1, 1)
        reading = asyncio.create_task(link.unit().read("holding_register", 2, 1))
        data_received = link._client.data_received

        def cancel_and_receive(data: bytes) -> None:
            reading.cancel()
            data_received(data)

        link._client.data_received = cancel_and_receive
        with pytest.raises(asyncio.CancelledError):
            await reading
        async with asyncio.timeout(1):
            assert await link.unit().read("holding_register", 1, 1) == expected


@virtual_time
async def test_disconnect_as_the_connect_delay_expires_is_unreachable() -> None:
    async def disconnect(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await asyncio.sleep(0.5)
        writer.close()
        asyncio.get_running_loop().call_soon(stall_loop, 1)

    async with (
        stream_server(disconnect) as port,
        Link(Tcp("127.0.0.1", port), connect_delay=1) as link,
    ):
        with pytest.raises(UnreachableError, match="closed the connection"):
            await link.connect()
        assert not link.connected


@virtual_time
async def test_write_waiting_for_its_spacing_is_not_sent_after_close() -> None:
    device = FakeBusDevice("rtu+tcp", 0, DROP)
    async with device.serve(3) as transport, Link(transport) as link:
        await link.unit().read("holding_register", 1, 1)
        with pytest.raises(ReplyTimeoutError):
            await link.unit().read("holding_register", 1, 1)
        writing = asyncio.create_task(
            link.unit(message_spacing=0.5).write("holding_register", 1, 60)
        )
        await asyncio.sleep(0.1)
        await link.close()
        with pytest.raises(LinkClosedError):
            await writing
    assert [request.function for request in device.requests] == [3, 3]


@pytest.mark.medium
@pytest.mark.usefixtures("quiet_pymodbus")
def test_response_from_a_closed_loop_is_not_matched_to_the_next_request() -> None:
    device = VirtualDevice(raw={"holding_register": {0: [11, 22]}})
    device.inject(Delay(0.1), times=1)

    async def cancel_first_read() -> None:
        reading = asyncio.create_task(link.unit().read("holding_register", 0, 1))
        await device.await_requests(1)
        reading.cancel()
        with suppress(asyncio.CancelledError):
            await reading

    async def read_second_register() -> list[int]:
        async with link:
            return await link.unit(timeout=WAIT_TIMEOUT_S).read("holding_register", 1, 1)

    with VirtualServer(device, over="rtu") as server:
        link = Link(server.transport)
        asyncio.run(cancel_first_read())
        assert asyncio.run(read_second_register()) == [22]


@pytest.mark.thorough
def test_system_exit_in_a_link_handler_propagates_to_the_caller() -> None:
    with VirtualServer(VirtualDevice(Boiler)) as server:
        output = run_script(f"""
heliograph.attach("exit", "modboss.link.connected", lambda *_: sys.exit(3))
with Device(Boiler, Tcp("127.0.0.1", {server.port})) as boiler:
    try:
        boiler.read("setpoint")
    except SystemExit as error:
        print(error.code, boiler.read("setpoint"))
""")
    assert output == "3 0.0\n"


@pytest.mark.medium
def test_process_exits_after_ctrl_c_during_a_pymodbus_request() -> None:
    output = run_script("""
import logging, signal, socket
from pymodbus.client import ModbusTcpClient

logging.disable()
signal.signal(signal.SIGINT, signal.default_int_handler)

def interrupt_request(connection):
    connection.recv(1)
    signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)

with (
    socket.create_server(("127.0.0.1", 0)) as server,
    ModbusTcpClient("127.0.0.1", port=server.getsockname()[1], timeout=1, retries=30) as client,
    server.accept()[0] as connection,
):
    threading.Thread(target=interrupt_request, args=(connection,)).start()
    try:
        Device(Boiler, client).read("setpoint")
    except KeyboardInterrupt:
        print("interrupted")
""")
    assert output == "interrupted\n"


@pytest.mark.thorough
@pytest.mark.parametrize("over", ["tcp", "tls"], ids=["pymodbus client", "tls"])
def test_device_works_after_the_main_thread_returns(over: str) -> None:
    device = VirtualDevice(Boiler)
    server = (
        VirtualServer(device, over="tls", context=tls_server_context())
        if over == "tls"
        else VirtualServer(device)
    )
    with server:
        client = f"ModbusTcpClient('127.0.0.1', port={server.port})"
        run_script(f"""
from pymodbus.client import ModbusTcpClient

boiler = Device(Boiler, {repr(tls_transport(server.port)) if over == "tls" else client})
Device(Boiler, Tcp("127.0.0.1")).close()  # starts the I/O thread without connecting

def write_later():
    threading.main_thread().join()
    boiler.write({{"setpoint": 1}})

threading.Thread(target=write_later).start()
atexit.register(boiler.write, {{"setpoint": 2}})
""")
    assert device.written == [("setpoint", 1), ("setpoint", 2)]


@real_time
async def test_blocking_call_runs_inline_only_if_the_executor_has_shut_down(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def fail_to_start(*_: object) -> None:
        raise RuntimeError("can't start new thread")

    executor = ThreadPoolExecutor()
    executor.shutdown()
    assert await start_blocking(lambda: 1, executor) == 1

    monkeypatch.setattr(executor, "submit", fail_to_start)
    with pytest.raises(RuntimeError, match="new thread"):
        await start_blocking(lambda: 1, executor)
