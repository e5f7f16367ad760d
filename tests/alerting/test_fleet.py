# SPDX-License-Identifier: Apache-2.0
"""A fleet's notifications name the site, and report each fault once."""

import json
import re
import shlex
from collections import defaultdict
from contextlib import ExitStack

import pytest
import yaml

from heliograph import catalog
from heliograph._tools.generators import alerts as alert_rules
from tests.alerting.alertmanager import (
    EXAMPLE,
    load_config,
    notify,
    post_alerts,
    run_alertmanager,
    run_webhook,
    slack_config,
    unmuted_alerts,
    walk_routes,
)
from tests.alerting.evaluation import RULE_FILES, evaluate, record
from tests.alerting.prometheus import firing_alerts
from tests.alerting.situations import fleet
from tests.alerting.situations.expectations import collect_situations
from tests.incidents.backends import run_server
from tests.support.http_client import http_get
from tests.support.metric_stores import run_store
from tests.support.ports import free_port
from tests.support.processes import REPOSITORY, run_process
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

GUIDE = (EXAMPLE.parent / "README.md").read_text(encoding="utf-8")
BACKUP_CATALOG = """
catalog: mill
version: 0.1.0
brief: A mill
spans:
  mill.backup: {brief: The backup, schedule: {every: 10m}}
"""


def series(name, service, values, **tags):
    """Return one of promtool's input series."""
    labels = {"cluster": "pushed", "job": service, **tags}
    matchers = ",".join(f'{label}="{value}"' for label, value in labels.items())
    return {"series": f"{name}{{{matchers}}}", "values": values}


def fast_config(**receivers):
    """Return the example's configuration with short timers, and these receivers' settings."""
    config = load_config()
    for route in walk_routes(config["route"]):
        for timer in route.keys() & {"group_wait", "group_interval"}:
            route[timer] = "1s"
        if "repeat_interval" in route:
            route["repeat_interval"] = "1s"
    for receiver in config["receivers"]:
        receiver.update(receivers.get(receiver["name"], {}))
    return config


@pytest.mark.timeout(900)
def test_faults_and_outages_cause_exactly_the_expected_notifications(promtool, alertmanager):
    situations = collect_situations(fleet)

    outcomes = evaluate(situations, record(situations), promtool, alertmanager)

    print(*outcomes, sep="\n")
    assert [str(outcome) for outcome in outcomes if outcome.problem] == []


def test_short_alarm_is_reported_after_a_restart_and_not_repeated_after_an_outage(
    promtool, tmp_path
):
    groups = yaml.safe_load((EXAMPLE / "rules.yaml").read_text())["groups"]
    names = ("heliograph-heartbeat", "heliograph-missed-alarms")
    groups = [group for group in groups if group["name"] in names]
    rules = tmp_path / "rules.json"
    # An hour stands in for a day, because promtool would take minutes to evaluate a week.
    rules.write_text(re.sub(r"\[(\d)d]", r"[\1h]", json.dumps({"groups": groups})))
    day = 60  # samples
    values = {
        "restarted": f"1x{9 * day - 2} _ 0 1x9",
        "restarted-two-days-ago": f"1x{7 * day - 1} _x{2 * day - 1} 0 1x9",
        "restarted-eight-days-ago": f"1x{day - 1} _x{8 * day - 1} 0 1x9",
        "back-without-an-alarm": f"1x{6 * day - 1} _x{3 * day} 1x9",
        "unchanged": f"1x{9 * day + 9}",
    }
    inputs = [series("gateway_alarms_total", site, samples) for site, samples in values.items()]

    alerts = firing_alerts(promtool, [rules], inputs, [9 * day + 5], interval_s=60)

    assert {alert.labels.get("job") for alert in alerts} == {None, *list(values)[:3]}


def test_device_rules_notify_once_per_site(promtool, alertmanager):
    meter = {"gateway_device_name": "meter", "gateway_device_mapping": "voltage"}
    inputs = [series("gateway_device_value", site, "262x100", **meter) for site in ("a", "b")]

    alerts = firing_alerts(promtool, [REPOSITORY / "catalogs/devices/alerts.yaml"], inputs)

    assert sorted(notification.title for notification in notify(alertmanager, alerts)) == [
        f"Grid voltage deviates by more than 10%: device=meter mapping=voltage service={site}"
        for site in ("a", "b")
    ]


def test_job_that_never_ran_has_no_empty_service(promtool, tmp_path):
    (tmp_path / "mill.yaml").write_text(BACKUP_CATALOG)
    rules = tmp_path / "rules.yaml"
    rules.write_text(alert_rules.render(catalog.load_document(tmp_path / "mill.yaml")))

    [alert] = firing_alerts(promtool, [rules], [series("unrelated", "north", "1")], [120])

    assert alert.annotations["subject"] == "no service has reported a success"
    assert "service=" not in alert.annotations["description"]


