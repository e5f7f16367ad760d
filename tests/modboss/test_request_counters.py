# SPDX-License-Identifier: Apache-2.0
"""What the counters of requests and of failures include."""

import asyncio
from collections import Counter

import pytest

from heliograph import metrics, modboss
from heliograph.catalog import load
from heliograph.modboss import AsyncDevice, DeviceError, Link, Polling
from heliograph.modboss.virtual import Refuse, VirtualDevice, VirtualServer
from heliograph.testing import capture
from tests.support.shared_line import SharedLine
from tests.support.virtual_time import virtual_time

pytestmark = pytest.mark.medium


class Inverter(modboss.Schema):
    limit = modboss.holding_register(10, "uint16", mode="rw")


@pytest.fixture
def read_counters():
    def read():
        totals = {
            metric.name: sum(point.value for point in metric.points)
            for metric in aggregate.collect()
            if metric.name in {"modbus.client.requests", "modbus.client.failures"}
        }
        return totals["modbus.client.requests"], totals["modbus.client.failures"]

    with metrics.Aggregate(metrics.from_catalog(load("modboss"))) as aggregate:
        yield read


@pytest.mark.parametrize(("code", "failures"), [(2, 1), (4, 2), (5, 2), (11, 3)])
@virtual_time
async def test_failed_read_backs_are_failures_but_not_requests(read_counters, code, failures):
    inverter = VirtualDevice(Inverter, {"limit": 1})
    inverter.inject(Refuse(code))
    async with VirtualServer(inverter) as server, AsyncDevice(Inverter, server.transport) as device:
        with pytest.raises(DeviceError):
            await device.write({"limit": 2})

    assert read_counters() == (1, failures)


@virtual_time(timeout=1000)
async def test_skipped_polls_are_failures_but_not_requests(read_counters):
    line = SharedLine()
    line.dead.add(2)
    async with line.serve("tcp") as url, Link(modboss.transport_from_url(url)) as link:
        polling = Polling()
        for unit in 1, 2:
            polling.add(AsyncDevice(Inverter, link, unit), "limit", every=10)
        with capture("modboss.request.*", "modboss.poll.cycle") as events:
            async with polling:
                await asyncio.sleep(400)

    counts = Counter(event.event for event in events)
    skipped = counts["modboss.request.skipped"]
    requests, failures = read_counters()
    assert skipped > 0
    assert requests < counts["modboss.poll.cycle"]
    assert failures == counts["modboss.request.failed"] + skipped
