# SPDX-License-Identifier: Apache-2.0
"""The faults of the in-memory network behave as they do with TCP."""

import asyncio
import time
from contextlib import asynccontextmanager

import pytest

from tests.support.faulty_network import WINDOW_BYTES, Host, faulty_network
from tests.support.virtual_time import virtual_time

LATENCY_S = 0.5


@asynccontextmanager
async def echo_connection():
    """Yield the network, the server's host, and the client's reader and writer."""

    class Echo(asyncio.Protocol):
        def connection_made(self, transport):
            self.data_received = transport.write

    with faulty_network(lambda: LATENCY_S) as network:
        host = Host("server")
        listen = asyncio.get_running_loop().create_server(Echo, "127.0.0.1", 5000)
        async with await host.run(asyncio.create_task, listen):
            connect = asyncio.open_connection("127.0.0.1", 5000)
            reader, writer = await Host("client").run(asyncio.create_task, connect)
            try:
                yield network, host, reader, writer
            finally:
                writer.close()
                for end in network.endpoints.values():
                    end.reset()
                await asyncio.sleep(LATENCY_S)


@pytest.mark.parametrize(("stall_s", "round_trip_s"), [(0, 2 * LATENCY_S), (3, 3 + LATENCY_S)])
@virtual_time
async def test_latency_and_stalls_delay_data(stall_s, round_trip_s):
    async with echo_connection() as (network, _, reader, writer):
        started_at = time.monotonic()
        network.stall("client", "server", stall_s)
        writer.write(b"ping")
        assert await reader.read(4) == b"ping"
        assert time.monotonic() - started_at == pytest.approx(round_trip_s, abs=0.01)


@virtual_time
async def test_full_window_applies_backpressure():
    async with echo_connection() as (_, _, reader, writer):
        data = bytes(3 * WINDOW_BYTES)
        writer.write(data)
        assert writer.transport.get_write_buffer_size() == 2 * WINDOW_BYTES
        assert await reader.readexactly(len(data)) == data


@virtual_time
async def test_crash_closes_connections():
    async with echo_connection() as (network, host, reader, _):
        network.crash(host)
        assert await reader.read() == b""


@virtual_time
async def test_silent_crash_is_only_noticed_by_writing():
    async with echo_connection() as (network, host, reader, writer):
        network.crash(host, silently=True)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(reader.read(), 60)
        writer.write(b"ping")
        with pytest.raises(ConnectionResetError):
            await reader.read()
