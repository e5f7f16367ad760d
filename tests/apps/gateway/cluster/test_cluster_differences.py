# SPDX-License-Identifier: Apache-2.0
"""Device assignment in a cluster with shared addresses or differing files."""

from __future__ import annotations

import asyncio
import struct
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, closing, suppress
from pathlib import Path
from typing import Any

import pytest

from heliograph.apps.gateway._cluster.device_assignment import owner
from heliograph.modboss import Schema
from heliograph.modboss.virtual import VirtualDevice, VirtualServer
from heliograph.testing import capture
from tests.support.gateway import run_cluster
from tests.support.virtual_time import virtual_time

NAMES = ("g1@127.0.0.1", "g2@127.0.0.1")
SCHEMA = "holding_registers: {temp: {address: 0, codec: int16}}"


def two(directory: Path, *devices: dict[str, Any]) -> AbstractAsyncContextManager[Any]:
    """Run two gateways, each with a separate set of devices."""
    configs = {}
    for name, gateway_devices in zip(NAMES, devices, strict=True):
        (directory / name).mkdir()
        (directory / name / "room.yaml").write_text(SCHEMA)
        configs[name] = {
            "devices": gateway_devices,
            "cluster": {"takeover_delay": 0.1},
            "prometheus": False,
        }
    return run_cluster(directory, configs)


@asynccontextmanager
async def serial_server() -> AsyncIterator[str]:
    """Serve the units of a serial line to one client at a time, and yield the server's URL."""
    busy = asyncio.Lock()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(asyncio.IncompleteReadError, ConnectionError):
            if busy.locked():
                return
            async with busy:
                while True:
                    number, unit = struct.unpack(">H4xB5x", await reader.readexactly(12))
                    writer.write(struct.pack(">HHHBBBH", number, 0, 5, unit, 3, 2, unit))

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        yield f"tcp://127.0.0.1:{server.sockets[0].getsockname()[1]}"


@virtual_time
async def test_devices_at_one_address_are_polled_by_one_gateway(tmp_path: Path) -> None:
    async with serial_server() as url:
        devices = {
            f"room-{unit}": {"address": url, "schema": "room.yaml", "unit": unit}
            for unit in range(1, 13)
        }
        async with two(tmp_path, devices, devices) as gateways:
            poller = gateways[owner(min(devices), NAMES) or ""]
            state = await poller.wait_for_health(
                lambda state: all(entry.get("state") == "ok" for entry in state["devices"].values())
            )
            assert len(state["devices"]) == 12
            [other] = {*gateways.values()} - {poller}
            # The other gateway also reports which one really polls them.
            await other.wait_for_health(
                lambda state: (
                    {entry["gateway"] for entry in state["devices"].values()}
                    == {poller.gateway.name}
                )
            )


@pytest.mark.medium
@virtual_time
async def test_differently_configured_device_is_not_taken_over(tmp_path: Path) -> None:
    (tmp_path / "room.yaml").write_text(SCHEMA)
    schema = Schema.from_file(tmp_path / "room.yaml")
    meters = [VirtualDevice(schema, {"temp": value}) for value in (10, 20)]

    with capture("gateway.peer.differs") as events:
        async with VirtualServer(meters[0]) as one, VirtualServer(meters[1]) as another:
            files = [
                {
                    "meter": {"address": server.url, "schema": "room.yaml"},
                    "same": {"address": one.url, "schema": "room.yaml", "unit": 1},
                }
                for server in (one, another)
            ]
            async with two(tmp_path, *files) as gateways:
                event = await events.until("gateway.peer.differs", count=2)
                assert event.metadata["devices"] == ["meter"]
                polling_gateway = owner("meter", NAMES) or ""
                [other] = {*NAMES} - {polling_gateway}
                await gateways[polling_gateway].wait_for_device("meter")

                gateways[polling_gateway].gateway.stop()

                state = await gateways[other].wait_for_health(
                    lambda state: (
                        state["gateways"] == [other]
                        and state["devices"]["same"].get("state") == "ok"
                    )
                )
                assert state["devices"]["meter"] == {"gateway": None}
                assert state["differences"] == {polling_gateway: ["meter"]}


@pytest.mark.medium
@virtual_time
async def test_changed_file_is_reported_by_both_gateways(tmp_path: Path) -> None:
    (tmp_path / "room.yaml").write_text(SCHEMA)
    device = VirtualDevice(Schema.from_file(tmp_path / "room.yaml"))

    async with VirtualServer(device) as server:
        meter = {"meter": {"address": server.url, "schema": "room.yaml"}}
        async with two(tmp_path, meter, meter) as gateways:
            (tmp_path / NAMES[0] / "room.yaml").write_text(SCHEMA.replace("temp", "heat"))
            gateways[NAMES[0]].gateway.reload()
            for name, other in (NAMES, NAMES[::-1]):
                wanted = {other: ["meter"]}
                await gateways[name].wait_for_health(lambda state: state["differences"] == wanted)  # noqa: B023
