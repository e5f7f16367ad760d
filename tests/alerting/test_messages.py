# SPDX-License-Identifier: Apache-2.0
"""A notification names the affected services, says what to check, and fits into a chat message."""

import json
import subprocess

import pytest

from heliograph._tools.generators import alerts
from heliograph._tools.generators.prometheus import selector
from heliograph.catalog import load_text
from tests.alerting.alertmanager import (
    load_config,
    post_alerts,
    run_alertmanager,
    run_webhook,
    slack_config,
)
from tests.alerting.prometheus import firing_alerts
from tests.support.alert_catalogs import GAUGE, alert_catalog
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

MAX_CHAT_MESSAGE_LENGTH = 4096
RUNBOOK = "Check the packers."
RESOLVED = {"startsAt": "2020-01-01T00:00:00Z", "endsAt": "2020-01-01T01:00:00Z"}


def queue_alert(service, *, name="QueueLong", runbook=RUNBOOK, value="500", **labels):
    return {
        "labels": {"alertname": name, "job": service, **labels},
        "annotations": {
            "summary": "The queue is long",
            "subject": f"service={service}",
            "description": f"{value}, above 100 (service={service})",
            "runbook": runbook,
        },
    }


@pytest.fixture
def send(alertmanager):
    """Return a function that posts the alerts of one group, and returns its message."""
    with run_webhook() as (webhook_url, messages):
        webhook = slack_config(
            webhook_url,
            title="{{ len .Alerts.Firing }} {{ len .Alerts.Resolved }}",
            text='{{ template "heliograph.message" . }}',
            send_resolved=True,
        )
        config = {
            "route": {"receiver": "team", "group_wait": "1s", "group_interval": "1s"},
            "receivers": [{"name": "team", "slack_configs": [webhook]}],
            "templates": load_config()["templates"],
        }

        def texts_by_size():
            attachments = [message["attachments"][0] for message in messages]
            return {attachment["title"]: attachment["text"] for attachment in attachments}

        def send(firing, resolved=()):
            post_alerts(url, [*firing, *(alert | RESOLVED for alert in resolved)])
            size = f"{len(firing)} {len(resolved)}"
            wait_until(lambda: size in texts_by_size(), describe=texts_by_size)
            return texts_by_size()[size]

        with run_alertmanager(alertmanager, config) as url:
            yield send


def test_message_lists_the_alerts_and_their_runbook_once(send):
    assert send([queue_alert("east"), queue_alert("west")]).splitlines() == [
        "The queue is long",
        "- 500, above 100 (service=east)",
        "- 500, above 100 (service=west)",
        "",
        f"What to check: {RUNBOOK}",
    ]


def test_message_names_ten_services_and_counts_the_other_alerts(send):
    noisy = [queue_alert("a\\E(", shard=str(number)) for number in range(30)]
    others = [queue_alert(f"shop-{number}") for number in range(100, 200)]

    lines = send([*noisy, *others]).splitlines()

    services = ["a\\E(", *(f"shop-{number}" for number in range(100, 109))]
    assert lines[1:11] == [f"- 500, above 100 (service={service})" for service in services]
    assert lines[11:] == ["- and 120 more", "", f"What to check: {RUNBOOK}"]


def test_one_service_may_fill_the_list(send):
    text = send([queue_alert("east", shard=str(number)) for number in range(12)])

    assert text.count("service=east") == 10
    assert "and 2 more" in text


def test_each_alert_name_in_a_group_has_its_runbook(send):
    group = [
        queue_alert(service, name=name, runbook=f"Check {name}.")
        for name in ("Long", "Stuck")
        for service in ("east", "west")
    ]

    text = send(group)

    assert (text.count("Long: Check Long."), text.count("Stuck: Check Stuck.")) == (1, 1)
    assert "- Stuck: 500, above 100 (service=west)" in text


def test_longest_message_fits_into_a_chat_and_names_its_services(send):
    services = [f"{number}-{'é' * 60}" for number in range(1000, 1300)]
    group = [queue_alert(name, value="9" * 999, runbook="ö" * 9999) for name in services]
    for alert in group:
        alert["annotations"]["summary"] = "s" * 999
    send(group)

    text = send(group[:200], resolved=group[200:])

    assert len(text) <= MAX_CHAT_MESSAGE_LENGTH
    assert all(f"service={name}" in text for name in services[:10])
    assert "and 190 more\n100 resolved: " in text


def test_resolved_message_has_no_outdated_description(send):
    alert = queue_alert("east", value="Last seen before the service went silent")
    send([alert])

    assert send([], resolved=[alert]) == "Resolved: The queue is long\n- service=east"


def test_note_reaches_the_annotation_unchanged(promtool, foreign_tool, tmp_path):
    note = 'Try {{ .Values }}, {{{x}}}, {% if %}, {%{a}, `curl -w %{http_code}`\nor "$value".'
    document = load_text(alert_catalog(GAUGE, f"above: 1, for: 0s, note: {json.dumps(note)}"))
    [metric] = document.metrics.values()
    rule_file = tmp_path / "rules.yaml"
    rule_file.write_text(alerts.render(document))
    series = {"series": f'{selector(metric)}{{job="shop"}}', "values": "5"}

    [alert] = firing_alerts(promtool, [rule_file], [series], [0])

    assert alert.annotations["runbook"] == note
    # vmalert exits if the file refers to an environment variable that isn't set.
    vmalert = foreign_tool("vmalert", "victoria-metrics")
    subprocess.run([vmalert, "-dryRun", f"-rule={rule_file}"], check=True)
