# SPDX-License-Identifier: Apache-2.0
"""A built-in alert reports a scrape job that merges services because it lacks `honor_labels`."""

import pytest

from tests.alerting.alertmanager import EXAMPLE, notify
from tests.alerting.prometheus import firing_alerts

pytestmark = pytest.mark.thorough

RULE_FILE = EXAMPLE.parent / "alerts/heliograph.yaml"
ALIVE = "7200+60x45"
UNTIL_MINUTE_20 = "7200+60x20 stale"
FROM_MINUTE_16 = "_x16 7200+60x30"


def uptime(job, exported_job, values=ALIVE):
    labels = f'cluster="edge", job="{job}", exported_job="{exported_job}"'
    return {"series": f"heliograph_service_uptime_seconds{{{labels}}}", "values": values}


def test_merged_services_are_reported_even_after_one_has_died(promtool, alertmanager):
    series = [uptime("collector", "shop"), uptime("collector", "mailer", UNTIL_MINUTE_20)]

    alerts = firing_alerts(promtool, [RULE_FILE], series, range(45), 60)
    [notification] = notify(alertmanager, alerts)

    assert {alert.labels["alertname"] for alert in alerts} == {"HeliographServicesMerged"}
    assert [alert.minute for alert in alerts] == list(range(10, 45))
    assert "job=collector" in notification.title
    assert "honor_labels: true" in alerts[0].annotations["runbook"]


def test_alert_ends_when_the_setting_is_added(promtool):
    series = [uptime("collector", name, UNTIL_MINUTE_20) for name in ("shop", "mailer")]
    series += [uptime(name, "", "_x21 7200+60x24") for name in ("shop", "mailer")]

    alerts = firing_alerts(promtool, [RULE_FILE], series, [20, 22], 60)

    assert [(alert.minute, alert.labels["alertname"]) for alert in alerts] == [
        (20, "HeliographServicesMerged")
    ]


@pytest.mark.parametrize(
    "series",
    [
        [uptime("shop", ""), uptime("mailer", "")],
        [uptime("shop", "shop"), uptime("mailer", "mailer")],
        [uptime("shop", "shop", UNTIL_MINUTE_20), uptime("shop", "eu/shop", FROM_MINUTE_16)],
    ],
    ids=["honor_labels", "one collector per service", "renamed behind its own collector"],
)
def test_distinguishable_services_are_not_reported(promtool, series):
    assert firing_alerts(promtool, [RULE_FILE], series, range(45), 60) == []
