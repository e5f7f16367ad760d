# SPDX-License-Identifier: Apache-2.0
"""A link's connection lifecycle and request queue."""

from __future__ import annotations

import asyncio
import gc
import itertools
import subprocess
import sys
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import trustme

from heliograph.modboss import (
    DeviceError,
    Link,
    LinkClosedError,
    LinkError,
    LinkLostError,
    ReplyTimeoutError,
    Serial,
    Tcp,
    Tls,
    UnreachableError,
)
from heliograph.modboss.virtual import (
    Delay,
    Silence,
)
from heliograph.testing import capture
from tests.modboss.support import FakeClient, stream_server
from tests.support.modbus import FakeModbusServer, ScriptedDevice
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.virtual_time import real_time, virtual_time

pytestmark = pytest.mark.usefixtures("quiet_pymodbus")


# -- The connection --------------------------------------------------------------------------------


@real_time
async def test_link_connects_lazily_and_emits_event() -> None:
    with capture("modboss.link.**") as events:
        async with FakeModbusServer() as server:
            async with Link(server.transport, name="plant") as link:
                states = [link.connected]
                assert len(events) == 0
                await link.unit(1).read("holding_register", 0, 2)
                states.append(link.connected)
                await link.disconnect()
                states.append(link.connected)
                await link.connect()
                states.append(link.connected)
            assert states == [False, True, False, True]
            assert "closed" in repr(link)

    about = {
        "link": "plant",
        "server_address": "127.0.0.1",
        "server_port": server.port,
        "network_transport": "tcp",
    }
    connected, disconnected, again, reconnected, closed = events
    assert connected.event == "modboss.link.connected"
    assert connected.metadata == about
    assert connected.measurements["tries"] == 1
    assert connected.measurements["connect_time"] > 0
    assert disconnected.metadata == closed.metadata == {**about, "end": "closed"}
    assert disconnected.measurements["connected_time"] > 0
    assert (again.event, reconnected.event) == (
        "modboss.link.reconnecting",
        "modboss.link.connected",
    )


@real_time
async def test_link_is_unreachable_until_server_starts() -> None:
    async with FakeModbusServer() as server:
        pass
    link = Link(server.transport)
    unit = link.unit()
    with capture("modboss.link.**") as events:
        for _ in range(2):
            with pytest.raises(UnreachableError, match="no connection") as raised:
                await unit.read("holding_register", 0, 1)
        assert isinstance(raised.value, ConnectionError)
        async with server:
            assert await unit.read("holding_register", 1, 1) == [1]
            await link.close()

    assert [event.event.removeprefix("modboss.link.") for event in events] == [
        "unreachable",
        "reconnecting",
        "unreachable",
        "reconnecting",
        "connected",
        "disconnected",
    ]
    assert [event.measurements["tries"] for event in events.named("modboss.link.unreachable")] == [
        1,
        2,
    ]
    assert events.one("modboss.link.connected").measurements["tries"] == 3
    assert type(events[0].metadata["failure"]) is UnreachableError


@real_time
async def test_failed_connect_also_fails_queued_requests() -> None:
    async with FakeModbusServer() as server:
        pass
    with capture("modboss.link.unreachable") as events:
        async with Link(server.transport) as link:
            results = await asyncio.gather(
                *[link.unit(n).read("holding_register", 0, 1) for n in range(20)],
                return_exceptions=True,
            )

    assert {type(error) for error in results} == {UnreachableError}
    assert len({id(error) for error in results}) == 20
    assert len(events) == 1


@pytest.mark.security
@pytest.mark.medium
@real_time
async def test_invalid_tls_credentials_fail_the_connection(tmp_path: Path) -> None:
    other = tmp_path / "other.pem"
    trustme.CA().cert_pem.write_to_path(other)
    async with FakeModbusServer(over="tls") as server:
        transport = server.transport
        assert isinstance(transport, Tls)
        async with Link(replace(transport, ca=str(other))) as link:
            with pytest.raises(UnreachableError, match="certificate verify failed"):
                await link.connect()
        async with Link(replace(transport, server_hostname="other.example")) as link:
            with pytest.raises(UnreachableError, match=r"other\.example"):
                await link.connect()
        async with Link(replace(transport, key=None, certificate=None)) as link:
            # With TLS 1.3, the client only learns of the rejection after the handshake.
            with pytest.raises(LinkError):
                await link.unit().read("holding_register", 0, 1)
        async with Link(replace(transport, ca=str(tmp_path / "none.pem"))) as link:
            with pytest.raises(UnreachableError, match=r"No such file or directory: .*none\.pem"):
                await link.connect()
        invalid_pem = tmp_path / "text.pem"
        invalid_pem.write_text("no certificate")
        for files in ({"ca": str(invalid_pem)}, {"certificate": str(invalid_pem), "key": None}):
            async with Link(replace(transport, **files)) as link:
                with pytest.raises(UnreachableError, match=r"text\.pem: no certificate or key"):
                    await link.connect()


