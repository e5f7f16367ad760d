# SPDX-License-Identifier: Apache-2.0
"""Fixtures for the tests of the prometheus_client bridge."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from heliograph.metrics import Aggregate
from heliograph.metrics._shared.workers import Workers
from heliograph.otel._auto_instrumentation.prometheus.ledger import ledger
from heliograph.otel._auto_instrumentation.prometheus_metrics import PrometheusMetrics
from tests.otel.auto_instrumentation.support import ORDER_COUNTER


@pytest.fixture
def register() -> Iterator[Callable[[Any], Any]]:
    """A function that keeps a collector in prometheus_client's registry until the test ends."""
    from prometheus_client import REGISTRY

    collectors = []

    def register_collector(collector: Any) -> Any:
        collectors.append(collector)
        if collector not in REGISTRY._collector_to_names:
            REGISTRY.register(collector)
        return collector

    yield register_collector
    for collector in collectors:
        REGISTRY.unregister(collector)


@pytest.fixture
def start_prometheus_bridge() -> Iterator[Callable[..., PrometheusMetrics]]:
    """A function that starts reading prometheus_client's metrics until the test ends."""
    ledger.__init__()  # earlier tests use the same names
    bridges = []

    def start(temporality: str = "cumulative", directory: Path | None = None) -> PrometheusMetrics:
        bridge = PrometheusMetrics(temporality)
        bridges.append(bridge)
        workers = None if directory is None else Workers(directory)
        bridge.begin(Aggregate([ORDER_COUNTER], workers=workers))
        return bridge

    yield start
    for bridge in bridges:
        bridge.end()
