# SPDX-License-Identifier: Apache-2.0
"""Alerts stay correct while processes exit and restart.

A real Prometheus scrapes a service with two addresses. Its samples after each scrape become one
minute of the series over which promtool evaluates the rules.
"""

from __future__ import annotations

import json
import subprocess
import time
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from heliograph.catalog import load_document
from tests.support.ports import free_port
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import wait_until
from tests.tools.generators.support import Event, Promtool, Scrape, ServiceProcess, expect_fired

PARCELS = """
catalog: depot
version: 1.0.0
brief: A depot
fields:
  waiting: {type: int, unit: "{parcel}", brief: Parcels that wait}
  wait: {type: int, unit: s, brief: How long a parcel has waited}
events:
  depot.refused: {brief: A parcel was refused}
  depot.counted: {brief: Parcels were counted, measurements: [waiting]}
  depot.sent: {brief: A parcel was sent, measurements: [wait]}
metrics:
  depot.refusals:
    {brief: Refusals, instrument: counter, event: depot.refused, alert: {above: 20, over: 5m}}
  depot.shipments:
    {brief: Shipments, instrument: counter, event: depot.sent, alert: {below: 12, over: 10m}}
  depot.waiting.most:
    brief: Parcels that wait
    instrument: last_value
    event: depot.counted
    measurement: waiting
    alert: {above: 100}
  depot.waiting.least:
    brief: Parcels that wait
    instrument: last_value
    event: depot.counted
    measurement: waiting
    alert: {below: 1}
  depot.wait:
    brief: How long parcels wait
    instrument: histogram
    buckets: exponential
    event: depot.sent
    measurement: wait
    alert: {above: 4000, quantile: 0.1}
"""


class Depot:
    """A service whose processes listen at two addresses, as Prometheus sees it."""

    def __init__(self, folder: Path, prometheus: Path) -> None:
        self.catalog = folder / "depot.yaml"
        self.catalog.write_text(PARCELS)
        self.ports = free_port(), free_port()
        self.scrapes: list[Scrape] = []
        self._processes: dict[int, ServiceProcess] = {}
        own = free_port()
        self._url = f"http://127.0.0.1:{own}/api/v1/query?query="
        targets = [f"127.0.0.1:{port}" for port in self.ports]
        job = {"job_name": "depot", "static_configs": [{"targets": targets}]}
        settings = {"global": {"scrape_interval": "100ms", "scrape_timeout": "100ms"}}
        (folder / "prometheus.yaml").write_text(json.dumps({**settings, "scrape_configs": [job]}))
        self._prometheus = subprocess.Popen(
            [
                prometheus,
                f"--config.file={folder / 'prometheus.yaml'}",
                f"--storage.tsdb.path={folder / 'data'}",
                f"--web.listen-address=127.0.0.1:{own}",
                "--scrape.discovery-reload-interval=100ms",  # otherwise it idles for 5 s
            ],
            stderr=subprocess.DEVNULL,
        )

    def start(self, place: int = 0) -> None:
        self._processes[place] = ServiceProcess(self.catalog, port=self.ports[place])

    def end(self, place: int = 0) -> None:
        self._processes.pop(place).kill()

    def minutes(self, count: int = 1, *events: Event, place: int = 0) -> None:
        """Emit the events once, and then scrape for some minutes."""
        if events:
            self._processes[place].emit(*events)
        began = time.time()
        wait_until(lambda: len(self._ask(f"timestamp(up) > {began:f}")) == len(self.ports))
        now = {
            series: value
            for series, value in wait_until(self._read_complete_scrape)
            if not series.startswith("up{")
        }
        gone = {series: "stale" for scrape in self.scrapes[-1:] for series in scrape}
        self.scrapes += [gone | now] * count

    def close(self) -> None:
        for place in [*self._processes]:
            self.end(place)
        self._prometheus.terminate()
        self._prometheus.wait()

    def _read_complete_scrape(self) -> list[tuple[str, str]]:
        """Return the latest samples, or none if the scrape of a running process has timed out.

        The scrape timeout can't exceed the short interval, so a busy machine may miss it.
        """
        samples = self._ask('{job="depot",__name__=~"depot.*|up"}')
        targets_up = sum(int(value) for series, value in samples if series.startswith("up{"))
        return samples if targets_up == len(self._processes) else []

    def _ask(self, query: str) -> list[tuple[str, str]]:
        try:
            with urllib.request.urlopen(
                self._url + urllib.parse.quote(query), timeout=WAIT_TIMEOUT_S
            ) as answer:
                found = json.load(answer)["data"]["result"]
        except urllib.error.HTTPError as error:  # it isn't ready yet
            error.close()
            return []
        except OSError:  # it has only just started
            return []
        return [
            (
                each["metric"].pop("__name__", "")
                + "{"
                + ",".join(f"{k}={json.dumps(v)}" for k, v in each["metric"].items())
                + "}",
                each["value"][1],
            )
            for each in found
        ]


