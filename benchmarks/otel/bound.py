# SPDX-License-Identifier: Apache-2.0
"""Measure the overhead that bound fields add to spans and log records.

Each repetition emits one span that contains one log event, through `otel.configure("none")`, which
discards the data. The case runs inside `heliograph.bind()` with two fields. The baseline runs the
same code as if the process had never bound a field.
"""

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


CATALOG = """\
catalog: shop
version: 1.0.0
brief: A shop
fields: {order: {type: string, brief: The order}}
events: {shop.order.placed: {brief: Placed, metadata: [order]}}
spans: {shop.checkout: {brief: Paid, metadata: [order]}}
"""


def cases() -> Iterator[Case]:
    """Yield the bound fields case."""
    telemetry = Telemetry()
    otel.configure("none", catalogs=Catalog([load_text(CATALOG)]), telemetry=telemetry)
    span, event = telemetry.spanning("shop.checkout"), telemetry.event("shop.order.placed")
    order = {"order": "A-17"}

    def checkout(times: int) -> None:
        for _ in repeat(None, times):
            with span(order):
                event.execute({}, order)

    def unbound(times: int) -> None:
        before = [*ever_bound]
        ever_bound.clear()
        checkout(times)
        ever_bound.extend(before)

    def bound(times: int) -> None:
        with heliograph.bind(tenant="acme", user=7):
            checkout(times)

    name = "span and log record with two fields bound by bind(), configure()"
    yield Case(name, bound, [Baseline("no bound fields", unbound, 1.5)], times=2000)
