# SPDX-License-Identifier: Apache-2.0
"""The configurations in `examples/observability/collector`, with a real Collector and Prometheus.

Debian has no package for the OpenTelemetry Collector, so these tests only run if you install one.
"""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import time
from contextlib import ExitStack
from functools import partial
from urllib.parse import urlencode

import pytest
import yaml

from heliograph import Telemetry, metrics, web
from heliograph.catalog._mapping.prometheus_names import metric_name
from heliograph.otel._backends.bridge_monitor import BridgeMonitor
from tests.support.exporting import exporting
from tests.support.http_client import http_get
from tests.support.ports import free_port, is_listening
from tests.support.processes import EXAMPLES, run_process
from tests.support.service_releases import ORDERS, run_releases
from tests.support.stream_consumers import count_increase
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

OBSERVABILITY = EXAMPLES / "observability"
OTLP_PORT = 4318
PROMETHEUS_PORT = 9090
UPTIME = "heliograph_service_uptime_seconds"


class Pipeline:
    """A Collector and a Prometheus with the shipped files, on free ports."""

    def __init__(self, collector, prometheus, directory, exit_stack):
        self._collector = collector
        self._prometheus = prometheus
        self._directory = directory
        self._exit_stack = exit_stack
        self._ports = {}
        self.endpoint = f"http://127.0.0.1:{self._port(OTLP_PORT)}"

    def _port(self, shipped):
        if shipped not in self._ports:
            self._ports[shipped] = free_port()
        return self._ports[shipped]

    def read(self, name):
        """Return a shipped file, with free ports and a short scrape interval."""
        text = (OBSERVABILITY / "collector" / name).read_text("utf-8")
        text = re.sub(r"(?<=127\.0\.0\.1:)\d+", lambda port: str(self._port(int(port[0]))), text)
        if "version 2.42." in run_process(self._prometheus, "--version").stdout:
            text = re.sub(r".*track_timestamps_staleness.*\n", "", text)
        return text.replace("scrape_interval: 15s", "scrape_interval: 1s")

    def start(self, mode, collector_config=None, prometheus_config=None):
        prometheus_config = prometheus_config or self.read(f"prometheus-{mode}.yaml")
        (self._directory / "prometheus.yaml").write_text(prometheus_config)
        shutil.copytree(OBSERVABILITY / "notifications", self._directory / "notifications")
        (self._directory / "built-in").mkdir()
        shutil.copy(OBSERVABILITY / "alerts/heliograph.yaml", self._directory / "built-in")
        flags = re.findall(r"--[\w.=-]*\w", prometheus_config.partition("\n")[0])
        flags += ["--storage.tsdb.path=data"]  # Debian's default is a system directory
        flags += [f"--web.listen-address=127.0.0.1:{self._port(PROMETHEUS_PORT)}"]
        process = self._run(self._prometheus, "--config.file=prometheus.yaml", *flags)
        wait_until(self._is_prometheus_ready, process=process)

        collector_config = collector_config or self.read(f"collector-{mode}.yaml")
        (self._directory / "collector.yaml").write_text(collector_config)
        # The Collector's own metrics would need a fixed port.
        flags = ["--config=collector.yaml", "--set=service.telemetry.metrics.level=none"]
        process = self._run(self._collector, *flags)
        wait_until(lambda: is_listening(self._port(OTLP_PORT)), process=process)

    def _run(self, *command):
        process = self._exit_stack.enter_context(subprocess.Popen(command, cwd=self._directory))
        self._exit_stack.callback(process.kill)
        return process

    def _is_prometheus_ready(self):
        try:
            return self.query("vector(1)")
        except OSError, AssertionError:  # it responds with 503 while it starts
            return False

    def get(self, path, **parameters):
        url = f"http://127.0.0.1:{self._port(PROMETHEUS_PORT)}/api/v1/{path}"
        return json.loads(http_get(f"{url}?{urlencode(parameters)}"))["data"]

    def query(self, query, **parameters):
        return self.get("query", query=query, **parameters)["result"]

    def count(self, selector):
        """Return the events in the series of a counter or a native histogram."""
        total = 0
        for series in self.query(f"{selector}[1h]"):
            values = [value for _, value in series.get("values", ())]
            values += [histogram["count"] for _, histogram in series.get("histograms", ())]
            total += count_increase(map(float, values))
        return total


