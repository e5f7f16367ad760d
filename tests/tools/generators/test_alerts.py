# SPDX-License-Identifier: Apache-2.0
"""The generated alert rules, and their evaluation by promtool."""

from __future__ import annotations

import json
import re
import statistics
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import yaml

from heliograph._tools.generators import alerts
from heliograph._tools.generators.alert_conditions import expression
from heliograph.catalog import load
from heliograph.catalog._loading.loader import load_text
from heliograph.catalog._model import Alert, Document
from tests.support.processes import EXAMPLES
from tests.tools.generators.device_rules import DEVICE_RULES, with_current_clauses
from tests.tools.generators.support import Promtool, expect_fired

SERVICE = "cluster, namespace, job, service_name, deployment_environment_name"


@pytest.mark.parametrize(
    ("metric", "alert", "expected"),
    [
        # Exported once, with its own time.
        (
            "all.last",
            Alert(10),
            "max by (SERVICE, all_flag) (last_over_time(all_last_bytes[1h])) > 10",
        ),
        # Its series are removed while the process runs.
        (
            "all.last",
            Alert(10, above=False),
            "min by (SERVICE, all_flag) (last_over_time(all_last_bytes[1h])) < 10",
        ),
        (
            "all.ratio",
            Alert(0.1, above=False),
            (
                "min by (SERVICE) (all_ratio or last_over_time(all_ratio[10m])"
                " unless on (SERVICE) all_ratio) < 0.1\nor\n"
                "0 * max by (SERVICE) (last_over_time((all_ratio and all_ratio offset 10m)[1d:5m]))"
                " unless on (SERVICE) all_ratio"
            ),
        ),
        (
            "all.ratio",
            Alert(0.1, above=False, over="1h"),
            (
                "min by (SERVICE) (last_over_time(all_ratio[1h])) < 0.1\nor\n"
                "0 * max by (SERVICE) (last_over_time((all_ratio and all_ratio offset 10m)[1d:5m]))"
                " unless on (SERVICE) last_over_time(all_ratio[1h])"
            ),
        ),
        # Only the built-in uptime has the time in scheduled jobs subtracted.
        (
            "all.ratio",
            Alert(0, when="down"),
            (
                "max by (SERVICE) (max_over_time(all_ratio[1d])) > 3600\n"
                "unless (max by (SERVICE) (max_over_time(all_ratio[5m])) and "
                "max by (SERVICE) (max_over_time(all_ratio[900s])) > 300)"
            ),
        ),
        ("all.level", Alert(268435456), "sum by (SERVICE) (all_level_milliseconds) > 268435456"),
        ("all.level", Alert(1e-9), "sum by (SERVICE) (all_level_milliseconds) > 1e-09"),
        (
            "all.low",
            Alert(1, above=False, over="1h30m"),
            (
                "sum by (SERVICE) ((increase(all_low_total[1h30m]) * "
                "(1 - 1 / count_over_time(all_low_total[1h30m])) and on () vector(NaN) "
                "or increase(all_low_total[1h30m])) > "
                "last_over_time(all_low_total[26h])\n"
                "or last_over_time(all_low_total[26h]) - "
                "last_over_time(all_low_total[26h] offset 1h30m) unless "
                "min_over_time(all_low_total[1h30m]) < "
                "last_over_time(all_low_total[26h] offset 1h30m)\n"
                "or last_over_time(all_low_total[26h])) < 1\nand\n"
                "sum by (SERVICE) (last_over_time(all_low_total[26h] offset 1h30m))"
            ),
        ),
        (
            "all.counted",
            Alert(0),
            (
                "sum by (SERVICE, error_type) ((increase(all_counted_total[5m]) * "
                "(1 - 1 / count_over_time(all_counted_total[5m])) and on () vector(NaN) "
                "or increase(all_counted_total[5m])) > "
                "last_over_time(all_counted_total[5m])\n"
                "or last_over_time(all_counted_total[5m]) - "
                "last_over_time(all_counted_total[1h] offset 5m) unless "
                "min_over_time(all_counted_total[5m]) < "
                "last_over_time(all_counted_total[1h] offset 5m)\n"
                "or last_over_time(all_counted_total[5m]) - min_over_time(all_counted_total[5m]) "
                "and count_over_time(all_counted_total[5m])\n"
                "  >= on (job, instance, service_instance_id) group_left () "
                "max by (job, instance, service_instance_id) "
                "(count_over_time(heliograph_service_uptime_seconds[5m]) "
                "and min_over_time(heliograph_service_uptime_seconds[5m]) > 600 "
                "unless last_over_time(heliograph_service_uptime_seconds[1d:5m] offset 5m))\n"
                "or last_over_time(all_counted_total[5m])) > 0"
            ),
        ),
        (
            "all.work.duration",
            Alert(2.5, quantile=0.99),
            (
                "(histogram_quantile(0.99, sum by (le, vmrange, SERVICE, server_address) "
                "(increase(all_work_duration_seconds_bucket[5m]))) or "
                "histogram_quantile(0.99, sum by (SERVICE, server_address) "
                "(increase(all_work_duration_seconds[5m])))) > 2.5"
            ),
        ),
        (
            "all.rest.overall",
            Alert(1),
            (
                "sum by (SERVICE) (increase(all_rest_overall_seconds_sum[5m])) / "
                "sum by (SERVICE) (increase(all_rest_overall_seconds_count[5m])) > 1"
            ),
        ),
    ],
)
def test_alert_renders_as_promql(
    full_catalog: Document, metric: str, alert: Alert, expected: str
) -> None:
    found = expression(full_catalog.metrics[metric], alert, full_catalog)

    assert found.replace(SERVICE, "SERVICE") == expected