@pytest.fixture
def depot(tmp_path: Path, foreign_tool: Callable[[str, str], Path]) -> Iterator[Depot]:
    made = Depot(tmp_path, foreign_tool("prometheus", "prometheus"))
    yield made
    made.close()


def refused(times: int) -> list[Event]:
    return [("depot.refused", {}, {})] * times


def sent(times: int) -> list[Event]:
    return [("depot.sent", {"wait": 7200}, {})] * times


def counted(waiting: int) -> Event:
    return ("depot.counted", {"waiting": waiting}, {})


@pytest.mark.thorough
def test_failures_right_after_a_restart_fire(depot: Depot, promtool: Promtool) -> None:
    depot.start()
    depot.minutes(70, *refused(15))
    depot.end()
    depot.minutes()
    depot.start()
    depot.minutes(1, *refused(5))
    depot.minutes(10, *refused(20))

    rules = [load_document(depot.catalog)]
    promtool.test_queries(
        rules, depot.scrapes, [expect_fired(at="71m"), expect_fired("DepotRefusalsHigh", at="80m")]
    )


@pytest.mark.thorough
def test_failures_before_and_after_a_restart_count_together(
    depot: Depot, promtool: Promtool
) -> None:
    depot.start()
    depot.minutes(30, *refused(3))
    depot.minutes(1, *refused(12))
    depot.end()
    depot.start()
    depot.minutes(10, *refused(14))

    promtool.test_queries(
        [load_document(depot.catalog)], depot.scrapes, [expect_fired("DepotRefusalsHigh", at="40m")]
    )


@pytest.mark.thorough
def test_restart_does_not_fire_a_below_alert(depot: Depot, promtool: Promtool) -> None:
    depot.start()
    for _ in range(15):
        depot.minutes(2, *sent(3))
    depot.end()
    depot.start()
    for _ in range(15):
        depot.minutes(2, *sent(3))

    promtool.test_queries(
        [load_document(depot.catalog)], depot.scrapes, [expect_fired("DepotWaitHigh", at="59m")]
    )


@pytest.mark.thorough
@pytest.mark.parametrize(("waiting", "alert"), [(200, "MostHigh"), (0, "LeastLow")])
def test_gauge_alert_keeps_firing_across_restarts(
    waiting: int, alert: str, depot: Depot, promtool: Promtool
) -> None:
    depot.start()
    depot.minutes(10, counted(50))
    for _ in range(3):  # a crash loop: up for one minute, down for two
        depot.minutes(1, counted(waiting))
        depot.end()
        depot.minutes(2)
        depot.start()
    depot.minutes(1, counted(waiting))
    depot.start(1)  # a rolling deployment: the new process starts before the old one exits
    depot.minutes(2, counted(waiting), place=1)
    depot.end()
    depot.minutes(2)
    depot.minutes(5, counted(50), place=1)

    rules = [load_document(depot.catalog)]
    name = f"DepotWaiting{alert}"
    lasting = {
        "expr": f'count(ALERTS{{alertname="{name}", alertstate="firing"}}) or vector(0)',
        "exp_samples": [{"labels": "{}", "value": 1}],
    }
    over = {**lasting, "exp_samples": [{"labels": "{}", "value": 0}], "eval_time": "26m"}
    each = [{**lasting, "eval_time": f"{minute}m"} for minute in range(15, 24)]
    promtool.test_queries(rules, depot.scrapes, [expect_fired(at="13m"), *each, over])
