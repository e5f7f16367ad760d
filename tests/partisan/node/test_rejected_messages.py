# SPDX-License-Identifier: Apache-2.0
"""Messages for a full or closed inbox stay queued at their sender, and block nothing else."""

from __future__ import annotations

from typing import Any

import anyio
import pytest

from heliograph.partisan import Inbox, InboxClosedError
from tests.partisan.node.support import (
    Run,
    parse_numbers,
    receive_exactly,
    send_numbers,
    unacknowledged_count,
)
from tests.support.cluster import NO_PINGS, cluster, make_node
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import async_wait_until


async def drain(inbox: Inbox) -> list[Any]:
    return [message async for message in inbox]


@pytest.mark.medium
async def test_messages_for_a_closed_inbox_wait_for_reregistration(run: Run) -> None:
    async with (
        cluster("a", "b", protocol=NO_PINGS) as (a, b),
        anyio.create_task_group() as tasks,
    ):
        jobs, others = b.register("jobs"), b.register("others")
        tasks.start_soon(send_numbers, a, b.name, "jobs", range(3000))
        tasks.start_soon(send_numbers, a, b.name, "others", range(3000))
        await async_wait_until(lambda: len(jobs) > 500)
        jobs.close()
        done = parse_numbers(await drain(jobs))
        # The other inbox is unaffected, and the queued jobs count as unacknowledged.
        assert parse_numbers(await receive_exactly(others, 3000)) == [*range(3000)]
        await async_wait_until(lambda: unacknowledged_count(a) == 3000 - len(done))
        assert await a.flush(timeout=0.01) == 3000 - len(done)
        await send_numbers(a, b.name, "jobs", range(3000, 3010))
        with pytest.raises(InboxClosedError):
            jobs.receive_nowait()
        with b.register("jobs") as again:
            done += parse_numbers(await receive_exactly(again, 3010 - len(done)))
            assert done == [*range(3010)]
            assert await a.flush(timeout=WAIT_TIMEOUT_S) == 0
            # New jobs use the shared stream again.
            await send_numbers(a, b.name, "jobs", range(5))
            assert parse_numbers(await receive_exactly(again, 5)) == [*range(5)]
            assert all(not stream.per_name_streams for stream in a._core.delivery.streams())


@pytest.mark.medium
async def test_worker_that_drains_its_inbox_before_stopping_loses_no_messages(run: Run) -> None:
    done: list[int] = []
    async with make_node("a", protocol=NO_PINGS) as a:
        results = a.register("results")
        for incarnation in range(4):
            async with make_node("b", protocol=NO_PINGS) as b:
                jobs = b.register("jobs")
                await b.sync_join(a.name, a.listen_addrs[0])
                # Some jobs are still in flight when the inbox is closed.
                await send_numbers(
                    a, b.name, "jobs", range(incarnation * 700, (incarnation + 1) * 700)
                )
                if incarnation < 3:
                    jobs.close()
                    done += parse_numbers(await drain(jobs))
                else:
                    done += parse_numbers(await receive_exactly(jobs, 2800 - len(done)))
                await b.send(a.name, "results", incarnation, ack=True)
        assert done == [*range(2800)]
        assert await receive_exactly(results, 4) == [*range(4)]


async def test_closing_node_acknowledges_nothing(run: Run) -> None:
    async with make_node("a", protocol=NO_PINGS) as a:
        async with (
            anyio.create_task_group() as tasks,
            make_node("b", protocol=NO_PINGS) as b,
        ):
            jobs = b.register("jobs")
            await b.sync_join(a.name, a.listen_addrs[0])
            # This message delays the shutdown, so that jobs arrive during it.
            await b.send(a.name, "nobody", 1, ack=True)

            async def send_late() -> None:
                await async_wait_until(lambda: jobs.closed)
                assert b.running
                await send_numbers(a, b.name, "jobs", range(10))

            tasks.start_soon(send_late)
        assert not len(jobs)
        assert await a.flush(timeout=0.1) == 10


@pytest.mark.thorough
@pytest.mark.parametrize("ack", [True, False])
async def test_full_inbox_does_not_block_replies_or_calls(run: Run, *, ack: bool) -> None:
    async with (
        cluster("a", "b", protocol=NO_PINGS) as (a, b),
        anyio.create_task_group() as tasks,
    ):
        jobs, prices, states = (
            b.register("jobs", capacity=5),
            a.register("prices"),
            b.register("states"),
        )
        a.serve("shop", "price", lambda job: job)
        b.serve("worker", "state", lambda: b"well")

        async def answer(inbox: Inbox) -> None:
            async for request in inbox:
                request.reply(request.message)

        async def flood() -> None:
            for number in range(20_000):
                await a.send(b.name, "jobs", b"%06d" % number, ack=ack)

        tasks.start_soon(answer, prices)
        tasks.start_soon(answer, states)
        tasks.start_soon(flood)
        await async_wait_until(lambda: len(jobs) >= 5)
        for number in range(5):
            assert await jobs.receive() == b"%06d" % number
            assert await b.request(a.name, "prices", number, timeout=100) == number
            assert await b.call(a.name, "shop", "price", [number], timeout=100) == number
            assert await a.call(b.name, "worker", "state", timeout=100) == b"well"
            if ack:
                assert await a.request(b.name, "states", number, timeout=100) == number
        received = await receive_exactly(jobs, 19_995)
        assert received == [b"%06d" % number for number in range(5, 20_000)]
        tasks.cancel_scope.cancel()


@pytest.mark.parametrize("ending", ["leave", "exit"])
async def test_shutdown_warning_names_an_unregistered_inbox(run: Run, ending: str, caplog) -> None:
    async with make_node("b") as b, make_node("a") as a:
        await a.sync_join(b.name, b.listen_addrs)
        await a.send(b.name, "misspelled", 1, ack=True)
        if ending == "leave":
            await a.leave()

    assert "'misspelled'" in caplog.text
