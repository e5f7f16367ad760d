# SPDX-License-Identifier: Apache-2.0
"""Measure request-reply between two processes on loopback, with heliograph, pyzmq and NATS.

`python -m benchmarks.partisan.requests heliograph pyzmq` starts an echo server for each library,
and measures them in alternating order after one warm-up round. All use asyncio and payloads of the
same size. Each round prints a JSON object with the nanoseconds per request, by library:

- `latency_SIZE` is the median wall-clock time of sequential requests.
- `together_SIZE` is the wall-clock time divided by the number of requests, with 64 in flight.
- `processor_SIZE` and `processor_together_SIZE` are the corresponding CPU times of the client and
  the echo server combined, which are less sensitive to other load. They exclude the NATS broker.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import json
import os
import socket
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    AsyncExitStack,
    asynccontextmanager,
    contextmanager,
)
from statistics import median
from typing import Any, Protocol

__all__ = ["CONCURRENCY", "PEERS", "SIZES", "main"]

SIZES = {"64 B": 64, "8 KiB": 8192}
CONCURRENCY = 64
"""The number of requests in flight in the concurrent measurement."""
_TIMEOUT_S = 60
_SERVER = "server@127.0.0.1"

Request = Callable[[bytes], Awaitable[Any]]


class Peer(Protocol):
    """An echo server and its client, implemented with one library."""

    async def serve(self, port: int) -> None:
        """Run the echo server on `port`, and print a line when it is ready."""

    def client(self, port: int) -> AbstractAsyncContextManager[Request]:
        """Connect, and yield a function that sends a request and returns the reply."""


class Heliograph:
    """Two heliograph cluster nodes."""

    async def serve(self, port: int) -> None:
        from heliograph.partisan import Node

        async with Node(_SERVER, listen=f"127.0.0.1:{port}") as node:
            inbox = node.register("echo")
            print("ready", flush=True)
            async for request in inbox:
                request.reply(request.message)

    @asynccontextmanager
    async def client(self, port: int) -> AsyncIterator[Request]:
        from heliograph.partisan import Node

        async with Node("client@127.0.0.1") as node:
            await node.sync_join(_SERVER, f"127.0.0.1:{port}")
            yield lambda data: node.request(_SERVER, "echo", data, timeout=_TIMEOUT_S)


class Zmq:
    """A pyzmq DEALER and ROUTER, with sequence numbers that match replies to requests."""

    async def serve(self, port: int) -> None:
        import zmq
        import zmq.asyncio

        server = zmq.asyncio.Context().socket(zmq.ROUTER)
        server.bind(f"tcp://127.0.0.1:{port}")
        print("ready", flush=True)
        while True:
            await server.send_multipart(await server.recv_multipart())

    @asynccontextmanager
    async def client(self, port: int) -> AsyncIterator[Request]:
        import zmq
        import zmq.asyncio

        client = zmq.asyncio.Context().socket(zmq.DEALER)
        client.connect(f"tcp://127.0.0.1:{port}")
        numbers = itertools.count()
        pending: dict[bytes, asyncio.Future[bytes]] = {}

        async def read() -> None:
            while True:
                number, data = await client.recv_multipart()
                pending.pop(number).set_result(data)

        async def request(data: bytes) -> bytes:
            number = next(numbers).to_bytes(8)
            pending[number] = reply = asyncio.get_running_loop().create_future()
            await client.send_multipart([number, data])
            async with asyncio.timeout(_TIMEOUT_S):
                return await reply

        reading = asyncio.create_task(read())
        yield request
        reading.cancel()
        client.close(0)


class Nats:
    """Two nats-py clients that communicate through a local `nats-server`."""

    async def serve(self, port: int) -> None:
        import nats

        connection = await nats.connect(f"nats://127.0.0.1:{port}")

        async def reply(message: Any) -> None:
            await message.respond(message.data)

        await connection.subscribe("echo", cb=reply)
        await connection.flush()
        print("ready", flush=True)
        await asyncio.Event().wait()

    @asynccontextmanager
    async def client(self, port: int) -> AsyncIterator[Request]:
        import nats

        connection = await nats.connect(f"nats://127.0.0.1:{port}")

        async def request(data: bytes) -> bytes:
            reply = await connection.request("echo", data, timeout=_TIMEOUT_S)
            return reply.data

        yield request
        await connection.close()


PEERS: dict[str, Peer] = {"heliograph": Heliograph(), "pyzmq": Zmq(), "NATS": Nats()}


async def measure(request: Request, server: int, size: int, count: int) -> dict[str, float]:
    """Time sequential requests, and then concurrent ones.

    Args:
        request: Sends one request and waits for the reply.
        server: The PID of the echo server.
        size: The payload size in bytes.
        count: The number of sequential requests. The concurrent phase sends four times as many.
    """
    # The Linux clock ID for another process's CPU time, as `clock_getcpuclockid` computes it.
    clock, data = (~server << 3) | 2, os.urandom(size)

    def cpu_time_ns() -> int:
        return time.process_time_ns() + time.clock_gettime_ns(clock)

    latencies, before = [], cpu_time_ns()
    for _ in range(count):
        began = time.perf_counter_ns()
        await request(data)
        latencies.append(time.perf_counter_ns() - began)
    found = {"latency": median(latencies), "processor": (cpu_time_ns() - before) / count}

    remaining = iter(range(4 * count))

    async def send_remaining() -> None:
        for _ in remaining:
            await request(data)

    before, began = cpu_time_ns(), time.perf_counter_ns()
    await asyncio.gather(*[send_remaining() for _ in range(CONCURRENCY)])
    return {
        **found,
        "together": (time.perf_counter_ns() - began) / (4 * count),
        "processor_together": (cpu_time_ns() - before) / (4 * count),
    }


async def compare(peers: list[str], sizes: list[int], rounds: int, count: int) -> None:
    """Measure the libraries in alternating order, and print the results of each round."""
    async with AsyncExitStack() as stack:
        clients = {}
        for name in peers:
            port, server = stack.enter_context(run_server(name))
            clients[name] = await stack.enter_async_context(PEERS[name].client(port)), server
        for number in range(-1, rounds):
            found: dict[str, dict[str, float]] = {}
            for name in peers if number % 2 else peers[::-1]:
                for size in sizes:
                    taken = await measure(*clients[name], size, count)
                    found.setdefault(name, {}).update(
                        {f"{key}_{size}": value for key, value in taken.items()}
                    )
            if number >= 0:  # round -1 is the warm-up
                print(json.dumps(found), flush=True)


@contextmanager
def run_server(name: str) -> Iterator[tuple[int, int]]:
    """Run a library's echo server, and yield its port and PID."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    if name == "NATS":
        with run_process("nats-server", "-a", "127.0.0.1", "-p", str(port)):
            wait_for_port(port)
            with _echo_server(name, port) as server:
                yield port, server
    else:
        with _echo_server(name, port) as server:
            yield port, server


