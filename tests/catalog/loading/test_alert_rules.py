# SPDX-License-Identifier: Apache-2.0
"""Loading of symptoms, dropped series, labels and lists of alerts."""

from __future__ import annotations

import pytest

from heliograph.catalog import load_text
from tests.catalog.loading.support import load_error
from tests.support.alert_catalogs import (
    COUNTER,
    GAUGE,
    HISTOGRAM,
    UP_DOWN_COUNTER,
    UPTIME,
    alert_catalog,
)

FAILING = "when: failing, above: 0.1"


def load_metric(metric, *alerts):
    return load_text(alert_catalog(metric, *alerts)).metrics["shop.pay.duration"]


def test_alert_attribute_is_the_first_threshold_of_a_list():
    metric = load_metric(COUNTER, FAILING, "below: 1", "when: stalled", "above: 9")

    assert metric.alert.threshold == 1
    assert [alert.kind for alert in metric.alerts] == ["low", "failing", "stalled", "high"]


@pytest.mark.parametrize(
    ("metric", "alert", "hold"),
    [
        (HISTOGRAM, FAILING, "8m"),
        (COUNTER, "when: failing, above: 0, for: 0s", "0s"),
        (GAUGE, "when: stalled, over: 1h", "3m"),
        (UPTIME, "when: down", "1m"),
    ],
)
def test_symptom_has_its_own_hold_and_is_not_a_threshold(metric, alert, hold):
    spec = load_metric(metric, alert)

    assert spec.alert is None
    assert [symptom.hold for symptom in spec.alerts] == [hold]


@pytest.mark.parametrize(("window", "hold"), [("2m", "5m"), ("10m", "13m"), ("1h", "15m")])
def test_latency_threshold_outlasts_its_window_up_to_a_limit(window, hold):
    assert load_metric(HISTOGRAM, f"above: 1, quantile: 0.95, over: {window}").alert.hold == hold


def test_threshold_of_a_last_value_accepts_a_window():
    assert load_metric(GAUGE, "above: 1, over: 2m").alert.over == "2m"


def test_dropped_values_keep_their_type():
    drop = "drop: {method: card, lane: [1, 2], trial: true, error.type: declined}"

    assert dict(load_metric(COUNTER, f"above: 1, {drop}").alert.drop) == {
        "method": ("card",),
        "lane": (1, 2),
        "trial": (True,),
        "error.type": ("declined",),
    }


@pytest.mark.parametrize(
    ("metric", "alert", "term"),
    [
        (HISTOGRAM, "when: faling, above: 0.1", "'failing'?"),
        (HISTOGRAM, "whne: failing, above: 0.1", "'when'?"),
        (COUNTER, "when: failing", "requires a failure ratio"),
        (COUNTER, "when: failing, above: 1", "invalid failure ratio"),
        (COUNTER, "when: failing, above: -0.1", "invalid failure ratio"),
        (COUNTER, "when: failing, above: 5%", "number"),
        (COUNTER, f"{FAILING}, below: 1", "'below'"),
        (HISTOGRAM, f"{FAILING}, quantile: 0.9", "'quantile'"),
        ("instrument: counter", FAILING, "'error.type'"),
        (GAUGE, FAILING, "last_value"),
        (UP_DOWN_COUNTER, FAILING, "non-monotonic"),
        (UP_DOWN_COUNTER, "when: stalled", "non-monotonic"),
        (COUNTER, "when: stalled, above: 1", "'above'"),
        (COUNTER, "when: stalled, over: 0s", "window"),
        (f"{GAUGE}, readings: true", "above: 1, over: 2m", "'readings'"),
        (f"{GAUGE}, readings: true", "when: stalled", "'readings'"),
        (HISTOGRAM, "when: down", "uptime"),
        (GAUGE, "when: down", "uptime"),
        (f"{UPTIME}, tags: [method]", "when: down", "uptime"),
        (COUNTER, "above: 1, drop: {methd: card}", "'method'?"),
        (GAUGE, "above: 1, drop: {error.type: declined}", "not a tag"),
        (COUNTER, "above: 1, drop: {method: crad}", "'card'?"),
        (COUNTER, "above: 1, drop: {lane: first}", "type int"),
        (COUNTER, "above: 1, drop: {lane: []}", "empty"),
        (COUNTER, "above: 1, drop: {lane: null}", "single value"),
        (COUNTER, "above: 1, drop: [lane]", "mapping"),
        (COUNTER, "above: 1, drop: declined", "write error.type:"),
        (COUNTER, "above: 1, drop: {shop.method: card}", "like error.type"),
        (COUNTER, f"{FAILING}, drop: {{error.type: ''}}", "successes"),
        (COUNTER, "above: 1, labels: {severity: page}", "'severity' key"),
        (COUNTER, "above: 1, labels: {catalog: other}", "reserved"),
        (COUNTER, "above: 1, labels: {job: other}", "reserved"),
        (COUNTER, "above: 1, labels: {shop_method: card}", "overwrite"),
        (COUNTER, "above: 1, labels: {error_type: any}", "overwrite"),
        (f"{GAUGE}, workers: each", "above: 1, labels: {worker: any}", "overwrite"),
        (COUNTER, "above: 1, labels: {__name__: other}", "label name"),
        (COUNTER, "above: 1, labels: {team: [a, b]}", "string"),
        (COUNTER, "above: 1, runbook: Call the bank", "'note'?"),
    ],
)
def test_invalid_alert_gets_one_error_with_its_line(metric, alert, term):
    text = alert_catalog(metric, alert)

    [error] = load_error(text).splitlines()

    assert error.startswith(f"shop.yaml:{len(text.splitlines()) - 1}:")
    assert term in error


@pytest.mark.parametrize(
    "metric",
    [
        "instrument: countr, tags: [lane, error.type]",
        "instrument: counter, tags: lane",
    ],
)
def test_invalid_metric_causes_no_error_in_its_alert(metric):
    [error] = load_error(alert_catalog(metric, f"{FAILING}, drop: {{lane: 1}}")).splitlines()

    assert ".alert" not in error


@pytest.mark.parametrize("alert", ["above: 1", "below: 1", FAILING, "when: stalled"])
def test_second_alert_of_a_kind_is_rejected(alert):
    error = load_error(alert_catalog(COUNTER, alert, f"{alert}, severity: critical"))

    assert "duplicate alert name" in error
    assert "alert[1]" in error


def with_second_metric(name, alert):
    entry = f"{{brief: X, event: shop.pay, {COUNTER}, alert: {{{alert}}}}}"
    return f"{alert_catalog(COUNTER, alert)}  {name}: {entry}\n"


def test_symptoms_of_two_metrics_cannot_share_a_name():
    error = load_error(with_second_metric("shop.pay", FAILING))

    assert "'ShopPayFailing'" in error
    assert "'shop.pay.duration'" in error


def test_thresholds_of_two_metrics_may_share_a_name():
    document = load_text(with_second_metric("shop.pay_duration", "above: 1"))

    assert [metric.alert.threshold for metric in document.metrics.values()] == [1, 1]
