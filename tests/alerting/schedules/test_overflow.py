# SPDX-License-Identifier: Apache-2.0
"""A run whose outcome is lost to the cardinality limit doesn't count as a success."""

from dataclasses import replace

import pytest
import yaml

import heliograph
from heliograph._tools.generators import alerts
from heliograph.catalog import Catalog
from heliograph.metrics import Aggregate, from_catalog
from heliograph.metrics._prometheus_text import exposition
from tests.alerting.schedules.evaluators import Group, run_evaluator
from tests.alerting.schedules.recording import build_catalog, parse_samples
from tests.support.metric_stores import STORES

pytestmark = pytest.mark.slow

MINUTES = 30


def list_series_of_failed_runs(document, telemetry):
    gauges = [replace(gauge, cardinality_limit=2) for gauge in from_catalog(Catalog([document]))]
    aggregate = Aggregate(gauges, telemetry=telemetry)
    aggregate.attach()
    for batch in range(3):
        with telemetry.span("mill.sync") as span:
            span.metadata["result"] = heliograph.Error(f"batch_{batch}")
    return [
        labels | {"job": "mill"} for labels, _ in parse_samples(exposition(aggregate.collect()))
    ]


@pytest.mark.parametrize("database", STORES)
def test_job_with_too_many_error_types_is_overdue(database, telemetry, foreign_tool, tmp_path):
    document = build_catalog("sync")
    rules = yaml.safe_load(alerts.render(document))["groups"][0]["rules"]

    with run_evaluator(database, foreign_tool, tmp_path) as evaluator:
        times = {minute: evaluator.epoch_s + 60 * minute for minute in range(MINUTES)}
        series = [(labels, times) for labels in list_series_of_failed_runs(document, telemetry)]
        [firing] = evaluator.evaluate([Group(rules, 60, MINUTES, series)])

    assert any("otel_metric_overflow" in labels for labels, _ in series)
    assert {alert.labels.get("job") for alert in firing} == {"mill"}
