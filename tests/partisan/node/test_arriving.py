# SPDX-License-Identifier: Apache-2.0
"""What a node has accepted arrives, though the node leaves or its block ends right after."""

from __future__ import annotations

import ctypes
import logging
from typing import Any

import anyio
import anyio.lowlevel
import pytest

from heliograph.partisan import Limits, Node
from heliograph.testing import Captured
from tests.partisan.node.support import Run, assert_elapsed, receive_exactly
from tests.support.cluster import NO_PINGS, cluster, make_node, wait_until_connected
from tests.support.ports import free_port
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import async_wait_until

MEGABYTE = 1_000_000


@pytest.mark.parametrize("leave", [True, False])
def test_results_arrive_though_the_receiver_is_slow(run: Run, *, leave: bool) -> None:
    taken: list[Any] = []

    async def main() -> None:
        async with make_node("client", protocol=NO_PINGS) as client:
            results = client.register("results", capacity=5)

            async def read() -> None:
                taken.extend(await receive_exactly(results, 250, delay_s=0.002))

            async with anyio.create_task_group() as tasks:
                tasks.start_soon(read)
                async with make_node("worker", protocol=NO_PINGS, limits=Limits()) as worker:
                    await worker.sync_join(client.name, *client.listen_addrs)
                    for number in range(200):
                        await worker.send(client.name, "results", b"%d" % number, ack=True)
                    for number in range(50):
                        await worker.send(client.name, "results", number)
                    if leave:
                        assert await worker.leave() == 0

    run(main)
    assert [each for each in taken if type(each) is bytes] == [b"%d" % n for n in range(200)]
    assert [each for each in taken if type(each) is int] == [*range(50)]


def test_leave_waits_for_an_unreachable_peer(run: Run) -> None:
    async def main() -> None:
        address = f"127.0.0.1:{free_port()}"
        async with (
            make_node("worker", protocol=NO_PINGS) as worker,
            anyio.create_task_group() as tasks,
        ):
            async with make_node("client", listen=address, protocol=NO_PINGS) as client:
                await worker.sync_join(client.name, address)
            await async_wait_until(lambda: worker.members()[0].state == "down")
            for number in range(10):
                await worker.send(client.name, "results", number, ack=True)
            assert await worker.flush(timeout=0.01) == 10
            left: list[int] = []

            async def leave() -> None:
                left.append(await worker.leave(timeout=WAIT_TIMEOUT_S))

            tasks.start_soon(leave)
            client = make_node("client", listen=address, protocol=NO_PINGS)
            results = client.register("results")
            async with client:
                await client.join(worker.name, worker.listen_addrs[0])
                assert await receive_exactly(results, 10) == [*range(10)]
                await async_wait_until(lambda: left)
                assert left == [0]

    run(main)


def test_leave_returns_the_unacknowledged_count(
    run: Run, telemetry_events: Captured, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        async with make_node("worker") as worker:
            async with make_node("client") as client:
                await worker.sync_join(client.name, *client.listen_addrs)
            for number in range(3):
                await worker.send(client.name, "results", number, ack=True)
            with assert_elapsed(0.05):
                assert await worker.leave(timeout=0.05) == 3
            assert await worker.leave(timeout=0.05) == 0

    with caplog.at_level(logging.WARNING):
        run(main)
    assert "not acknowledged within 0.05 s: 3 by client@127.0.0.1" in caplog.text
    telemetry_events.assert_event(
        "partisan.message.dropped", {"count": 3}, {"reason": "departed", "peer": "client@127.0.0.1"}
    )


@pytest.mark.parametrize("leave", [True, False])
def test_megabytes_arrive_that_were_sent_and_replied_last(
    run_on_sockets: Run, *, leave: bool
) -> None:
    async def main() -> None:
        async with (
            make_node("client", protocol=NO_PINGS) as client,
            anyio.create_task_group() as tasks,
        ):
            results = client.register("results")
            joined = anyio.Event()

            async def work() -> None:
                async with make_node("worker", protocol=NO_PINGS) as worker:
                    questions = worker.register("questions")
                    await worker.sync_join(client.name, *client.listen_addrs)
                    joined.set()
                    question = await questions.receive()
                    for each in range(3):
                        await worker.send(client.name, "results", bytes([each]) * MEGABYTE)
                    question.reply(bytes(MEGABYTE))
                    if leave:
                        await worker.leave()

            tasks.start_soon(work)
            await joined.wait()
            answer = await client.request("worker@127.0.0.1", "questions", 1, deadline=60)
            assert answer == bytes(MEGABYTE)
            assert await receive_exactly(results, 3) == [
                bytes([each]) * MEGABYTE for each in range(3)
            ]

    run_on_sockets(main)


def reset(node: Node) -> None:
    """Reset the connections that others have dialled, while no event loop runs."""
    libc = ctypes.CDLL(None, use_errno=True)
    for link in node._driver.links.values():
        if link.side == "server":
            end = link.transport.get_extra_info("socket")
            nowhere = ctypes.create_string_buffer(16)  # AF_UNSPEC: the system disconnects it
            assert libc.connect(end.fileno(), nowhere, 16) == 0


def test_a_peer_may_reset_its_connections_as_it_is_removed(
    run_on_asyncio_sockets: Run, telemetry_events: Captured
) -> None:
    async def main() -> None:
        async with cluster("a", "b", protocol=NO_PINGS) as (a, b):
            reset(b)
            await a.leave(b.name)
            await async_wait_until(lambda: [each.name for each in a.members()] == [a.name])
            left = telemetry_events.named("partisan.membership.peer.leave")
            assert [each.metadata["node"] for each in left][:1] == [a.name]
            downs = telemetry_events.named("partisan.membership.peer.channel.down")
            assert len([each for each in downs if each.metadata["node"] == a.name]) == 3
            await b.leave()
            await a.join(b.name, *b.listen_addrs)
            await wait_until_connected([a, b])

    run_on_asyncio_sockets(main)


@pytest.mark.medium
def test_others_have_their_turn_between_two_large_messages(run_on_asyncio_sockets: Run) -> None:
    """Else a message on another channel waits for one of each program that sends large ones."""
    sent = 0
    within_a_turn: list[int] = []

    async def main() -> None:
        async with cluster("a", "b") as (a, b):
            sink = b.register("sink")

            async def send() -> None:
                nonlocal sent
                while True:
                    await a.send(b.name, "sink", bytes(300_000))
                    sent += 1

            async def read() -> None:
                async for _ in sink:
                    pass

            async with anyio.create_task_group() as tasks:
                tasks.start_soon(read)
                for _ in range(40):
                    tasks.start_soon(send)
                with anyio.fail_after(60):
                    while sent < 300:
                        before = sent
                        await anyio.lowlevel.checkpoint()
                        within_a_turn.append(sent - before)
                tasks.cancel_scope.cancel()

    run_on_asyncio_sockets(main)  # in a turn of trio's, tasks may run several times
    assert max(within_a_turn[1:]) <= 5