@pytest.mark.parametrize(
    ("metric", "changes", "alert", "expected"),
    [
        ("all.counted", {}, Alert(10), '{{ $value | printf "%.7g" }} in 5 minutes, more than 10'),
        ("all.counted", {}, Alert(0), '{{ $value | printf "%.7g" }} in 5 minutes'),
        (
            "all.low",
            {},
            Alert(1, above=False, over="1h30m"),
            (
                '{{ $value | printf "%.7g" }} in 1 hour 30 minutes, less than 1, '
                "or no longer reported"
            ),
        ),
        ("all.last", {}, Alert(2**28), "{{ $value | humanize1024 }}B, above 256 MiB"),
        ("all.last", {}, Alert(100, above=False), "{{ $value | humanize1024 }}B, below 100 B"),
        ("all.last", {"unit": "Cel"}, Alert(0), '{{ $value | printf "%.7g" }} °C'),
        ("all.last", {"unit": "[ppm]"}, Alert(9), '{{ $value | printf "%.7g" }} ppm, above 9 ppm'),
        ("all.last", {"unit": "kW.h"}, Alert(9), '{{ $value | printf "%.7g" }} kWh, above 9 kWh'),
        (
            "all.last",
            {"unit": "{litre}/s"},
            Alert(0, above=False),
            '{{ $value | printf "%.7g" }} litre/s, below 0 litre/s',
        ),
        ("all.ratio", {}, Alert(0.5), '{{ $value | printf "%.7g" }}, above 0.5'),
        ("all.rest.overall", {}, Alert(3600), "{{ $value | humanizeDuration }}, above 1 h"),
        (
            "all.work.duration",
            {},
            Alert(2.5, quantile=0.999),
            "{{ $value | humanizeDuration }}, above 2.5 s",
        ),
    ],
)
def test_description_formats_the_value_and_threshold(
    full_catalog: Document, metric: str, changes: dict[str, Any], alert: Alert, expected: str
) -> None:
    alerting = replace(full_catalog.metrics[metric], **changes, alert=alert)
    document = replace(full_catalog, metrics={metric: alerting})

    *_, rule = yaml.safe_load(alerts.render(document))["groups"][0]["rules"]

    annotations = rule["annotations"]
    description = annotations["description"].replace("{{ end }} (", " (", 1)
    assert description.partition(": ")[2] == f"{expected} ({annotations['subject']})"


def test_rule_has_the_declared_labels_and_annotations(full_catalog: Document) -> None:
    rules = {
        rule["annotations"]["metric"]: rule
        for rule in yaml.safe_load(alerts.render(full_catalog))["groups"][0]["rules"]
        if "alert" in rule
    }
    rule = rules["all.rest.duration"]
    del rule["expr"]
    subject = rule["annotations"].pop("subject")

    assert rule == {
        "alert": "AllRestDurationHigh",
        "for": "8m",
        "keep_firing_for": "3m",
        "labels": {"severity": "warning", "catalog": "all"},
        "annotations": {
            "summary": "Too much rest",
            "description": '{{ if eq (print $value) "-Inf" }}'
            "Last seen before the service went silent{{ else }}"
            "Time of rest (p50): {{ $value | humanizeDuration }}, above 1 s{{ end }} "
            f"({subject})",
            "metric": "all.rest.duration",
        },
    }
    assert rules["all.low"]["alert"] == "AllLowLow"
    assert [rules[f"all.{name}"]["for"] for name in ("low", "counted", "level")] == [
        "0s",
        "0s",  # the default, because a burst is only visible within the window
        "5m",
    ]
    assert rules["all.low"]["labels"]["severity"] == "info"
    assert "(mean)" in rules["all.rest.overall"]["annotations"]["description"]


