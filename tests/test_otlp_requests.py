# SPDX-License-Identifier: Apache-2.0
"""Requests of OTLP that are made of encoded items."""

from __future__ import annotations

import pytest
from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import ExportMetricsServiceRequest
from opentelemetry.proto.metrics.v1.metrics_pb2 import Metric, NumberDataPoint

from heliograph._util.otlp_requests import Frame, Series, requests


@pytest.mark.parametrize(
    ("most", "sizes"), [(1, [1] * 6), (4, [4, 2]), (3, [3, 3]), (6, [6]), (100, [6])]
)
def test_requests_have_all_items_and_no_more_than_they_may(most: int, sizes: list[int]) -> None:
    series = []
    for name in ("level", "x" * 300):  # its length takes two bytes
        head = Metric(name=name).SerializeToString()
        frame = Frame(((1, b""), (2, b""), (2, head), (5, b"")), 1)
        series.append(Series(len(series), frame, NumberDataPoint(flags=1).SerializeToString()))
    items = [
        (each, NumberDataPoint(time_unix_nano=n).SerializeToString())
        for n in (1, 2, 3)
        for each in series
    ]

    made = list(requests(items, most))

    found = []
    for request, count in made:
        metrics = [
            metric
            for resource in ExportMetricsServiceRequest.FromString(request).resource_metrics
            for metric in resource.scope_metrics[0].metrics
        ]
        points = [(each.name[:5], point) for each in metrics for point in each.gauge.data_points]
        assert len(points) == count
        found += [(name, point.time_unix_nano, point.flags) for name, point in points]
    assert [count for _, count in made] == sizes
    assert found == [(name, time, 1) for name in ("level", "xxxxx") for time in (1, 2, 3)]
