# SPDX-License-Identifier: Apache-2.0
"""An inbox with the default capacity is also full at a total size of `ack=True` messages."""

from __future__ import annotations

from math import inf

import anyio
import pytest

from heliograph.partisan import Channel, Limits, NoReplyError
from tests.partisan.node.support import receive_exactly
from tests.support.cluster import NO_PINGS, cluster, make_node
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.virtual_time import virtual_time
from tests.support.waiting import wait_until

LIMITS = Limits(inbox_bytes=1_000_000, shutdown_timeout=2)
JOBS = [(number, bytes(100_000)) for number in range(30)]
FITTING_COUNT = 10


async def send_jobs(sender, receiver, **options):
    for job in JOBS:
        await sender.send(receiver.name, "jobs", job, ack=True, partition_key=0, **options)
    await anyio.sleep(1)


@pytest.mark.parametrize(
    "options",
    [
        {},
        pytest.param({"channel": "packed"}, marks=pytest.mark.medium),
        pytest.param({"causal": "jobs"}, marks=pytest.mark.medium),
    ],
    ids=["plain", "compressed", "causal"],
)
@virtual_time
async def test_messages_beyond_the_limit_wait_at_the_sender(options):
    settings = {"channels": [Channel("packed", compression=True)], "causal_labels": ["jobs"]}
    async with cluster("a", "b", limits=LIMITS, protocol=NO_PINGS, **settings) as (a, b):
        jobs = b.register("jobs")
        news = b.register("news")
        await send_jobs(a, b, **options)
        await a.send(b.name, "news", "not blocked", ack=True, channel=options.get("channel"))

        assert await news.receive() == "not blocked"
        assert len(jobs) <= FITTING_COUNT + 1
        assert await a.flush(timeout=1) >= len(JOBS) - FITTING_COUNT - 1
        assert await receive_exactly(jobs, len(JOBS)) == JOBS
        assert await a.flush() == 0


@pytest.mark.medium
@pytest.mark.parametrize(
    ("limits", "options"),
    [
        (LIMITS, {"capacity": 10_000}),
        (LIMITS, {"overflow": "drop_old"}),
        (Limits(inbox_bytes=inf), {}),
    ],
    ids=["explicit capacity", "dropping", "no limit"],
)
@virtual_time
async def test_other_inboxes_accept_everything(limits, options):
    async with cluster("a", "b", limits=limits, protocol=NO_PINGS) as (a, b):
        jobs = b.register("jobs", **options)
        await send_jobs(a, b)

        assert await a.flush(timeout=1) == 0
        assert [jobs.receive_nowait() for _ in JOBS] == JOBS


@pytest.mark.medium
@virtual_time
async def test_message_that_exceeds_the_limit_is_delivered():
    async with cluster("a", "b", limits=Limits(inbox_bytes=1000), protocol=NO_PINGS) as (a, b):
        jobs = b.register("jobs")
        await send_jobs(a, b)

        assert await receive_exactly(jobs, len(JOBS)) == JOBS


@pytest.mark.medium
@virtual_time
async def test_messages_in_erlangs_format_pause_the_connection():
    async with cluster("a", "b", limits=LIMITS, protocol=NO_PINGS) as (a, b):
        jobs = b.register("jobs")
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(lambda: send_jobs(a, b, retransmission=False))
            await anyio.sleep(1)

            assert len(jobs) < 2 * FITTING_COUNT  # a read delivers several messages
            assert await receive_exactly(jobs, len(JOBS)) == JOBS


@virtual_time
async def test_waiting_sender_logs_the_setting(caplog):
    async with cluster("a", limits=LIMITS) as (a,):
        jobs = a.register("jobs")
        with pytest.raises(NoReplyError):
            await send_jobs(a, a, timeout=6)

        assert "Limits.inbox_bytes" in caplog.text
        assert await receive_exactly(jobs, FITTING_COUNT) == JOBS[:FITTING_COUNT]


@pytest.mark.medium
def test_blocking_consumer_resumes_its_sender():
    with make_node("a") as a, make_node("b", limits=LIMITS) as b:
        jobs = b.register("jobs")
        a.sync_join(b.name, b.listen_addrs)
        for job in JOBS:
            a.send(b.name, "jobs", job, ack=True)
        wait_until(lambda: b.run(len, jobs._inbox) > FITTING_COUNT)

        assert [jobs.receive(timeout=WAIT_TIMEOUT_S) for _ in JOBS] == JOBS