@pytest.mark.medium
def test_braces_in_catalog_text_are_escaped(full_catalog: Document) -> None:
    text = alerts.render(full_catalog)

    assert 'Counted {{ "{{" }} things }}' in text


def test_expiry_changes_none_of_the_cluster_rules() -> None:
    """With `ended_by` instead, the gauges' alerts would lose their restart lookback."""
    [document] = load("partisan").documents
    without_expiry = {
        name: replace(metric, expired_by=()) for name, metric in document.metrics.items()
    }

    assert alerts.render(document) == alerts.render(replace(document, metrics=without_expiry))


def test_catalog_without_alerts_has_no_groups(shop_catalog: Document) -> None:
    assert yaml.safe_load(alerts.render(shop_catalog)) == {"groups": []}


@pytest.mark.medium
def test_header_names_the_command_for_the_dead_service_rule(shop_catalog: Document) -> None:
    command = "heliograph catalog alerts heliograph"

    built_in_rules = alerts.render(load("heliograph").documents[0])

    assert command in alerts.render(shop_catalog).partition("groups:")[0]
    assert "alert: HeliographServiceDown" in built_in_rules
    assert command not in built_in_rules


@pytest.mark.medium
def test_query_is_the_plain_one_plus_one_line() -> None:
    lengths = []
    for name in ("heliograph", "modboss", "partisan", "gateway"):
        document = load(name).documents[0]
        rules = [rule for rule in _rules_of(alerts.render(document)) if "alert" in rule]
        plain_rules = _rules_of(alerts.render(document, plain=True))

        for rule, plain_rule in zip(rules, plain_rules, strict=True):
            assert plain_rule["expr"] in {rule["expr"], rule["expr"].rpartition("\n")[0]}
            assert [plain_rule[key] for key in ("alert", "for", "labels")] == [
                rule[key] for key in ("alert", "for", "labels")
            ]
        lengths += [len(rule["expr"]) for rule in rules]

    assert statistics.median(lengths) <= 1000


def test_plain_rules_need_no_feature_that_limited_evaluators_lack(any_catalog: Document) -> None:
    text = alerts.render(any_catalog, plain=True)

    assert "keep_firing_for" not in text
    assert "went silent" not in text
    for rule in _rules_of(text):
        assert not re.search(r"ALERTS|:kept|[{ ](cluster|namespace)[!=]", rule["expr"])


@pytest.mark.parametrize(
    ("alert_count", "job_count", "sizes"),
    [(20, 0, [20]), (21, 0, [20, 1]), (15, 1, [20]), (16, 1, [16, 5]), (1, 9, [16, 20, 10])],
)
def test_plain_groups_have_at_most_20_rules_and_whole_schedules(
    alert_count: int, job_count: int, sizes: list[int]
) -> None:
    metric = {"brief": "B", "instrument": "counter", "event": "mill.ran", "alert": {"above": 0}}
    span = {"brief": "B", "schedule": {"every": "1d"}}
    catalog = {
        "catalog": "mill",
        "version": "1.0.0",
        "brief": "B",
        "events": {"mill.ran": {"brief": "B"}},
        "spans": {f"mill.job{number}": span for number in range(job_count)},
        "metrics": {f"mill.runs{number}": metric for number in range(alert_count)},
    }
    document = load_text(json.dumps(catalog))

    groups = yaml.safe_load(alerts.render(document, plain=True))["groups"]

    assert [len(group["rules"]) for group in groups] == sizes
    assert [group["name"] for group in groups] == ["mill", "mill-2", "mill-3"][: len(sizes)]
    assert len(yaml.safe_load(alerts.render(document))["groups"]) == 1


def _rules_of(text: str) -> list[dict[str, Any]]:
    return [rule for group in yaml.safe_load(text)["groups"] for rule in group["rules"]]


def test_device_rules_have_the_current_silence_clause() -> None:
    text = DEVICE_RULES.read_text("utf-8")

    assert text == with_current_clauses(text), "run python -m tests.tools.generators.device_rules"


@pytest.mark.parametrize("dropped_count", [0, 10, 15, 20, 30])
def test_rule_with_a_long_condition_fits_victoriametrics(dropped_count: int) -> None:
    dropped = [f"shop.Error{number}" for number in range(dropped_count + 1)]
    alert = f"{{when: failing, above: 0.1, drop: {{error.type: {dropped}}}}}"
    document = load_text(SALES.replace("{below: 1, over: 10m}", alert))

    *_, rule = yaml.safe_load(alerts.render(document))["groups"][0]["rules"]

    assert ":alerts:kept" in rule["expr"]
    assert len(rule["expr"]) < 16 * 1024


