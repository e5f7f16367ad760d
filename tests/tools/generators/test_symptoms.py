# SPDX-License-Identifier: Apache-2.0
"""The conditions for `when`, `drop`, latency and a last value's `over`, and alerts' subjects.

Series are in promtool's notation, with one sample per minute: `0+2x9` counts from 0 to 18, `5x9`
repeats a value, and `_` is a missing sample.
"""

import json

import pytest
import yaml

from heliograph._tools.generators import alerts
from heliograph.catalog._loading.loader import load_text
from tests.tools.generators.support import expect_fired

CATALOG = """
catalog: shop
version: 1.0.0
brief: A shop
fields:
  till: {type: string, brief: Till, examples: [north]}
  status: {type: int, brief: Status, examples: [404]}
  trial: {type: bool, brief: Trial}
  node: {type: string, brief: Node, attribute: partisan.node.name, examples: [a]}
  other: {type: string, brief: Peer, attribute: partisan.peer.name, examples: [b]}
  result: {type: result, brief: Result}
  time: {type: float, unit: s, brief: Time}
events:
  shop.sold:
    {brief: Sold, measurements: [time], metadata: [till, status, trial, node, other, result]}
metrics:
  shop.work: {brief: Work, event: shop.sold, METRIC}
"""
GAUGE = "instrument: last_value, measurement: time"
TIMEOUT = 'error_type="timeout"'


def render_rule(metric):
    document = load_text(CATALOG.replace("METRIC", metric))
    *_, rule = yaml.safe_load(alerts.render(document))["groups"][0]["rules"]
    return rule


def run_rule_test(promtool, rule, series, **checks):
    rule_file = {"groups": [{"name": "shop", "rules": [rule]}]}
    (promtool.directory / "rules.yaml").write_text(json.dumps(rule_file))
    inputs = [{"series": name, "values": values} for name, values in series.items()]
    test = {"interval": "1m", "input_series": inputs, **checks}
    promtool.test_rules({"rule_files": ["rules.yaml"], "tests": [test]})


def assert_fires(promtool, metric, series, fires):
    """Assert whether the metric's alert fires at any time in the first hour."""
    rule = render_rule(metric)
    names = [rule["alert"]] if fires else []
    run_rule_test(promtool, rule, series, promql_expr_test=[expect_fired(*names, at="60m")])


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("successes", "failures", "fires"),
    [
        pytest.param("0+80x60", "0+20x60", True, id="above the share"),
        pytest.param("0+95x60", "0+5x60", False, id="below the share"),
        pytest.param("_", "1+1x60", True, id="never succeeded"),
        pytest.param("0+10x60", "_x20 500 1000x40", False, id="one burst"),
        pytest.param("_", "_x5 1x14 2x14 3x14 4x14", True, id="rare events that all fail"),
        pytest.param("_", "_x5 1x55", False, id="a single failure"),
        pytest.param("0+95x30 0+95x30", "0+5x30 0+5x30", False, id="a restart"),
    ],
)
def test_failing_needs_a_persistent_share(promtool, successes, failures, fires):
    metric = "instrument: counter, tags: [error.type], alert: {when: failing, above: 0.1}"
    series = {"shop_work_total": successes, 'shop_work_total{error_type="timeout"}': failures}

    assert_fires(promtool, metric, series, fires)


def latency_metric(instrument, options=""):
    quantile = "quantile: 0.95, " if instrument == "histogram" else ""
    alert = f"{{above: 1, {quantile}{options}}}"
    return f"instrument: {instrument}, measurement: time, tags: [till, error.type], alert: {alert}"


def operations(per_minute, duration_s, label):
    """Return the series of a histogram or summary whose operations all take equally long."""
    steps = {
        f"_count{{{label}}}": per_minute,
        f"_sum{{{label}}}": per_minute * duration_s,
        **{
            f'_bucket{{{label},le="{bound}"}}': per_minute if duration_s <= float(bound) else 0
            for bound in ("0.5", "5", "+Inf")
        },
    }
    return {f"shop_work_seconds{name}": f"0+{step}x60" for name, step in steps.items()}


@pytest.mark.thorough
@pytest.mark.parametrize("instrument", ["histogram", "summary"])
@pytest.mark.parametrize(
    ("slow_per_minute", "label", "options", "fires"),
    [
        pytest.param(1, TIMEOUT, "", False, id="rare timeouts"),
        pytest.param(600, TIMEOUT, "", True, id="frequent timeouts"),
        pytest.param(600, TIMEOUT, "drop: {error.type: timeout}", False, id="dropped timeouts"),
        pytest.param(1, 'shop_till="north"', "", True, id="another tag"),
    ],
)
def test_latency_alert_combines_all_outcomes(
    promtool, instrument, slow_per_minute, label, options, fires
):
    series = operations(600, 0.25, 'error_type=""') | operations(slow_per_minute, 3, label)

    assert_fires(promtool, latency_metric(instrument, options), series, fires)


