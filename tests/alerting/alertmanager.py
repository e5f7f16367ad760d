# SPDX-License-Identifier: Apache-2.0
"""Turns firing alerts into notifications, with a real Alertmanager and the example's settings.

Alertmanager has no virtual clock, so replaying the alerts would depend on the machine's load.
Instead, it receives all minutes together, each with its own `cluster` label, and decides how they
are routed, grouped and muted. Only its two timers, `group_wait` and `group_interval`, are
simulated. It then renders the resulting notifications, and delivers them to a webhook.
"""

import json
import tempfile
import threading
from collections import defaultdict
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import NamedTuple

import yaml

from heliograph.catalog.units import seconds
from tests.alerting.prometheus import Alert
from tests.incidents.backends import run_server
from tests.support.http_client import http_get, http_request
from tests.support.ports import free_port
from tests.support.processes import EXAMPLES
from tests.support.waiting import wait_until

EXAMPLE = EXAMPLES / "observability/notifications"
_NEVER = "2999-01-01T00:00:00Z"


class Notification(NamedTuple):
    minute: float
    alerts: list[Alert]
    title: str = ""


def _load_config():
    config = yaml.safe_load((EXAMPLE / "alertmanager.yaml").read_text())
    config["templates"] = [str(EXAMPLE / name) for name in config["templates"]]
    return config


@contextmanager
def _run_alertmanager(program, config):
    """Run Alertmanager on loopback and without clustering, and provide the URL of its alerts."""
    port = free_port()
    flags = [
        f"--web.listen-address=127.0.0.1:{port}",
        "--cluster.listen-address=",
        "--config.file=alertmanager.yaml",
        "--storage.path=data",
    ]
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "alertmanager.yaml").write_text(yaml.safe_dump(config))
        with run_server(Path(directory), port, program, *flags) as url:
            yield f"{url}/api/v2/alerts"


def _post(url, alerts):
    body = json.dumps([alert | {"endsAt": _NEVER} for alert in alerts]).encode()
    response = http_request(url, body=body, headers={"Content-Type": "application/json"})
    assert response.status == 200, response


def _wait_until_processed(url, marker):
    """Wait until a new alert is grouped and muted. Alertmanager processes alerts in order."""
    cause = {"cluster": marker, "alertname": "HeliographCauseKnown"}
    effect = {"cluster": marker, "alertname": "Marker", "alert_role": "effect"}
    _post(url, [{"labels": cause}, {"labels": effect}])
    muted_groups = f"{url}/groups?active=false&filter=cluster%3D{marker}"
    wait_until(lambda: json.loads(http_get(muted_groups)))


def _route(program, alerts):
    """Return a timeline for each of the team's groups: its unmuted alerts, keyed by minute.

    A minute is missing if none of the group's alerts fires, and empty if all of them are muted.
    """
    posted = [
        {
            "labels": alert.labels | {"cluster": f"{alert.labels['cluster']}@{alert.minute}"},
            "annotations": {"index": str(index)},
        }
        for index, alert in enumerate(alerts)
    ]
    with _run_alertmanager(program, _load_config()) as url:
        _wait_until_processed(url, "first")  # alerts that arrive during startup have no order
        _post(url, posted)
        _wait_until_processed(url, "last")
        groups = json.loads(http_get(f"{url}/groups?receiver=team&filter=cluster%3D~.*@.*"))
    timelines = defaultdict(dict)
    for group in groups:
        mode, minute = group["labels"].pop("cluster").split("@")
        timelines[mode, *sorted(group["labels"].items())][int(minute)] = [
            alerts[int(alert["annotations"]["index"])]
            for alert in group["alerts"]
            if not alert["status"]["inhibitedBy"]
        ]
    return list(timelines.values())


def _apply_timers(timeline, route):
    """Yield a notification for each flush of a group that finds a new alert."""
    severities = {alert.labels["severity"] for alerts in timeline.values() for alert in alerts}
    if "critical" in severities:
        [critical] = [
            child for child in route["routes"] if 'severity="critical"' in child["matchers"]
        ]
        route = route | critical
    flush_at = None
    notified = []
    for minute in range(max(timeline) + 1):
        if flush_at is None and minute in timeline:
            flush_at = minute + seconds(route["group_wait"]) / 60
        if flush_at is None or int(flush_at) != minute:
            continue
        if minute not in timeline:  # all alerts are resolved, which deletes the group
            flush_at = None
            notified = []
            continue
        if any(alert.labels not in notified for alert in timeline[minute]):
            notified = [alert.labels for alert in timeline[minute]]
            yield Notification(flush_at, timeline[minute])
        flush_at += seconds(route["group_interval"]) / 60


@contextmanager
def _run_webhook():
    """Provide the URL of a webhook in Slack's format, and the titles it receives, keyed by text."""
    titles = {}

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers["Content-Length"]))
            [message] = json.loads(body)["attachments"]
            titles[message["text"]] = message["title"]
            self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\nok")

    class Server(HTTPServer):
        request_queue_size = 1024

    with Server(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}", titles
        finally:
            server.shutdown()


def render_titles(program, groups):
    """Return the title that the example's template gives each list of alerts."""
    posted = [
        {"labels": alert.labels | {"group": str(index)}, "annotations": alert.annotations}
        for index, alerts in enumerate(groups)
        for alert in alerts
    ]
    # A group may be flushed before it is complete, so the text includes its size.
    texts = [f"{index} {len(alerts)}" for index, alerts in enumerate(groups)]
    with _run_webhook() as (webhook_url, titles):
        # Unlike the generic webhook, the one in Slack's format renders templates.
        webhook = {
            "api_url": webhook_url,
            "title": '{{ template "heliograph.title" . }}',
            "text": "{{ .GroupLabels.group }} {{ len .Alerts }}",
        }
        config = {
            "route": {
                "receiver": "team",
                "group_by": ["group"],
                "group_wait": "1s",
                "group_interval": "1s",
            },
            "receivers": [{"name": "team", "slack_configs": [webhook]}],
            "templates": _load_config()["templates"],
        }
        with _run_alertmanager(program, config) as url:
            _post(url, posted)
            wait_until(lambda: all(text in titles for text in texts))
    return [titles[text] for text in texts]


def notify(program, alerts):
    """Return the notifications that the team receives, in chronological order."""
    route = _load_config()["route"]
    notifications = []
    for timeline in _route(program, alerts):
        notifications.extend(_apply_timers(timeline, route))
    notifications.sort(key=lambda notification: notification.minute)
    titles = render_titles(program, [notification.alerts for notification in notifications])
    return [
        notification._replace(title=title)
        for notification, title in zip(notifications, titles, strict=True)
    ]
