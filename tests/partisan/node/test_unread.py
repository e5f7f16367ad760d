# SPDX-License-Identifier: Apache-2.0
"""What was acknowledged is not lost, though a process ends or a connection is missing."""

from __future__ import annotations

import pytest

from tests.partisan.node.conftest import Run
from tests.partisan.node.test_arriving import take
from tests.partisan.node.test_refusing import numbers_of, send_all
from tests.support.cluster import SLOW_PINGS, Proxy, cluster, make_node
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import async_wait_until


def test_unread_messages_are_redelivered_after_a_restart(run: Run) -> None:
    async def main() -> None:
        async with cluster("a", protocol=SLOW_PINGS) as (a,):
            async with cluster("b", protocol=SLOW_PINGS) as (b,):
                jobs, others = b.register("jobs"), b.register("others")
                await b.sync_join(a.name, a.listen_addrs[0])
                await send_all(a, b.name, "others", range(10))
                await send_all(a, b.name, "jobs", range(100))
                assert await a.flush(timeout=WAIT_TIMEOUT_S) == 0
                assert numbers_of(await take(others, 10)) == [*range(10)]
                assert numbers_of([await jobs.receive() for _ in range(40)]) == [*range(40)]
            # It has ended with 60 messages in its inbox. They were acknowledged.
            again = make_node("b", protocol=SLOW_PINGS)
            jobs, others = again.register("jobs"), again.register("others")
            async with again:
                await again.sync_join(a.name, a.listen_addrs[0])
                assert numbers_of(await take(jobs, 60)) == [*range(40, 100)]
                await send_all(a, again.name, "others", range(1))
                assert numbers_of(await take(others, 1)) == [0]
                streams = a._core.delivery.streams_to(again.name)
                # The next run reports what it has read, too.
                await async_wait_until(lambda: all(each.unread is not None for each in streams))
                await async_wait_until(lambda: not any(map(len, [each.unread for each in streams])))

    run(main)


@pytest.mark.parametrize("as_original", [True, False])
def test_acknowledgements_wait_for_a_connection(run_asyncio: Run, *, as_original: bool) -> None:
    """A node is dialled and sent messages, but reaches the sender only later."""

    async def main() -> None:
        async with (
            Proxy() as proxy,
            make_node("b", protocol=SLOW_PINGS, as_original=as_original) as b,
            make_node(
                "a", protocol=SLOW_PINGS, as_original=as_original, advertise=proxy.address
            ) as a,
        ):
            proxy.to(a)
            proxy.harm = "swallow"
            jobs = b.register("jobs")
            await a.join(b.name, b.listen_addrs[0])
            await async_wait_until(lambda: a.members()[1].state == "up")
            await send_all(a, b.name, "jobs", range(10), partition_key=1)
            await async_wait_until(
                lambda: sum(each.retransmitted for each in a._core.delivery.streams()) >= 30
            )
            assert a._driver.unacknowledged_count() == 10
            proxy.harm = "none"
            proxy.cut()
            assert await a.flush(timeout=WAIT_TIMEOUT_S) == 0
            assert sorted(numbers_of(await take(jobs, 10))) == [*range(10)]
            assert not len(jobs)

    run_asyncio(main)
