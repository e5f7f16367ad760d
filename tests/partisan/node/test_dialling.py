# SPDX-License-Identifier: Apache-2.0
"""An outgoing connection never closes before it has carried data, which crashes Erlang nodes."""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Any

import anyio
import anyio.abc
import anyio.lowlevel
import pytest

from heliograph.partisan import JoinError, Limits, Node
from heliograph.partisan.discovery.discoverer import query_node_name
from heliograph.partisan.transport.framing import build_frame
from heliograph.partisan.wire import Atom, ListenAddr, encode
from heliograph.partisan.wire.messages import UNDEFINED, ClientHello
from heliograph.testing import Captured
from tests.partisan.node.support import Run
from tests.support.cluster import make_node
from tests.support.waiting import async_wait_until

PEER = "b@127.0.0.1"
HELLO = build_frame(encode((Atom("hello"), Atom(PEER))))


class Listening:
    """Accepts like an Erlang node, whose listener crashes if a client closes before its hello.

    Args:
        greets: Whether it greets when `greet` is called.

    Attributes:
        address: Where.
        accepted: How many it has accepted.
        ended: What each of those has sent that has hung up, and whether it was greeted by then.
    """

    def __init__(self, *, greets: bool) -> None:
        self.address = ""
        self.accepted = 0
        self.ended: list[tuple[bytes, bool]] = []
        self._greets = greets
        self._due = anyio.Event()

    def greet(self) -> None:
        if self._greets:
            self._due.set()

    async def serve(self, stream: anyio.abc.SocketStream) -> None:
        self.accepted += 1
        greeted = False

        async def greet() -> None:
            nonlocal greeted
            await self._due.wait()
            greeted = True
            await stream.send(HELLO)

        data = b""
        async with stream, anyio.create_task_group() as tasks:
            tasks.start_soon(greet)
            try:
                while True:
                    data += await stream.receive()
            except (anyio.EndOfStream, anyio.BrokenResourceError):
                self.ended.append((data, greeted))
            tasks.cancel_scope.cancel()


@asynccontextmanager
async def listening(*, greets: bool) -> AsyncIterator[Listening]:
    peer = Listening(greets=greets)
    listener = await anyio.create_tcp_listener(local_host="127.0.0.1")
    peer.address = f"127.0.0.1:{listener.extra(anyio.abc.SocketAttribute.local_port)}"
    async with listener, anyio.create_task_group() as tasks:
        tasks.start_soon(listener.serve, peer.serve)
        yield peer
        tasks.cancel_scope.cancel()


@contextmanager
def crowded() -> Iterator[str]:
    """An address where dials are not through, since others wait there already."""
    with socket.create_server(("127.0.0.1", 0), backlog=0) as listener:
        address = listener.getsockname()[:2]
        waiting = []
        while True:
            dial = socket.socket()
            dial.settimeout(0.1)
            waiting.append(dial)
            try:
                dial.connect(address)
            except TimeoutError:
                break
        yield "{}:{}".format(*address)
        for dial in waiting:
            dial.close()


async def give_up(peer: Listening) -> None:
    """Join through a node that says nothing, until it is wanted no more."""
    async with make_node("a") as a:
        with pytest.raises(JoinError):
            await a.join(PEER, peer.address, deadline=0.5)
        await async_wait_until(lambda: peer.accepted)
        assert (peer.accepted, peer.ended) == (1, [])
        peer.greet()
        await async_wait_until(lambda: peer.ended)


async def leave(peer: Listening) -> None:
    """Leave while a node is being dialled."""
    async with make_node("a") as a, anyio.create_task_group() as tasks:
        tasks.start_soon(join, a, peer)
        await async_wait_until(lambda: peer.accepted)
        tasks.cancel_scope.cancel()
        peer.greet()
    await async_wait_until(lambda: peer.ended)


async def be_cancelled(peer: Listening) -> None:
    """Be cancelled with all that belongs to it while a node is being dialled."""
    with anyio.CancelScope() as scope:
        async with make_node("a") as a, anyio.create_task_group() as tasks:
            tasks.start_soon(join, a, peer)
            await async_wait_until(lambda: peer.accepted)
            scope.cancel()
            peer.greet()
    await async_wait_until(lambda: peer.ended)


async def look(peer: Listening) -> None:
    """Ask who it is, and do not wait for the answer."""
    host, port = peer.address.split(":")
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(query_node_name, ListenAddr(host, int(port)), None)
        await async_wait_until(lambda: peer.accepted)
        await anyio.wait_all_tasks_blocked()  # until it knows that it is connected
        tasks.cancel_scope.cancel()
        peer.greet()
    await async_wait_until(lambda: peer.ended)


@contextmanager
def unanswered() -> Iterator[tuple[str, Callable[[], list[bytes]]]]:
    """An address that never greets, and a function that returns what each connection carried."""
    with socket.create_server(("127.0.0.1", 0), backlog=1_024) as listener:
        listener.settimeout(0)

        def carried() -> list[bytes]:
            found = []
            while True:
                try:
                    connection, _ = listener.accept()
                except BlockingIOError:
                    return found
                with connection, connection.makefile("rb") as file:
                    connection.settimeout(60)
                    found.append(file.read())

        yield "{}:{}".format(*listener.getsockname()), carried


async def ask_once(address: str) -> None:
    """Ask for the name of the node at an address."""
    host, port = address.split(":")
    await query_node_name(ListenAddr(host, int(port)), None)


