# SPDX-License-Identifier: Apache-2.0
"""The OTLP bridge benchmarks run and report the expected cases and thresholds."""

from __future__ import annotations

import json
from contextlib import suppress

import pytest

from benchmarks.otel.single_call import CALLS, side_process
from benchmarks.otel.single_span import SCENARIOS, with_heliograph, with_sdk
from tests.benchmarks.support import run_module
from tests.support.collectors import FakeCollector

pytestmark = pytest.mark.slow

THRESHOLDS = {
    "metrics of a Modbus read, configure()": 0.10,
    "metrics of a Modbus read, instrument()": 0.47,
    "spans of a Modbus read, configure()": 0.55,
    "spans of a Modbus read, instrument()": 1.6,
    "spans and metrics of a Modbus read, configure()": 0.35,
    "spans and metrics of a Modbus read, instrument()": 1.1,
    "spans and metrics of a Modbus read, configure(), exported": 0.35,
    "event exported as a log record, configure()": 0.5,
    "histogram with 100,000 tag values (over the cardinality limit), configure()": 1.60,
    "CPU time of a span and its histogram, configure(), with export": None,
    "CPU time of a span and its histogram, instrument(), in the caller's thread": None,
    "CPU time of a log line, configure()": None,
    "CPU time of an unsampled declared span, configure()": None,
}


def test_every_threshold_is_measured() -> None:
    arguments = ["--only", "otel", "--rounds", "1", "--share", "0.0001", "--json"]
    done = run_module("benchmarks", *arguments)

    assert done.returncode == 0, done.stderr
    rows = {row["case"]: row["threshold"] for row in json.loads(done.stdout)["otel"]["rows"]}
    assert rows.items() >= THRESHOLDS.items()


def export_one_span(create_side, scenario):
    """Return the names of the exported items, and of their attributes."""
    with FakeCollector() as collector:
        with create_side(scenario, collector.endpoint()) as recorder, suppress(ValueError):
            recorder.pay("A-17")
        return (
            [(span.name, span.status_message, set(span.attributes)) for span in collector.spans],
            [(log.event_name, set(log.attributes)) for log in collector.logs],
            {
                metric.name
                for metric in collector.metrics
                if metric.name.startswith(scenario.namespace)
            },
        )


@pytest.mark.parametrize(
    "scenario",
    [scenario for scenario in SCENARIOS if scenario.sdk_has_histogram != scenario.is_declared],
    ids=lambda scenario: f"{scenario.name}, {scenario.setup}",
)
def test_both_sides_of_a_span_benchmark_export_the_same_items(scenario):
    spans, logs, metrics = export_one_span(with_heliograph, scenario)

    assert (len(spans), len(logs)) == (1, int(scenario.fails))
    assert (spans, logs, metrics) == export_one_span(with_sdk, scenario)


@pytest.mark.parametrize("side", ["heliograph", "sdk"])
def test_both_sides_of_the_single_calls_export_only_their_log_records(side):
    with FakeCollector() as collector:
        with side_process(side, collector.endpoint()) as time_round:
            for name in CALLS:
                time_round(name, 1)
        line, exception = [log for log in collector.logs if "order" in str(log.body)]

        assert collector.spans == []
    assert line.body.startswith("placed order")
    assert exception.attributes["exception.stacktrace"].count('  File "') == 30


def test_metrics_are_compared_with_both_forms_of_prometheus_client():
    arguments = ["--only", "metric_events", "--rounds", "1", "--share", "0.001", "--json"]
    done = run_module("benchmarks", *arguments)

    assert done.returncode == 0, done.stderr
    rows = json.loads(done.stdout)["metric_events"]["rows"]
    goals = {(row["case"], row["baseline"]): row["threshold"] for row in rows}
    assert goals["increment a counter", "prometheus_client, pre-bound child"] is None
    for case, goal in {
        "increment a counter": 0.55,
        "increment a counter without `log: false`": 0.55,
        "increment a counter without `log: false`, and export its log record": None,
        "increment a counter with an enum as a tag": 0.6,
        "increment a counter with an empty tag": 1.0,
        "set a gauge": 0.6,
        "time a block": 0.85,
        'time a block, `signals=["metrics"]`': 0.85,
    }.items():
        assert goals[case, "prometheus_client, labels()"] == goal
    assert goals["time a block and record its span", "prometheus_client, labels()"] is None
    assert goals["record a NumPy value in a histogram", "prometheus_client, labels()"] == 1.0
    assert goals["increment a counter in 8 threads", "prometheus_client, labels()"] == 1.0
    assert goals["scrape 1,000 histogram series: bytes sent", "prometheus_client"] == 1.3
