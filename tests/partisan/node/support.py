# SPDX-License-Identifier: Apache-2.0
"""Utilities that several node tests share: messages, raw connections, gauges and tracing."""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager
from dataclasses import replace
from typing import Any

import anyio
import pytest
import sniffio
from anyio.abc import SocketStream

from heliograph import Propagator
from heliograph.partisan import Atom, Inbox, Node, Tls
from heliograph.partisan._protocol.causal import CausalConfig
from heliograph.partisan._transport.framing import build_frame
from heliograph.partisan.wire import encode
from heliograph.partisan.wire._messages import Causal
from heliograph.poller import Poller
from tests.support.cluster import FAST_TIMERS, MILLISECOND
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.virtual_time import is_virtual

Main = Callable[[], Coroutine[Any, Any, Any]]
Run = Callable[[Main], Any]
"""The type of the `run` fixture and its variants."""
IssueCertificate = Callable[..., Tls]
"""The type of the `issue_certificate` fixture."""

SHORT_CAUSAL_TIMEOUT = replace(FAST_TIMERS, causal=CausalConfig(max_wait=50 * MILLISECOND))
"""Protocol settings with which a message waits 50 ms for its causal predecessors."""

_POLL_PERIOD_S = 0.02


@contextmanager
def assert_elapsed(seconds: float) -> Iterator[None]:
    """Assert that the block takes this much virtual time, to within ten milliseconds."""
    assert is_virtual(), "real time is not exact"
    started_at = anyio.current_time()
    yield
    assert anyio.current_time() - started_at == pytest.approx(seconds, abs=0.01)


def unacknowledged_count(node: Node) -> int:
    """Return the number of the node's messages that await acknowledgment."""
    return sum(ledger.unacknowledged_count for ledger in node._core.delivery.ledgers())


async def receive_exactly(inbox: Inbox, count: int, delay_s: float = 0.0) -> list[Any]:
    """Receive `count` messages with a delay after each, and assert that no others are queued."""
    messages = []
    with anyio.fail_after(WAIT_TIMEOUT_S):
        while len(messages) < count:
            messages.append(await inbox.receive())
            if delay_s:
                await anyio.sleep(delay_s)
    assert not len(inbox)
    return messages


async def send_numbers(sender: Node, to: str, name: str, numbers: range, **options: Any) -> None:
    """Send acknowledged numbers as a mix of equally sized binaries and tuples."""
    for number in numbers:
        message = b"%06d" % number if number % 3 else (number,)
        await sender.send(to, name, message, ack=True, **options)


def parse_numbers(messages: list[Any]) -> list[int]:
    """Return the numbers in messages from `send_numbers`."""
    return [int(message) if type(message) is bytes else message[0] for message in messages]


def make_orphan_message(receiver: Node, number: int) -> Any:
    """Return a causal message for the inbox `sink` whose predecessor never arrives."""
    name = Atom(receiver.name)
    order: list[Any] = [(name, [(Atom("x@127.0.0.1"), 5)])]
    clock = ((Atom("y@127.0.0.1"), number),)
    return Causal(Atom("talk"), name, Atom("sink"), order, clock, number).term()


async def send_envelope(sender: Node, receiver: Node, envelope: Any) -> None:
    """Send a forged envelope to the inbox `sink`, which `Node.send` would reject."""
    await sender._sender.send(
        receiver.name, "sink", envelope, None, None, ack=False, is_request=True
    )


def encode_frame(*elements: object) -> bytes:
    """Return the frame of a tuple with these elements."""
    return build_frame(encode(elements))


HELLO_FRAME = encode_frame(Atom("hello"), Atom("x@127.0.0.1"), Atom("undefined"))
"""The frame with which a client introduces itself as `x@127.0.0.1`."""


async def connect(node: Node) -> SocketStream:
    """Open a raw TCP connection to a node."""
    host, port = node.listen_addrs[0].split(":")
    return await anyio.connect_tcp(host, int(port))


async def read_until_closed(stream: SocketStream) -> bytes:
    """Return everything that arrives until the other side closes or resets the connection."""
    data = b""
    try:
        while True:
            data += await stream.receive()
    except anyio.EndOfStream, anyio.BrokenResourceError:
        return data


@contextmanager
def unresponsive_address() -> Iterator[str]:
    """Yield an address at which connections succeed, but nothing is ever sent."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield f"127.0.0.1:{listener.getsockname()[1]}"


class _TaskPoller:
    """Replaces `Poller` on Trio's virtual time, because the clock wouldn't wait for its thread."""

    def __init__(self) -> None:
        self._measurements: list[Callable[[], Awaitable[None]]] = []

    def add(self, _name: str, measure: Callable[[], Awaitable[None]], **_options: object) -> None:
        self._measurements.append(measure)

    async def run(self) -> None:
        while True:
            for measure in self._measurements:
                await measure()
            await anyio.sleep(_POLL_PERIOD_S)


@asynccontextmanager
async def poll_gauges(*nodes: Node) -> AsyncIterator[None]:
    """Emit the nodes' gauge events every 20 ms while the block runs."""
    is_trio = sniffio.current_async_library() == "trio"
    poller = _TaskPoller() if is_trio and is_virtual() else Poller(_POLL_PERIOD_S)
    for node in nodes:
        node.poll_with(poller)
    if isinstance(poller, _TaskPoller):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(poller.run)
            yield
            tasks.cancel_scope.cancel()
    elif is_trio:
        with poller:
            yield
    else:
        async with poller:
            yield


def series(aggregate, name, field="value"):
    """Return a metric's values by the values of its tags."""
    return {
        tuple(dict(point.attributes).values()): getattr(point, field)
        for metric in aggregate.collect()
        if metric.name == name
        for point in metric.points
    }


class RecordingPropagator(Propagator):
    """Injects a fixed `traceparent`, and records the carriers that it extracts from."""

    def __init__(self) -> None:
        self.extracted: list[Mapping[str, str]] = []

    def inject(self, carrier: Any) -> None:
        carrier["traceparent"] = "00-word"

    def extract(self, carrier: Mapping[str, str]) -> Any:
        self.extracted.append(carrier)
        return super().extract(carrier)
