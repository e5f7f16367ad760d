# SPDX-License-Identifier: Apache-2.0
"""Fill a database with the metrics of healthy services that use the four main catalogs."""

from __future__ import annotations

from collections.abc import Iterator

from heliograph import catalog
from heliograph._tools.generators import prometheus
from heliograph._tools.generators.silence import UPTIME
from heliograph.catalog._mapping.exported import otel_instrument
from tests.support.metric_stores import MetricStore

CATALOGS = ("heliograph", "modboss", "partisan", "gateway")

_MINUTES_PER_DAY = 1440
# Prometheus rejects samples that are an hour older than its newest one.
_METRIC_HISTORY_MINUTES = 50
# More buckets would add the same cost to both sides, and so flatter the ratio.
_BUCKETS = ("0.001", "+Inf")


def write_fleet(store: MetricStore, service_count: int) -> int:
    """Write samples up to minute 0, once a minute. Return the number of series."""
    services = [
        {"cluster": "north", "job": f"service-{number}", "instance": "a"}
        for number in range(service_count)
    ]
    uptimes = {minute: 100_000 + 60 * minute for minute in range(-_MINUTES_PER_DAY, 1)}
    store.write((service | {"__name__": UPTIME}, uptimes) for service in services)

    minutes = range(-_METRIC_HISTORY_MINUTES, 1)
    series = [
        (service | labels, {minute: 1 + step * (minute - minutes[0]) for minute in minutes})
        for labels, step in _series_of_one_service()
        for service in services
    ]
    store.write(series)
    return len(services) + len(series)


def _series_of_one_service() -> Iterator[tuple[dict[str, str], int]]:
    """Yield the labels of each series that an alert reads, and its increase per minute."""
    for name in CATALOGS:
        document = catalog.load(name).documents[0]
        for metric in document.metrics.values():
            series_name = prometheus.selector(metric).partition("{")[0]
            if not metric.alerts or series_name == UPTIME:
                continue
            tags = {
                label: "a" for label in prometheus.labels(metric, document) if label != "error_type"
            }
            if otel_instrument(metric) != "histogram":
                yield tags | {"__name__": series_name}, 0
                continue
            yield tags | {"__name__": f"{series_name}_count"}, 10
            yield tags | {"__name__": f"{series_name}_sum"}, 0
            for boundary in _BUCKETS:
                yield tags | {"__name__": f"{series_name}_bucket", "le": boundary}, 10
