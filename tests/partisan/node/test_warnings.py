# SPDX-License-Identifier: Apache-2.0
"""A node logs failures and losses by name, and at most once a minute for each subject."""

import asyncio

import pytest

from heliograph.partisan import CallError, ProtocolConfig
from tests.support.cluster import cluster
from tests.support.virtual_time import virtual_time

WARNING_INTERVAL_S = 60


def fail():
    raise OSError("no response")


async def call_failing(caller, server, function):
    with pytest.raises(CallError, match="no response"):
        await caller.call(server.name, "boiler", function)


@virtual_time
async def test_failing_function_is_logged_by_its_served_name(caplog):
    async with cluster("shop", "plant") as (shop, plant):
        plant.serve("boiler", "read", fail)

        await call_failing(shop, plant, "read")

    [message] = caplog.messages
    for term in (plant.name, "boiler:read", shop.name, "OSError: no response"):
        assert term in message


@pytest.mark.medium
@virtual_time
async def test_each_failing_function_is_logged_once_a_minute(caplog, telemetry_events):
    def count_warnings(name):
        return sum(name in message for message in caplog.messages)

    async with cluster("shop", "office", "plant", protocol=ProtocolConfig()) as nodes:
        shop, office, plant = nodes
        plant.serve("boiler", "read", fail)
        plant.serve("boiler", "write", fail)

        for caller in [shop, office] * 10:
            await call_failing(caller, plant, "read")
        await call_failing(shop, plant, "write")
        await asyncio.sleep(WARNING_INTERVAL_S - 1)
        await call_failing(shop, plant, "read")
        assert count_warnings("boiler:read") == 1
        assert count_warnings("boiler:write") == 1

        await asyncio.sleep(2)
        await call_failing(shop, plant, "read")
        assert count_warnings("boiler:read") == 2

    assert len(telemetry_events.named("partisan.rpc.serve.stop")) == 23
