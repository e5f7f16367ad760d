# SPDX-License-Identifier: Apache-2.0
"""A node or gateway works with a process that runs the last release, across restarts."""

from __future__ import annotations

import asyncio
import io
import signal
import subprocess
import sys
import zipfile
from contextlib import asynccontextmanager
from dataclasses import replace
from datetime import timedelta

import pytest

from heliograph.apps.doctor._running_gateway import fetch_status
from heliograph.apps.gateway import load
from heliograph.apps.gateway._cluster.device_assignment import owner
from heliograph.partisan import CausalConfig
from heliograph.partisan._protocol import stream_indexes
from tests.apps.gateway.fleet import GATEWAY_NAMES, Fleet
from tests.released.releases import ROOT, find_latest_release
from tests.support.cluster import FAST_TIMERS, make_node
from tests.support.ports import free_port
from tests.support.processes import clean_environment, run_process
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import async_wait_until, wait_until

pytestmark = pytest.mark.slow

# A lost baseline must block a restarted node, instead of being hidden by a forced delivery.
PROTOCOL = replace(FAST_TIMERS, causal=CausalConfig(max_wait=timedelta(hours=1)))
OLD_NAME = "old@127.0.0.1"
OLD_NODE = """
import asyncio, sys
from datetime import timedelta
import heliograph
from heliograph.partisan import CausalConfig, Node, ProtocolConfig

async def main():
    protocol = ProtocolConfig(causal=CausalConfig(max_wait=timedelta(hours=1)))
    node = Node("old@127.0.0.1", listen=sys.argv[1], causal_labels=["jobs"], protocol=protocol)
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


@pytest.fixture(scope="module")
def old_source(tmp_path_factory):
    """Extract the source of the latest release from the repository's history."""
    commit = find_latest_release().commit
    command = ["git", "archive", "--format=zip", commit, "src", "catalogs"]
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
            # The last job is never resent, so after a restart, only a baseline can cover it.
            await node.send(OLD_NAME, "jobs", job, causal="jobs", ack=job != jobs[-1])
        assert [await receive_new(results, round_number) for _ in jobs] == jobs


def test_messages_calls_and_broadcasts_survive_a_restart_of_the_old_node(old_source):
    async def main():
        async with make_node("new", causal_labels=["jobs"], protocol=PROTOCOL) as node:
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
                async with make_node("new", causal_labels=["jobs"], protocol=PROTOCOL) as node:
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


def test_old_node_gets_every_message_once_while_stream_indexes_are_reused(old_source, monkeypatch):
    index_count = 30
    monkeypatch.setattr(stream_indexes, "MAX_STREAM_INDEX", index_count)
    monkeypatch.setattr(stream_indexes, "_MIN_HISTORY", 1)
    protocol = replace(FAST_TIMERS, delivery=replace(FAST_TIMERS.delivery, incoming_streams=4))
    program = OLD_NODE.replace(
        "ProtocolConfig(", "ProtocolConfig(delivery=DeliveryConfig(incoming_streams=4), "
    ).replace("CausalConfig, Node", "CausalConfig, DeliveryConfig, Node")

    async def main():
        address = f"127.0.0.1:{free_port()}"
        async with (
            old_node(old_source, address, program),
            make_node("new", protocol=protocol) as node,
        ):
            await node.sync_join(OLD_NAME, address)
            for round_number in range(4 * index_count):  # each one overfills the inbox
                numbers = list(range(10 * round_number, 10 * round_number + 10))
                for number in numbers:
                    await node.send(OLD_NAME, "backlog", (number,), ack=True)
                assert await node.call(OLD_NAME, "test", "consume", [10]) == numbers
                assert await node.flush(timeout=WAIT_TIMEOUT_S) == 0
            assert node._core.delivery._indexes._reserved is not None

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


@pytest.mark.parametrize("old_index", [0, 1])
def test_gateways_share_devices_and_alarms_and_fail_over(old_source, tmp_path, old_index):
    names = GATEWAY_NAMES[:2]
    variables = {name: {} for name in names}
    variables[names[old_index]] = {"PYTHONPATH": str(old_source)}
    locate = [sys.executable, "-c", "import heliograph; print(heliograph.__file__)"]
    assert run_process(*locate, **variables[names[old_index]]).stdout.startswith(str(old_source))

    with Fleet(tmp_path) as fleet:
        expected = {device: {owner(device, names)} for device in fleet.devices}
        for name in names:
            fleet.start_gateway(name, **variables[name])
        wait_until(lambda: fleet.assignment() == expected, describe=fleet.assignment)

        for device in fleet.devices.values():
            device["flow_temp"] = 90.0
        for gateway in fleet.gateways.values():
            gateway.wait_for_event("gateway.alarm.raised", count=len(fleet.devices))
            assert not gateway.events("gateway.peer.differs")

        for victim, survivor in (names, reversed(names)):
            fleet.gateways[victim].stop(signal.SIGKILL)
            fleet.wait_until_shared(survivor)
            fleet.start_gateway(victim, **variables[victim])
            wait_until(lambda: fleet.assignment() == expected, describe=fleet.assignment)


def test_gateways_are_upgraded_one_at_a_time(old_source, tmp_path):
    def wait_until_balanced():
        wait_until(lambda: fleet.assignment() == expected, describe=fleet.assignment)
        for name in GATEWAY_NAMES:
            status = fetch_status(load(fleet.write_config(name)), WAIT_TIMEOUT_S)
            assert status.runs_same_file
            assert not status.differences

    def stop(name):
        gateway = fleet.gateways[name]
        assert gateway.stop() == 0
        assert "invalid message" not in f"{gateway.stderr} {gateway.lines}"

    with Fleet(tmp_path) as fleet:
        expected = {device: {owner(device, GATEWAY_NAMES)} for device in fleet.devices}
        for name in GATEWAY_NAMES:
            fleet.start_gateway(name, PYTHONPATH=str(old_source))
        wait_until_balanced()

        for name in GATEWAY_NAMES:
            stop(name)
            fleet.wait_until_shared(*(other for other in GATEWAY_NAMES if other != name))
            fleet.start_gateway(name)
            wait_until_balanced()

        for name in GATEWAY_NAMES:
            stop(name)
