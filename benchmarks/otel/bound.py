# SPDX-License-Identifier: Apache-2.0
"""Spans and log events within bound fields, over the same where nothing is bound."""

from __future__ import annotations

from itertools import repeat
from typing import TYPE_CHECKING

import heliograph
from benchmarks.harness import Baseline, Case
from heliograph import Telemetry, otel
from heliograph._core.context import ever_bound
from heliograph.catalog import Catalog, load_text

if TYPE_CHECKING:
    from collections.abc import Iterator


SHOP = """\
catalog: shop
version: 1.0.0
brief: A shop
fields: {order: {type: string, brief: The order}}
events: {shop.order.placed: {brief: Placed, metadata: [order]}}
spans: {shop.checkout: {brief: Paid, metadata: [order]}}
"""


def cases() -> Iterator[Case]:
    """One operation with one event in it."""
    telemetry = Telemetry()
    otel.configure("none", catalogs=Catalog([load_text(SHOP)]), telemetry=telemetry)
    span, event = telemetry.spanning("shop.checkout"), telemetry.event("shop.order.placed")
    order = {"order": "A-17"}

    def sell(times: int) -> None:
        for _ in repeat(None, times):
            with span(order):
                event.execute({}, order)

    def unbound(times: int) -> None:
        before = [*ever_bound]
        ever_bound.clear()
        sell(times)
        ever_bound.extend(before)

    def bound(times: int) -> None:
        with heliograph.bind(tenant="acme", user=7):
            sell(times)

    name = "a span with a log event, within two bound fields"
    yield Case(name, bound, [Baseline("nothing bound", unbound, 1.5)], times=2000)