@pytest.mark.parametrize("instrument", ["histogram", "summary"])
def test_latency_rule_neither_groups_nor_matches_by_error_type(instrument):
    query = render_rule(latency_metric(instrument))["expr"]

    assert "shop_till" in query
    assert "error_type" not in query


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("first", "second", "fires"),
    [
        pytest.param("0+1x20 20x40", "_", True, id="stopped"),
        pytest.param("0+1x20", "_", False, id="the process exited"),
        pytest.param("0+1x20 20x40", "_x21 1+1x40", False, id="moved to another process"),
        pytest.param("1x14 2x14 3x14 4x16", "_", False, id="always rare"),
        pytest.param("0+1x20 _x10 31+1x30", "_", False, id="a gap in the data"),
    ],
)
def test_stalled_counter_needs_regular_work_to_stop(promtool, first, second, fires):
    metric = "instrument: counter, tags: [till], alert: {when: stalled}"
    series = {
        'shop_work_total{shop_till="north",instance="a"}': first,
        'shop_work_total{shop_till="north",instance="b"}': second,
    }

    assert_fires(promtool, metric, series, fires)


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("alert", "values", "fires"),
    [
        pytest.param("when: stalled", "0+1x60", True, id="growing backlog"),
        pytest.param("when: stalled", "7x60", True, id="constant backlog"),
        pytest.param("when: stalled", "100-1x60", False, id="shrinking backlog"),
        pytest.param("when: stalled", "0x60", False, id="no backlog"),
        pytest.param("when: stalled", "0x20 7 7", False, id="backlog at exit"),
        pytest.param("when: down", "7200+60x60", False, id="running"),
        pytest.param("when: down", "7200+60x20", True, id="dead"),
        pytest.param("when: down", "7200+60x20 _x4 60+60x40", False, id="deployed"),
        pytest.param("when: down", "7200+60x20 30x40", True, id="crash loop"),
        pytest.param("when: down", "0+60x30", False, id="finished job"),
        pytest.param("above: 0, for: 3m", "0x9 1", True, id="last value lingers by default"),
        pytest.param("above: 0, over: 2m, for: 3m", "0x9 1", False, id="last value expires"),
        pytest.param("above: 0, over: 2m, for: 3m", "0x9 1x9", True, id="value persists"),
        pytest.param("above: 0, over: 2m, for: 3m", "1x2 stale", False, id="value is stale"),
        pytest.param("above: 0, over: 30m, for: 20m", "0x9 1", True, id="rare high value"),
        pytest.param("below: 1, over: 50m", "5x20", False, id="rare value is not absent"),
        pytest.param("below: 1, over: 2m", "5x20", True, id="expired value is absent"),
    ],
)
def test_last_value_conditions(promtool, alert, values, fires):
    assert_fires(promtool, f"{GAUGE}, alert: {{{alert}}}", {"shop_work_seconds": values}, fires)


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("drop", "dropped", "kept"),
    [
        ('error.type: ""', "", 'error_type="timeout"'),
        ("status: [404, 410]", 'shop_status="410"', 'shop_status="500"'),
        ("trial: true", 'shop_trial="true"', 'shop_trial="false"'),
        ("till: 'n.*'", 'shop_till="n.*"', 'shop_till="north"'),
        (r"""till: 'é"}\'""", r'shop_till="é\"}\\"', 'shop_till="é"'),
    ],
)
def test_drop_ignores_exactly_the_listed_values(promtool, drop, dropped, kept):
    metric = (
        "instrument: counter, tags: [till, status, trial, error.type], "
        f"alert: {{above: 0, drop: {{{drop}}}}}"
    )

    assert_fires(promtool, metric, {f"shop_work_total{{{dropped}}}": "0+1x60"}, fires=False)
    assert_fires(promtool, metric, {f"shop_work_total{{{kept}}}": "0+1x60"}, fires=True)


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("labels", "subject"),
    [
        ({"job": "shop", "shop_status": "0"}, "status=0 service=shop"),
        ({"service_name": "shop"}, "service=shop"),
        ({"job": "shop", "shop_till": "{{ $value }} <b>"}, "till={{ $value }} <b> service=shop"),
        (
            {"job": "shop", "partisan_node_name": "a", "partisan_peer_name": "b"},
            "peer=b observer=a service=shop",
        ),
    ],
)
def test_description_names_the_subject(promtool, labels, subject):
    rule = render_rule(
        GAUGE + ", tags: [node, other, till, status], alert: {above: 0, labels: {team: '{{ a }}'}}"
    )
    matchers = ",".join(f"{name}={json.dumps(value)}" for name, value in labels.items())
    expected = {
        "exp_labels": {**labels, "severity": "warning", "catalog": "shop", "team": "{{ a }}"},
        "exp_annotations": {
            "summary": "Work",
            "subject": subject,
            "description": f"Work: 2s ({subject})",
            "metric": "shop.work",
        },
    }
    check = {"alertname": "ShopWorkHigh", "eval_time": "9m", "exp_alerts": [expected]}

    run_rule_test(
        promtool, rule, {f"shop_work_seconds{{{matchers}}}": "2x9"}, alert_rule_test=[check]
    )


@pytest.mark.parametrize(
    "metric",
    [
        "instrument: counter, tags: [error.type], alert: {when: failing, above: 0.1}",
        "instrument: counter, tags: [till], alert: {when: stalled}",
        "instrument: histogram, measurement: time, alert: {when: stalled}",
        GAUGE + ", alert: {when: stalled}",
        GAUGE + ", alert: {when: down}",
        GAUGE + ", tags: [node, other], alert: {above: 1, over: 2m}",
        GAUGE + ", alert: {below: 1, over: 1h}",
    ],
)
def test_subject_is_in_the_description_but_not_in_the_summary(metric):
    annotations = render_rule(metric)["annotations"]

    assert annotations["subject"] in annotations["description"]
    assert "$labels" not in annotations["summary"]
