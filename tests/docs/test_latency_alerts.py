# SPDX-License-Identifier: Apache-2.0
"""The manual's latency alerts report a lasting slowdown, but not a stall that has ended."""

from itertools import accumulate

import pytest

from heliograph.catalog import load_text
from tests.docs.page_runner import read_blocks
from tests.tools.generators.support import Promtool, expect_fired

pytestmark = pytest.mark.thorough

OPERATIONS_PER_MINUTE = 600


@pytest.mark.parametrize(("slow_minutes", "fires"), [(2, False), (15, True)])
@pytest.mark.parametrize(
    ("page", "metric", "alert"),
    [
        ("catalogs/writing.md", "billing_payment_duration", "BillingPaymentDurationHigh"),
        ("start/one-page.md", "shop_charge_duration", "ShopChargeDurationHigh"),
    ],
)
def test_latency_alert_outlasts_a_brief_stall(
    foreign_tool, tmp_path, page, metric, alert, slow_minutes, fires
):
    [catalog] = [block for block in read_blocks(page, "yaml") if "quantile:" in block]
    is_fast = [True] * 10 + [False] * slow_minutes + [True] * 15
    scrapes = [
        {
            f'{metric}_seconds_bucket{{job="shop",le="{bound}"}}': str(
                OPERATIONS_PER_MINUTE * count
            )
            for bound, count in (("0.1", fast_minutes), ("10", minutes), ("+Inf", minutes))
        }
        for minutes, fast_minutes in enumerate(accumulate(is_fast), 1)
    ]
    expected = expect_fired(*([alert] if fires else []), at=f"{len(scrapes)}m")

    promtool = Promtool(foreign_tool("promtool", "prometheus"), tmp_path)
    promtool.test_queries([load_text(catalog)], scrapes, [expected])
