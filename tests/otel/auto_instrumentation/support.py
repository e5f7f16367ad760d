# SPDX-License-Identifier: Apache-2.0
"""Sample metrics for the tests of other libraries' instruments."""

from __future__ import annotations

from typing import Any

from heliograph.metrics import counter

ORDER_COUNTER = counter("shop.orders", event="shop.order", tags=["country"])
"""A metric of heliograph's own, for the aggregates to which libraries add theirs."""


class StubPrometheusCollector:
    """A prometheus_client collector that returns whatever the test assigns to `families`."""

    def __init__(self) -> None:
        self.families: list[Any] = []

    def collect(self) -> list[Any]:
        return self.families
