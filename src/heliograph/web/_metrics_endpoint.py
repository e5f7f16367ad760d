# SPDX-License-Identifier: Apache-2.0
"""The `/metrics` scrape endpoint, in the Prometheus text format or OpenMetrics.

It responds with 503 rather than with part of a total, because Prometheus would take each decrease
for a counter reset, and count the rest again at the next complete scrape.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cache
from typing import Any, Final

from heliograph._util.content_encoding import compress_if_accepted
from heliograph._util.loss_logger import LossLogger
from heliograph._util.servers import count_server_workers
from heliograph._util.shared_ports import count_port_sharers
from heliograph.metrics._aggregate import Aggregate, attached
from heliograph.metrics._points import MetricPoints
from heliograph.metrics._prometheus_text import OPENMETRICS, PROMETHEUS, exposition, target_info
from heliograph.web._client_metrics import has_unserved_client_metrics
from heliograph.web._routes import Response, WebRequest
from heliograph.web._zero_series import zeros_of
lazy from heliograph.otel._auto_instrumentation.library_points import library_points
lazy from heliograph.otel._auto_instrumentation.prometheus_metrics import prometheus_client_texts
lazy from heliograph.otel._auto_instrumentation.providers import observe_libraries

_log: Final = LossLogger("heliograph.web")
_COMPATIBLE_VERSIONS: Final = {
    "application/openmetrics-text": ("", "0.0.1", "1.0.0"),
    "text/plain": ("", "0.0.4"),
}
"""The supported media types, each with the versions that our output is compatible with."""
_SHARING_FIX: Final = (
    "Set HELIOGRAPH_MULTIPROCESS_DIR, or multiprocess_dir in otel.configure(), to a directory that "
    "they share."
)
_CLIENT_METRICS_WARNING: Final = (
    "/metrics omits the metrics of prometheus_client. Pass auto_instrument=True to "
    'otel.configure(), or disabled_hooks=["prometheus_client"] if you serve them yourself.'
)
_NO_METRICS_COMMENT: Final = (
    "# This process has no metrics to expose. Call otel.configure(), without omitting metrics "
    "from signals= or setting OTEL_SDK_DISABLED; otel.instrument() sends metrics to your own "
    "MeterProvider instead.\n"
)


def show_metrics(request: WebRequest) -> Response:
    """Respond to a scrape that any of the server's workers may have received."""
    count = _count_server_workers(os.getpid())
    if count != 1 and (fix := _find_sharing_fix(attached())):
        count = count or count_port_sharers()
        if count > 1:
            return _refuse(f"it only has the values of one of {count} workers. {fix}")
    return show_process_metrics(request)


def show_process_metrics(request: WebRequest) -> Response:
    """Respond to a scrape of a port that only this process listens on."""
    aggregates = attached()
    if any(aggregate.children.have_recorded for aggregate in aggregates):
        return _refuse(f"it lacks the values that child processes have recorded. {_SHARING_FIX}")
    if any(aggregate.children.have_instrumented for aggregate in aggregates):
        problem = "/metrics omits the values that instrumentations have recorded in child processes"
        _warn_once(f"{problem}. {_SHARING_FIX}", os.getpid())
    response = _render(request, aggregates)
    # Afterward, because only a collection detects some problems.
    if any(aggregate.workers and not aggregate.workers.can_read() for aggregate in aggregates):
        return _refuse(
            "this worker can't read the totals in HELIOGRAPH_MULTIPROCESS_DIR or multiprocess_dir. "
            "Its log has the reason."
        )
    return response


def _find_sharing_fix(aggregates: Sequence[Aggregate]) -> str | None:
    """Return how to share the metrics that only count this process's events, if there are any."""
    if all(aggregate.workers is None for aggregate in aggregates):
        return _SHARING_FIX if aggregates else None
    shared: set[str] = set()
    unshared: set[str] = set()
    for aggregate in aggregates:
        names = unshared if aggregate.workers is None else shared
        names.update(definition.name for definition in aggregate.definitions)
    if missing := ", ".join(sorted(unshared - shared)):
        return f"To share {missing}, use metrics= of otel.configure() instead of an Aggregate."
    return None


def _refuse(problem: str) -> Response:
    message = f"/metrics is unavailable, because {problem}"
    _warn_once(message, os.getpid())  # Prometheus doesn't show the response's body
    return Response(f"{message}\n".encode(), status=503)


@cache
def _warn_once(message: str, _pid: int) -> None:
    _log.warning("%s", message)


@cache  # checks once per process
def _count_server_workers(_pid: int) -> int:
    return count_server_workers()