@pytest.fixture
def pipeline(foreign_tool, tmp_path):
    collector = shutil.which("otelcol-contrib") or shutil.which("otelcol")
    if collector is None:
        pytest.skip("neither otelcol-contrib nor otelcol is installed")
    with ExitStack() as exit_stack:
        yield Pipeline(collector, foreign_tool("prometheus", "prometheus"), tmp_path, exit_stack)


@pytest.fixture
def long_uptime(monkeypatch):
    """Make new bridges old enough to count as a service."""
    initialize = BridgeMonitor.__init__

    def initialize_earlier(monitor, parts):
        initialize(monitor, parts)
        monitor._started_ns -= 7200 * 10**9

    monkeypatch.setattr(BridgeMonitor, "__init__", initialize_earlier)


@pytest.mark.parametrize("mode", ["push", "scrape"])
def test_totals_are_exact_across_releases(pipeline, mode, tmp_path):
    pipeline.start(mode)

    run_releases(pipeline.endpoint, tmp_path)

    selectors = [f'{name}{{job="production/shop"}}' for name in ("shop_orders_total", "shop_lines")]
    wait_until(lambda: all(pipeline.count(selector) >= ORDERS for selector in selectors))
    assert [pipeline.count(selector) for selector in selectors] == [ORDERS, ORDERS]


@pytest.mark.usefixtures("long_uptime")
@pytest.mark.parametrize("mode", ["push", "scrape"])
def test_dead_services_are_reported_under_their_own_names(pipeline, mode, tmp_path):
    pipeline.start(mode)
    for environment in ("production", "staging"):
        run_releases(pipeline.endpoint, tmp_path / environment, environment)
    exit_time = time.time()
    wait_until(lambda: len(pipeline.query(f"group by (job) ({UPTIME})")) == 2)

    rules = [rule for group in pipeline.get("rules")["groups"] for rule in group["rules"]]
    [rule] = [rule for rule in rules if rule["name"] == "HeliographServiceDown"]
    down = pipeline.query(rule["query"], time=exit_time + 330)

    assert {series["metric"]["job"] for series in down} == {"production/shop", "staging/shop"}
    assert pipeline.query(rule["query"]) == []
    # An exited process must not get newer samples, or it would look alive.
    assert pipeline.query(f"timestamp({UPTIME}) > {exit_time}") == []


def test_job_without_honor_labels_has_the_labels_that_the_warning_looks_for(pipeline):
    config = pipeline.read("prometheus-scrape.yaml").replace("honor_labels: true", "")
    pipeline.start("scrape", prometheus_config=config)

    with exporting(pipeline.endpoint, service_name="shop"):
        pass

    [series] = wait_until(lambda: pipeline.query(UPTIME))
    assert (series["metric"]["job"], series["metric"]["exported_job"]) == ("collector", "shop")


def test_names_survive_the_prometheus_receiver(pipeline, request):
    units = ["By", "By/s", "m/s", "1/s", "{request}/s", "m3/h", "kW.h", "kWh", "Cel", "%", "1"]
    definitions = [
        create(f"line.{kind}{number}", event="line.measured", measurement="value", unit=unit)
        for kind, create in (
            ("gauge", metrics.last_value),
            ("counter", partial(metrics.sum, monotonic=True)),
        )
        for number, unit in enumerate(units)
    ]
    expected = {
        metric_name(f"line.{kind}{number}", unit, kind)
        for kind in ("gauge", "counter")
        for number, unit in enumerate(units)
    }
    telemetry = Telemetry()
    port = free_port()
    config = yaml.safe_load(pipeline.read("collector-push.yaml"))
    job = {"job_name": "line", "scrape_interval": "1s"}
    job["static_configs"] = [{"targets": [f"127.0.0.1:{port}"]}]
    config["receivers"]["prometheus"] = {"config": {"scrape_configs": [job]}}
    config["service"]["pipelines"]["metrics"]["receivers"] = ["prometheus"]

    with metrics.Aggregate(definitions, telemetry=telemetry):
        request.addfinalizer(web.serve(port).shutdown)
        telemetry.execute("line.measured", {"value": 9}, {})
        pipeline.start("push", collector_config=yaml.safe_dump(config))
        stored = wait_until(lambda: pipeline.query('{__name__=~"line_.*"}'))

    assert {series["metric"]["__name__"] for series in stored} == expected
