# SPDX-License-Identifier: Apache-2.0
"""A shop and its workers, which follow the manual's recipe and get a new name at each deploy."""

import asyncio
import itertools
from contextlib import suppress
from functools import partial
from random import Random

from heliograph.partisan import Node
from tests.alerting.situations.cluster_app import abort_connections
from tests.support.job_recipe import submit, work

WORKER_COUNT = 3
CONSUMERS_PER_WORKER = 20
JOBS_PER_JOB_DURATION = 30


class JobFleet:
    """Starts and replaces the nodes.

    Attributes:
        is_loaded: Whether the shop hands out jobs.
        submitted: The jobs that the shops have handed out.
        confirmed: The jobs whose result they have received.
    """

    def __init__(self, world, *, job_duration_s, deadline_s):
        self.world = world
        self.is_loaded = False
        self.submitted = []
        self.confirmed = []
        self.workers = []
        self._job_duration_s = job_duration_s
        self._deadline_s = deadline_s
        self._shop = None
        self._numbers = itertools.count()
        self._processes = {}

    async def start(self):
        self._shop = await self._start("shop", self._run_shop, contact=None)
        for _ in range(WORKER_COUNT):
            await self.add_worker()

    async def add_worker(self):
        self.workers.append(await self._start("worker", self._run_worker, contact=self._shop))

    async def replace_worker(self):
        await self._processes[self.workers.pop(0)].stop()
        await self.add_worker()

    async def kill_worker(self):
        await self._processes[self.workers.pop(0)].kill()

    async def replace_shop(self):
        await self._processes[self._shop].stop()
        self._shop = await self._start("shop", self._run_shop, contact=self.workers[0])

    async def _start(self, service, program, *, contact):
        name = f"{service}-{next(self._numbers)}"
        node = Node(f"{name}@127.0.0.1", rng=Random(name))
        is_ready = asyncio.Event()

        async def join(process):
            process.on_crash = partial(abort_connections, node)
            node.poll_with(process)
            if contact is not None:
                await node.sync_join(contact.name, contact.listen_addrs)
            is_ready.set()

        self._processes[node] = self.world.start(
            partial(program, node, join), service=service, host=name
        )
        await is_ready.wait()
        return node

    async def _run_worker(self, node, join, process):
        jobs = node.register("jobs")
        async with node:
            consumers = asyncio.gather(
                *(work(jobs, self._run_job) for _ in range(CONSUMERS_PER_WORKER))
            )
            await join(process)
            await wait_for_sigterm(process)
            jobs.close()
            with suppress(TimeoutError):  # the shop retries the canceled jobs
                await asyncio.wait_for(consumers, self._deadline_s)
            await node.leave()

    async def _run_job(self, job):
        await asyncio.sleep(self._job_duration_s)
        return job

    async def _run_shop(self, node, join, process):
        async with node:
            await join(process)
            async with asyncio.TaskGroup() as tasks:
                producer = tasks.create_task(self._produce(node, tasks))
                await wait_for_sigterm(process)
                producer.cancel()
            await node.leave()

    async def _produce(self, node, tasks):
        while True:
            await asyncio.sleep(self._job_duration_s / JOBS_PER_JOB_DURATION)
            if self.is_loaded:
                job = len(self.submitted)
                self.submitted.append(job)
                tasks.create_task(self._hand_out(node, job))

    async def _hand_out(self, node, job):
        _, result = await submit(node, job)
        self.confirmed.append(result)


async def wait_for_sigterm(process):
    """Return when the process is stopped. If it is killed, the cancellation propagates."""
    try:
        await asyncio.Event().wait()
    except asyncio.CancelledError:
        if process.is_hung:
            raise
        asyncio.current_task().uncancel()
