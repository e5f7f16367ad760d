# SPDX-License-Identifier: Apache-2.0
"""Workers that find each other through a shared directory."""

from __future__ import annotations

import multiprocessing
import os
import re
import signal
import subprocess
import sys
from contextlib import AsyncExitStack, ExitStack, suppress
from dataclasses import replace

import anyio
import pytest
from websockets.exceptions import WebSocketException
from websockets.sync.client import connect

from heliograph.partisan import (
    FullMesh,
    HyParView,
    JoinError,
    ListenError,
    Node,
    NodeClosedError,
    ProtocolConfig,
    Static,
    UnknownNodeError,
)
from heliograph.partisan.discovery import ListSource
from tests.support.cluster import FAST_TIMERS, Cluster, make_node, wait_until_connected
from tests.support.ports import free_port
from tests.support.processes import REPOSITORY
from tests.support.threads import run_concurrently
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.virtual_time import virtual_time
from tests.support.waiting import async_wait_until, wait_until

GUIDE = REPOSITORY / "docs" / "clustering" / "quickstart.md"
RETAIN_S = 3
SHORT_RETENTION = replace(FAST_TIMERS, retain=RETAIN_S * 10**9)


@pytest.mark.medium
@pytest.mark.parametrize("manager", [None, FullMesh()], ids=["default", "mesh"])
def test_workers_find_each_other_and_reuse_the_name_of_one_that_exited(run, tmp_path, manager):
    def make_worker():
        return make_node(
            "web",
            workers=tmp_path / "shared",
            manager=manager,
            secret="sixteen-byte-key",
            protocol=SHORT_RETENTION,
        )

    async def main():
        async with AsyncExitStack() as stack:
            first = await stack.enter_async_context(make_worker())
            second, third = make_worker(), await stack.enter_async_context(make_worker())
            async with second:
                await wait_until_connected([first, second, third])
            await wait_until_connected([first, third])
            async with make_worker() as replacement:
                inboxes = [each.subscribe("news") for each in (first, third)]
                await wait_until_connected([first, replacement, third])
                await replacement.broadcast("news", "hello")
                assert [await each.receive() for each in inboxes] == ["hello"] * 2
            return [each.name for each in (first, second, third, replacement)]

    assert run(main) == [f"web-{number}@127.0.0.1" for number in (1, 2, 3, 2)]


def test_workers_that_start_concurrently_find_each_other(run, tmp_path):
    async def serve(node, nodes):
        async with node:
            nodes.append(node)
            await anyio.sleep_forever()

    async def main():
        nodes = []
        async with anyio.create_task_group() as tasks:
            for _ in range(4):
                tasks.start_soon(serve, make_node("web", workers=tmp_path), nodes)
            await async_wait_until(lambda: len(nodes) == 4)
            await wait_until_connected(nodes)
            tasks.cancel_scope.cancel()
        return {each.name for each in nodes}

    assert len(run(main)) == 4


@pytest.mark.medium
def test_worker_that_exited_is_not_reported_as_unreachable(run, tmp_path, telemetry_events):
    async def main():
        async with make_node("web", workers=tmp_path) as first:
            async with make_node("web", workers=tmp_path) as second:
                await wait_until_connected([first, second])
            await wait_until_connected([first])

    run(main)
    assert not telemetry_events.named("partisan.membership.peer.reachability")


@pytest.mark.medium
@virtual_time
async def test_exited_worker_is_removed_long_before_the_unreachable_alert(tmp_path):
    async with Cluster(protocol=ProtocolConfig()) as nodes:
        seed = await nodes.start("seed")
        options = {"workers": tmp_path, "discovery": [ListSource(seed.listen_addrs)]}
        first, second = [await nodes.start("web", **options) for _ in range(2)]
        await wait_until_connected(nodes)

        await nodes.stop(second)
        await anyio.sleep(25)

        assert [member.name for member in seed.members()] == [seed.name, first.name]


@pytest.mark.medium
@virtual_time
async def test_worker_can_call_a_discovered_node_after_wait_joined(tmp_path):
    async with Cluster(protocol=ProtocolConfig()) as nodes:
        seed = await nodes.start("seed")
        seed.serve("stock", "count", lambda: 12)
        options = {"workers": tmp_path, "discovery": [ListSource(seed.listen_addrs)]}
        async with make_node("web", **options) as worker:
            with pytest.raises(UnknownNodeError):
                await worker.call(seed.name, "stock", "count")

            await worker.wait_joined()

            assert await worker.call(seed.name, "stock", "count") == 12


