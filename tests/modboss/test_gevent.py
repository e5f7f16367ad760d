# SPDX-License-Identifier: Apache-2.0
"""`Device` works under gevent, where its event loop runs in a greenlet of the caller's thread."""

import pytest

from heliograph.modboss.virtual import VirtualDevice, VirtualServer
from tests.support.processes import run_python

IMPORT = "from heliograph.modboss import Device, Link, Schema, Tcp, holding_register"
PATCH = "from gevent import monkey; monkey.patch_all()"
CLIENT = """
import asyncio
import sys
import gevent
import heliograph

class Kiln(Schema):
    heat = holding_register(0, "uint16", mode="rw")

def read_in_handler(*_):
    try:
        device.read("heat")
    except RuntimeError:
        print("the handler may not block")

transport = Tcp("127.0.0.1", int(sys.argv[1]), timeout=20)
device = Device(Kiln, transport)
first_reads = [gevent.spawn(device.read, "heat") for _ in range(3)]
print([read.get() for read in first_reads])
device.write({"heat": 700})
with Link(transport) as link:
    heliograph.attach("test", "modboss.link.connected", read_in_handler)
    print(Device(Kiln, link).read("heat"))
device.close()
print(asyncio.run(asyncio.sleep(0.01, "other loops still run")))
"""


@pytest.mark.thorough
@pytest.mark.parametrize("setup", [[PATCH, IMPORT], [IMPORT, PATCH]], ids=["patched", "preloaded"])
def test_device_serves_several_greenlets(setup: list[str]) -> None:
    pytest.importorskip("gevent")
    with VirtualServer(VirtualDevice(raw={"holding_register": {0: [640]}})) as server:
        output = run_python("-c", "\n".join([*setup, CLIENT]), str(server.port))

    assert output.splitlines()[-4:] == [
        "[640, 640, 640]",
        "the handler may not block",
        "700",
        "other loops still run",
    ]


INTERRUPTED = """
import gc
import itertools
import sys
import gevent

class Kiln(Schema):
    heat = holding_register(0, "uint16", mode="rw")

MODULES = ("asyncio", "gevent.selectors", "heliograph.modboss._links", "heliograph._util.greenlet")

def interrupt_at(point):
    # Python runs signal handlers at these points, in whichever greenlet is running.
    points = itertools.count()

    def profile(frame, event, _):
        is_ours = frame.f_globals["__name__"].startswith(MODULES)
        if is_ours and event in {"call", "c_return"} and next(points) == point:
            fired.append(point)
            raise KeyboardInterrupt

    sys.setprofile(profile)  # Python removes it when it raises

device = Device(Kiln, Tcp("127.0.0.1", int(sys.argv[1]), timeout=20))
gc.disable()  # a finalizer can't propagate an interrupt
fired = []
caught = []
for point in itertools.count():
    assert device.read("heat") == point
    gc.collect()
    others = [gevent.spawn(device.read, "heat") for _ in range(int(sys.argv[2]))]
    try:
        interrupt_at(point)
        device.read("heat")
        gevent.joinall(others)
        sys.setprofile(None)
    except KeyboardInterrupt:
        caught.append(point)
    assert caught == fired
    gevent.joinall(others)
    if point not in fired:
        break
    device.write({"heat": point + 1})
device.close()
print(point)
"""


@pytest.mark.slow
@pytest.mark.parametrize("other_greenlets", [0, 1])
def test_ctrl_c_at_any_point_is_raised_once_and_leaves_the_device_usable(
    other_greenlets: int,
) -> None:
    pytest.importorskip("gevent")
    script = f"{PATCH}\n{IMPORT}\n{INTERRUPTED}"
    with VirtualServer(VirtualDevice(raw={"holding_register": {0: [0]}})) as server:
        output = run_python("-c", script, str(server.port), str(other_greenlets))

    assert int(output.splitlines()[-1]) > 100


INTERRUPTED_CLIENT = """
import sys
import gevent
from pymodbus.client import ModbusTcpClient

class Kiln(Schema):
    heat = holding_register(0, "uint16", mode="rw")

def interrupt_the_worker(frame, event, _):
    if event == "call" and frame.f_code.co_name == "_request_in_thread":
        raise KeyboardInterrupt

def poll():
    try:
        device.read("heat")
    except BaseException as error:
        print("poll:", type(error).__name__)

device = Device(Kiln, ModbusTcpClient("127.0.0.1", port=int(sys.argv[1]), timeout=20), retry=None)
device.read("heat")
polling = gevent.spawn(poll)
try:
    sys.setprofile(interrupt_the_worker)  # Python removes it when it raises
    polling.join()
except KeyboardInterrupt:
    print("main: KeyboardInterrupt")
polling.join()
device.write({"heat": 7})
"""


@pytest.mark.thorough
def test_ctrl_c_in_a_pymodbus_clients_request_reaches_the_main_greenlet() -> None:
    pytest.importorskip("gevent")
    script = f"{PATCH}\n{IMPORT}\n{INTERRUPTED_CLIENT}"
    virtual = VirtualDevice(raw={"holding_register": {0: [0]}})
    with VirtualServer(virtual) as server:
        output = run_python("-c", script, str(server.port))

    # gevent prints the interrupted greenlet's traceback first.
    assert output.splitlines()[-2:] == ["main: KeyboardInterrupt", "poll: LinkLostError"]
    assert virtual.raw("holding_register", 0) == [7]
