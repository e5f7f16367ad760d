# SPDX-License-Identifier: Apache-2.0
"""Observing a node through a Partisan cluster, with a Python member in place of the Erlang node."""

from __future__ import annotations

import anyio
import pytest

from heliograph.beam import ObserveError, RemoteCallError, UnreachableError, through
from heliograph.beam._tap import compiled_tap
from heliograph.erlang import Atom, Pid, encode
from heliograph.partisan import Node
from heliograph.testing import capture
from tests.beam.erlang_nodes import SHOP_CATALOG
from tests.support.timeouts import WAIT_TIMEOUT_S

pytestmark = pytest.mark.anyio

RELAY_NAME = "heliograph_observer@127.0.0.1"


class FakeTap:
    """Implements the tap's side of the protocol on a Python member."""

    def __init__(self, member: Node) -> None:
        self.member = member
        self.address = (Atom(""), Atom(""))
        self.number = 0
        self.route_indexes = {}
        self.credit = 0
        for module, function, call in (
            ("code", "is_loaded", lambda _name: (Atom("file"), [])),
            ("erlang", "convert_time_unit", lambda *_: 1_000_000_000),
            (compiled_tap()[0], "handled", list),
            (compiled_tap()[0], "gauge_events", list),
            (compiled_tap()[0], "start", self.start),
        ):
            member.serve(module, function, call)

    def start(self, address, number, name, events, _credit, _exporter):
        assert name == RELAY_NAME
        self.address, self.number = address, number
        self.route_indexes = {".".join(event): index for event, (index, *_) in events}
        self.inbox = self.member.register(name)
        return Atom("ok"), Pid(Atom("nonode@nohost"), 1, 0, 0), 0, 0

    async def send(self, events: object, drops: int = 0) -> None:
        node, inbox = self.address
        message = (Atom("heliograph"), self.number, drops, events)
        await self.member.send(node, inbox, message)

    async def run_relay(self) -> None:
        """Accumulate the granted credit, and confirm the request to stop."""
        while True:
            match await self.inbox.receive():
                case ("credit", number, _, 0):
                    self.credit += number
                case "stop":
                    await self.send(Atom("stopped"), 5)
                    return


async def test_node_is_observed_through_a_cluster_member() -> None:
    async with Node("shop@127.0.0.1") as shop, Node("observer@127.0.0.1") as member:
        tap = FakeTap(shop)
        await member.sync_join("shop@127.0.0.1", shop.listen_addrs[0])
        async with through(member, "shop@127.0.0.1") as node:
            assert await node.seen(0) == {}
            with pytest.raises(RemoteCallError):
                await node._connection.call("no", "function")
            async with (
                anyio.create_task_group() as tasks,
                node.events(SHOP_CATALOG) as observation,
            ):
                with capture(telemetry=node.telemetry) as events:
                    tasks.start_soon(tap.run_relay)
                    values = [3, Atom(""), 7, b"tea", 200]
                    event = (tap.route_indexes["shop.order.placed"], b"<0.1.0>", values)
                    await tap.send([encode(event)])
                    await events.until("shop.order.placed", {"total": 3}, timeout=WAIT_TIMEOUT_S)

    assert tap.credit == 1
    assert observation.counts == {"executed": 1, "dropped": 5}
    assert events[0].metadata == {"item": "tea", "conn__status": 200}


@pytest.mark.medium
async def test_relay_exit_and_member_departure_raise_errors() -> None:
    async with Node("observer@127.0.0.1") as member, Node("shop@127.0.0.1") as shop:
        tap = FakeTap(shop)
        await member.sync_join("shop@127.0.0.1", shop.listen_addrs[0])
        with pytest.raises(ObserveError, match="exited"):  # noqa: PT012
            async with through(member, "shop@127.0.0.1") as node, node.events(SHOP_CATALOG):
                tap.inbox.close()
                await anyio.sleep_forever()
        with pytest.raises(UnreachableError, match="is no longer connected"):  # noqa: PT012
            async with through(member, "shop@127.0.0.1"):
                await shop.leave()
                await anyio.sleep_forever()
