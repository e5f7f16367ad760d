# SPDX-License-Identifier: Apache-2.0
"""Metrics whose tags come from bound context fields."""

from __future__ import annotations

from dataclasses import replace

import heliograph
from heliograph import Telemetry, metrics
from heliograph.catalog import Catalog, load_text
from heliograph.metrics import Aggregate, from_catalog

SHOP = """\
catalog: shop
version: 1.0.0
brief: A shop
fields:
  tenant: {type: string, brief: The customer's firm, context: local}
  method: {type: string, brief: How it was paid}
  lane: {type: string, brief: How fast, context: local}
events:
  shop.paid: {brief: It was paid, metadata: ["method?"]}
metrics:
  shop.payments: {brief: Payments, instrument: counter, event: shop.paid, tags: [tenant, method]}
  shop.hurry: {brief: Payments, instrument: counter, event: shop.paid, keep: {lane: fast}}
"""


def test_only_tags_that_the_catalog_binds_are_taken_from_the_context() -> None:
    telemetry = Telemetry()
    definitions = from_catalog(Catalog([load_text(SHOP)]))
    with Aggregate(definitions, telemetry=telemetry) as aggregate:
        telemetry.execute("shop.paid", {})
        with heliograph.bind(tenant="acme", method="card", lane="fast"):
            telemetry.execute("shop.paid", {})
            telemetry.execute("shop.paid", {}, {"tenant": "ajax", "method": "cash"})
        payments, hurry = aggregate.collect()

    assert {tuple(point.attributes.items()): point.value for point in payments.points} == {
        (): 1,
        (("shop.tenant", "acme"),): 1,
        (("shop.tenant", "ajax"), ("shop.method", "cash")): 1,
    }
    assert [point.value for point in hurry.points] == [2]


def test_ended_by_removes_only_the_series_of_the_bound_tag() -> None:
    telemetry = Telemetry()
    gauge = metrics.last_value("shop.till.load", tags=["tenant", "till"], ended_by="shop.closed")
    gauge = replace(gauge, bound=frozenset({"tenant"}))
    with Aggregate([gauge], telemetry=telemetry) as aggregate:
        for tenant in ("acme", "ajax"):
            with heliograph.bind(tenant=tenant):
                telemetry.execute("shop.till", {"load": 1}, {"till": "north"})
        with heliograph.bind(tenant="acme"):
            telemetry.execute("shop.closed", {}, {"till": "north"})

    (metric,) = aggregate.collect()
    assert [point.attributes["tenant"] for point in metric.points] == ["ajax"]
