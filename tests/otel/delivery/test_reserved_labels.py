# SPDX-License-Identifier: Apache-2.0
"""The warning about labels that Prometheus's OTLP receiver overwrites."""

from __future__ import annotations

import pytest

from tests.support.collectors import FakeCollector
from tests.support.exporting import run_script

SCRIPT = """
import logging
import prometheus_client
from opentelemetry import metrics
from heliograph import otel

logging.basicConfig()
bridge = otel.configure(auto_instrument=True, disabled_hooks=["instrumentations"])
tasks = prometheus_client.Counter("tasks", "Tasks", ["job"])
meter = metrics.get_meter("shop")
for name in "mail", "pdf":
    tasks.labels(name).inc()
    meter.create_counter("queries").add(1, {"instance": name})
    meter.create_counter("orders").add(1, {"shop.job": name})
    assert bridge.flush(60)
"""


@pytest.mark.thorough
def test_reserved_label_is_reported_once_and_keeps_its_name(collector: FakeCollector) -> None:
    log = run_script(SCRIPT, export_to=collector).stderr

    warnings = [line for line in log.splitlines() if "Prometheus" in line]
    assert len(warnings) == 2
    assert any("tasks" in line and "'job'" in line for line in warnings)
    assert any("queries" in line and "'instance'" in line for line in warnings)
    labels = [point.attributes for metric in collector.metrics for point in metric.points]
    assert {"job": "pdf"} in labels
    assert {"instance": "pdf"} in labels
