# SPDX-License-Identifier: Apache-2.0
"""Linting and comparison of symptoms, dropped series, labels and lists of alerts."""

from __future__ import annotations

import pytest

from heliograph._tools.checks.diff import diff
from heliograph._tools.checks.lint import lint
from heliograph.catalog import load_text
from tests.support.alert_catalogs import COUNTER, GAUGE, HISTOGRAM, UPTIME, alert_catalog

FAILING = "when: failing, above: 0.1"
FAILURE_COUNT = "above: 3, drop: {error.type: ''}"


def alert_findings(text):
    return [finding.rule for finding in lint(load_text(text)) if finding.rule.startswith("alert")]


def alert_changes(old_text, new_text):
    changes = diff(load_text(old_text), load_text(new_text)).changes
    return {
        change.path.removeprefix("metrics.shop.pay.duration."): change.impact
        for change in changes
        if ".alert" in change.path
    }


@pytest.mark.parametrize(
    ("metric", "alerts", "expected"),
    [
        (COUNTER, [FAILING, FAILURE_COUNT, "when: stalled"], []),
        (COUNTER, [FAILURE_COUNT, "below: 0"], ["alert-never"]),
        (COUNTER, [f"{FAILURE_COUNT}, for: 5m"], ["alert-burst"]),
        (COUNTER, [f"{FAILURE_COUNT}, for: 6m"], []),
        (COUNTER, ["above: 3, drop: {error.type: declined}"], ["alert-success"]),
        (COUNTER, [f"{FAILING}, drop: {{method: card}}"], []),
        (COUNTER, [f"{FAILING}, drop: {{method: [card, invoice]}}"], ["alert-never"]),
        (HISTOGRAM, ["when: stalled, over: 1m"], ["alert-window"]),
        (GAUGE, ["above: 1, over: 30s"], ["alert-window"]),
        (UPTIME, ["when: down"], []),
        (UPTIME, ["when: down, over: 12h, for: 12h"], ["alert-never"]),
    ],
)
def test_linter_checks_every_alert(metric, alerts, expected):
    assert alert_findings(alert_catalog(metric, *alerts)) == expected


@pytest.mark.parametrize(
    ("severity", "usual"),
    [
        ("crit", "critical"),
        ("critcal", "critical"),
        ("warn", "warning"),
        ("warnings", "warning"),
        ("inof", "info"),
        ("informational", "info"),
    ],
)
def test_near_miss_of_a_severity_is_reported(severity, usual):
    text = alert_catalog(GAUGE, f"above: 1, severity: {severity}")

    [finding] = [finding for finding in lint(load_text(text)) if finding.rule == "alert-severity"]

    assert finding.message.endswith(f"use {usual!r}")


@pytest.mark.parametrize(
    "severity", ["critical", "warning", "info", "page", "error", "minor", "none", "noncritical"]
)
def test_deliberate_severity_is_accepted(severity):
    assert alert_findings(alert_catalog(GAUGE, f"above: 1, severity: {severity}")) == []


def test_near_miss_of_a_schedules_severity_is_reported():
    spans = "{mill.backup: {brief: Backup, schedule: {every: 1d, severity: warn}}}"

    text = f"{{catalog: mill, version: 1.0.0, brief: Jobs, spans: {spans}}}"

    assert alert_findings(text) == ["alert-severity"]


def test_failure_ratio_without_successes_is_reported():
    text = alert_catalog(COUNTER, FAILING, event="shop.pay.exception")

    assert alert_findings(text) == ["alert-success"]


def test_advice_for_counting_failures_includes_error_results():
    findings = lint(load_text(alert_catalog(COUNTER, "above: 3")))

    [advice] = [finding.message for finding in findings if finding.rule == "alert-success"]

    assert "when: failing" in advice
    assert "shop.pay.exception" not in advice


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        (["above: 9", "below: 1", FAILING], [FAILING, "below: 1", "above: 9"], {}),
        (["above: 9"], [FAILING], {"alert": "breaking", "alert.failing": "additive"}),
        (["above: 9"], ["below: 1", "above: 9"], {"alert.low": "additive"}),
        (["above: 9", "below: 1"], ["below: 1"], {"alert.high": "breaking"}),
        ([FAILING], ["when: failing, above: 0.2"], {"alert.failing": "additive"}),
        (["above: 3"], [FAILURE_COUNT], {"alert": "additive"}),
        (["above: 3"], ["above: 3, labels: {team: pay}"], {"alert": "additive"}),
        (["above: 3"], ["above: 3, note: Call the bank"], {"alert": "patch"}),
        (
            ["above: 3, drop: {lane: [1, 2], trial: true}, labels: {a: x, b: y}"],
            ["above: 3, drop: {trial: [true], lane: [2, 1]}, labels: {b: y, a: x}"],
            {},
        ),
    ],
)
def test_diff_compares_alerts_of_the_same_kind(old, new, expected):
    assert alert_changes(alert_catalog(COUNTER, *old), alert_catalog(COUNTER, *new)) == expected


def test_new_tag_breaks_a_stall_alert_but_not_a_failure_ratio():
    old = alert_catalog(HISTOGRAM, FAILING, "when: stalled")
    new = old.replace("tags: [", "tags: [method, ")

    assert alert_changes(old, new) == {"alert.stalled": "breaking"}
