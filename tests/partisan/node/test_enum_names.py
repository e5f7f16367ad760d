# SPDX-License-Identifier: Apache-2.0
"""A `(str, Enum)` member stands for its value, although `str()` returns `Name.NEWS`."""

from __future__ import annotations

from enum import Enum

import pytest

from heliograph.partisan import Channel
from heliograph.testing import capture
from tests.partisan.node.support import poll_gauges
from tests.support.cluster import cluster
from tests.support.virtual_time import virtual_time
from tests.support.waiting import async_wait_until

NEWS = Enum("Name", {"NEWS": "news"}, type=str).NEWS

pytestmark = pytest.mark.parametrize(
    ("ours", "theirs"), [(NEWS, "news"), ("news", NEWS)], ids=["sender", "receiver"]
)


@virtual_time
async def test_enum_names_a_topic_and_a_channel(ours, theirs):
    async with cluster("a", "b", channels=[Channel(ours)]) as (a, b):
        with b.subscribe(theirs, channel=theirs) as inbox:
            await a.broadcast(ours, 1)

            assert await inbox.receive(timeout=5) == 1


@pytest.mark.medium
@virtual_time
async def test_enum_names_a_served_function(ours, theirs):
    async with cluster("a", "b", channels=[Channel(theirs)]) as (a, b):
        b.serve(theirs, theirs, abs)

        assert await a.call(b.name, ours, ours, [-1], channel=ours) == 1


@pytest.mark.medium
@virtual_time
async def test_enum_names_a_monitored_inbox(ours, theirs):
    async with cluster("a", "b") as (a, b):
        with b.register(theirs):
            monitor = a.monitor(b.name, ours)
            await async_wait_until(lambda: monitor.reference is not None)

        assert await monitor.down() == "normal"


@pytest.mark.medium
@virtual_time
async def test_enum_names_an_inbox_in_the_depth_gauge(ours, theirs):
    async with cluster("a", "b") as (a, b), poll_gauges(b):
        b.register(theirs)
        with capture("partisan.inbox.depth") as events:
            await a.send(b.name, ours, 1)
            depth = await events.until("partisan.inbox.depth")

        assert depth.metadata["inbox"] == "news"
