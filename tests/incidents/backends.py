# SPDX-License-Identifier: Apache-2.0
"""Real metrics backends that evaluate the generated alert rules, with shorter windows."""

import json
import subprocess
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import cache
from urllib.parse import urlencode

import yaml

from heliograph._tools.generators import alerts
from heliograph.catalog import load_document
from heliograph.catalog._units import seconds
from tests.support.dashboards import panel_query
from tests.support.http_client import http_get, http_request
from tests.support.ports import free_port, is_listening
from tests.support.processes import EXAMPLES, REPOSITORY
from tests.support.waiting import wait_until

EXAMPLE = EXAMPLES / "incidents"
SPEEDUP = 20
MAX_WINDOW_S = 15
MAX_HOLD_S = 20  # longer than any window, so that one outlier still fires no alert


@cache
def load_catalogs():
    names = ("modboss", "partisan", "heliograph")
    paths = [EXAMPLE / "plant.yaml", *[REPOSITORY / f"catalogs/{name}.yaml" for name in names]]
    return [load_document(path) for path in paths]


def shorten(duration, limit_s):
    return f"{min(int(seconds(duration) / SPEEDUP), limit_s)}s"


def shorten_alerts(metric):
    """Return a metric whose alerts have a shorter `over` and `for`."""
    shortened = []
    for alert in metric.alerts:
        # For a gauge's threshold, `over` selects the kind of query and doesn't delay the alert.
        keeps_window = metric.instrument == "last_value" and alert.when is None
        over = alert.over if keeps_window else shorten(alert.over, MAX_WINDOW_S)
        shortened.append(replace(alert, over=over, hold=shorten(alert.hold, MAX_HOLD_S)))
    return replace(metric, alert=None, other_alerts=tuple(shortened))


def write_rules(directory):
    """Generate each catalog's shortened alert rules, and return their glob."""
    for document in load_catalogs():
        metrics = {name: shorten_alerts(metric) for name, metric in document.metrics.items()}
        rule_file = yaml.safe_load(alerts.render(replace(document, metrics=metrics)))
        for group in rule_file["groups"]:
            for rule in group["rules"]:
                if "keep_firing_for" in rule:
                    rule["keep_firing_for"] = shorten(rule["keep_firing_for"], MAX_HOLD_S)
        (directory / f"{document.name}.rules").write_text(yaml.safe_dump(rule_file))
    return str(directory / "*.rules")


@dataclass
class Backend:
    """A client of Prometheus's HTTP API, which VictoriaMetrics and vmalert also implement."""

    name: str
    query_url: str
    rules_url: str

    def query(self, expression, *labels):
        """Return the current value of each series, keyed by the values of `labels`."""
        url = f"{self.query_url}/api/v1/query?{urlencode({'query': expression})}"
        return {
            tuple(series["metric"].get(label) for label in labels): float(series["value"][1])
            for series in json.loads(http_get(url))["data"]["result"]
        }

    def panel(self, metric, *labels, window_s=MAX_WINDOW_S):
        """Like `query`, for a metric's panel in the generated dashboard."""
        [document] = [document for document in load_catalogs() if metric in document.metrics]
        return self.query(panel_query(document, metric, window_s), *labels)

    def firing(self):
        """Return the labels of each alert that is firing."""
        active = json.loads(http_get(f"{self.rules_url}/api/v1/alerts"))["data"]["alerts"]
        return [alert["labels"] for alert in active if alert["state"] == "firing"]

    def ever_fired(self, *labels):
        """Return the values of `labels` in all alerts that have fired and have the first label."""
        history = f'last_over_time(ALERTS{{alertstate="firing", {labels[0]}!=""}}[1h])'
        return set(self.query(history, *labels))

    def rule_health(self):
        """Return the distinct results of the rules' latest evaluations."""
        groups = json.loads(http_get(f"{self.rules_url}/api/v1/rules"))["data"]["groups"]
        return {rule["health"] for group in groups for rule in group["rules"]}


@contextmanager
def run_server(directory, port, program, *flags):
    """Run a server until the block ends, and provide its URL once it is ready."""
    url = f"http://127.0.0.1:{port}"
    log = directory / f"{program.name}.log"
    with (
        log.open("w") as output,
        subprocess.Popen([program, *flags], cwd=directory, stderr=output) as process,
    ):
        try:
            wait_until(
                lambda: is_listening(port) and http_request(f"{url}/-/ready").status == 200,
                process=process,
                describe=log.read_text,
            )
            yield url
        finally:
            process.kill()


@contextmanager
def run_prometheus(program, directory, rules, metrics_ports):
    """Run Prometheus with the example's configuration, adapted to these ports and rules."""
    config = yaml.safe_load((EXAMPLE / "prometheus.yaml").read_text())
    config["global"] = {"scrape_interval": "1s", "evaluation_interval": "1s"}
    config["rule_files"] = [rules]
    del config["alerting"]  # tests/alerting covers Alertmanager
    for job, metrics_port in zip(config["scrape_configs"], metrics_ports, strict=True):
        job["static_configs"] = [{"targets": [f"127.0.0.1:{metrics_port}"]}]
    (directory / "prometheus.yaml").write_text(yaml.safe_dump(config))
    port = free_port()
    flags = [
        "--config.file=prometheus.yaml",
        "--storage.tsdb.path=prometheus",
        f"--web.listen-address=127.0.0.1:{port}",
    ]
    with run_server(directory, port, program, *flags) as url:
        yield Backend("Prometheus", url, url)


@contextmanager
def run_vmalert(program, directory, rules, database):
    """Run vmalert, which evaluates the rules in VictoriaMetrics and records its alerts there."""
    database_url = f"http://127.0.0.1:{database.port}"
    port = free_port()
    flags = [
        f"-httpListenAddr=127.0.0.1:{port}",
        f"-datasource.url={database_url}",
        f"-remoteWrite.url={database_url}",
        f"-rule={rules}",
        "-notifier.blackhole",
        "-evaluationInterval=1s",
        "-rule.evalDelay=3s",
        f"-datasource.queryStep={MAX_WINDOW_S}s",
    ]
    with run_server(directory, port, program, *flags) as url:
        yield Backend("VictoriaMetrics", database_url, url)
