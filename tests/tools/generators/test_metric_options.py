# SPDX-License-Identifier: Apache-2.0
"""How a metric's options affect its alert, panel, reference page and lint findings."""

from __future__ import annotations

import json

import pytest

from heliograph._tools.checks.lint import lint
from heliograph._tools.generators import alerts, grafana, markdown
from heliograph.catalog import Document, load_text

LEVEL = "event: tank.read, measurement: level"


def load_tank(metric: str) -> Document:
    """Load a catalog with one metric, `tank.level`, whose measurement has no unit."""
    return load_text(f"""
        catalog: tank
        version: 1.0.0
        brief: A tank
        fields:
          level: {{type: float, brief: Level}}
          open: {{type: bool, brief: Open}}
          hot: {{type: bool, brief: Hot}}
        events: {{tank.read: {{brief: Read, measurements: [level], metadata: [open, hot]}}}}
        spans: {{tank.fill: {{brief: Fill}}}}
        metrics: {{tank.level: {{brief: Level, {metric}}}}}
    """)


def test_alert_on_operations_in_flight_waits_five_minutes() -> None:
    tank = load_tank("instrument: sum, event: tank.fill, measurement: under_way, alert: {above: 9}")

    assert "for: 5m" in alerts.render(tank)


def test_reading_only_counts_as_absent_after_an_hour() -> None:
    tank = load_tank(f"instrument: last_value, {LEVEL}, readings: true, alert: {{below: 1}}")
    metric = tank.metrics["tank.level"]

    absence = alerts.expression(metric, metric.alert, tank).rpartition("unless")[2]

    assert "last_over_time" in absence
    assert absence.endswith("[1h])")


def test_alert_on_a_summary_uses_its_window() -> None:
    tank = load_tank(f"instrument: summary, {LEVEL}, alert: {{above: 1, over: 15m}}")

    assert "[15m]" in alerts.render(tank)


@pytest.mark.parametrize(("option", "unit"), [("", "short"), (', unit: "1"', "percentunit")])
def test_panel_only_shows_a_declared_ratio_as_a_percentage(option: str, unit: str) -> None:
    tank = load_tank(f"instrument: last_value, {LEVEL}{option}")

    [panel] = json.loads(grafana.render(tank))["panels"][-1]["panels"]

    assert panel["fieldConfig"]["defaults"]["unit"] == unit


def test_reference_page_does_not_round_buckets() -> None:
    tank = load_tank(f"instrument: histogram, {LEVEL}, buckets: [1048576]")

    assert "| Buckets | 1048576 |" in markdown.render(tank)


def test_reference_page_joins_conditions_with_and() -> None:
    tank = load_tank("instrument: counter, event: tank.read, drop: {open: true, hot: true}")

    assert "| Exclude if | `open` is `true` and `hot` is `true` |" in markdown.render(tank)


@pytest.mark.parametrize(
    ("metric", "rule", "term"),
    [
        ("instrument: counter, event: tank.fill.exception, tags: [kind]", "metric-tag", "ignored"),
        (f'instrument: last_value, {LEVEL}, unit: "%"', "metric-unit", "by 100"),
        (
            f"instrument: sum, {LEVEL}, monotonic: false, alert: {{above: 1, over: 1h}}",
            "alert-window",
            "ignores 'over'",
        ),
    ],
)
def test_lint_reports_an_option_with_a_surprising_effect(metric: str, rule: str, term: str) -> None:
    findings = lint(load_tank(metric))

    assert any(finding.rule == rule and term in finding.message for finding in findings)
