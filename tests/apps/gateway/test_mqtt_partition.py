# SPDX-License-Identifier: Apache-2.0
"""A device stays available after two gateways of a cluster have both polled it."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from tests.support.fault_proxy import FaultProxy
from tests.support.gateway import Config, RunningGateway, run_gateway, serve_device
from tests.support.mqtt import Broker, Subscriber
from tests.support.ports import free_port
from tests.support.virtual_time import real_time
from tests.support.waiting import async_wait_until

PUMP = "holding_registers: {speed: {address: 0, codec: uint16}}"
# Rendezvous hashing assigns the pump to the first of these.
OWNER = "north@127.0.0.1"
PEER = "south@127.0.0.1"

pytestmark = pytest.mark.medium


async def wait_until_announced_by(name: str, subscriber: Subscriber) -> None:
    expected = [
        {"topic": f"heliograph/gateways/{name}/status"},
        {"topic": "heliograph/pump/status"},
    ]

    def is_announced() -> bool:
        payloads = subscriber.payloads("homeassistant/device/heliograph_pump/config")
        return bool(payloads) and payloads[-1]["availability"] == expected

    await async_wait_until(is_announced)


@asynccontextmanager
async def partitioned_gateways(
    directory: Path, broker: Broker, subscriber: Subscriber, route: FaultProxy
) -> AsyncIterator[RunningGateway]:
    """Run two gateways that only join once `route` listens, and yield the second."""
    async with serve_device(directory, PUMP) as (_, config):

        def run_member(name: str, listen: str, seeds: Config):
            (directory / name).mkdir()
            cluster = {"name": name, "listen": listen, "seeds": seeds}
            cluster |= {"startup_timeout": 0.1, "takeover_delay": 0.1}
            mqtt = {"broker": broker.url, "home_assistant": True}
            return run_gateway(directory / name, {**config, "cluster": cluster, "mqtt": mqtt})

        async with run_member(OWNER, route.node_address, {}):
            await wait_until_announced_by(OWNER, subscriber)
            async with run_member(PEER, f"127.0.0.1:{free_port()}", {OWNER: route.address}) as peer:
                await wait_until_announced_by(PEER, subscriber)
                yield peer


@pytest.fixture(autouse=True)
def _no_periodic_reclaim(monkeypatch):
    monkeypatch.setattr("heliograph.apps.gateway._gateway._RECLAIM_TICKS", 10**6)


@real_time
async def test_owner_republishes_its_device_after_the_gateways_join(tmp_path, broker):
    route = FaultProxy()
    status = "heliograph/pump/status"
    with Subscriber(broker) as subscriber:
        async with partitioned_gateways(tmp_path, broker, subscriber, route):
            # The peer publishes this if the partition also separates it from the device.
            subscriber.client.publish(status, "offline", qos=1, retain=True)
            await async_wait_until(lambda: "offline" in subscriber.payloads(status))
            async with route:
                await wait_until_announced_by(OWNER, subscriber)

                assert subscriber.payloads(status)[-1] == "online"


@real_time
async def test_device_is_reclaimed_from_a_peer_that_stopped_during_the_partition(
    tmp_path, broker, monkeypatch
):
    with Subscriber(broker) as subscriber:
        async with partitioned_gateways(tmp_path, broker, subscriber, FaultProxy()) as peer:
            await peer.stop()
            monkeypatch.setattr("heliograph.apps.gateway._gateway._RECLAIM_TICKS", 1)
            await wait_until_announced_by(OWNER, subscriber)

            assert subscriber.payloads(f"heliograph/gateways/{OWNER}/status") == ["online"]
