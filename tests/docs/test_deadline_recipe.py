# SPDX-License-Identifier: Apache-2.0
"""The messaging guide's served function doesn't execute a command that its caller has abandoned."""

import asyncio
import time

import pytest

from heliograph.partisan import CallError, NoReplyError, ProtocolConfig
from tests.docs.page_runner import read_blocks
from tests.support.cluster import Cluster
from tests.support.fault_proxy import FaultProxy
from tests.support.virtual_time import virtual_time

pytestmark = pytest.mark.medium

TIMEOUT_S = 5


def load_recipe(write_setpoint):
    blocks = read_blocks("clustering/messaging.md", "python")
    [source] = [block for block in blocks if "def set_temperature(" in block]
    namespace = {}
    exec(source.partition("asyncio.run(")[0], namespace)
    namespace["write_setpoint"] = write_setpoint
    return namespace["set_temperature"]


@pytest.mark.parametrize(
    ("network_delay_s", "queue_delay_s"),
    [pytest.param(8, 0, id="arrives late"), pytest.param(3, 3, id="expires in the queue")],
)
@pytest.mark.parametrize(("grace_s", "expected"), [(0, [2]), (3600, [1, 2])], ids=["on", "off"])
@virtual_time
async def test_deadline_stops_an_abandoned_write(network_delay_s, queue_delay_s, grace_s, expected):
    written = []

    async def write_setpoint(value):
        if queue_delay_s:
            await asyncio.sleep(queue_delay_s)
        written.append(value)

    async def command(value):
        arguments = [value, time.time() + TIMEOUT_S + grace_s]
        await office.call(plant.name, "boiler", "set", arguments, timeout=TIMEOUT_S)

    async with FaultProxy() as proxy, Cluster(protocol=ProtocolConfig()) as nodes:
        plant = await nodes.start("plant", **proxy.node_options)
        plant.serve("boiler", "set", load_recipe(write_setpoint))
        office = await nodes.start("office")
        await office.sync_join(plant.name, plant.listen_addrs)

        proxy.delay_s = network_delay_s
        with pytest.raises((NoReplyError, CallError)):
            await command(1)
        proxy.heal()
        await asyncio.sleep(30)
        await command(2)

    assert written == expected
