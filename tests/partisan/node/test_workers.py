# SPDX-License-Identifier: Apache-2.0
"""Workers that find each other through a shared directory."""

from __future__ import annotations

import multiprocessing
from contextlib import AsyncExitStack

import anyio
import pytest

from heliograph.partisan import FullMesh, ListenError, Node, NodeClosedError
from tests.partisan.node.clusters import all_up, make, until
from tests.timeouts import WAIT_TIMEOUT_S


@pytest.mark.medium
@pytest.mark.parametrize("manager", [None, FullMesh()], ids=["default", "mesh"])
def test_workers_find_each_other_and_reuse_the_name_of_one_that_exited(run, tmp_path, manager):
    def make_worker():
        return make("web", workers=tmp_path / "shared", manager=manager, secret="sixteen-byte-key")

    async def main():
        async with AsyncExitStack() as stack:
            first = await stack.enter_async_context(make_worker())
            second, third = make_worker(), await stack.enter_async_context(make_worker())
            async with second:
                await all_up([first, second, third])
            await all_up([first, third])
            async with make_worker() as replacement:
                inboxes = [each.subscribe("news") for each in (first, third)]
                await all_up([first, replacement, third])
                await replacement.broadcast("news", "hello")
                assert [await each.receive() for each in inboxes] == ["hello"] * 2
            return [each.name for each in (first, second, third, replacement)]

    assert run(main) == [f"web-{number}@127.0.0.1" for number in (1, 2, 3, 2)]


@pytest.mark.medium
def test_workers_that_start_concurrently_find_each_other(run, tmp_path):
    async def serve(node, nodes):
        async with node:
            nodes.append(node)
            await anyio.sleep_forever()

    async def main():
        nodes = []
        async with anyio.create_task_group() as tasks:
            for _ in range(4):
                tasks.start_soon(serve, make("web", workers=tmp_path), nodes)
            await until(lambda: len(nodes) == 4)
            await all_up(nodes)
            tasks.cancel_scope.cancel()
        return {each.name for each in nodes}

    assert len(run(main)) == 4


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
