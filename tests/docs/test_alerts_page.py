# SPDX-License-Identifier: Apache-2.0
"""Prometheus and Alertmanager accept the configurations in the guides."""

from __future__ import annotations

import json
import re

import pytest
import yaml

from tests.alerting.alertmanager import post_alerts, run_alertmanager
from tests.alerting.prometheus import firing_alerts
from tests.docs.page_runner import CODE_BLOCK, FILE_NAME_COMMENT, PageRunner, read_blocks
from tests.support.http_client import http_get
from tests.support.processes import REPOSITORY

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def runner(tmp_path_factory):
    runner = PageRunner(tmp_path_factory.mktemp("alerts"))
    page = (REPOSITORY / "docs/production/alerts.md").read_text("utf-8")
    for language, block in CODE_BLOCK.findall(page):
        if language == "console":
            runner.run_console_block(block)
        elif language == "diff":
            runner.edit(block)
        elif name := FILE_NAME_COMMENT.match(block):
            runner.write(name[1], block)
    backends = (REPOSITORY / "docs/production/backends.md").read_text("utf-8")
    runner.write("prometheus.yaml", backends.split("# prometheus.yaml\n")[1].partition("```")[0])
    return runner


def test_prometheus_loads_all_rule_files(runner, foreign_tool):
    promtool = foreign_tool("promtool", "prometheus")

    assert "3 rule files found" in runner.run_command(f"{promtool} check config prometheus.yaml")


def test_prometheus_accepts_the_scrape_configuration(runner, foreign_tool):
    promtool = foreign_tool("promtool", "prometheus")
    page = (REPOSITORY / "docs/production/alerts.md").read_text("utf-8")
    [scrape_configs] = re.findall(r"`(scrape_configs: .+?)`", page)
    config = (runner.directory / "prometheus.yaml").read_text("utf-8")
    runner.write("scraping.yaml", config + scrape_configs)

    assert "3 rule files found" in runner.run_command(f"{promtool} check config scraping.yaml")


@pytest.mark.parametrize(
    ("label", "receiver"),
    [("alertname=HeliographServiceDown", "team"), ("alert_role=context", "nobody")],
)
def test_only_context_alerts_are_discarded(runner, foreign_tool, label, receiver):
    amtool = foreign_tool("amtool", "prometheus-alertmanager")
    command = f"{amtool} config routes test --config.file=notifications/alertmanager.yaml {label}"

    assert runner.run_command(command).splitlines()[-1] == receiver


@pytest.mark.parametrize("service_label", ["job", "service_name"])
def test_lambda_route_only_discards_the_down_alert_of_that_function(
    runner, foreign_tool, service_label
):
    uptime = [
        {
            "series": f'heliograph_service_uptime_seconds{{{service_label}="{service}"}}',
            "values": "1+60x90",  # busy for 90 minutes, and then idle
        }
        for service in ("shop", "warehouse")
    ]
    rules = [runner.directory / "built-in/heliograph.yaml"]
    firing = firing_alerts(foreign_tool("promtool", "prometheus"), rules, uptime, [110], 60)
    alerts = [alert.labels for alert in firing]
    alerts.append({"alertname": "ShopCheckoutFailing", service_label: "shop"})
    (route,) = read_blocks("production/deploying.md", "yaml")
    config = yaml.safe_load((runner.directory / "notifications/alertmanager.yaml").read_text())
    config["route"]["routes"][:0] = yaml.safe_load(route.replace("job=", f"{service_label}="))

    alertmanager = foreign_tool("prometheus-alertmanager", "prometheus-alertmanager")
    with run_alertmanager(alertmanager, config) as url:
        post_alerts(url, [{"labels": labels} for labels in alerts])
        routed = json.loads(http_get(f"{url}/api/v2/alerts"))

    assert {
        (alert["labels"]["alertname"], alert["labels"][service_label], receiver["name"])
        for alert in routed
        for receiver in alert["receivers"]
    } == {
        ("HeliographServiceDown", "shop", "nobody"),
        ("HeliographServiceDown", "warehouse", "team"),
        ("ShopCheckoutFailing", "shop", "team"),
    }
