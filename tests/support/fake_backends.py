# SPDX-License-Identifier: Apache-2.0
"""The error responses of Prometheus 3, Loki and the OpenTelemetry Collector."""

from __future__ import annotations

import re
from typing import Any

from google.rpc.status_pb2 import Status

from tests.support.scripted_collector import Response, ScriptedCollector

_HOUR_MS = 3_600_000

HTTP_ON_TLS_PORT = Response(400, b"Client sent an HTTP request to an HTTPS server.\n", "")
"""The Collector's response to `http://` on a TLS port, which has no content type."""


def loki_rejection(reason: str) -> Response:
    """Return Loki's response to an invalid record."""
    return Response(400, Status(message=reason).SerializeToString(), "application/octet-stream")


def _points_of(metric: Any) -> Any:
    return getattr(metric, metric.WhichOneof("data")).data_points


class FakePrometheus(ScriptedCollector):
    """Prometheus's OTLP receiver.

    It follows `storage/remote/write_otlp_handler.go` of version 3.14, which adds `target_info`
    samples at the earliest and the latest time of each resource, and rolls back the whole request
    if any sample is older than the newest one of its series. In effect, points must be in order
    per resource, unless they are within `window_s`, the `out_of_order_time_window`.

    Attributes:
        is_down: Whether connections are closed without a response.
    """

    def __init__(self, window_s: float = 0) -> None:
        super().__init__()
        self.is_down = False
        self._window_ms = window_s * 1000
        self._newest_ms: dict[bytes, int] = {}

    def choose_response(self, signal: str, request: Any) -> Response:
        if self.is_down:
            return Response(0)
        newest_ms = dict(self._newest_ms)
        for resource in request.resource_metrics:
            target = resource.resource.SerializeToString()
            points = [
                point
                for scope in resource.scope_metrics
                for metric in scope.metrics
                for point in _points_of(metric)
            ]
            for name in {pair.key for point in points for pair in point.attributes}:
                if not re.search("[a-zA-Z0-9]", name):
                    reason = f'normalization for label name "{name}" resulted in invalid name "__"'
                    return Response(500, reason.encode(), "text/plain")
            times_ms = [point.time_unix_nano // 10**6 for point in points]
            if reason := self._check_time(target, min(times_ms)):
                return Response(400, reason.encode(), "text/plain")
            newest_ms[target] = max(*times_ms, newest_ms.get(target, 0))
        self._newest_ms = newest_ms
        return Response()

    def _check_time(self, target: bytes, time_ms: int) -> str:
        """Return why a sample is rejected, or "" if it is accepted."""
        age_ms = max(self._newest_ms.values(), default=0) - time_ms
        if age_ms <= _HOUR_MS and time_ms >= self._newest_ms.get(target, 0):
            return ""
        if self._window_ms:
            return "too old sample" if age_ms > self._window_ms else ""
        return "out of bounds" if age_ms > _HOUR_MS else "out of order sample"

    def points(self, name: str) -> list[Any]:
        """Return the accepted points of a metric, in order of arrival."""
        metrics = [metric for metric in self.accepted("metrics") if metric.name == name]
        return [point for metric in metrics for point in _points_of(metric)]

    def values(self, name: str) -> list[float | None]:
        """Return the accepted values of a counter or gauge, with None for a staleness marker."""
        return [
            None if point.flags == 1 else point.as_double or point.as_int
            for point in self.points(name)
        ]
