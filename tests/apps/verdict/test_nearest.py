# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

import pytest

from heliograph.apps.verdict.spelling import nearest

NAMES = ("shop.order.id", "shop.order.placed", "shop.count", "shop.customer.id", "error.type")


@pytest.mark.parametrize(
    ("name", "meant"),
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
def test_a_slip_is_recognised(name: str, meant: str | None) -> None:
    assert nearest(name, NAMES) == meant
