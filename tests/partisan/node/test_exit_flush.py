# SPDX-License-Identifier: Apache-2.0
"""A blocking node that is never closed flushes when its process exits."""

from __future__ import annotations

import os
import sys

import pytest

from tests.support.cluster import make_node
from tests.support.processes import run_process
from tests.support.timeouts import WAIT_TIMEOUT_S

pytestmark = pytest.mark.thorough
needs_fork = pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")

PROLOGUE = f"""
import atexit, multiprocessing, os, sys, threading, warnings
from heliograph.partisan import Limits, Node

warnings.simplefilter("ignore", DeprecationWarning)  # forking with threads
PEER = "depot@127.0.0.1"

def start(timeout={WAIT_TIMEOUT_S}):
    global node
    node = Node("shop@127.0.0.1", limits=Limits(shutdown_timeout=timeout)).__enter__()
    node.sync_join(PEER, sys.argv[1], timeout={WAIT_TIMEOUT_S})

def send(name="orders", count=100, ack=True):
    for number in range(count):
        node.send(PEER, name, number, ack=ack)
"""


@pytest.fixture
def depot():
    with make_node("depot", channels=[]) as node:
        yield node


def run_program(depot, source):
    return run_process(sys.executable, "-c", PROLOGUE + source, depot.listen_addrs[0]).stderr


@pytest.mark.parametrize(
    "source",
    [
        "start(); send(ack=False)",
        "atexit.register(send); start()",
        pytest.param(
            "context = multiprocessing.get_context('fork')\n"
            "context.Process(target=lambda: (start(), send())).start()",
            marks=needs_fork,
        ),
    ],
    ids=["without ack", "from an earlier exit handler", "in a child of multiprocessing"],
)
def test_queued_messages_arrive(depot, source):
    orders = depot.register("orders")

    assert run_program(depot, source) == ""
    assert [orders.receive(timeout=WAIT_TIMEOUT_S) for _ in range(100)] == list(range(100))


@needs_fork
def test_remaining_messages_are_logged_only_by_the_nodes_process(depot):
    log = run_program(depot, "start(timeout=2); send('unknown', 3); os.fork() and os.wait()")

    [line] = log.splitlines()
    assert "unacknowledged: 3" in line


def test_remaining_messages_are_reported_as_dropped(depot):
    source = """
import heliograph

def report(event, measurements, metadata, config):
    print(metadata["reason"], metadata["peer"], measurements["count"], file=sys.stderr)

heliograph.attach("drops", "partisan.message.dropped", report)
start(timeout=2)
send("unknown", 3)
"""
    lines = run_program(depot, source).splitlines()

    assert lines.count("shutdown depot@127.0.0.1 3") == 1


def test_blocked_event_loop_does_not_prevent_the_exit(depot):
    source = """
start(timeout=0.1)
is_blocked = threading.Event()

def block():
    is_blocked.set()
    threading.Event().wait()

threading.Thread(target=node.run, args=[block], daemon=True).start()
is_blocked.wait()
"""
    [line] = run_program(depot, source).splitlines()
    assert "could not flush" in line
