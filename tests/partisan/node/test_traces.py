# SPDX-License-Identifier: Apache-2.0
"""The traces to which a node's spans and log records belong."""

from __future__ import annotations

import sys
from contextlib import AsyncExitStack

import anyio
import pytest

import heliograph
from heliograph.catalog import Catalog, load, load_text
from heliograph.partisan import EncodeError, Limits
from heliograph.testing import capture
from tests.partisan.node.support import RecordingPropagator
from tests.support.cluster import cluster, make_node
from tests.support.exporting import exporting
from tests.support.virtual_time import virtual_time

SHOP = """
catalog: shop
version: 0.1.0
brief: A shop
spans:
  shop.startup: {brief: Starts the shop}
  shop.join: {brief: Joins the cluster}
"""


@pytest.mark.medium
def test_node_does_not_stay_in_the_span_that_started_it(run_on_sockets, collector):
    async def main():
        async with make_node("a") as a, AsyncExitStack() as stack:
            with heliograph.span("shop.startup"), heliograph.bind(site="north"):
                b = await stack.enter_async_context(make_node("b"))
                with heliograph.span("shop.join"):
                    await b.sync_join(a.name, a.listen_addrs)
            b.serve("shop", "site", lambda: heliograph.bound()["site"])
            assert await a.call(b.name, "shop", "site") == "north"

    catalog = Catalog([load_text(SHOP), *load("partisan").documents])
    with exporting(collector, catalog, telemetry=heliograph.default()):
        run_on_sockets(main)

    startup = collector.span("shop.startup").trace_id
    assert collector.span("shop.join").trace_id == startup
    assert collector.span("partisan.rpc.serve").trace_id != startup
    assert collector.logs
    assert [log for log in collector.logs if log.trace_id == startup] == []


async def call(a, b):
    with b.serve("stock", "count", lambda: 12):
        assert await a.call(b.name, "stock", "count") == 12


async def request(a, b):
    async def reply(inbox):
        async with inbox.processing() as received:
            received.reply(12)

    with b.register("stock") as inbox:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(reply, inbox)
            assert await a.request(b.name, "stock", "count") == 12


async def send(a, b, **options):
    with b.register("orders") as inbox:
        await a.send(b.name, "orders", "tea", **options)
        async with inbox.processing() as message:
            assert message == "tea"


async def send_causal(a, b):
    await send(a, b, causal="talk")


async def broadcast(a, b):
    with b.subscribe("news") as inbox:
        await a.broadcast("news", "tea")
        async with inbox.processing() as message:
            assert message == "tea"


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({}, [call, request]),
        ({"trace": True}, [call, request, send, send_causal, broadcast]),
        ({"trace": False}, []),
        ({"trace": "false"}, []),
        ({"emulate_erlang": True}, []),
    ],
    ids=["default", "on", "off", "off as a string", "erlang"],
)
@virtual_time
async def test_trace_option_selects_what_carries_the_context(options, expected):
    propagator = RecordingPropagator()
    previous = heliograph.set_propagator(propagator)
    traced = []
    try:
        async with cluster("a", "b", causal_labels=["talk"], **options) as (a, b):
            for operation in call, request, send, send_causal, broadcast:
                await operation(a, b)
                if propagator.extracted.pop():
                    traced.append(operation)
    finally:
        heliograph.set_propagator(previous)

    assert traced == expected


@pytest.mark.medium
@pytest.mark.parametrize(
    ("operation", "sending", "receiving"),
    [
        (call, "partisan.rpc.call", "partisan.rpc.serve"),
        (request, "partisan.request", "partisan.message.process"),
    ],
)
def test_default_nodes_export_one_trace_without_extra_spans(
    run_on_sockets, collector, operation, sending, receiving
):
    async def main():
        async with cluster("a", "b") as (a, b):
            await operation(a, b)

    with exporting(collector, load("partisan"), telemetry=heliograph.default()):
        run_on_sockets(main)

    parent = collector.span(sending)
    assert collector.span(receiving).parent_id == parent.span_id
    in_trace = [span.name for span in collector.spans if span.trace_id == parent.trace_id]
    assert sorted(in_trace) == sorted([sending, receiving])


@virtual_time
async def test_call_that_its_context_makes_too_large_is_rejected_before_it_is_sent():
    class LargeBaggage(heliograph.Propagator):
        def inject(self, carrier):
            carrier["baggage"] = "x" * 8_000

    previous = heliograph.set_propagator(LargeBaggage())
    try:
        async with cluster("a", "b", limits=Limits(frame=20_000)) as (a, b):
            b.serve("bytes", "len", len)
            with pytest.raises(EncodeError):
                await a.call(b.name, "bytes", "len", [bytes(15_000)])
            assert await a.call(b.name, "bytes", "len", [bytes(10)]) == 10
    finally:
        heliograph.set_propagator(previous)


@virtual_time
async def test_request_is_not_wrapped_without_an_export():
    async with cluster("a", "b") as (a, b):
        with capture("partisan.message.process.start") as events:
            await request(a, b)

    # Only a message that carries a context tells the span where it came from.
    assert [event.metadata.get("peer") for event in events] == [None]


@virtual_time
async def test_node_starts_without_opentelemetry(monkeypatch):
    monkeypatch.delitem(sys.modules, "opentelemetry.trace", raising=False)
    monkeypatch.setitem(sys.modules, "opentelemetry", None)
    async with make_node("a") as a:
        assert a.running