def test_overdue_job_is_named_with_its_service(promtool, alertmanager, tmp_path):
    (tmp_path / "mill.yaml").write_text(BACKUP_CATALOG)
    rules = tmp_path / "rules.yaml"
    rules.write_text(alert_rules.render(catalog.load_document(tmp_path / "mill.yaml")))
    inputs = [
        series("mill_backup_last_start_seconds", "north", "_x2 50"),
        series("mill_backup_last_end_seconds", "north", "_x2 55", error_type="OSError"),
    ]

    [notification] = notify(alertmanager, firing_alerts(promtool, [rules], inputs))

    assert re.fullmatch(r"mill\.backup has .*: service=north", notification.title)


def test_title_names_the_latest_silent_site_and_counts_recoveries(alertmanager):
    def silent(site, year):
        labels = {"alertname": "GatewayLivingCountLow", "catalog": "gateway", "job": site}
        annotations = {"summary": "Silent", "subject": site}
        return {"labels": labels, "annotations": annotations, "startsAt": f"{year}-01-01T00:00:00Z"}

    with run_webhook() as (webhook_url, messages):

        def wait_for_title(title):
            def titles():
                return [message["attachments"][0]["title"] for message in messages]

            wait_until(lambda: title in titles(), describe=titles)

        team = {"slack_configs": [slack_config(webhook_url, send_resolved=True)]}
        with run_alertmanager(alertmanager, fast_config(team=team)) as url:
            post_alerts(url, [silent(site, 2001) for site in "abcdf"] + [silent("e", 2002)])
            wait_for_title("Silent: a; b; c; d (6 in total, latest: e)")
            post_alerts(url, [silent("a", 2001) | {"endsAt": "2003-01-01T00:00:00Z"}])
            wait_for_title("Silent: b; c; d; e (5 in total) (1 resolved)")


# -- A silence of a day ---------------------------------------------------------------------------

# Minutes during the silence, which starts at 30, and around the end of its first day.
CHECKED_MINUTES = (45, 60, 120, *range(1455, 1500, 3))
RETIRED_MINUTE = 30 + 25 * 60


def silent_services():
    """Return services that have muted alerts when they stop reporting for good."""
    peer = {"partisan_node_name": "a", "partisan_peer_name": "b"}
    inputs = [
        # A gateway with a dead device and a dead peer.
        series("gateway_living_count", "station", "1x30"),
        series("gateway_device_count", "station", "1x30"),
        series("gateway_device_failing", "station", "1x30", gateway_device_name="meter"),
        series("modbus_client_failures_total", "station", "0+6x30", error_type="timeout"),
        series("gateway_part_failing", "station", "1x30", gateway_part_name="peer"),
        series("partisan_membership_peer_unreachable", "station", "1x30", **peer),
        # These causes end just before the silence, but their effects don't.
        series("partisan_membership_peer_unreachable", "office", "1x25 0x4", **peer),
        series("partisan_membership_down_count", "office", "1x30"),
        series("heliograph_process_loop_lag_seconds_bucket", "lab", "0x20 60+60x9", le="0.1"),
        series("heliograph_process_loop_lag_seconds_bucket", "lab", "0+60x30", le="1"),
        series("heliograph_process_loop_lag_seconds_bucket", "lab", "0+60x30", le="+Inf"),
        series("partisan_detection_health", "lab", "8x30"),
    ]
    return inputs + [
        series("heliograph_service_uptime_seconds", service, "7200+60x30")
        for service in ("station", "office", "lab")
    ]


def rules_for(inputs):
    """Return the rule groups without the rules for other metrics, which would take minutes."""
    metrics = {item["series"].partition("{")[0] for item in inputs}
    groups = [group for path in RULE_FILES for group in yaml.safe_load(path.read_text())["groups"]]
    for group in groups:
        group["rules"] = [
            rule
            for rule in group["rules"]
            if any(metric in rule["expr"].partition("\n")[0] for metric in metrics)
            or "metric" not in rule.get("annotations", {})
        ]
    return groups


def firing_during_a_day(promtool, directory):
    """Return the silent services' alerts at `CHECKED_MINUTES` and `RETIRED_MINUTE`."""
    inputs = silent_services()
    rules = directory / "rules.json"
    rules.write_text(json.dumps({"groups": rules_for(inputs)}))
    minutes = (*CHECKED_MINUTES, RETIRED_MINUTE)
    alerts = firing_alerts(promtool, [rules], inputs, minutes, interval_s=60)
    return [alert for alert in alerts if "job" in alert.labels]  # all but the heartbeat


def names_by_service(alerts):
    names = defaultdict(set)
    for alert in alerts:
        names[alert.labels["job"]].add(alert.labels["alertname"])
    return names