@real_time
async def test_missing_serial_port_is_unreachable(tmp_path: Path) -> None:
    async with Link(Serial(str(tmp_path / "ttyNONE"))) as link:
        with pytest.raises(UnreachableError, match="No such file"):
            await link.connect()


@real_time
async def test_locked_serial_port_is_unreachable() -> None:
    async with FakeModbusServer(over="rtu") as server, Link(server.transport) as first:
        await first.connect()
        async with Link(server.transport) as second:
            with pytest.raises(UnreachableError, match="another process is using the port"):
                await second.connect()


@real_time
async def test_unplugged_serial_port_disconnects_the_link() -> None:
    server = FakeModbusServer(over="rtu")
    await server.start()
    with capture("modboss.link.disconnected") as events:
        async with Link(server.transport) as link:
            unit = link.unit()
            assert await unit.read("holding_register", 1, 1) == [1]
            await server.stop()

            await events.until("modboss.link.disconnected", metadata={"end": "reset"})
            with pytest.raises(UnreachableError):
                await unit.read("holding_register", 1, 1)


@real_time
async def test_closed_udp_port_is_unreachable() -> None:
    async with FakeModbusServer(over="udp") as server:
        pass
    async with Link(server.transport) as link:
        with pytest.raises(UnreachableError, match="refused"):
            await link.unit().read("holding_register", 0, 1)


@asynccontextmanager
async def unresponsive_tls_server() -> AsyncIterator[tuple[Tls, asyncio.Event]]:
    """Accept connections, but never start the TLS handshake."""
    accepted = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, _writer: asyncio.StreamWriter) -> None:
        accepted.set()
        while await reader.read(100):
            pass

    async with stream_server(serve) as port:
        yield Tls("127.0.0.1", port, timeout=WAIT_TIMEOUT_S), accepted


@pytest.mark.medium
@virtual_time
async def test_connect_times_out() -> None:
    async with (
        unresponsive_tls_server() as (transport, _),
        Link(replace(transport, timeout=0.05)) as link,
    ):
        started_at = time.monotonic()
        with pytest.raises(UnreachableError, match=r"no connection within 0\.05 s"):
            await link.connect()
        assert time.monotonic() - started_at == pytest.approx(0.05, abs=0.001)


@pytest.mark.medium
@virtual_time
async def test_cancelled_connect_leaves_link_usable() -> None:
    async with unresponsive_tls_server() as (transport, accepted), Link(transport) as link:
        connecting = asyncio.create_task(link.connect())
        waiting = asyncio.create_task(link.connect())
        await accepted.wait()
        accepted.clear()
        connecting.cancel()
        with pytest.raises(UnreachableError):
            await waiting
        assert not accepted.is_set(), "the queued call waited for the same attempt"

        retrying = asyncio.create_task(link.connect())
        await accepted.wait()
        retrying.cancel()
        results = await asyncio.gather(connecting, retrying, return_exceptions=True)
        assert [type(error) for error in results] == [asyncio.CancelledError] * 2
        assert not link.connected


@virtual_time
async def test_link_closed_while_connecting_stays_closed() -> None:
    async with FakeModbusServer(over="tls") as server:
        link = Link(server.transport)
        connecting = asyncio.create_task(link.connect())
        await asyncio.sleep(0)
        await link.close()

        with pytest.raises(LinkClosedError):
            await connecting
        assert not link.connected


@pytest.mark.medium
def test_serial_link_without_pymodbus_names_the_extra() -> None:
    program = (
        "import asyncio, sys; sys.modules['pymodbus'] = None\n"
        "from heliograph.modboss import Link, Serial\n"
        "asyncio.run(Link(Serial('/dev/none')).connect())"
    )

    done = subprocess.run(
        [sys.executable, "-c", program], check=False, capture_output=True, text=True
    )

    assert done.returncode == 1
    assert "ModuleNotFoundError: serial lines need pymodbus" in done.stderr
    assert "the modbus extra" in done.stderr


