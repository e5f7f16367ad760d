# SPDX-License-Identifier: Apache-2.0
"""Joins of a cluster whose membership has reached `ProtocolConfig.max_members`."""

from __future__ import annotations

from dataclasses import replace

import anyio
import pytest

from heliograph.partisan import JoinError
from heliograph.partisan.discovery import ListSource
from tests.support.cluster import FAST_TIMERS, Cluster, wait_until_connected
from tests.support.virtual_time import virtual_time

TWO_MEMBERS = replace(FAST_TIMERS, max_members=2)


async def start_full_hub(nodes):
    """Start a node whose membership is filled by itself and one former member."""
    hub = await nodes.start("hub")
    former = await nodes.start("former", join=hub)
    await former.leave()
    await anyio.sleep(1)
    return hub


@pytest.mark.parametrize("method", ["join", "sync_join"])
@virtual_time
async def test_join_of_a_full_membership_raises_without_waiting(method):
    async with Cluster(protocol=TWO_MEMBERS) as nodes:
        hub = await start_full_hub(nodes)
        job = await nodes.start("job")

        with anyio.fail_after(5), pytest.raises(JoinError, match=r"ProtocolConfig\.max_members"):
            await getattr(job, method)(hub.name, hub.listen_addrs, timeout=60)


@virtual_time
async def test_member_rejoins_a_full_membership_at_its_address():
    async with Cluster(protocol=TWO_MEMBERS) as nodes:
        hub = await nodes.start("hub")
        job = await nodes.start("job", join=hub)

        await nodes.restart(job, join=hub)

        await wait_until_connected(nodes)


@virtual_time
async def test_join_raises_after_a_restart_at_a_new_address_with_a_full_state_file(tmp_path):
    async with Cluster(protocol=TWO_MEMBERS) as nodes:
        hub = await nodes.start("hub")
        job = await nodes.start("job", join=hub, state=tmp_path / "state")
        job = await nodes.restart(job, new_address=True)
        await anyio.sleep(1)

        with pytest.raises(JoinError, match=r"ProtocolConfig\.max_members"):
            await job.join(hub.name, hub.listen_addrs)


@virtual_time
async def test_discovery_warns_once_about_a_full_membership(caplog):
    async with Cluster(protocol=TWO_MEMBERS) as nodes:
        hub = await start_full_hub(nodes)

        await nodes.start("job", discovery=[ListSource(hub.listen_addrs)])
        await anyio.sleep(5)

    assert caplog.text.count("ProtocolConfig.max_members") == 1


@pytest.mark.parametrize("own_limit", [1, 2])
@virtual_time
async def test_node_stays_alone_after_it_finds_a_membership_full(own_limit):
    async with Cluster(protocol=TWO_MEMBERS) as nodes:
        hub = await start_full_hub(nodes)
        job = await nodes.start("job", protocol=replace(FAST_TIMERS, max_members=own_limit))

        with pytest.raises(JoinError, match="full"):
            await job.join(hub.name, hub.listen_addrs)
        await anyio.sleep(1)

        assert [member.name for member in job.members()] == [job.name]
        assert job.connections() == []
