# SPDX-License-Identifier: Apache-2.0
"""Requests whose answer comes too late: the node that answers learns it."""

from __future__ import annotations

import anyio
import pytest

from heliograph.partisan import (
    Channel,
    FullMesh,
    HyParView,
    Manager,
    Node,
    NodeClosedError,
    NoReplyError,
    NotConnectedError,
)
from heliograph.partisan.services import messaging
from heliograph.testing import Captured
from tests.partisan.node.support import Run
from tests.support.cluster import cluster, make_node
from tests.support.virtual_time import virtual_time
from tests.support.waiting import async_wait_until


@pytest.mark.parametrize("manager", [FullMesh, HyParView])
def test_a_reply_that_nothing_waits_for_says_so(
    run: Run, manager: type[Manager], telemetry_events: Captured
) -> None:
    async def main() -> None:
        async with (
            make_node("boss", manager=manager()) as boss,
            make_node("ant", manager=manager()) as ant,
        ):
            wanted = boss.register("jobs")
            await ant.sync_join(boss.name, *boss.listen_addrs)
            with pytest.raises(NoReplyError):
                await ant.request(boss.name, "jobs", b"late", deadline=0.01)
            with anyio.move_on_after(0.01):
                await ant.request(boss.name, "jobs", b"cancelled", deadline=100)
            late, cancelled = await wanted.receive(), await wanted.receive()
            await async_wait_until(lambda: len(boss._messaging._abandoned_requests) == 2)

            async def work() -> None:
                assert await ant.request(boss.name, "jobs", b"in time", deadline=100) == b"job"

            async with anyio.create_task_group() as tasks:
                tasks.start_soon(work)
                request = await wanted.receive()
                assert [each.reply(b"job") for each in (late, cancelled, request)] == [
                    False,
                    False,
                    True,
                ]

    run(main)
    telemetry_events.assert_none("partisan.message.dropped")


@pytest.mark.parametrize("restarted", [False, True])
def test_also_if_the_node_that_asked_has_ended(run: Run, restarted: bool) -> None:
    async def request_until_disconnected(ant: Node, boss: Node) -> None:
        with pytest.raises((NotConnectedError, NodeClosedError)):
            await ant.request(boss.name, "jobs", b"first", deadline=100)

    async def answered(ant: Node, boss: Node) -> None:
        assert await ant.request(boss.name, "jobs", b"second", deadline=100) == b"job"

    async def main() -> None:
        async with make_node("boss") as boss, anyio.create_task_group() as tasks:
            wanted = boss.register("jobs")
            async with make_node("ant") as ant:
                await ant.sync_join(boss.name, *boss.listen_addrs)
                tasks.start_soon(request_until_disconnected, ant, boss)
                first = await wanted.receive()
            await async_wait_until(lambda: not boss._driver.is_connected_by(ant.name))
            if not restarted:
                assert not first.reply(b"job")
                return
            async with make_node("ant") as ant, anyio.create_task_group() as more:
                await ant.join(boss.name, *boss.listen_addrs)
                more.start_soon(answered, ant, boss)
                second = await wanted.receive()
                assert [first.reply(b"job"), second.reply(b"job")] == [False, True]

    run(main)


def test_also_of_a_program_to_itself(run: Run) -> None:
    async def main() -> None:
        async with make_node("a") as node:
            inbox = node.register("jobs")
            with pytest.raises(NoReplyError):
                await node.request(node.name, "jobs", b"late", deadline=0.01)
            assert not (await inbox.receive()).reply(b"job")

    run(main)


def test_the_first_of_two_replies_counts(run: Run) -> None:
    async def main() -> None:
        async with (
            make_node("boss") as boss,
            make_node("ant") as ant,
            anyio.create_task_group() as tasks,
        ):
            wanted = boss.register("jobs")
            await ant.sync_join(boss.name, *boss.listen_addrs)

            async def answer() -> None:
                request = await wanted.receive()
                request.reply(b"first")
                request.reply(b"second")

            tasks.start_soon(answer)
            assert await ant.request(boss.name, "jobs", b"which") == b"first"

    run(main)


def test_only_the_latest_are_remembered(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(messaging, "_MAX_ABANDONED_REQUESTS", 2)

    async def main() -> None:
        async with make_node("a") as node:
            for number in (1, 2, 3):
                node._messaging.request_abandoned(number)
            assert [*node._messaging._abandoned_requests] == [2, 3]

    run(main)


@virtual_time
async def test_replies_do_not_replace_each_other_if_the_default_channel_is_monotonic():
    async with cluster("a", "b", channels=[Channel("undefined", monotonic=True)]) as (a, b):
        inbox = b.register("echo")

        async def expect_echo(number):
            assert await a.request(b.name, "echo", number) == number

        async with anyio.create_task_group() as tasks:
            requests = []
            for number in range(3):
                tasks.start_soon(expect_echo, number)
                requests.append(await inbox.receive())
            for request in requests:
                request.reply(request.message)
