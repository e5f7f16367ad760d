# SPDX-License-Identifier: Apache-2.0
"""The manual's recipe moves the jobs of a worker that retires or dies to another worker."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from heliograph.partisan import NotConnectedError, ProtocolConfig
from tests.support.cluster import Cluster
from tests.support.job_recipe import submit, work
from tests.support.virtual_time import virtual_time
from tests.support.waiting import async_wait_until

JOB_DURATION_S = 10
"""Longer than the default timeout of a request."""
REJECTION_WINDOW_S = 60


class Fleet:
    """A shop and its workers, which run one job at a time and return its square."""

    def __init__(self, nodes, shop):
        self.nodes = nodes
        self.shop = shop
        self.inboxes = {}
        self.consumers = {}
        self.started = []
        self.finished = []

    def submit(self, job, **options):
        return asyncio.create_task(submit(self.shop, job, **options))

    async def start_worker(self):
        worker = await self.nodes.start(f"worker-{len(self.inboxes)}")
        self.inboxes[worker] = worker.register("jobs")
        self.consumers[worker] = asyncio.create_task(work(self.inboxes[worker], self._run_job))
        await worker.sync_join(self.shop.name, self.shop.listen_addrs)
        return worker

    async def retire(self, worker):
        """Stop a worker whose deadline has expired."""
        self.inboxes[worker].close()
        self.consumers[worker].cancel()
        await worker.leave()
        await self.nodes.stop(worker)

    async def kill(self, worker):
        self.consumers[worker].cancel()
        await self.nodes.crash(worker)

    async def wait_for_starts(self, count):
        await async_wait_until(lambda: len(self.started) == count)

    async def _run_job(self, job):
        self.started.append(job)
        await asyncio.sleep(JOB_DURATION_S)
        self.finished.append(job)
        return job**2


@asynccontextmanager
async def running_fleet():
    async with Cluster(protocol=ProtocolConfig()) as nodes:
        yield Fleet(nodes, await nodes.start("shop"))


@virtual_time
async def test_rejected_job_runs_once_on_another_worker(telemetry_events):
    async with running_fleet() as fleet:
        retiring = await fleet.start_worker()
        fleet.inboxes[retiring].close()
        reply = fleet.submit(3, attempts=1)
        await async_wait_until(lambda: len(telemetry_events.named("*.request.exception")) > 3)

        await fleet.start_worker()

        assert await reply == ("ok", 9)
        assert fleet.started == [3]


@pytest.mark.medium
@pytest.mark.parametrize("stop", [Fleet.retire, Fleet.kill])
@virtual_time
async def test_running_and_unread_jobs_move_to_another_worker(stop):
    async with running_fleet() as fleet:
        worker = await fleet.start_worker()
        replies = [fleet.submit(job) for job in range(3)]
        await async_wait_until(lambda: fleet.started and len(fleet.inboxes[worker]) == 2)

        await stop(fleet, worker)
        await fleet.start_worker()

        assert await asyncio.gather(*replies) == [("ok", 0), ("ok", 1), ("ok", 4)]
        assert sorted(fleet.started) == [0, 0, 1, 2]
        assert sorted(fleet.finished) == [0, 1, 2]


@pytest.mark.medium
@virtual_time
async def test_one_attempt_raises_for_the_canceled_job_and_moves_the_unread_one():
    async with running_fleet() as fleet:
        worker = await fleet.start_worker()
        canceled, unread = [fleet.submit(job, attempts=1) for job in (1, 2)]
        await async_wait_until(lambda: fleet.started and len(fleet.inboxes[worker]) == 1)

        await fleet.retire(worker)
        await fleet.start_worker()

        with pytest.raises(NotConnectedError):
            await canceled
        assert await unread == ("ok", 4)
        assert fleet.started == [1, 2]


@pytest.mark.medium
@pytest.mark.parametrize("attempts", [1, 3])
@virtual_time
async def test_job_whose_workers_are_killed_raises_after_its_attempts(attempts):
    async with running_fleet() as fleet:
        reply = fleet.submit(3, attempts=attempts)
        for attempt in range(1, attempts + 1):
            worker = await fleet.start_worker()
            await fleet.wait_for_starts(attempt)
            await fleet.kill(worker)
        await fleet.start_worker()

        with pytest.raises(NotConnectedError) as failure:
            await reply
        assert failure.value.may_have_started
        assert fleet.started == [3] * attempts


@pytest.mark.medium
@virtual_time
async def test_failing_job_is_not_retried_and_the_worker_continues():
    async with running_fleet() as fleet:
        await fleet.start_worker()

        status, description = await fleet.submit("three")

        assert status == "error"
        assert "TypeError" in description
        assert await fleet.submit(3) == ("ok", 9)
        assert fleet.started == ["three", 3]


@pytest.mark.medium
@virtual_time
async def test_timeout_raises_without_a_retry_and_the_job_still_runs():
    async with running_fleet() as fleet:
        await fleet.start_worker()
        await fleet.start_worker()

        with pytest.raises(TimeoutError):
            await fleet.submit(3, timeout=1)

        await async_wait_until(lambda: fleet.finished)
        assert fleet.started == [3]


@pytest.mark.medium
@virtual_time
async def test_job_without_a_worker_times_out():
    async with running_fleet() as fleet:
        with pytest.raises(TimeoutError):
            await fleet.submit(3, timeout=5)


@pytest.mark.medium
@virtual_time
async def test_job_for_a_long_closed_inbox_is_dropped_and_moves_at_the_leave(telemetry_events):
    async with running_fleet() as fleet:
        worker = await fleet.start_worker()
        fleet.inboxes[worker].close()
        await asyncio.sleep(REJECTION_WINDOW_S + 1)
        reply = fleet.submit(3)
        await async_wait_until(lambda: telemetry_events.named("partisan.message.dropped"))

        await fleet.retire(worker)
        await fleet.start_worker()

        assert await reply == ("ok", 9)
        telemetry_events.assert_event("partisan.message.dropped", reason="unknown_name")
