# SPDX-License-Identifier: Apache-2.0
"""A built-in alert reports metrics that are stored under names which the rules don't query."""

import json
import re
import time
from urllib.parse import urlencode

import pytest
import yaml

from benchmarks.gateway.database import Database
from heliograph import Telemetry, otel
from tests.alerting.alertmanager import EXAMPLE, notify
from tests.alerting.prometheus import firing_alerts
from tests.support.http_client import http_get
from tests.support.processes import run_process
from tests.support.waiting import wait_until

pytestmark = pytest.mark.thorough

RULE_FILE = EXAMPLE.parent / "alerts/heliograph.yaml"
UPTIME = "heliograph_service_uptime_seconds"


def uptime(name, job):
    return {"series": f'{{__name__="{name}", cluster="edge", job="{job}"}}', "values": "7200+60x30"}


def test_misnamed_services_are_reported_alongside_a_correct_one(promtool, alertmanager):
    names = {"shop": "heliograph_service_uptime"}
    if "version 2." not in run_process(promtool, "--version").stdout:  # which can't store dots
        names["till"] = "heliograph.service.uptime"
        names["depot"] = "heliograph.service.uptime_seconds"
    series = [uptime(name, job) for job, name in names.items()] + [uptime(UPTIME, "correct")]

    alerts = firing_alerts(promtool, [RULE_FILE], series, range(20), 60)
    [notification] = notify(alertmanager, alerts)

    alert = alerts[0]
    assert (alert.minute, alert.labels["alertname"]) == (10, "HeliographMetricsMisnamed")
    assert set(re.findall(r"service=(\w+)", notification.title)) == names.keys()
    assert "translation_strategy: UnderscoreEscapingWithSuffixes" in alert.annotations["runbook"]


def test_service_that_also_arrives_under_the_right_name_is_not_reported(promtool):
    series = [uptime("heliograph_service_uptime", "shop"), uptime(UPTIME, "shop")]

    assert firing_alerts(promtool, [RULE_FILE], series, range(30), 60) == []


@pytest.mark.parametrize(
    ("options", "alert_count"), [([], 1), (["-opentelemetry.usePrometheusNaming"], 0)]
)
def test_victoriametrics_needs_its_naming_flag(foreign_tool, tmp_path, options, alert_count):
    foreign_tool("victoria-metrics", "victoria-metrics")
    [group] = yaml.safe_load(RULE_FILE.read_text())["groups"]
    [rule] = [rule for rule in group["rules"] if rule.get("alert") == "HeliographMetricsMisnamed"]

    with Database(tmp_path, "-search.latencyOffset=1ms", *options) as database:
        url = f"http://127.0.0.1:{database.port}"

        def query(expression):
            parameters = urlencode({"query": expression, "time": f"{time.time():.3f}"})
            return json.loads(http_get(f"{url}/api/v1/query?{parameters}"))["data"]["result"]

        otel.configure(database.endpoint, signals=["metrics"], telemetry=Telemetry()).shutdown()
        http_get(f"{url}/internal/force_flush")
        wait_until(lambda: query('{__name__=~"heliograph.service.uptime.*"}'))

        assert len(query(rule["expr"])) == alert_count