@pytest.mark.medium
def test_external_label_with_the_name_of_an_optional_tag_causes_no_duplicate(
    promtool: Promtool,
) -> None:
    text = SALES.replace("examples: [north]", "attribute: region")
    text = text.replace("[region, result]", '["region?", result]')
    document = load_text(text.replace("{below: 1, over: 10m}", "{above: 0, for: 6m}"))
    *_, rule = yaml.safe_load(alerts.render(document))["groups"][0]["rules"]
    # The service has just returned, and the evaluator has added a region to its alert.
    series = {
        'heliograph_service_uptime_seconds{job="shop"}': "8000 _x29 9000",
        'shop_sales_total{job="shop"}': "_x30 1",
        'shop:alerts:kept{alertname="ShopSalesHigh",job="shop",region="a"}': "1x30",
    }
    query = {
        "expr": rule["expr"],
        "eval_time": "30m",
        "exp_samples": [{"labels": '{job="shop"}', "value": 1}],
    }
    inputs = [{"series": name, "values": values} for name, values in series.items()]

    promtool.test_rules(
        {"tests": [{"interval": "1m", "input_series": inputs, "promql_expr_test": [query]}]}
    )


@pytest.mark.medium
def test_prometheus_accepts_the_rules(
    any_catalog: Document, tmp_path: Path, promtool: Promtool
) -> None:
    file = tmp_path / "rules.yaml"
    file.write_text(alerts.render(any_catalog))

    promtool.run("check", "rules", file)


LABELS = '{job="service", instance="a"}'


# Each case has one sample per minute, and whether the alert fires at the end.
@pytest.mark.thorough
@pytest.mark.parametrize(
    ("catalog", "alert", "series", "values", "at", "firing"),
    [
        pytest.param(
            "heliograph",
            "HeliographHandlerFailuresHigh",
            "heliograph_handler_failures_total",
            "_x30 1x5",
            "32m",
            True,
            id="the first failure of all, in a counter that was not there before",
        ),
        pytest.param(
            "heliograph",
            "HeliographHandlerFailuresHigh",
            "heliograph_handler_failures_total",
            "1x60",
            "60m",
            False,
            id="an old failure",
        ),
        pytest.param(
            "heliograph",
            "HeliographHandlerFailuresHigh",
            "heliograph_handler_failures_total",
            "1x60 _x15 1x30",
            "80m",
            False,
            id="an old failure after a gap in the data",
        ),
        pytest.param(
            "heliograph",
            "HeliographHandlerFailuresHigh",
            "heliograph_handler_failures_total",
            "1x60 2x5",
            "63m",
            True,
            id="one more failure",
        ),
        # More than 3 losses in 25 minutes.
        *(
            pytest.param(
                "partisan",
                "PartisanMembershipPeerLossesHigh",
                "partisan_membership_peer_losses_total",
                values,
                "40m",
                firing,
                id=name,
            )
            for name, values, firing in (
                ("one in each quarter of an hour", "0x10 1x14 2x14 3x14", False),
                ("three at once", "7x35 10x14", False),
                ("four at once", "7x35 11x14", True),
                ("four, and no more for half an hour", "7x5 11x60", False),
                ("four after a restart", "70x35 4x14", True),
                ("three after a restart", "70x35 3x14", False),
                ("four after half an hour away", "70x5 _x31 4x14", True),
            )
        ),
        pytest.param(
            "partisan",
            "PartisanQueueUndeliveredCountHigh",
            "partisan_queue_undelivered_count",
            "10001x20",
            "20m",
            True,
            id="a level above its threshold for long enough",
        ),
        pytest.param(
            "partisan",
            "PartisanQueueUndeliveredCountHigh",
            "partisan_queue_undelivered_count",
            "9000x10 10001x3",
            "13m",
            False,
            id="a level above its threshold for a moment",
        ),
        *(
            pytest.param(
                "gateway", alert, series, "0x5 1x60 0x10", at, firing, id=f"{series} at {at}"
            )
            for alert, series, first in (
                ("GatewayAlarmActiveHigh", "gateway_alarm_active", "6m"),
                ("GatewayDeviceFailingHigh", "gateway_device_failing", "8m"),
                ("GatewayPeerDifferingHigh", "gateway_peer_differing", "11m"),
            )
            # From the first minute to the last one, and no longer.
            for at, firing in (("5m", False), (first, True), ("68m", True), ("69m", False))
        ),
    ],
)
def test_alerts_fire_only_for_the_expected_series(
    catalog: str,
    alert: str,
    series: str,
    values: str,
    at: str,
    firing: bool,
    tmp_path: Path,
    promtool: Promtool,
) -> None:
    rules = EXAMPLES / "observability" / "alerts" / f"{catalog}.yaml"
    (rule,) = [
        rule
        for rule in yaml.safe_load(rules.read_text())["groups"][0]["rules"]
        if rule.get("alert") == alert
    ]
    # Annotations depend on the value, so this only tests which alerts fire.
    alone = {"groups": [{"name": catalog, "rules": [{**rule, "annotations": {}}]}]}
    (tmp_path / "rules.yaml").write_text(yaml.safe_dump(alone))
    # An alert is about the service, not about one of its processes.
    expected = [{"exp_labels": {"job": "service", **rule["labels"]}}]
    test = {
        "rule_files": ["rules.yaml"],
        "evaluation_interval": "1m",
        "tests": [
            {
                "interval": "1m",
                "input_series": [{"series": f"{series}{LABELS}", "values": values}],
                "alert_rule_test": [
                    {
                        "eval_time": at,
                        "alertname": alert,
                        "exp_alerts": expected if firing else [],
                    }
                ],
            }
        ],
    }

    promtool.test_rules(test)