@pytest.mark.medium
@pytest.mark.parametrize("crash", [False, True])
@virtual_time
async def test_replacement_receives_the_unread_messages_of_a_worker(tmp_path, crash):
    async with Cluster(protocol=ProtocolConfig.in_seconds(retain=RETAIN_S)) as nodes:
        seed = await nodes.start("seed")
        options = {"workers": tmp_path, "discovery": [ListSource(seed.listen_addrs)]}
        first = await nodes.start("web", **options)
        second = await nodes.start("web", **options)
        inbox = second.register("jobs")
        for job in range(2):  # each exit starts a new retention period
            await first.send(second.name, "jobs", job, ack=True)
            await first.flush()
            await (nodes.crash(second) if crash else nodes.stop(second))
            await anyio.sleep(RETAIN_S - 1)

            second = await nodes.start("web", **options)
            inbox = second.register("jobs")
            assert await inbox.receive() == job
            await anyio.sleep(RETAIN_S)


@pytest.mark.medium
@pytest.mark.parametrize(
    "manager", [None, FullMesh(), HyParView()], ids=["default", "mesh", "hyparview"]
)
@virtual_time
async def test_worker_that_left_stays_out_until_it_joins(tmp_path, manager):
    async with Cluster(workers=tmp_path, manager=manager, protocol=ProtocolConfig()) as nodes:
        first, second, third = [await nodes.start("web") for _ in range(3)]
        await wait_until_connected(nodes)

        await third.leave()
        await anyio.sleep(3)
        assert [len(node.members()) for node in (first, second, third)] == [2, 2, 1]
        await nodes.start("web")
        await anyio.sleep(3)
        assert [len(node.members()) for node in nodes] == [3, 3, 1, 3]

        await third.join(first.name, first.listen_addrs)
        await wait_until_connected(nodes)
        assert (tmp_path / third.name).read_text() == f"{third.listen_addrs[0]}\n"


@pytest.mark.medium
@virtual_time
async def test_idle_hyparview_workers_keep_their_neighbors(tmp_path):
    async with Cluster(workers=tmp_path, manager=HyParView(), protocol=ProtocolConfig()) as nodes:
        first, *others = [await nodes.start("web") for _ in range(8)]
        inboxes = [node.subscribe("news") for node in others]
        await anyio.sleep(6)
        downs = []
        for node in nodes:
            node.on_down(None, downs.append)

        await anyio.sleep(8)

        assert not downs
        await first.broadcast("news", "hello")
        assert [await inbox.receive() for inbox in inboxes] == ["hello"] * 7


@pytest.mark.medium
@virtual_time
async def test_workers_emit_no_discovery_events(tmp_path, telemetry_events):
    async with Cluster(workers=tmp_path) as nodes:
        await wait_until_connected([await nodes.start("web") for _ in range(2)])

    assert not telemetry_events.named("partisan.discovery.attempt.start")
    assert not telemetry_events.named("partisan.discovery.contact.start")


@pytest.mark.security
@virtual_time
async def test_process_outside_the_directory_cannot_join(tmp_path):
    async with Cluster(protocol=ProtocolConfig()) as nodes:
        workers = [await nodes.start("web", workers=tmp_path) for _ in range(2)]
        await wait_until_connected(workers)
        visitor = await nodes.start("visitor", manager=Static([]))

        with pytest.raises(JoinError, match="secret"):
            await visitor.join(workers[0].name, workers[0].listen_addrs)
    assert {path.stat().st_mode & 0o077 for path in tmp_path.iterdir()} == {0}


@pytest.mark.medium
@virtual_time
async def test_worker_joins_running_workers_that_have_no_secret(tmp_path):
    async with Cluster(workers=tmp_path, protocol=ProtocolConfig()) as nodes:
        earlier = await nodes.start("web", manager=Static([]))
        (tmp_path / "web@127.0.0.1.secret").unlink()  # as with a worker of 0.12.0

        later = await nodes.start("web")

        assert {member.name for member in later.members()} == {earlier.name, later.name}


