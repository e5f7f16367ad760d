# SPDX-License-Identifier: Apache-2.0
"""A service with shared totals that is restarted, released and rolled back."""

from __future__ import annotations

from tests.support.exporting import exporting

CATALOG = """
catalog: shop
version: {version}
brief: A shop
fields:
  lines: {{type: int, unit: "{{line}}", brief: Order lines}}
events:
  shop.order: {{brief: An order, measurements: [lines], log: false}}
metrics:
  shop.orders: {{brief: Orders, instrument: counter, event: shop.order}}
  shop.lines:
    {{brief: Lines, instrument: histogram, event: shop.order, measurement: lines,
     buckets: exponential}}
"""
RUNS = (("1.0.0", 1000), ("1.0.0", 100), ("1.1.0", 10), ("1.0.0", 1))
"""The version of each run, and its number of orders."""
ORDERS = sum(orders for _, orders in RUNS)


def run_releases(endpoint, directory, environment="production"):
    """Export `RUNS` one after another. Both the resource and the catalog have the run's version."""
    directory.mkdir(exist_ok=True)
    for version, orders in RUNS:
        catalog = directory / f"shop-{version}.yaml"
        catalog.write_text(CATALOG.format(version=version))
        attributes = {
            "service.version": version,
            "service.namespace": environment,
            "namespace": environment,
        }
        with exporting(
            endpoint,
            [catalog, "heliograph"],
            service_name="shop",
            resource_attributes=attributes,
            multiprocess_dir=directory / "shared",
            signals=["metrics"],
        ) as app:
            for _ in range(orders):
                app.telemetry.execute("shop.order", {"lines": 3}, {})
