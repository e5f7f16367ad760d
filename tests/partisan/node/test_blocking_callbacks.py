# SPDX-License-Identifier: Apache-2.0
"""`on_up` and `on_down` on a blocking node."""

from __future__ import annotations

import threading
from queue import SimpleQueue

import pytest

from heliograph.partisan import Limits, Node
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import wait_until


def visit(node, name):
    """Start a peer, join it and stop it."""
    with Node(name) as peer:
        node.sync_join(peer.name, peer.listen_addrs, timeout=WAIT_TIMEOUT_S)


def test_callbacks_run_in_order_and_may_use_the_node():
    seen = SimpleQueue()
    with Node("shop@127.0.0.1") as shop:

        def report(change):
            seen.put((change.kind, change.node, len(shop.members())))

        shop.on_up(None, report)
        shop.on_down("depot@127.0.0.1", report)
        visit(shop, "depot@127.0.0.1")

        assert seen.get(timeout=WAIT_TIMEOUT_S) == ("up", "depot@127.0.0.1", 2)
        assert seen.get(timeout=WAIT_TIMEOUT_S) == ("down", "depot@127.0.0.1", 2)


@pytest.mark.medium
def test_blocked_callback_delays_no_served_function_and_its_backlog_is_limited(caplog):
    started = threading.Event()
    release = threading.Event()
    seen = []

    def block(change):
        started.set()
        release.wait(WAIT_TIMEOUT_S)
        seen.append(change.node)

    with Node("shop@127.0.0.1", limits=Limits(events=1)) as shop:
        shop.on_up(None, block)
        shop.serve("math", "abs", abs)
        with Node("a@127.0.0.1") as a:
            shop.sync_join(a.name, a.listen_addrs, timeout=WAIT_TIMEOUT_S)
            assert started.wait(WAIT_TIMEOUT_S)
            assert a.call(shop.name, "math", "abs", [-1], timeout=WAIT_TIMEOUT_S) == 1
        visit(shop, "b@127.0.0.1")
        visit(shop, "c@127.0.0.1")
        release.set()
        wait_until(lambda: len(seen) == 2)

    assert seen == ["a@127.0.0.1", "b@127.0.0.1"]
    assert any("dropped" in line and "c@127.0.0.1" in line for line in caplog.messages)


@pytest.mark.medium
def test_failing_callback_is_logged_and_a_closed_subscription_is_not_called(caplog):
    seen = SimpleQueue()
    with Node("shop@127.0.0.1") as shop:
        shop.on_up(None, lambda change: 1 / 0)
        shop.on_up(None, seen.put).close()
        shop.on_down(None, seen.put)
        visit(shop, "depot@127.0.0.1")

        assert seen.get(timeout=WAIT_TIMEOUT_S).kind == "down"

    assert "ZeroDivisionError" in caplog.text


@pytest.mark.medium
def test_exit_runs_the_callbacks_of_its_own_shutdown_without_an_error(caplog):
    reasons = []

    def report(change):
        reasons.append(change.reason)
        wait_until(lambda: shop.has_ended)
        shop.members()

    limits = Limits(closing=WAIT_TIMEOUT_S)
    with Node("depot@127.0.0.1") as depot, Node("shop@127.0.0.1", limits=limits) as shop:
        shop.sync_join(depot.name, depot.listen_addrs, timeout=WAIT_TIMEOUT_S)
        shop.on_down(None, report)

    assert reasons == ["shutdown"]
    assert "callback failed" not in caplog.text
    assert not [thread for thread in threading.enumerate() if "callbacks" in thread.name]


def test_coroutine_function_is_rejected():
    async def report(change):
        pass

    with Node("shop@127.0.0.1") as shop, pytest.raises(TypeError, match="coroutine"):
        shop.on_down(None, report)
