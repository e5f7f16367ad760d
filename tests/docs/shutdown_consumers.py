# SPDX-License-Identifier: Apache-2.0
"""Consumers that replace `work` in the manual's programs for a graceful shutdown."""

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

import anyio

from heliograph.partisan import InboxClosedError

SHOP = "shop@127.0.0.1"
JOB_S = 0.01
BATCH_SIZE = 16
POOL_SIZE = 4


async def process(node, jobs, job):
    """Finish a job only after the shutdown has begun, so that there is always work to lose."""
    while not jobs.closed:  # noqa: ASYNC110 - closing an inbox sets no event
        await anyio.sleep(JOB_S)
    await anyio.sleep(JOB_S)
    await node.send(SHOP, "results", job, ack=True)


def process_in_thread(node, jobs, job):
    """Like `process`, on a blocking node."""
    while not jobs._inbox.closed:
        time.sleep(JOB_S)
    time.sleep(JOB_S)
    node.send(SHOP, "results", job, ack=True)


async def loop(node, jobs):
    async for job in jobs:
        await process(node, jobs, job)


async def stuck(node, jobs):
    async for _ in jobs:
        await anyio.sleep_forever()


async def timeout_loop(node, jobs):
    with suppress(InboxClosedError):
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(1):
                    job = await jobs.receive()
                await process(node, jobs, job)


async def wait_for_loop(node, jobs):
    with suppress(InboxClosedError):
        while True:
            with suppress(TimeoutError):
                await process(node, jobs, await asyncio.wait_for(jobs.receive(), 1))


async def pool(node, jobs, size=POOL_SIZE):
    async def receive():
        with suppress(InboxClosedError):
            while True:
                await process(node, jobs, await jobs.receive())

    async with asyncio.TaskGroup() as tasks:
        for _ in range(size):
            tasks.create_task(receive())


large_pool = partial(pool, size=32)


async def task_per_message(node, jobs):
    async with anyio.create_task_group() as tasks:
        async for job in jobs:
            tasks.start_soon(process, node, jobs, job)


async def queue_and_workers(node, jobs):
    queue = asyncio.Queue(2 * POOL_SIZE)

    async def take_from_queue():
        while True:
            await process(node, jobs, await queue.get())
            queue.task_done()

    async with asyncio.TaskGroup() as tasks:
        workers = [tasks.create_task(take_from_queue()) for _ in range(POOL_SIZE)]
        async for job in jobs:
            await queue.put(job)
        await queue.join()
        for worker in workers:
            worker.cancel()


async def batches(node, jobs):
    batch = []
    with suppress(InboxClosedError):
        while True:
            batch.append(await jobs.receive())
            if len(batch) == BATCH_SIZE:
                await asyncio.gather(*(process(node, jobs, job) for job in batch))
                batch.clear()
    await asyncio.gather(*(process(node, jobs, job) for job in batch))


def thread_loop(node, jobs):
    for job in jobs:
        process_in_thread(node, jobs, job)


def stuck_thread(node, jobs):
    jobs.receive()
    threading.Event().wait()


def threads(node, jobs):
    with ThreadPoolExecutor(POOL_SIZE) as workers:
        for _ in range(POOL_SIZE):
            workers.submit(thread_loop, node, jobs)


def executor(node, jobs):
    with ThreadPoolExecutor(POOL_SIZE) as workers:
        for job in jobs:
            workers.submit(process_in_thread, node, jobs, job)
