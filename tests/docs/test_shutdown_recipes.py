# SPDX-License-Identifier: Apache-2.0
"""The manual's programs for a graceful shutdown lose no job on SIGTERM, whatever the consumer."""

from __future__ import annotations

import asyncio
import re
import sys
from contextlib import asynccontextmanager, suppress
from itertools import count

import pytest

from heliograph.partisan import Limits, UnknownNodeError
from tests.docs.page_runner import CODE_BLOCK
from tests.support.cluster import make_node
from tests.support.ports import free_port
from tests.support.processes import EXAMPLES, REPOSITORY, background_process
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.virtual_time import real_time
from tests.support.waiting import async_wait_until

pytestmark = pytest.mark.slow

WORKER = "worker@127.0.0.1"
BACKLOG = 60
CONSUMERS = [
    ("worker.py", None),
    ("worker.py", "loop"),
    ("worker.py", "timeout_loop"),
    ("worker.py", "wait_for_loop"),
    ("worker.py", "pool"),
    ("worker.py", "large_pool"),
    ("worker.py", "task_per_message"),
    ("worker.py", "queue_and_workers"),
    ("worker.py", "batches"),
    ("threaded_worker.py", None),
    ("threaded_worker.py", "threads"),
    ("threaded_worker.py", "executor"),
    ("trio_worker.py", None),
    ("trio_worker.py", "loop"),
    ("trio_worker.py", "task_per_message"),
    ("chat.py", "loop"),
    ("chat.py", "task_per_message"),
]
"""Each program with the consumers that replace its own, which is None."""


def replace_once(pattern, replacement, program):
    program, replaced_count = re.subn(pattern, replacement, program)
    assert replaced_count == 1, pattern
    return program


def read_program(name):
    if (example := EXAMPLES / "cluster" / name).exists():
        return example.read_text("utf-8")
    pages = [REPOSITORY / "docs/clustering" / page for page in ("membership.md", "quickstart.md")]
    blocks = CODE_BLOCK.findall("".join(page.read_text("utf-8") for page in pages))
    (program,) = [block for _, block in blocks if block.startswith(f"# {name}\n")]
    return program


def turn_chat_into_worker(program):
    """Give the chat's lifespan the same node, inbox and consumer as the other programs."""
    program = replace_once(r'"web@.*chat"', f'"{WORKER}", listen="127.0.0.1:10201"', program)
    program = replace_once(r"subscribe\(.*\)", 'register("jobs")', program)
    program = replace_once(r"fan_out\(inbox\)", "work(node, inbox)", program)
    program = replace_once(r"(logging\.exc.*\n)", r"\1        # await node.leave()\n", program)
    return program + 'import uvicorn\nuvicorn.run(app, port=0, ws="none", log_level="warning")\n'


def adapt_program(name, consumer, address, *, leave, deadline_s):
    program = read_program(name)
    if name == "chat.py":
        program = turn_chat_into_worker(program)
    program = replace_once(r"127\.0\.0\.1:10201", address, program)
    program = replace_once(r"(timeout=|current_time\(\) \+ )4\b", rf"\g<1>{deadline_s}", program)
    if leave and "WILL_RETURN" in program:
        program = replace_once("WILL_RETURN = True", "WILL_RETURN = False", program)
    elif leave:
        program = replace_once(r"# ((await )?node\.leave\(\))", r"\1", program)
    *definitions, start = program.split("\n\n\n")
    if consumer:
        definitions.append(f"from tests.docs.shutdown_consumers import {consumer} as work")
    return "\n".join([*definitions, start])


@asynccontextmanager
async def running_worker(shop, name, consumer, *, leave=False, deadline_s=WAIT_TIMEOUT_S):
    """Run a program, and yield its process once its inbox has accepted the backlog."""
    address = f"127.0.0.1:{free_port()}"
    program = adapt_program(name, consumer, address, leave=leave, deadline_s=deadline_s)
    with background_process(sys.executable, "-c", program, cwd=REPOSITORY) as process:
        await shop.sync_join(WORKER, address)
        for job in range(BACKLOG):
            await shop.send(WORKER, "jobs", job, ack=True)
        assert await shop.flush() == 0
        yield process


async def terminate_while_sending(shop, process):
    """Send SIGTERM, and more jobs until the process exits. Return all jobs that were sent."""
    sent = [*range(BACKLOG)]
    process.terminate()
    async with asyncio.timeout(2 * WAIT_TIMEOUT_S):
        for job in count(BACKLOG):
            with suppress(UnknownNodeError):  # the worker has left
                await shop.send(WORKER, "jobs", job, ack=True)
                sent.append(job)
            if process.poll() is not None:
                break
            await asyncio.sleep(0.005)
    return sent


def read_all(inbox):
    return [inbox.receive_nowait() for _ in range(len(inbox))]


def create_shop():
    """Create the sender, which doesn't wait at its exit for a worker that is gone."""
    return make_node(
        "shop", channels=[], limits=Limits(handshake=WAIT_TIMEOUT_S, shutdown_timeout=0.1)
    )


@pytest.mark.parametrize(("name", "consumer"), CONSUMERS)
@real_time
async def test_each_job_is_finished_or_redelivered_once_after_an_exit(name, consumer):
    async with create_shop() as shop:
        results = shop.register("results")
        async with running_worker(shop, name, consumer) as process:
            sent = await terminate_while_sending(shop, process)
            assert process.stdout.read() == ""

        replacement = make_node("worker", channels=[])
        redelivered = replacement.register("jobs")
        async with replacement:
            await replacement.sync_join(shop.name, shop.listen_addrs)
            await async_wait_until(lambda: len(results) + len(redelivered) >= len(sent))
            finished = sorted(read_all(results))

            assert finished + read_all(redelivered) == sent
            assert len(finished) >= BACKLOG


@pytest.mark.parametrize(("name", "consumer"), CONSUMERS)
@real_time
async def test_each_job_is_finished_or_reported_after_a_leave(telemetry_events, name, consumer):
    def count_dropped():
        drops = telemetry_events.named("partisan.message.dropped")
        return sum(drop.measurements["count"] for drop in drops)

    async with create_shop() as shop:
        results = shop.register("results")
        async with running_worker(shop, name, consumer, leave=True) as process:
            sent = await terminate_while_sending(shop, process)
            assert process.stdout.read() == ""

        await async_wait_until(lambda: len(results) + count_dropped() >= len(sent))
        finished = sorted(read_all(results))

        assert finished == sent[: len(sent) - count_dropped()]
        assert len(finished) >= BACKLOG


@pytest.mark.parametrize(
    ("name", "consumer"),
    [
        ("worker.py", "stuck"),
        ("threaded_worker.py", "stuck_thread"),
        ("trio_worker.py", "stuck"),
        ("chat.py", "stuck"),
    ],
)
@real_time
async def test_consumer_that_misses_the_deadline_is_logged(name, consumer):
    async with (
        create_shop() as shop,
        running_worker(shop, name, consumer, deadline_s=0.1) as process,
    ):
        await terminate_while_sending(shop, process)

        assert re.search(r"(the consumer|consumer of) 'jobs'", process.stdout.read())