def test_unusable_directory_is_an_error(tmp_path):
    (tmp_path / "file").touch()
    with pytest.raises(ListenError, match=r"cannot use .*file for its workers"):
        Node("web@127.0.0.1", workers=tmp_path / "file")
    with pytest.raises(ValueError, match="workers is empty"):
        Node("web@127.0.0.1", workers="")


def _enter_in_child(node, pipe):
    with pytest.raises(NodeClosedError) as caught, node:
        pass
    pipe.send(str(caught.value))
    pipe.recv()


@pytest.mark.thorough
def test_forked_child_can_neither_use_nor_keep_the_name(tmp_path):
    here, there = multiprocessing.Pipe()
    node = Node("web@127.0.0.1", workers=tmp_path)
    child = multiprocessing.get_context("fork").Process(
        target=_enter_in_child, args=(node, there), daemon=True
    )
    child.start()
    assert here.poll(WAIT_TIMEOUT_S)
    assert "created before the fork" in here.recv()
    with node:
        pass
    with Node("web@127.0.0.1", workers=tmp_path) as successor:
        assert successor.name == node.name
    here.send("exit")
    child.join(WAIT_TIMEOUT_S)


# Reports the worker's PID. It briefly blocks the worker, so that others accept connections too.
WRAPPER = """
import os, time
import chat

async def app(scope, receive, send):
    async def send_with_pid(message):
        if message["type"] == "websocket.accept":
            time.sleep(0.01)
            message = {**message, "headers": [(b"pid", str(os.getpid()).encode())]}
        await send(message)

    await chat.app(scope, receive, send_with_pid)
"""


def connect_to_each_worker(stack, port, *, excluded):
    """Return one websocket for each of four workers, by PID."""
    sockets = {}

    def try_connect():
        with suppress(OSError, WebSocketException), ExitStack() as attempt:
            url = f"ws://127.0.0.1:{port}/chat"
            socket = attempt.enter_context(
                connect(url, open_timeout=WAIT_TIMEOUT_S, max_queue=None)
            )
            pid = int(socket.response.headers["pid"])
            if pid not in excluded and sockets.setdefault(pid, socket) is socket:
                stack.push(attempt.pop_all())

    def has_reached_all():
        run_concurrently(*[try_connect] * 4)
        return len(sockets) >= 4

    wait_until(has_reached_all, timeout=4 * WAIT_TIMEOUT_S, interval=0.1, describe=sockets.keys)
    return sockets


def assert_fans_out(sockets, phase):
    sent = []
    for pid, socket in sockets.items():
        for number in range(25):
            sent.append(f"{phase} {pid} {number}")
            socket.send(sent[-1])
    for socket in sockets.values():
        assert sorted(socket.recv(WAIT_TIMEOUT_S) for _ in sent) == sorted(sent)


@pytest.mark.slow
def test_websocket_guide_survives_a_killed_worker_and_a_reload(tmp_path):
    (program,) = re.findall(r"(?ms)^```python\n# chat\.py\n(.*?)^```", GUIDE.read_text("utf-8"))
    (tmp_path / "chat.py").write_text(program, "utf-8")
    (tmp_path / "wrapper.py").write_text(WRAPPER, "utf-8")
    port = free_port()
    command = [sys.executable, "-m", "gunicorn", "wrapper:app", f"--bind=127.0.0.1:{port}"]
    command += ["--workers=4", "--worker-class=uvicorn.workers.UvicornWorker", "--timeout=0"]
    environment = {**os.environ, "HELIOGRAPH_CLUSTER_SECRET": "sixteen-byte-key"}
    with subprocess.Popen(command, cwd=tmp_path, env=environment) as server, ExitStack() as stack:
        stack.callback(server.terminate)
        sockets = connect_to_each_worker(stack, port, excluded=())
        assert_fans_out(sockets, "started")

        killed, _ = sockets.popitem()
        os.kill(killed, signal.SIGKILL)
        assert_fans_out(sockets, "killed")
        sockets = connect_to_each_worker(stack, port, excluded={killed})
        assert_fans_out(sockets, "replaced")

        server.send_signal(signal.SIGHUP)
        sockets = connect_to_each_worker(stack, port, excluded={*sockets})
        assert_fans_out(sockets, "reloaded")
