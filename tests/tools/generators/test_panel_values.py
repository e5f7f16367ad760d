# SPDX-License-Identifier: Apache-2.0
"""Panels show the right values in Prometheus and VictoriaMetrics, also for a new series."""

import json
import re
import time
from urllib.parse import urlencode

import pytest

from benchmarks.gateway.database import Database
from heliograph._tools.generators import vmui
from heliograph._tools.generators.dashboard.queries import Queries
from heliograph.catalog import load_text
from tests.support.dashboards import panel_query
from tests.support.http_client import http_get, http_request
from tests.support.waiting import wait_until

pytestmark = pytest.mark.thorough

CATALOG = """
catalog: shop
version: 1.0.0
brief: A shop
fields: {wait: {type: float, unit: s, brief: Wait}}
events: {shop.failed: {brief: Failed, measurements: [wait]}}
metrics:
  shop.failures: {brief: Failures, instrument: counter, event: shop.failed}
  shop.wait: {brief: Wait, instrument: histogram, event: shop.failed, measurement: wait}
  shop.delay: {brief: Delay, instrument: summary, event: shop.failed, measurement: wait}
"""
WINDOW_S = 240


def scrape_after(failures):
    """Return the samples after a number of failures, each of which waited for 1.5 seconds."""
    if failures is None:
        return {}
    return {
        "shop_failures_total": str(failures),
        'shop_wait_seconds_bucket{le="1"}': "0",
        'shop_wait_seconds_bucket{le="2"}': str(failures),
        'shop_wait_seconds_bucket{le="+Inf"}': str(failures),
        "shop_delay_seconds_sum": str(1.5 * failures),
        "shop_delay_seconds_count": str(failures),
    }


# Each case has the totals of ten minutes, and the values of the panels in the last minute.
CASES = pytest.mark.parametrize(
    ("totals", "expected"),
    [
        pytest.param([None] * 9 + [60], [60, 1.5, 1.5], id="first sample"),
        pytest.param([None] * 7 + [60] * 3, [60, 1.5, 1.5], id="new series"),
        pytest.param(range(60, 601, 60), [240, 1.5, 1.5], id="steady rate"),
        pytest.param([60] * 8 + [1] * 2, [1], id="restart"),
        pytest.param([60] * 10, [0], id="idle series"),
        pytest.param([60] + [None] * 7 + [60] * 2, [0], id="gap in the data"),
    ],
)


@CASES
def test_grafana_panels_in_prometheus(promtool, totals, expected):
    document = load_text(CATALOG)
    checks = [
        {
            "expr": panel_query(document, metric, WINDOW_S),
            "eval_time": "9m",
            "exp_samples": [{"labels": "{}", "value": value}],
        }
        for metric, value in zip(document.metrics, expected, strict=False)
    ]

    promtool.test_queries([], [scrape_after(total) for total in totals], checks)


@pytest.mark.parametrize(("first_uptime_s", "expected"), [(86_400, 0), (30, 5000)])
@pytest.mark.parametrize("method", ["rate", "count"])
def test_first_total_only_counts_if_its_process_is_new(promtool, method, first_uptime_s, expected):
    process = '{job="shop", instance="a"}'
    scrapes = [{}] * 7 + [
        {
            f"shop_failures_total{process}": "5000",
            f"heliograph_service_uptime_seconds{process}": str(first_uptime_s + 60 * minute),
        }
        for minute in range(3)
    ]
    queries = Queries(load_text(CATALOG))
    metric = queries.document.metrics["shop.failures"]
    query = queries.count(metric, (), "4m", "4m")
    if method == "rate":
        query = f"round({WINDOW_S} * {queries.rate(metric, (), '4m')})"
    check = {
        "expr": re.sub(r"\$\w+", ".*", query),
        "eval_time": "9m",
        "exp_samples": [{"labels": "{}", "value": expected}],
    }

    promtool.test_queries([], scrapes, [check])


@CASES
def test_vmui_panels_in_victoriametrics(foreign_tool, tmp_path, totals, expected):
    foreign_tool("victoria-metrics", "victoria-metrics")
    _overview, row = json.loads(vmui.render(load_text(CATALOG)))["rows"]
    start_s = int(time.time()) - 3600
    samples = "".join(
        f"{series} {value} {(start_s + minute * 60) * 1000}\n"
        for minute, total in enumerate(totals)
        for series, value in scrape_after(total).items()
    )
    chart = {"start": start_s + 60, "end": start_s + 540, "step": WINDOW_S, "nocache": 1}

    with Database(tmp_path) as database:
        url = f"http://127.0.0.1:{database.port}"
        http_request(f"{url}/api/v1/import/prometheus", body=samples.encode())
        wait_until(lambda: list(database.series("shop_delay_seconds_count")))
        for panel, value in zip(row["panels"], expected, strict=False):
            parameters = urlencode({"query": panel["expr"][0], **chart})
            response = json.loads(http_get(f"{url}/api/v1/query_range?{parameters}"))
            [series] = response["data"]["result"]
            assert series["values"][-1] == [chart["end"], str(value)]
