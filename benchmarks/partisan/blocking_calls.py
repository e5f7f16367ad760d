# SPDX-License-Identifier: Apache-2.0
"""Compare a blocking node's calls with their asynchronous versions, and with synchronous pyzmq.

The servers run in other processes, so a result is the CPU time of the client's threads. A burst of
one-way messages ends when the server has confirmed their number. The asynchronous side uses the
same node, from a task in its event loop. pyzmq sends pickled objects over a PAIR socket, without
names, acknowledgments, timeouts or a membership.
"""

from __future__ import annotations

import asyncio
import sys
import time
from contextlib import ExitStack
from functools import partial
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any, NamedTuple

from benchmarks.harness import Row, compared, run
from benchmarks.partisan.requests import run_process
from heliograph.partisan import BlockingNode, Inbox, Node, Request

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from benchmarks.harness import Effort, Side

__all__ = ["rows"]

_SERVER = "server@127.0.0.1"
_READING = {"sensor": "boiler-3", "value": 21.5, "sequence": 12_345}
_PAYLOADS = {"small dict": (_READING, 1), "100 dicts": ([dict(_READING) for _ in range(100)], 20)}
"""Each payload, and the number by which its repetitions are divided."""
_ASYNC = "the asynchronous API"
_ZMQ = "pyzmq, synchronous, with pickle"
_TIMEOUT_S = 60
_ROUNDS_DIVISOR = 3


class _Job(NamedTuple):
    """A method of both kinds of node, with the goal for the ratio between them."""

    label: str
    bind: Callable[[Any, object], Callable[[], Any]]
    is_one_way: bool
    goal: float | None


_JOBS = (
    _Job("send", lambda node, data: partial(node.send, _SERVER, "sink", data), True, 1.3),
    _Job(
        "send with ack=True",
        lambda node, data: partial(node.send, _SERVER, "sink", data, ack=True),
        True,
        1.3,
    ),
    _Job("broadcast", lambda node, data: partial(node.broadcast, "news", data), True, None),
    _Job("call", lambda node, data: partial(node.call, _SERVER, "m", "echo", [data]), False, 1.5),
    _Job("request", lambda node, data: partial(node.request, _SERVER, "echo", data), False, None),
)


def rows(effort: Effort) -> Iterator[Row]:
    """Yield two rows for each job and payload."""
    with ExitStack() as stack:
        node = stack.enter_context(Node("client@127.0.0.1"))
        node.sync_join(_SERVER, _start_server(stack, "node"), timeout=_TIMEOUT_S)
        socket = _connect_zmq(stack) if find_spec("zmq") else None
        for job in _JOBS:
            for name, (payload, divisor) in _PAYLOADS.items():
                sides = [_blocking_side(node, job, payload), _async_side(node, job, payload)]
                if socket is not None:
                    sides.append(partial(_run_zmq, socket, job, payload))
                times = effort.times((4_000 if job.is_one_way else 400) // divisor)
                ours, asynchronous, *zmq = _measure(sides, times, effort)
                case = f"CPU time of a blocking {job.label}, {name}"
                yield compared(case, ours, _ASYNC, asynchronous, job.goal)
                if zmq:
                    yield compared(case, ours, _ZMQ, zmq[0], None)
                else:
                    yield Row(case, min(ours), _ZMQ, None, None, None)


def _measure(sides: list[Side], times: int, effort: Effort) -> list[list[float]]:
    """Return each side's nanoseconds per operation in each round. The order rotates."""
    results: list[list[float]] = [[] for _ in sides]
    for side in sides:
        side(1)
    for number in range(max(1, effort.rounds // _ROUNDS_DIVISOR)):
        for offset in range(len(sides)):
            index = (number + offset) % len(sides)
            results[index].append(run(sides[index], times, time.process_time_ns) / times)
    return results


def _blocking_side(node: BlockingNode, job: _Job, payload: object) -> Side:
    operation = job.bind(node, payload)

    def side(times: int) -> None:
        for _ in range(times):
            operation()
        if job.is_one_way:
            node.call(_SERVER, "m", "confirm", [times], timeout=_TIMEOUT_S)

    return side


def _async_side(node: BlockingNode, job: _Job, payload: object) -> Side:
    operation = job.bind(node.node, payload)

    async def side(times: int) -> None:
        for _ in range(times):
            await operation()
        if job.is_one_way:
            await node.node.call(_SERVER, "m", "confirm", [times], timeout=_TIMEOUT_S)

    return partial(node.run, side)


def _run_zmq(socket: Any, job: _Job, payload: object, times: int) -> None:
    for _ in range(times):
        socket.send_pyobj(("count" if job.is_one_way else "echo", payload))
        if not job.is_one_way:
            socket.recv_pyobj()
    if job.is_one_way:
        socket.send_pyobj(("confirm", None))
        assert socket.recv_pyobj() == times


def _start_server(stack: ExitStack, kind: str) -> str:
    """Start a server process, and return its address."""
    server = stack.enter_context(run_process(sys.executable, "-m", __name__, kind))
    assert server.stdout is not None
    return server.stdout.readline().strip()


def _connect_zmq(stack: ExitStack) -> Any:
    import zmq

    context = stack.enter_context(zmq.Context())
    socket = stack.enter_context(context.socket(zmq.PAIR))
    socket.connect(_start_server(stack, "zmq"))
    return socket


async def _serve_node() -> None:
    received = asyncio.Semaphore(0)

    async def confirm(count: int) -> None:
        for _ in range(count):
            await received.acquire()

    async def consume(inbox: Inbox) -> None:
        async for message in inbox:
            if isinstance(message, Request):
                message.reply(message.message)
            else:
                received.release()

    async with Node(_SERVER) as node:
        node.serve("m", "echo", lambda message: message)
        node.serve("m", "confirm", confirm)
        inboxes = [node.register("sink"), node.register("echo"), node.subscribe("news")]
        print(node.listen_addrs[0], flush=True)
        await asyncio.gather(*map(consume, inboxes))


def _serve_zmq() -> None:
    import zmq

    socket = zmq.Context().socket(zmq.PAIR)
    print(f"tcp://127.0.0.1:{socket.bind_to_random_port('tcp://127.0.0.1')}", flush=True)
    count = 0
    while True:
        action, payload = socket.recv_pyobj()
        if action == "count":
            count += 1
        elif action == "echo":
            socket.send_pyobj(payload)
        else:
            socket.send_pyobj(count)
            count = 0


if __name__ == "__main__":
    if sys.argv[1] == "zmq":
        _serve_zmq()
    else:
        asyncio.run(_serve_node())