def _render(request: WebRequest, aggregates: Sequence[Aggregate]) -> Response:
    """Return the metrics in the format and encoding that the request prefers."""
    openmetrics = _prefers_openmetrics(request.headers.get("accept", ""))
    if "heliograph.otel._auto_instrumentation.providers" in sys.modules:
        observe_libraries()
    points, zeros = _collect(aggregates)
    if "heliograph.otel._auto_instrumentation.providers" in sys.modules and all(
        aggregate.workers is None for aggregate in aggregates
    ):
        points += library_points()
    client_texts: list[str] = []
    if "heliograph.otel._auto_instrumentation.prometheus_metrics" in sys.modules:
        shared = (aggregate.workers for aggregate in aggregates if aggregate.workers is not None)
        workers = next(shared, None)
        process_of = str if workers is None else workers.process_of
        points, client_texts = prometheus_client_texts(points, process_of, openmetrics=openmetrics)
    if aggregates and has_unserved_client_metrics():
        _warn_once(_CLIENT_METRICS_WARNING, os.getpid())
    if aggregates or points or client_texts:
        points = [*_target_info(), *points, *zeros]
        text = exposition(points, openmetrics=openmetrics, scopes=True, given=client_texts)
    else:
        text = "# EOF\n" if openmetrics else _NO_METRICS_COMMENT  # OpenMetrics forbids comments
    # A library's attribute may contain a lone surrogate, which UTF-8 can't encode.
    body = text.encode("utf-8", "backslashreplace")
    body, headers = compress_if_accepted(body, request.headers.get("accept-encoding", ""))
    headers["vary"] = "Accept, Accept-Encoding"
    return Response(body, OPENMETRICS if openmetrics else PROMETHEUS, headers=headers)


def _collect(aggregates: Sequence[Aggregate]) -> tuple[list[MetricPoints], list[MetricPoints]]:
    """Return the aggregates' metrics, and the zeros for known series that have had no event.

    Of two equal series, a scrape shows the first. A bridge's metrics therefore come first, because
    they are the ones that are exported and shared, and the zeros must follow all real values.
    """
    bridges = {getattr(bridge, "aggregate", None): bridge for bridge in _running_bridges()}
    points: list[MetricPoints] = []
    zeros: list[MetricPoints] = []
    for aggregate in sorted(
        aggregates, key=lambda aggregate: (aggregate not in bridges, aggregate.workers is None)
    ):
        scrape = aggregate.scrape()
        points += scrape.metrics
        if aggregate in bridges:
            zeros += zeros_of(bridges[aggregate], aggregate, scrape)
    if len(aggregates) > 1:
        # A shared total has no version labels. With them, its copy would be a second series.
        lasting = {(metric.scope.name, metric.name) for metric in points if metric.lasting}
        for metrics in points, zeros:
            for index, metric in enumerate(metrics):
                if (metric.scope.name, metric.name) in lasting:
                    metrics[index] = replace(metric, lasting=True)
    return points, zeros


def _running_bridges() -> Sequence[Any]:
    """Return the bridges, and the live page's recorder, which is registered like one."""
    # Another thread may still be importing the module, in which case the function is missing.
    module = sys.modules.get("heliograph.otel._process.bridge_registry")
    return module.running_bridges() if module and hasattr(module, "running_bridges") else ()


def _target_info() -> Iterable[MetricPoints]:
    """Return `target_info` for the process, or for the service with multiprocess metrics."""
    description = "Resource attributes of the process, or of the service with multiprocess metrics"
    resources = [getattr(bridge, "resource", None) for bridge in _running_bridges()]
    return [target_info(resource, description) for resource in resources if resource][:1]


def _prefers_openmetrics(accept: str) -> bool:
    """Return whether the `Accept` header ranks OpenMetrics above the Prometheus text format.

    https://prometheus.io/docs/instrumenting/content_negotiation/
    """
    weights: dict[str, float] = {}
    accept = accept.lower().replace(" ", "")
    for media_range in accept.split(","):
        kind, *pairs = media_range.split(";")
        parameters = dict(pair.split("=", 1) for pair in pairs if "=" in pair)
        if parameters.get("version", "") in _COMPATIBLE_VERSIONS.get(kind, ("",)):
            with suppress(ValueError):
                weights[kind] = max(weights.get(kind, 0.0), float(parameters.get("q", "1")))
    wildcard_weight = weights.get("*/*", 0.0)
    openmetrics, text = (weights.get(kind, wildcard_weight) for kind in _COMPATIBLE_VERSIONS)
    return openmetrics > text or (openmetrics == text > 0 and "openmetrics" in accept)