@contextmanager
def _echo_server(name: str, port: int) -> Iterator[int]:
    module = "benchmarks.partisan.requests"
    with run_process(sys.executable, "-m", module, name, "--serve", str(port)) as server:
        assert server.stdout is not None
        assert server.stdout.readline() == "ready\n"
        yield server.pid


@contextmanager
def run_process(*command: str) -> Iterator[subprocess.Popen[str]]:
    """Run a subprocess, and kill it when the block exits."""
    quiet = subprocess.DEVNULL
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=quiet, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def wait_for_port(port: int) -> None:
    """Wait until a loopback port accepts connections."""
    while True:
        try:
            socket.create_connection(("127.0.0.1", port)).close()
            return
        except ConnectionRefusedError:
            time.sleep(0.01)


def main() -> None:
    """Run the comparison, or act as an echo server if `--serve` is given."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("peers", nargs="+", choices=PEERS)
    parser.add_argument("--size", type=int, action="append", help="bytes; may be repeated")
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument("--share", type=float, default=1.0)
    parser.add_argument("--serve", type=int, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.serve is not None:
        asyncio.run(PEERS[options.peers[0]].serve(options.serve))
    else:
        sizes = options.size or [*SIZES.values()]
        count = max(4, round(400 * options.share))
        asyncio.run(compare(options.peers, sizes, options.rounds, count))


if __name__ == "__main__":
    main()