@virtual_time
async def test_connection_is_dropped_after_max_timeouts() -> None:
    with capture("modboss.link.disconnected") as events:
        async with (
            FakeModbusServer() as server,
            Link(server.transport, max_timeouts=2) as link,
        ):
            await link.unit().read("holding_register", 0, 1)
            unit = link.unit(timeout=0.05)
            server.inject(Silence(), times=2)
            for connected in (True, False):
                with pytest.raises(ReplyTimeoutError):
                    await unit.read("holding_register", 0, 1)
                assert link.connected is connected

    assert events.one("modboss.link.disconnected").metadata["end"] == "silence"


@virtual_time
async def test_close_fails_in_flight_queued_and_later_requests() -> None:
    device = ScriptedDevice()
    async with FakeModbusServer(device) as server:
        link = Link(server.transport)
        unit = link.unit()
        await link.connect()
        device.inject(Silence(), times=1)
        in_flight = asyncio.create_task(unit.read("holding_register", 0, 1))
        waiting = asyncio.create_task(unit.read("holding_register", 0, 1))
        await device.await_requests(1)
        await link.close()
        await link.close()

        with pytest.raises(LinkLostError, match="closed on this side"):
            await in_flight
        for request in (waiting, unit.read("holding_register", 0, 1), link.connect()):
            with pytest.raises(LinkClosedError, match="has been closed"):
                await request


def test_link_is_bound_to_one_loop_at_a_time() -> None:
    with FakeModbusServer() as server:
        link = Link(server.transport)
        unit = link.unit()

        async def read() -> list[int]:
            return await unit.read("holding_register", 1, 1)

        with asyncio.Runner() as one:
            assert one.run(read()) == [1]
            with asyncio.Runner() as other, pytest.raises(RuntimeError, match="another event loop"):
                other.run(read())
            one.run(link.disconnect())
        # The link can move to another loop once the first is closed.
        with asyncio.Runner() as another:
            assert another.run(read()) == [1]
            another.run(link.close())


@pytest.mark.medium
@pytest.mark.filterwarnings("ignore::ResourceWarning")  # a closed loop can't close its sockets
@pytest.mark.parametrize("over", ["rtu", "tcp", "tls", "udp"])
def test_connection_of_a_closed_loop_is_released(over: Any) -> None:
    with FakeModbusServer(over=over) as server:
        link = Link(server.transport)
        for _ in range(2):
            assert asyncio.run(link.unit().read("holding_register", 1, 1)) == [1]
        asyncio.run(link.close())
        assert not link.connected
    gc.collect()


@real_time
async def test_serial_port_can_be_closed_immediately(caplog: pytest.LogCaptureFixture) -> None:
    async with FakeModbusServer(over="ascii") as server, Link(server.transport) as link:
        await link.connect()

    assert not caplog.records


@real_time
async def test_serial_url_without_a_file_descriptor_is_rejected() -> None:
    async with Link(Serial("loop://")) as link:
        with pytest.raises(UnreachableError, match="file descriptor"):
            await link.connect()


# -- The request queue -----------------------------------------------------------------------------


@virtual_time
async def test_queued_requests_run_in_order_and_report_their_wait() -> None:
    device = ScriptedDevice()
    device.inject(Delay(0.2), times=1)
    with capture("modboss.link.waited") as events:
        async with (
            FakeModbusServer(device) as server,
            Link(server.transport) as link,
        ):
            await link.connect()
            unit = link.unit()
            results = await asyncio.gather(
                *[unit.read("holding_register", address, 1) for address in range(4)]
            )

    assert results == [[0], [1], [2], [3]]
    assert [request.address for request in device.requests] == [0, 1, 2, 3]
    # The first request didn't wait, so it has no event.
    assert [event.measurements["pacing_wait"] for event in events] == [0, 0, 0]
    waits = [event.measurements["queue_wait"] for event in events]
    assert waits == pytest.approx([200_000_000] * 3, rel=0.001)
    assert events[0].metadata == {
        "link": str(server.transport),
        "server_address": "127.0.0.1",
        "server_port": server.port,
        "network_transport": "tcp",
        "unit_id": 1,
    }


