# SPDX-License-Identifier: Apache-2.0
"""Metrics are sent in the order that Prometheus's OTLP receiver requires."""

from __future__ import annotations

import time
from collections.abc import Iterator

import pytest

from heliograph import metrics
from heliograph.store import DiskBuffer
from tests.support.exporting import NEVER_S, run_script
from tests.support.fake_backends import FakePrometheus
from tests.support.plant import PLANT_YAML
from tests.support.scripted_collector import ScriptedCollector, serve_otlp_http
from tests.support.timeouts import WAIT_TIMEOUT_S

CATALOG = PLANT_YAML + "  plant.alarms: {brief: Alarms, instrument: counter, event: plant.alarm}\n"
SERVICE = """
import sys, time
import prometheus_client
from prometheus_client.core import GaugeMetricFamily
from heliograph import otel

class Backups:
    def collect(self):
        family = GaugeMetricFamily("backup_size", "Size of the last backup", labels=["disk"])
        family.add_metric(["shifted"], 5, timestamp=time.time() + float(sys.argv[1]))
        family.add_metric(["current"], 6)
        yield family

prometheus_client.REGISTRY.register(Backups())
orders = prometheus_client.Counter("orders", "Orders")
bridge = otel.configure(
    signals=["metrics"], auto_instrument=True, disabled_hooks=["instrumentations"]
)
for _ in range(3):
    time.sleep(0.002)  # Prometheus's timestamps are in milliseconds
    orders.inc()
    bridge.flush(60)
"""


@pytest.fixture
def prometheus() -> Iterator[ScriptedCollector]:
    with serve_otlp_http(receiver=FakePrometheus()) as receiver:
        yield receiver


@pytest.mark.medium
@pytest.mark.parametrize("order", [None, "live", "time"])
def test_readings_around_a_collection_are_stored(
    order, prometheus, start_export, telemetry, tmp_path, monkeypatch
):
    levels: list[int] = []

    def record_reading(tank: str) -> None:
        time.sleep(0.002)  # Prometheus's timestamps are in milliseconds
        levels.append(len(levels) + 1)
        telemetry.execute("plant.read", {"level": levels[-1]}, {"tank": tank})
        time.sleep(0.002)

    collect = metrics.Aggregate.collect

    def collect_between_readings(*args, **options):
        record_reading("north")
        points = collect(*args, **options)
        record_reading("south")
        return points

    monkeypatch.setattr(metrics.Aggregate, "collect", collect_between_readings)
    disk_buffer = None
    if order is not None:
        disk_buffer = DiskBuffer(tmp_path / "spool", journal=tmp_path, batch=NEVER_S, order=order)
    bridge = start_export(prometheus, CATALOG, signals=["metrics"], disk_buffer=disk_buffer)
    for _ in range(3):
        record_reading("south")
        telemetry.execute("plant.alarm", {}, {"tank": "north"})
        assert bridge.flush(WAIT_TIMEOUT_S)

    assert {request.response.status for request in prometheus.received} == {200}
    assert sorted(prometheus.values("plant.level")) == levels
    assert prometheus.values("plant.alarms") == [0, 1, 2, 3]


@pytest.mark.medium
def test_readings_that_fill_several_requests_are_stored(
    prometheus, start_export, telemetry, tmp_path, monkeypatch
):
    disk_buffer = DiskBuffer(tmp_path / "spool", journal=tmp_path, batch=NEVER_S)
    monkeypatch.setattr("heliograph.store._journal.MAX_BATCH_ITEMS", 4)
    bridge = start_export(prometheus, PLANT_YAML, signals=["metrics"], disk_buffer=disk_buffer)
    with bridge.store._committing:
        for second in range(1, 13):
            measurements = {"level": second, "system_time": (1_766_000_000 + second) * 10**9}
            telemetry.execute("plant.read", measurements, {"tank": str(second % 2)})
    assert bridge.flush(WAIT_TIMEOUT_S)

    assert sorted(prometheus.values("plant.level")) == list(range(1, 13))


@pytest.mark.thorough
@pytest.mark.parametrize(("offset_s", "stored"), [(-30, 1), (300, 4)], ids=["past", "future"])
def test_sample_with_a_timestamp_does_not_block_other_points(offset_s, stored, prometheus):
    run_script(SERVICE, str(offset_s), export_to=prometheus)

    # There are three flushes, and the export at exit.
    assert prometheus.values("orders") == [1, 2, 3, 3]
    assert prometheus.values("backup_size").count(6) == 4
    assert prometheus.values("backup_size").count(5) == stored
    rejected = [request for request in prometheus.received if request.response.status != 200]
    assert len(rejected) == 4 - stored