@pytest.mark.medium
def test_quantile_above_the_threshold_fires(promtool: Promtool) -> None:
    rules = EXAMPLES / "observability" / "alerts" / "modboss.yaml"
    labels = 'modboss_schema="Thermostat"'
    name = "modboss_read_duration_seconds_bucket"
    note = load("modboss").documents[0].metrics["modboss.read.duration"].alert.note
    test = {
        "rule_files": [str(rules)],
        "evaluation_interval": "1m",
        "tests": [
            {
                "interval": "1m",
                "input_series": [
                    {"series": f'{name}{{{labels}, le="2.5"}}', "values": "0x30"},
                    {"series": f'{name}{{{labels}, le="5"}}', "values": "0+10x30"},
                    {"series": f'{name}{{{labels}, le="+Inf"}}', "values": "0+10x30"},
                ],
                "alert_rule_test": [
                    {"eval_time": "9m", "alertname": "ModbossReadDurationHigh", "exp_alerts": []},
                    {
                        "eval_time": "20m",
                        "alertname": "ModbossReadDurationHigh",
                        "exp_alerts": [
                            {
                                "exp_labels": {
                                    "severity": "warning",
                                    "catalog": "modboss",
                                    "alert_role": "context",
                                    "modboss_schema": "Thermostat",
                                },
                                "exp_annotations": {
                                    "summary": "Reads by name have become slow",
                                    "subject": "schema=Thermostat service=",
                                    "description": "Duration of a read by name, including all "
                                    "requests and retries (p99): 4.975s, above 2.5 s "
                                    "(schema=Thermostat service=)",
                                    "runbook": note,
                                    "metric": "modboss.read.duration",
                                },
                            }
                        ],
                    },
                ],
            }
        ],
    }

    promtool.test_rules(test)


SALES = """
catalog: shop
version: 1.0.0
brief: A shop
fields:
  region: {type: string, brief: Where, examples: [north]}
  result: {type: result, brief: How it ended}
events:
  shop.sold: {brief: Something was sold, metadata: [region, result]}
metrics:
  shop.sales:
    brief: Sales
    instrument: counter
    event: shop.sold
    tags: [region, error.type]
    alert: {below: 1, over: 10m}
"""


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("before", "after", "sells"),
    [
        ('area="north"', 'shop_region="north"', True),  # a version whose tag had another name
        ("", 'shop_region="north"', True),  # one that had none
        ('area="north"', 'shop_region="north"', False),
        ('shop_region="north",error_type="declined"', 'shop_region="north"', True),
    ],
)
def test_below_alert_ignores_old_tags_and_rare_errors(
    before: str, after: str, sells: bool, promtool: Promtool
) -> None:
    old, new = (
        f'shop_sales_total{{job="shop"{"," * bool(each)}{each}}}' for each in (before, after)
    )
    scrapes = [{old: str(minute)} for minute in range(1, 31)]
    scrapes += [{new: str(minute if sells else min(minute, 5))} for minute in range(1, 61)]

    promtool.test_queries(
        [load_text(SALES)], scrapes, [expect_fired(*["ShopSalesLow"][sells:], at="85m")]
    )