@virtual_time
async def test_cancelled_waiter_does_not_block_others() -> None:
    device = ScriptedDevice()
    async with FakeModbusServer(device) as server, Link(server.transport) as link:
        await link.connect()
        unit = link.unit()
        device.inject(Delay(0.05), times=1)
        first = asyncio.create_task(unit.read("holding_register", 1, 1))
        second = asyncio.create_task(unit.read("holding_register", 2, 1))
        third = asyncio.create_task(unit.read("holding_register", 3, 1))
        await device.await_requests(1)
        second.cancel()

        assert await first == [1]
        assert await third == [3]
        assert second.cancelled()
    assert [request.address for request in device.requests] == [1, 3]


@virtual_time
async def test_waiter_cancelled_on_its_turn_passes_the_link_on() -> None:
    async with FakeModbusServer() as server, Link(server.transport) as link:
        second = asyncio.create_task(link.unit().read("holding_register", 2, 1))
        third = asyncio.create_task(link.unit().read("holding_register", 3, 1))
        await link.connect()  # then gives the turn to the second, which has not run yet
        second.cancel()

        assert await third == [3]
        assert second.cancelled()


@virtual_time
async def test_message_spacing_starts_when_the_previous_request_completes() -> None:
    spacing = 0.03
    loop = asyncio.get_running_loop()
    times: list[tuple[float, float]] = []

    class Slow(FakeClient):
        async def read_holding_registers(
            self, address: int, count: int, device_id: int
        ) -> list[int]:
            started_at = loop.time()
            await asyncio.sleep(0.01)
            times.append((started_at, loop.time()))
            return [0] * count

        async def write_register(self, address: int, value: int, device_id: int) -> None:
            times.append((loop.time(), loop.time()))

    with capture("modboss.link.waited") as events:
        async with Link(Slow(), message_spacing=spacing) as link:
            unit = link.unit()
            await asyncio.gather(*[unit.read("holding_register", 0, 1) for _ in range(3)])
            await unit.change_bits(0, set_bits=1)

    assert len(times) == 5
    gaps = [begin - end for (_, end), (begin, _) in itertools.pairwise(times)]
    assert gaps == pytest.approx([spacing] * 4, rel=0.001)
    waits = [event.measurements["pacing_wait"] for event in events]
    assert waits == pytest.approx([spacing * 1e9] * 4, rel=0.001)  # the first one need not wait


@pytest.mark.parametrize("options", [{"message_spacing": -1}, {"message_spacing": 1e9}])
def test_invalid_message_spacing_is_rejected(options: dict[str, Any]) -> None:
    with pytest.raises(ValueError, match="message_spacing"):
        Link(Tcp("127.0.0.1"), **options)


def test_invalid_max_timeouts_is_rejected() -> None:
    with pytest.raises(ValueError, match="max_timeouts"):
        Link(Tcp("127.0.0.1"), max_timeouts=0)


@pytest.mark.parametrize(
    ("device_id", "error"),
    [(-1, ValueError), (256, ValueError), (True, TypeError), ("1", TypeError)],
)
def test_invalid_unit_id_is_rejected(device_id: Any, error: type[Exception]) -> None:
    with pytest.raises(error, match="device_id"):
        Link(Tcp("127.0.0.1")).unit(device_id)


# -- Custom clients --------------------------------------------------------------------------------


@pytest.mark.parametrize("where", ["tcp://127.0.0.1", ("127.0.0.1", 502), None, object()])
def test_link_rejects_object_that_is_neither_transport_nor_client(where: Any) -> None:
    with pytest.raises(TypeError, match=r"transport_from_url\(text\), nor a client: it has none"):
        Link(where)


@virtual_time
async def test_link_accepts_a_custom_client() -> None:
    client = FakeClient()
    with capture("modboss.link.**") as events:
        async with Link(client, name="simulation") as link:
            assert link.connected
            unit = link.unit()
            await unit.write("holding_register", 1, 100)
            await unit.write("holding_register", 2, [200, 300])
            await unit.change_bits(4, set_bits=1)
            assert await unit.read("holding_register", 0, 5) == [0, 100, 200, 300, 5]
            assert await unit.read("coil", 0, 2) == [1, 1]
            with pytest.raises(DeviceError, match="no such device"):
                await link.unit(2).read("holding_register", 0, 1)
        assert link.connected  # the link doesn't close the application's client

    assert len(events) == 0
