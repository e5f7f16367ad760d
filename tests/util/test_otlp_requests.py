# SPDX-License-Identifier: Apache-2.0
"""Assembly of OTLP requests from encoded items."""

from __future__ import annotations

import pytest
from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import ExportMetricsServiceRequest
from opentelemetry.proto.metrics.v1.metrics_pb2 import Metric, NumberDataPoint

from heliograph._util.otlp_requests import Frame, Series, requests


@pytest.mark.parametrize(
    ("max_items", "sizes"), [(1, [1] * 6), (4, [4, 2]), (3, [3, 3]), (6, [6]), (100, [6])]
)
def test_requests_follow_the_item_order_and_group_items_by_series(
    max_items: int, sizes: list[int]
) -> None:
    series = []
    for name in ("level", "x" * 300):  # its length takes two bytes
        head = Metric(name=name).SerializeToString()
        frame = Frame(((1, b""), (2, b""), (2, head), (5, b"")), 1)
        series.append(Series(len(series), frame, NumberDataPoint(flags=1).SerializeToString()))
    items = [
        (owner, NumberDataPoint(time_unix_nano=n).SerializeToString())
        for n in (1, 2, 3)
        for owner in series
    ]

    encoded = list(requests(items, max_items))

    expected = [(name, time, 1) for time in (1, 2, 3) for name in ("level", "xxxxx")]
    for request, count in encoded:
        metrics = [
            metric
            for resource in ExportMetricsServiceRequest.FromString(request).resource_metrics
            for metric in resource.scope_metrics[0].metrics
        ]
        points = [
            (metric.name[:5], point) for metric in metrics for point in metric.gauge.data_points
        ]
        decoded = [(name, point.time_unix_nano, point.flags) for name, point in points]
        assert decoded == sorted(expected[:count])
        del expected[:count]
    assert [count for _, count in encoded] == sizes
