# SPDX-License-Identifier: Apache-2.0
"""Measure two nodes that run in separate processes on loopback.

`python -m benchmarks.partisan.pair CASE...` starts a server and a client, and prints one JSON
object per case, with times in nanoseconds. The client does all the timing. `--loop` selects the
event loop, `--original` makes the nodes treat each other as Erlang nodes, and `--share` scales down
the number of repetitions.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

import anyio
import trio
import uvloop

from heliograph.partisan import Channel, Inbox, Limits, Node

__all__ = ["CASES", "main"]

SERVER, CLIENT = "server@127.0.0.1", "client@127.0.0.1"
CHANNELS = [
    Channel("data"),
    Channel("bulk"),
    Channel("control"),
    Channel("one"),
    Channel("many", 16),
]
SMALL, MEDIUM, LARGE = 64, 8192, 512 * 1024
SENDERS = 128
IDLE_CHANNELS = [Channel("data", 23)]  # 25 connections each way, with the 2 built-in channels

LOOPS: dict[str, Callable[[Callable[[], Coroutine[Any, Any, None]]], None]] = {
    "uvloop": lambda main: uvloop.run(main()),
    "asyncio": lambda main: asyncio.run(main()),
    "trio": trio.run,
}


def node(name: str, options: argparse.Namespace) -> Node:
    """Create the server or the client node."""
    idle = "idle" in options.cases
    return Node(
        name,
        channels=IDLE_CHANNELS if idle else CHANNELS,
        limits=Limits(inbox=10_000),
        emulate_erlang=options.original,
    )


async def serve(options: argparse.Namespace) -> None:
    """Run the server.

    It echoes messages sent to `echo`, and confirms those sent to `done` with an empty reply. It
    discards messages sent to `sink`, and replies only to the last one, which starts with `l`.
    """
    async with node(SERVER, options) as server:
        echo, sink, done = (server.register(each) for each in ("echo", "sink", "done"))
        print(server.listen_addrs[0], flush=True)

        async def echo_messages(inbox: Inbox) -> None:
            # The first byte of a message selects the channel for the reply.
            while True:
                message = await inbox.receive()
                channel = "control" if message[:1] == b"c" else "data"
                await server.send(CLIENT, "echo", message, channel=channel)

        async def discard_messages(inbox: Inbox) -> None:
            while True:
                message = await inbox.receive()
                if message[:1] == b"l":
                    await server.send(CLIENT, "echo", b"done", channel="data")

        async def confirm_messages(inbox: Inbox) -> None:
            while True:
                message = await inbox.receive()
                await server.send(CLIENT, message[:8].decode(), b"", channel="control")

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(echo_messages, echo)
            tasks.start_soon(discard_messages, sink)
            tasks.start_soon(confirm_messages, done)


class Scenarios:
    """The client side of each benchmark case."""

    def __init__(self, client: Node, share: float) -> None:
        self.client = client
        self.echo = client.register("echo")
        self.share = share

    def times(self, count: int) -> int:
        """Scale a repetition count by `share`, to a minimum of 2."""
        return max(2, round(count * self.share))

    async def round_trips(
        self, count: int, body: bytes, channel: str, delay: float = 0.0
    ) -> list[int]:
        """Time sequential round trips, and return the sorted latencies in nanoseconds."""
        send, receive = self.client.send, self.echo.receive
        latencies = []
        for _ in range(count):
            began = time.perf_counter_ns()
            await send(SERVER, "echo", body, channel=channel)
            await receive()
            latencies.append(time.perf_counter_ns() - began)
            if delay:
                await anyio.sleep(delay)
        return sorted(latencies)

    async def one_way(self, count: int, size: int, *, ack: bool) -> float:
        """Return the nanoseconds per message, timed until the server confirms the last one."""
        send, body = self.client.send, b"x" * size
        began = time.perf_counter_ns()
        for _ in range(count - 1):
            await send(SERVER, "sink", body, channel="data", ack=ack)
        await send(SERVER, "sink", b"l" * size, channel="data", ack=ack)
        await self.echo.receive()
        return (time.perf_counter_ns() - began) / count

    async def round_trip(self) -> dict[str, float]:
        """Measure the p50 and p99 round-trip latency of 64 B and 8 KiB messages."""
        result = {}
        for name, size in (("64", SMALL), ("8192", MEDIUM)):
            latencies = await self.round_trips(self.times(5000), b"d" * size, "data")
            result[f"p50_{name}"] = quantile(latencies, 0.50)
            result[f"p99_{name}"] = quantile(latencies, 0.99)
        return result

    async def rate(self) -> dict[str, float]:
        """Measure the time per one-way message: 64 B, 8 KiB, a long burst, and acknowledged."""
        return {
            "64": await self.one_way(self.times(100_000), SMALL, ack=False),
            "8192": await self.one_way(self.times(30_000), MEDIUM, ack=False),
            "burst": await self.one_way(self.times(200_000), SMALL, ack=False),
            "acked": await self.one_way(self.times(100_000), SMALL, ack=True),
        }

    async def beside_bulk(self) -> dict[str, float]:
        """Measure the p99 round-trip latency of control messages.

        `idle` is without other traffic, `beside` is during bulk transfers on another channel, and
        `within` is on the channel that carries the bulk transfers.
        """
        count = self.times(1000)
        body = b"c" * SMALL
        idle = await self.round_trips(count, body, "control")
        async with anyio.create_task_group() as tasks:
            for _ in range(SENDERS // 4):
                tasks.start_soon(self._flood)
            await anyio.sleep(0.2)
            beside = await self.round_trips(count, body, "control", delay=0.001)
            within = await self.round_trips(self.times(300), body, "bulk", delay=0.001)
            tasks.cancel_scope.cancel()
        return {
            name: quantile(latencies, 0.99)
            for name, latencies in (("idle", idle), ("beside", beside), ("within", within))
        }

    async def _flood(self) -> None:
        body = b"b" * LARGE
        while True:
            await self.client.send(SERVER, "sink", body, channel="bulk")

    async def slots(self) -> dict[str, float]:
        """Measure the p99 round-trip latency of 64 B messages while 128 tasks send 512 KiB ones.

        In `many`, the channel has 16 connections: partition keys give the small messages a
        dedicated one, and the senders share the other 15. In `one`, all share a single connection.
        """
        result = {}
        for channel in ("many", "one"):
            async with anyio.create_task_group() as tasks:
                for number in range(SENDERS):
                    tasks.start_soon(self._sender, number, channel)
                await anyio.sleep(0.5)
                latencies = []
                for _ in range(self.times(300)):
                    began = time.perf_counter_ns()
                    await self.client.send(
                        SERVER, "echo", b"c" * SMALL, channel=channel, partition_key=0
                    )
                    await self.echo.receive()
                    latencies.append(time.perf_counter_ns() - began)
                tasks.cancel_scope.cancel()
            await anyio.sleep(0.5)  # let in-flight messages drain
            result[channel] = quantile(sorted(latencies), 0.99)
        return result

    async def _sender(self, number: int, channel: str) -> None:
        """Keep one large message in flight, by waiting for each confirmation before resending."""
        name = f"s{channel[0]}{number:06}"
        body = name.encode() + b"b" * (LARGE - len(name))
        with self.client.register(name) as inbox:
            while True:
                key = 1 + number % 15
                await self.client.send(SERVER, "done", body, channel=channel, partition_key=key)
                await inbox.receive()

    async def idle(self) -> dict[str, float]:
        """Measure the fraction of a CPU core that an idle node with 50 connections uses."""
        connections = len(self.client.connections())
        seconds = max(0.2, 20 * self.share)
        used, began = time.process_time(), time.perf_counter()
        await anyio.sleep(seconds)
        share = (time.process_time() - used) / (time.perf_counter() - began)
        return {"connections": connections, "share": share}


def quantile(latencies: list[int], fraction: float) -> float:
    """Return the quantile `fraction` (0 to 1) of a sorted list."""
    return float(latencies[min(len(latencies) - 1, int(len(latencies) * fraction))])


CASES: dict[str, Callable[[Scenarios], Awaitable[dict[str, float]]]] = {
    "round_trip": Scenarios.round_trip,
    "rate": Scenarios.rate,
    "beside_bulk": Scenarios.beside_bulk,
    "slots": Scenarios.slots,
    "idle": Scenarios.idle,
}


async def measure(options: argparse.Namespace, address: str) -> None:
    """Join the server, wait for all connections, and run the selected cases."""
    async with node(CLIENT, options) as client:
        scenarios = Scenarios(client, options.share)
        await client.sync_join(SERVER, address)
        wanted = sum(channel.parallelism for channel in client.channels)
        with anyio.fail_after(10):
            while len(client.connections()) < 2 * wanted:  # noqa: ASYNC110 - no event for inbound connections
                await anyio.sleep(0.01)
        for name in options.cases:
            print(json.dumps({"case": name, **await CASES[name](scenarios)}), flush=True)


def main() -> None:
    """Start the server in a subprocess and run the client, or act as that server."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("cases", nargs="+", choices=CASES)
    parser.add_argument("--loop", choices=LOOPS, default="uvloop")
    parser.add_argument("--original", action="store_true")
    parser.add_argument("--share", type=float, default=1.0)
    parser.add_argument("--serve", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    run = LOOPS[options.loop]
    if options.serve:
        run(lambda: serve(options))
        return
    command = [sys.executable, "-m", "benchmarks.partisan.pair", *sys.argv[1:], "--serve"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server:
        try:
            assert server.stdout is not None
            address = server.stdout.readline().strip()
            run(lambda: measure(options, address))
        finally:
            server.kill()


if __name__ == "__main__":
    main()
