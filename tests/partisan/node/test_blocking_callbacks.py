# SPDX-License-Identifier: Apache-2.0
"""`on_up` and `on_down` on a blocking node."""

from __future__ import annotations

import threading
from queue import SimpleQueue

import pytest

from heliograph.partisan import Change, Limits, Node
from heliograph.partisan._services import call_thread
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
def test_blocked_callback_delays_no_served_function_and_a_full_queue_loses_no_peer():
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
        wait_until(lambda: len(seen) == 3)

    assert seen == ["a@127.0.0.1", "b@127.0.0.1", "c@127.0.0.1"]


@pytest.mark.parametrize(
    ("max_coalesced", "expected"),
    [(10, ["up a", "down b", "down a", "up b"]), (2, ["up a", "down a", "up b"])],
)
def test_full_callback_queue_keeps_the_latest_changes_in_order(
    monkeypatch, caplog, max_coalesced, expected
):
    monkeypatch.setattr(call_thread, "_MAX_COALESCED_CALLS", max_coalesced)
    started = threading.Event()
    release = threading.Event()
    seen = []

    def block(change):
        started.set()
        release.wait(WAIT_TIMEOUT_S)

    def record(change):
        seen.append(f"{change.kind} {change.node}")

    thread = call_thread.CallThread("callbacks")
    callbacks = {kind: thread.deferring(record, 1) for kind in ("up", "down")}
    thread.deferring(block, 1)(Change("up", "first"))
    assert started.wait(WAIT_TIMEOUT_S)

    for kind, node in [("up", "a"), ("down", "a"), ("up", "b"), ("down", "b"), ("down", "a")]:
        callbacks[kind](Change(kind, node))
    callbacks["up"](Change("up", "b"))
    release.set()
    thread.stop(WAIT_TIMEOUT_S)

    assert seen == expected
    assert "dropped" in caplog.text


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

    limits = Limits(shutdown_timeout=WAIT_TIMEOUT_S)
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
