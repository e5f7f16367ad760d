# SPDX-License-Identifier: Apache-2.0
"""A node of this version works with a process that runs the last release, across restarts."""

from __future__ import annotations

import asyncio
import io
import subprocess
import sys
import zipfile
from contextlib import asynccontextmanager

import pytest

from heliograph.partisan import CallError, NotConnectedError
from tests.released.releases import RECORDS_DIR, ROOT, Release
from tests.support.cluster import make_node
from tests.support.ports import free_port
from tests.support.processes import clean_environment
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import async_wait_until

pytestmark = pytest.mark.slow

OLD_NAME = "old@127.0.0.1"
OLD_NODE = """
import asyncio, sys
import heliograph
from heliograph.partisan import Node

async def main():
    node = Node("old@127.0.0.1", listen=sys.argv[1], causal_labels=["jobs"])
    jobs, news = node.register("jobs"), node.subscribe("news", replay=False)
    node.serve("test", "source_file", lambda: heliograph.__file__)

    backlog = node.register("backlog", capacity=5)

    async def consume(count):
        return [(await backlog.receive())[0] for _ in range(count)]

    async def produce(count):
        for number in range(count):
            await node.send("new@127.0.0.1", "backlog", (number, bytes(20_000)), ack=True)

    node.serve("test", "consume", consume)
    node.serve("test", "produce", produce)

    async def echo_jobs():
        async for job in jobs:
            await node.send("new@127.0.0.1", "results", job, causal="jobs", ack=True)

    async def echo_news():
        async for message in news:
            await node.broadcast("echoes", message)

    async with node:
        print("listening", flush=True)
        await asyncio.gather(echo_jobs(), echo_news())

asyncio.run(main())
"""


@pytest.fixture(scope="module", params=["0.11.0"])
def old_source(request, tmp_path_factory):
    """Extract the source of a release from the repository's history."""
    commit = Release(RECORDS_DIR / request.param).commit
    command = ["git", "archive", "--format=zip", commit, "src"]
    archive = subprocess.run(command, cwd=ROOT, capture_output=True, check=False)
    if archive.returncode:
        pytest.skip(f"this checkout doesn't have commit {commit}")
    directory = tmp_path_factory.mktemp("release")
    with zipfile.ZipFile(io.BytesIO(archive.stdout)) as files:
        files.extractall(directory)
    return directory / "src"


@asynccontextmanager
async def old_node(source, address, program=OLD_NODE):
    """Run the old node in a process, and kill it after the block."""
    process = await asyncio.create_subprocess_exec(
        sys.executable,
        "-c",
        program,
        address,
        env=clean_environment(PYTHONPATH=str(source)),
        stdout=subprocess.PIPE,
    )
    try:
        assert (await process.stdout.readline()).strip() == b"listening"
        yield
    finally:
        process.kill()
        await process.communicate()


async def receive_new(inbox, round_number):
    """Return the next message of a round. Earlier rounds' may be resent after a restart."""
    while True:
        message = await inbox.receive(timeout=WAIT_TIMEOUT_S)
        if message[0] == round_number:
            return message


async def exchange_messages(node, address, source, round_number):
    await node.sync_join(OLD_NAME, address)
    assert (await node.call(OLD_NAME, "test", "source_file")).startswith(str(source))

    with node.subscribe("echoes", replay=False) as echoes:
        await node.broadcast("news", (round_number, "news"))
        assert await receive_new(echoes, round_number) == (round_number, "news")

    with node.register("results") as results:
        jobs = [(round_number, position) for position in range(3)]
        for job in jobs:
            await node.send(OLD_NAME, "jobs", job, causal="jobs", ack=True)
        assert [await receive_new(results, round_number) for _ in jobs] == jobs


def test_messages_calls_and_broadcasts_survive_a_restart_of_the_old_node(old_source):
    async def main():
        async with make_node("new", causal_labels=["jobs"]) as node:
            for round_number in range(2):
                address = f"127.0.0.1:{free_port()}"
                async with old_node(old_source, address):
                    await exchange_messages(node, address, old_source, round_number)
                await async_wait_until(lambda: node.members()[1].state == "down")

    asyncio.run(main())


def test_messages_calls_and_broadcasts_survive_a_restart_of_the_new_node(old_source):
    async def main():
        address = f"127.0.0.1:{free_port()}"
        async with old_node(old_source, address):
            for round_number in range(2):
                async with make_node("new", causal_labels=["jobs"]) as node:
                    await exchange_messages(node, address, old_source, round_number)

    asyncio.run(main())


BACKLOG = 60


def test_full_inbox_of_the_old_node_gets_every_message_despite_a_restart(old_source):
    async def fill(node):
        for number in range(BACKLOG):
            await node.send(OLD_NAME, "backlog", (number, bytes(20_000)), ack=True)
        async with asyncio.timeout(WAIT_TIMEOUT_S):
            while (remaining := await node.flush(timeout=0.1)) > BACKLOG - 5:
                pass
        assert remaining == BACKLOG - 5

    async def drain(node):
        assert await node.call(OLD_NAME, "test", "consume", [BACKLOG]) == list(range(BACKLOG))
        assert await node.flush(timeout=WAIT_TIMEOUT_S) == 0

    async def main():
        async with make_node("new") as node:
            address = f"127.0.0.1:{free_port()}"
            async with old_node(old_source, address):
                await node.sync_join(OLD_NAME, address)
                await fill(node)
            await async_wait_until(lambda: node.members()[1].state == "down")

            address = f"127.0.0.1:{free_port()}"
            async with old_node(old_source, address):
                await node.sync_join(OLD_NAME, address)
                await drain(node)
                await fill(node)
                await drain(node)

    asyncio.run(main())


def test_full_inbox_of_the_new_node_gets_every_message_despite_a_restart(old_source):
    async def fill(node, inbox):
        await node.call(OLD_NAME, "test", "produce", [BACKLOG])
        await async_wait_until(lambda: len(inbox) > inbox.capacity)

    async def drain(inbox):
        messages = [await inbox.receive(timeout=WAIT_TIMEOUT_S) for _ in range(BACKLOG)]
        assert [number for number, _ in messages] == list(range(BACKLOG))

    async def main():
        address = f"127.0.0.1:{free_port()}"
        async with old_node(old_source, address):
            async with make_node("new") as node:
                inbox = node.register("backlog", capacity=5)
                await node.sync_join(OLD_NAME, address)
                await fill(node, inbox)

            async with make_node("new") as node:
                inbox = node.register("backlog", capacity=5)
                await node.sync_join(OLD_NAME, address)
                await drain(inbox)
                await node.call(OLD_NAME, "test", "produce", [BACKLOG])
                await drain(inbox)

    asyncio.run(main())