async def join_once(address: str) -> None:
    """Start a node and join another."""
    async with make_node("a") as a:
        await a.join(PEER, address, deadline=100)


async def join(node: Node, peer: Listening) -> None:
    await node.join(PEER, peer.address, deadline=100)


Doing = Callable[[Listening], Coroutine[Any, Any, None]]
NODES = pytest.mark.parametrize("do", [give_up, leave])


@NODES
def test_a_dial_goes_on_until_the_peer_greets(run: Run, do: Doing) -> None:
    async def main() -> None:
        async with listening(greets=True) as peer:
            await do(peer)
            assert peer.ended == [(b"", True)]

    run(main)


@NODES
def test_silent_peer_receives_a_hello_before_the_close(run: Run, do: Doing) -> None:
    async def main() -> None:
        async with listening(greets=False) as peer:
            await do(peer)
            hello = build_frame(encode(ClientHello(Atom("a@127.0.0.1"), UNDEFINED).term()))
            assert peer.ended == [(hello, False)]

    run(main)


def test_whoever_is_cancelled_waits_for_a_word_too(run_asyncio: Run) -> None:
    # On trio, connections are tasks, and end with all others; they send an empty frame first.
    async def main() -> None:
        async with listening(greets=True) as peer:
            await be_cancelled(peer)
            assert peer.ended == [(b"", True)]

    run_asyncio(main)


def test_name_query_waits_for_data_before_closing(run: Run) -> None:
    async def main() -> None:
        async with listening(greets=True) as peer:
            await look(peer)
            assert peer.ended == [(b"", True)]

    run(main)


def test_and_then_says_something_itself(run: Run) -> None:
    async def main() -> None:
        async with listening(greets=False) as peer:
            await look(peer)
            assert peer.ended == [(build_frame(b""), False)]

    run(main)


@pytest.mark.parametrize("connect", [ask_once, join_once])
def test_a_connect_cancelled_at_any_moment_never_closes_without_data(
    run_on_sockets: Run, connect: Callable[[str], Coroutine[Any, Any, None]]
) -> None:
    async def main() -> None:
        async with anyio.create_task_group() as tasks:
            for turns in range(50):
                tasks.start_soon(cancelled_after, turns)

    async def cancelled_after(turns: int) -> None:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(connect, address)
            for _ in range(turns):
                await anyio.lowlevel.checkpoint()
            tasks.cancel_scope.cancel()

    with unanswered() as (address, carried):
        run_on_sockets(main)
        found = carried()
    assert found
    assert all(found), found


def test_expired_deadline_prevents_dialing(run: Run) -> None:
    async def main() -> None:
        async with listening(greets=False) as peer:
            host, port = peer.address.split(":")
            with anyio.move_on_after(0):
                await query_node_name(ListenAddr(host, int(port)), None)
            async with make_node("a") as a:
                with pytest.raises(JoinError):
                    await a.join(PEER, peer.address, deadline=0)
            assert peer.accepted == 0

    run(main)


def test_leaving_does_not_wait_for_a_dial_that_is_not_through(
    run_on_sockets: Run, telemetry_events: Captured
) -> None:
    async def main() -> None:
        with crowded() as address:
            async with make_node("a", limits=Limits(closing=100.0)) as a:
                with pytest.raises(JoinError):
                    await a.join(PEER, address, deadline=0.1)
                before = anyio.current_time()
            assert anyio.current_time() - before < 50

    run_on_sockets(main)
    telemetry_events.assert_event("partisan.socket.connect", None, {"peer": PEER})


def test_nor_for_one_that_has_not_greeted_where_there_is_no_time(run: Run) -> None:
    async def main() -> None:
        async with listening(greets=False) as peer:
            async with (
                make_node("a", limits=Limits(closing=0.01)) as a,
                anyio.create_task_group() as tasks,
            ):
                tasks.start_soon(join, a, peer)
                await async_wait_until(lambda: peer.accepted)
                tasks.cancel_scope.cancel()
            await async_wait_until(lambda: peer.ended)
            ((data, _),) = peer.ended
            assert data

    run(main)


def test_a_transport_is_not_closed_while_it_says_that_it_has_room(
    run_on_asyncio_sockets: Run,
) -> None:
    async def main() -> None:
        async with make_node("a") as a, make_node("b") as b:
            await a.sync_join(b.name, *b.listen_addrs)
            link = next(each for each in a._driver.links.values() if each.side == "client")
            link.pause_writing()
            link.close("failure")
            link.resume_writing()
            assert not link.transport.is_closing()
            await async_wait_until(link.transport.is_closing)

    run_on_asyncio_sockets(main)


def test_broken_connection_receives_no_writes(
    run_on_asyncio_sockets: Run, caplog: pytest.LogCaptureFixture, telemetry_events: Captured
) -> None:
    """asyncio logs each write after the fifth, and a node has much to write after a pause."""

    async def main() -> None:
        async with make_node("a") as a, make_node("b") as b:
            await a.sync_join(b.name, *b.listen_addrs)
            link = next(each for each in a._driver.links.values() if each.side == "client")
            link.transport.abort()
            for _ in range(10):
                await a.send(b.name, "sink", b"lost")
                link.flush()

    run_on_asyncio_sockets(main)

    assert "socket.send() raised exception" not in caplog.text
    telemetry_events.assert_event("partisan.message.dropped", metadata={"reason": "disconnected"})
