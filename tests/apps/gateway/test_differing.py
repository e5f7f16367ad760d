# SPDX-License-Identifier: Apache-2.0
"""Gateways that share devices: what they compare, and what stays together."""

from __future__ import annotations

import asyncio
import socket
import struct
import threading
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from heliograph.apps.gateway import owner
from heliograph.modboss import Schema
from heliograph.modboss.virtual import VirtualDevice, VirtualServer
from heliograph.testing import capture
from tests.support.gateway import RunningGateway, run_gateway
from tests.support.ports import free_port
from tests.support.timeouts import WAIT_TIMEOUT_S

NAMES = ("g1@127.0.0.1", "g2@127.0.0.1")
SCHEMA = "holding_registers: {temp: {address: 0, codec: int16}}"


@asynccontextmanager
async def two(folder: Path, *devices: dict[str, Any]) -> AsyncIterator[dict[str, RunningGateway]]:
    """Two gateways, each with devices of its own file."""
    ports = {name: free_port() for name in NAMES}
    async with AsyncExitStack() as stack:
        found = {}
        for name, own in zip(NAMES, devices, strict=True):
            place = folder / name
            place.mkdir()
            (place / "room.yaml").write_text(SCHEMA)
            cluster = {
                "name": name,
                "listen": f"127.0.0.1:{ports[name]}",
                "seeds": {each: f"127.0.0.1:{port}" for each, port in ports.items()},
                "settle": 0.1,
            }
            document = {"devices": own, "cluster": cluster, "prometheus": False}
            found[name] = await stack.enter_async_context(run_gateway(place, document))
        yield found


async def until(
    condition: Callable[[dict[str, Any]], bool], gateway: RunningGateway
) -> dict[str, Any]:
    """The state of a gateway, as soon as it is as wanted."""
    state: dict[str, Any] = {}
    try:
        async with asyncio.timeout(WAIT_TIMEOUT_S):
            while not condition(state := await gateway.state()):  # noqa: ASYNC110 - by HTTP
                await asyncio.sleep(0.05)
    except TimeoutError:
        raise AssertionError(f"it stayed {state}") from None
    return state


class SerialServer:
    """Units behind a serial line, which one client can reach at a time."""

    def __init__(self) -> None:
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"tcp://127.0.0.1:{self._listener.getsockname()[1]}"
        self.refused = 0
        self._busy = threading.Lock()
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self) -> None:
        self._listener.close()

    def _accept(self) -> None:
        while True:
            try:
                client, _ = self._listener.accept()
            except OSError:
                return
            if self._busy.acquire(blocking=False):
                threading.Thread(target=self._serve, args=(client,), daemon=True).start()
            else:
                self.refused += 1
                client.close()

    def _serve(self, client: socket.socket) -> None:
        with client:
            while len(request := client.recv(12, socket.MSG_WAITALL)) == 12:
                number, unit = struct.unpack(">H4xB", request[:7])
                client.sendall(struct.pack(">HHHBBBH", number, 0, 5, unit, 3, 2, unit))
        self._busy.release()


def test_the_units_behind_one_address_stay_together(tmp_path: Path) -> None:
    async def main(server: SerialServer) -> None:
        devices = {
            f"room-{unit}": {"address": server.url, "schema": "room.yaml", "unit": unit}
            for unit in range(1, 13)
        }
        async with two(tmp_path, devices, devices) as gateways:
            for gateway in gateways.values():
                await until(lambda state: len(state["gateways"]) == 2, gateway)
            poller = gateways[owner(min(devices), NAMES) or ""]
            state = await until(
                lambda state: all(each.get("state") == "ok" for each in state["devices"].values()),
                poller,
            )
            assert len(state["devices"]) == 12
            [other] = {*gateways.values()} - {poller}
            # Also the other one says which gateway really polls them.
            await until(
                lambda state: (
                    {each["gateway"] for each in state["devices"].values()} == {poller.gateway.name}
                ),
                other,
            )

    server = SerialServer()
    try:
        asyncio.run(main(server))
    finally:
        server.close()


@pytest.mark.medium
def test_no_gateway_stands_in_for_a_device_that_it_has_otherwise(tmp_path: Path) -> None:
    (tmp_path / "room.yaml").write_text(SCHEMA)
    schema = Schema.from_file(tmp_path / "room.yaml")
    meters = [VirtualDevice(schema, {"temp": value}) for value in (10, 20)]

    async def main(*servers: VirtualServer) -> None:
        files = [
            {
                "meter": {"address": server.url, "schema": "room.yaml"},
                "same": {"address": servers[0].url, "schema": "room.yaml", "unit": 1},
            }
            for server in servers
        ]
        async with two(tmp_path, *files) as gateways:
            told = await events.until("gateway.peer.differs", count=2)
            assert told.metadata["devices"] == ["meter"]
            chief = owner("meter", NAMES) or ""
            [other] = {*NAMES} - {chief}
            await until(
                lambda state: state["devices"]["meter"].get("state") == "ok", gateways[chief]
            )

            gateways[chief].gateway.stop()

            state = await until(
                lambda state: (
                    state["gateways"] == [other] and state["devices"]["same"].get("state") == "ok"
                ),
                gateways[other],
            )
            assert state["devices"]["meter"] == {"gateway": None}
            assert state["differences"] == {chief: ["meter"]}

    with (
        VirtualServer(meters[0]) as one,
        VirtualServer(meters[1]) as another,
        capture("gateway.peer.differs") as events,
    ):
        asyncio.run(main(one, another))


def test_changed_file_is_reported_by_both_gateways(tmp_path: Path) -> None:
    (tmp_path / "room.yaml").write_text(SCHEMA)
    device = VirtualDevice(Schema.from_file(tmp_path / "room.yaml"))

    async def main(server: VirtualServer) -> None:
        meter = {"meter": {"address": server.url, "schema": "room.yaml"}}
        async with two(tmp_path, meter, meter) as gateways:
            for each in gateways.values():
                await until(lambda state: len(state["gateways"]) == 2, each)
            (tmp_path / NAMES[0] / "room.yaml").write_text(SCHEMA.replace("temp", "heat"))
            gateways[NAMES[0]].gateway.reload()
            for name, other in (NAMES, NAMES[::-1]):
                wanted = {other: ["meter"]}
                await until(lambda state: state["differences"] == wanted, gateways[name])  # noqa: B023

    with VirtualServer(device) as server:
        asyncio.run(main(server))
