# SPDX-License-Identifier: Apache-2.0
"""A built-in alert reports metrics that are stored under names which the rules don't query."""

import json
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


@pytest.mark.parametrize(
    "name",
    ["heliograph_service_uptime", "heliograph.service.uptime", "heliograph.service.uptime_seconds"],
)
def test_misnamed_service_is_reported_alongside_a_correct_one(promtool, alertmanager, name):
    if "." in name and "version 2." in run_process(promtool, "--version").stdout:
        pytest.skip("Prometheus 2 can't store a name with dots")
    series = [uptime(name, "shop"), uptime(UPTIME, "depot")]

    alerts = firing_alerts(promtool, [RULE_FILE], series, range(20), 60)
    [notification] = notify(alertmanager, alerts)

    alert = alerts[0]
    assert (alert.minute, alert.labels["alertname"]) == (10, "HeliographMetricsMisnamed")
    assert notification.title.endswith("service=shop")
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
