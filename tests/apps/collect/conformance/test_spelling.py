# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

import pytest

from heliograph.apps.collect._conformance.spelling import nearest

NAMES = ("shop.order.id", "shop.order.placed", "shop.count", "shop.customer.id", "error.type")


@pytest.mark.parametrize(
    ("name", "intended"),
    [
        ("custommer.id", "shop.customer.id"),
        ("shop.custommer.id", "shop.customer.id"),
        ("orderId", "shop.order.id"),
        ("order_id", "shop.order.id"),
        ("shp.order.id", "shop.order.id"),
        ("shop.order.place", "shop.order.placed"),
        ("shop.order.paid", None),
        ("shop.coupon", None),
        ("shop", None),
        ("", None),
        ("x" * 100_000, None),
    ],
)
def test_nearest_suggests_only_likely_misspellings(name: str, intended: str | None) -> None:
    assert nearest(name, NAMES) == intended
