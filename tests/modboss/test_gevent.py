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