@pytest.mark.timeout(900)
def test_kept_alerts_stay_muted_and_the_guide_retires_a_service(
    foreign_tool, promtool, alertmanager, tmp_path
):
    amtool = foreign_tool("amtool", "prometheus-alertmanager")
    [recipe] = re.findall(r"^amtool (.*silence add.*)", GUIDE.replace("\\\n", ""), re.MULTILINE)

    def retire_station(url):
        arguments = shlex.split(recipe.replace("http://127.0.0.1:9093", url))
        completed = run_process(amtool, *arguments, "--author=operator")
        assert completed.returncode == 0, completed.stderr

    alerts = firing_during_a_day(promtool, tmp_path)
    notifying = names_by_service(unmuted_alerts(alertmanager, alerts))
    after_retiring = names_by_service(unmuted_alerts(alertmanager, alerts, prepare=retire_station))

    kept = names_by_service(alert for alert in alerts if alert.minute == 1455)
    assert kept["station"] >= {"ModbusClientFailuresHigh", "GatewayPartFailingHigh"}
    assert "PartisanMembershipDownCountHigh" in kept["office"]
    assert "PartisanDetectionHealthHigh" in kept["lab"]
    others = {"office": {"HeliographServiceDown"}, "lab": {"HeliographServiceDown"}}
    station = {
        "GatewayLivingCountLow",
        "GatewayDeviceFailingHigh",
        "PartisanMembershipPeerUnreachableHigh",
    }
    assert notifying == {"station": station, **others}
    assert after_retiring == others
    assert "--duration=25h" in recipe
    remaining = [alert for alert in alerts if alert.minute == RETIRED_MINUTE]
    assert [alert for alert in remaining if alert.labels.get("alert_role") != "context"] == []


# -- VictoriaMetrics ------------------------------------------------------------------------------


@pytest.fixture
def database(foreign_tool, tmp_path):
    return run_store(foreign_tool("victoria-metrics", "victoria-metrics"), tmp_path)


def test_alarm_is_reported_when_its_replay_is_an_hour_late(database):
    groups = yaml.safe_load((EXAMPLE / "rules.yaml").read_text())["groups"]
    *recordings, alerting = groups[-1]["rules"]
    heartbeat = {"__name__": "ALERTS", "alertname": "HeliographHeartbeat", "cluster": "external"}

    def counter(site, minutes, value):
        labels = {"__name__": "gateway_alarms_total", "service_name": site}
        return labels, dict.fromkeys(minutes, value)

    def evaluate_at(store, *minutes):
        """Evaluate the rules as vmalert does, and return the sites for which the alert holds."""
        for minute in minutes:
            recorded = []
            for rule in recordings:
                results = store.query(rule["expr"], minute)
                added = {"__name__": rule["record"], "cluster": "external"}
                recorded += [(labels | added, {minute: value}) for labels, value in results]
            store.write([*recorded, (heartbeat, {minute: 1})])
        return {labels["service_name"] for labels, _ in store.query(alerting["expr"], minutes[-1])}

    with database as store:
        store.write([counter("again", range(11), 1), counter("unchanged", range(11), 1)])
        after_loading = evaluate_at(store, 5)
        during_outage = evaluate_at(store, 20, 60, 79)
        # The backlog has the alarms of minute 15. The last site's process has since restarted.
        store.write(
            [
                counter("again", range(11, 15), 1),
                counter("again", range(15, 81), 2),
                counter("unchanged", range(11, 81), 1),
                counter("first", range(15, 81), 1),
                counter("restarted", range(15, 20), 1),
            ]
        )
        after_replay = evaluate_at(store, 80, 83)
        later = evaluate_at(store, 91)

    assert after_replay == {"again", "first", "restarted"}
    assert after_loading == during_outage == later == set()


def test_heartbeat_repeats_until_the_database_fails(foreign_tool, alertmanager, database, tmp_path):
    vmalert = foreign_tool("vmalert", "victoria-metrics")
    port = free_port()

    with ExitStack() as stack, ExitStack() as database_stack:
        monitor_url, heartbeats = stack.enter_context(run_webhook())
        team_url, notifications = stack.enter_context(run_webhook())
        config = fast_config(
            heartbeat={"webhook_configs": [{"url": monitor_url, "send_resolved": False}]},
            team={"webhook_configs": [{"url": team_url}]},
        )
        url = stack.enter_context(run_alertmanager(alertmanager, config))
        store = database_stack.enter_context(database)
        flags = [
            f"-httpListenAddr=127.0.0.1:{port}",
            f"-datasource.url={store.url}",
            f"-remoteWrite.url={store.url}",
            f"-notifier.url={url}",
            f"-rule={EXAMPLE / 'rules.yaml'}",
            "-evaluationInterval=1s",
        ]
        stack.enter_context(run_server(tmp_path, port, vmalert, *flags))
        wait_until(lambda: len(heartbeats) >= 3)
        database_stack.close()
        wait_until(lambda: json.loads(http_get(f"{url}/api/v2/alerts")) == [])

    assert {message["commonLabels"]["alertname"] for message in heartbeats} == {
        "HeliographHeartbeat"
    }
    assert notifications == []


def test_receivers_in_the_guide_complete_the_configuration(foreign_tool, tmp_path):
    [receivers] = re.findall(r"```yaml\n(receivers:.*?)```", GUIDE, re.DOTALL)
    path = tmp_path / "alertmanager.yaml"
    path.write_text(yaml.safe_dump(load_config() | yaml.safe_load(receivers)))

    completed = run_process(foreign_tool("amtool", "prometheus-alertmanager"), "check-config", path)

    assert completed.returncode == 0, completed.stdout
