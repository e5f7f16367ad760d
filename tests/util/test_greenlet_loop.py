# SPDX-License-Identifier: Apache-2.0
"""Under gevent, heliograph's background loops disturb neither the application nor each other."""

import pytest

from tests.support.processes import run_python

pytest.importorskip("gevent")
pytestmark = pytest.mark.thorough

SERVICE = """
from gevent import monkey; monkey.patch_all()
import asyncio
import sys
import threading
import gevent
import greenlet
from heliograph.modboss import Device, Schema, Tcp, holding_register
from heliograph.modboss.virtual import VirtualDevice, VirtualServer
from heliograph.partisan import Node
from heliograph.poller import Poller

class Kiln(Schema):
    heat = holding_register(0, "uint16")

def check_no_loop():
    assert asyncio._get_running_loop() is None  # as Django's ORM requires
    assert sys.get_asyncgen_hooks() == (None, None)

def read_heat():
    check_no_loop()
    heats.append(device.read("heat"))
    has_read.set()

async def wait_inside_a_task():
    task = asyncio.current_task()
    is_waiting.set()
    may_continue.wait()
    has_kept_its_task.append(asyncio.current_task() is task)

switches, heats, has_kept_its_task = [], [], []
has_read, is_waiting, may_continue = (threading.Event() for _ in range(3))
greenlet.settrace(lambda event, _: switches.append(event))
poller = Poller(60, jitter=0)
poller.add("kiln.heat", read_heat)
with (
    VirtualServer(VirtualDevice(raw={"holding_register": {0: [640]}})) as server,
    Device(Kiln, Tcp("127.0.0.1", server.port, timeout=20)) as device,
    Node("shop@127.0.0.1") as node,
    poller,
):
    assert has_read.wait(20)
    poller.add("kiln.stall", wait_inside_a_task)
    assert is_waiting.wait(20)
    switches.clear()
    read_heat()
    inbox = node.register("orders")
    node.send("shop@127.0.0.1", "orders", "tea")
    assert inbox.receive(timeout=20) == "tea"
    assert asyncio.run(asyncio.sleep(0.01, "ran")) == "ran"
    assert switches
    may_continue.set()

async def outlive_a_poller():
    loop = asyncio.get_running_loop()
    with Poller():
        await asyncio.sleep(0.01)
    return asyncio.get_running_loop() is loop

assert asyncio.run(outlive_a_poller())
tracer = greenlet.gettrace()
gevent.joinall([gevent.spawn(Poller().poll) for _ in range(3)], raise_error=True)
assert greenlet.gettrace() is tracer
check_no_loop()
print(heats, has_kept_its_task)
"""


def test_poller_node_and_device_run_alongside_the_application():
    assert run_python("-c", SERVICE).splitlines() == ["[640, 640] [True]"]
