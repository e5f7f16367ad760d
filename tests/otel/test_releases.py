# SPDX-License-Identifier: Apache-2.0
"""Backends count each event of a shared directory once, however often the service is released."""

import pytest

from benchmarks.gateway.database import Database
from tests.support.service_releases import ORDERS, RUNS, run_releases
from tests.support.stream_consumers import CONSUMERS, count_events, count_increase
from tests.support.waiting import wait_until


def test_every_consumer_counts_each_event_once(collector, tmp_path):
    run_releases(collector, tmp_path)

    for name in ("shop.orders", "shop.lines"):
        counts = {
            consumer: count_events(collector.metrics, name, consumer) for consumer in CONSUMERS
        }
        assert counts == dict.fromkeys(CONSUMERS, ORDERS)
    source = collector.metric("shop.orders").source
    assert source.resource["service.version"] == RUNS[-1][0]
    assert (source.scope.name, source.scope.version, source.scope.schema_url) == ("shop", "", "")


@pytest.mark.slow
def test_victoriametrics_stores_each_order_under_its_version(foreign_tool, tmp_path):
    foreign_tool("victoria-metrics", "victoria-metrics")

    with Database(tmp_path / "database", "-opentelemetry.usePrometheusNaming") as database:
        run_releases(database.endpoint, tmp_path)

        def count_by_version():
            samples = {}
            for block in database.series("shop_orders_total"):  # a series may have several
                labels = block["metric"]
                key = labels["service_version"], labels["service_instance_id"]
                values = zip(block["timestamps"], block["values"], strict=True)
                samples.setdefault(key, []).extend(values)
            counts = dict.fromkeys(("1.0.0", "1.1.0"), 0)
            for (version, _), values in samples.items():
                counts[version] += count_increase(value for _, value in sorted(values))
            return counts

        wait_until(lambda: sum(count_by_version().values()) >= ORDERS)

        assert count_by_version() == {"1.0.0": 1101, "1.1.0": 10}
