# SPDX-License-Identifier: Apache-2.0
"""The traces to which a node's spans and log records belong."""

from __future__ import annotations

import sys
from contextlib import AsyncExitStack

import pytest

import heliograph
from heliograph.catalog import Catalog, load, load_text
from tests.support.cluster import make_node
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


@virtual_time
async def test_node_starts_without_opentelemetry(monkeypatch):
    monkeypatch.delitem(sys.modules, "opentelemetry.trace", raising=False)
    monkeypatch.setitem(sys.modules, "opentelemetry", None)
    async with make_node("a") as a:
        assert a.running
