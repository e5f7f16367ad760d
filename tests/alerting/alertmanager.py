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

from heliograph.catalog._units import seconds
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


def load_config():
    """Return the example's configuration."""
    config = yaml.safe_load((EXAMPLE / "alertmanager.yaml").read_text())
    config["templates"] = [str(EXAMPLE / name) for name in config["templates"]]
    return config


def walk_routes(route):
    """Yield a route and all routes below it."""
    yield route
    for child in route.get("routes", ()):
        yield from walk_routes(child)


def _split_team(config):
    """Give each of the team's routes its own receiver, and return the routes by receiver.

    The API only reveals a group's receiver, which then identifies the group's timers.
    """
    routes = list(walk_routes(config["route"]))
    for parent in routes:
        for child in parent.get("routes", ()):
            for key in ("receiver", "group_wait", "group_interval"):
                child.setdefault(key, parent[key])
    team_routes = {}
    for index, route in enumerate(routes):
        if route["receiver"] == "team":
            route["receiver"] = f"team{index}"
            team_routes[route["receiver"]] = route
            config["receivers"].append({"name": route["receiver"]})
    return team_routes


@contextmanager
def run_alertmanager(program, config):
    """Run Alertmanager on loopback and without clustering, and provide its URL."""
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
            yield url


def post_alerts(url, alerts):
    """Send alerts to Alertmanager. Without `endsAt`, they never expire."""
    body = json.dumps([{"endsAt": _NEVER} | alert for alert in alerts]).encode()
    headers = {"Content-Type": "application/json"}
    response = http_request(f"{url}/api/v2/alerts", body=body, headers=headers)
    assert response.status == 200, response


def _wait_until_processed(url, marker):
    """Wait until a new alert is grouped and muted. Alertmanager processes alerts in order."""
    cause = {"cluster": marker, "alertname": "HeliographCauseKnown"}
    effect = {"cluster": marker, "alertname": "Marker", "alert_role": "effect"}
    post_alerts(url, [{"labels": cause}, {"labels": effect}])
    muted_groups = f"{url}/api/v2/alerts/groups?active=false&filter=cluster%3D{marker}"
    wait_until(lambda: json.loads(http_get(muted_groups)))


def _route(program, alerts, prepare=None):
    """Return the timeline and the route of each of the team's groups.

    A timeline has the unmuted alerts, keyed by minute. A minute is missing if none of the group's
    alerts fires, and empty if all of them are muted.
    """
    posted = [
        {
            "labels": alert.labels | {"cluster": f"{alert.labels['cluster']}@{alert.minute}"},
            "annotations": {"index": str(index)},
        }
        for index, alert in enumerate(alerts)
    ]
    config = load_config()
    routes = _split_team(config)
    with run_alertmanager(program, config) as url:
        if prepare is not None:
            prepare(url)
        _wait_until_processed(url, "first")  # alerts that arrive during startup have no order
        post_alerts(url, posted)
        _wait_until_processed(url, "last")
        query = "receiver=team.*&filter=cluster%3D~.*@.*"
        groups = json.loads(http_get(f"{url}/api/v2/alerts/groups?{query}"))
    timelines = defaultdict(dict)
    for group in groups:
        mode, minute = group["labels"].pop("cluster").split("@")
        receiver = group["receiver"]["name"]
        timelines[receiver, mode, *sorted(group["labels"].items())][int(minute)] = [
            alerts[int(alert["annotations"]["index"])]
            for alert in group["alerts"]
            if alert["status"]["state"] != "suppressed"
        ]
    return [(timeline, routes[receiver]) for (receiver, *_), timeline in timelines.items()]


def _apply_timers(timeline, route):
    """Yield a notification for each flush of a group that finds a new alert."""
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
def run_webhook():
    """Provide the URL of a webhook, and the list of the messages that it receives."""
    messages = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers["Content-Length"]))
            messages.append(json.loads(body))
            self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\nok")

    class Server(HTTPServer):
        request_queue_size = 1024

    with Server(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}", messages
        finally:
            server.shutdown()


def slack_config(webhook_url, **settings):
    """Return a receiver's entry. Unlike the generic webhook, Slack's renders the title."""
    return {"api_url": webhook_url, "title": '{{ template "heliograph.title" . }}', **settings}


def _titles_by_text(messages):
    attachments = [message["attachments"][0] for message in messages]
    return {attachment["text"]: attachment["title"] for attachment in attachments}


def render_titles(program, groups):
    """Return the title that the example's template gives each list of alerts."""
    posted = [
        {"labels": alert.labels | {"group": str(index)}, "annotations": alert.annotations}
        for index, alerts in enumerate(groups)
        for alert in alerts
    ]
    # A group may be flushed before it is complete, so the text includes its size.
    texts = [f"{index} {len(alerts)}" for index, alerts in enumerate(groups)]
    with run_webhook() as (webhook_url, messages):
        webhook = slack_config(webhook_url, text="{{ .GroupLabels.group }} {{ len .Alerts }}")
        config = {
            "route": {
                "receiver": "team",
                "group_by": ["group"],
                "group_wait": "1s",
                "group_interval": "1s",
            },
            "receivers": [{"name": "team", "slack_configs": [webhook]}],
            "templates": load_config()["templates"],
        }
        with run_alertmanager(program, config) as url:
            post_alerts(url, posted)
            wait_until(lambda: _titles_by_text(messages).keys() >= set(texts))
    titles = _titles_by_text(messages)
    return [titles[text] for text in texts]


def unmuted_alerts(program, alerts, *, prepare=None):
    """Return the alerts that are routed to the team, and neither inhibited nor silenced.

    `prepare` is called with Alertmanager's URL before the alerts arrive.
    """
    timelines = [timeline for timeline, _ in _route(program, alerts, prepare)]
    return [alert for timeline in timelines for group in timeline.values() for alert in group]


def notify(program, alerts):
    """Return the notifications that the team receives, in chronological order."""
    notifications = []
    for timeline, route in _route(program, alerts):
        notifications.extend(_apply_timers(timeline, route))
    notifications.sort(key=lambda notification: notification.minute)
    titles = render_titles(program, [notification.alerts for notification in notifications])
    return [
        notification._replace(title=title)
        for notification, title in zip(notifications, titles, strict=True)
    ]
