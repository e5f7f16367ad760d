# SPDX-License-Identifier: Apache-2.0
"""Compare acknowledged throughput after a consumer's pause with that without a pause.

A producer in a child process sends to a consumer in this one, both with default settings. Each run
starts with enough empty messages to fill the inbox, which 100 kB messages would need 1 GB for. The
consumer pauses or doesn't, skips the empty messages, and times the others. There are several send
windows of those, so most are produced after the pause.
"""

from __future__ import annotations

import asyncio
import logging
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING

from benchmarks.harness import compared
from heliograph.partisan import Inbox, Node

if TYPE_CHECKING:
    from collections.abc import Iterator

    from benchmarks.harness import Effort, Row

__all__ = ["rows"]

_PRODUCER = "producer@127.0.0.1"
_CONSUMER = "consumer@127.0.0.1"
_COUNT_BY_SIZE = {1_000: 50_000, 100_000: 3_000}
_PAUSE_S = 3.0
"""Long enough for the retransmission timer to fire."""
_MIN_THROUGHPUT_RATIO = 0.8
_ROUNDS_DIVISOR = 10
"""A round takes several seconds, so the number of rounds is divided by this."""
_TIMEOUT_S = 120


def rows(effort: Effort) -> Iterator[Row]:
    """Yield the time per message after a pause, for each message size."""
    for size, count in _COUNT_BY_SIZE.items():
        yield asyncio.run(_compare(size, effort.times(count), effort))


async def _compare(size: int, count: int, effort: Effort) -> Row:
    steady: list[float] = []
    paused: list[float] = []
    async with Node(_CONSUMER) as node:
        inbox = node.register("jobs")
        program = f"from {__name__} import run_producer; run_producer({node.listen_addrs[0]!r})"
        producer = await asyncio.create_subprocess_exec(
            sys.executable, "-c", program, cwd=Path(__file__).parents[2]
        )
        try:
            await node.wait_joined(timeout=_TIMEOUT_S)
            for _ in range(max(1, effort.rounds // _ROUNDS_DIVISOR)):
                steady.append(await _consume(node, inbox, size, count, 0))
                paused.append(await _consume(node, inbox, size, count, _PAUSE_S * effort.share))
        finally:
            producer.kill()
            await producer.wait()
    case = f"time per acknowledged message after a consumer's pause, {size // 1_000} kB"
    return compared(case, paused, "without a pause", steady, 1 / _MIN_THROUGHPUT_RATIO)


async def _consume(node: Node, inbox: Inbox, size: int, count: int, pause_s: float) -> float:
    """Request and receive one run of messages. Return nanoseconds per message."""
    async with asyncio.timeout(_TIMEOUT_S):
        await node.send(_PRODUCER, "runs", [(0, inbox.capacity), (size, count)], ack=True)
        await asyncio.sleep(pause_s)
        for _ in range(inbox.capacity):
            await inbox.receive()
        started_at = time.perf_counter_ns()
        for _ in range(count):
            await inbox.receive()
        return (time.perf_counter_ns() - started_at) / count


async def _produce(address: str) -> None:
    async with Node(_PRODUCER) as node:
        runs = node.register("runs")
        await node.sync_join(_CONSUMER, address, timeout=_TIMEOUT_S)
        async for run in runs:
            for size, count in run:
                payload = bytes(size)
                for _ in range(count):
                    await node.send(_CONSUMER, "jobs", payload, ack=True)


def run_producer(address: str) -> None:
    """Send the runs that the consumer at `address` requests, until the process is killed."""
    logging.disable(logging.WARNING)  # the full inbox is intended
    asyncio.run(_produce(address))
