# SPDX-License-Identifier: Apache-2.0
"""With `staleness_markers`, a gauge's series ends in the backend when it ends in the process."""

from __future__ import annotations

import json
import time
import urllib.parse

import pytest
from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import ExportMetricsServiceRequest
from opentelemetry.sdk.resources import Resource

from benchmarks.gateway.database import Database
from heliograph import metrics, otel
from heliograph.apps._buffer_export import rows
from heliograph.apps.collect import decode
from heliograph.apps.collect._page import panel_data
from heliograph.otel._delivery.export_queues import MetricBatch
from heliograph.otel._delivery.metric_requests import encode_metrics
from heliograph.otel._delivery.staleness_markers import mark_ended
from heliograph.store import DiskBuffer
from tests.support.fake_backends import FakePrometheus
from tests.support.http_client import http_get
from tests.support.scripted_collector import metrics_of, serve_otlp_http
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import wait_until

CATALOG = """
catalog: plant
version: 1.0.0
brief: A plant
fields:
  level: {type: int, brief: Level, unit: mm}
  tank: {type: string, brief: Tank}
events:
  plant.read: {brief: A level was read, measurements: [level], metadata: [tank]}
  plant.lost: {brief: A tank is unreachable, metadata: [tank]}
metrics:
  plant.reading:
    {brief: Level, instrument: last_value, event: plant.read, measurement: level, tags: [tank],
     ended_by: plant.lost, readings: true}
  plant.gauge:
    {brief: Level, instrument: last_value, event: plant.read, measurement: level, tags: [tank],
     ended_by: plant.lost}
"""
METRICS = ("plant.reading", "plant.gauge")
NORTH = {"tank": "north"}


@pytest.fixture
def prometheus():
    with serve_otlp_http(receiver=FakePrometheus(window_s=3600)) as receiver:
        yield receiver


@pytest.fixture
def start_plant(start_export, telemetry):
    """Start a bridge, and export a level of 42 for the north tank."""

    def start(collector, **options):
        options.setdefault("staleness_markers", True)
        bridge = start_export(collector, CATALOG, signals=["metrics"], **options)
        telemetry.execute("plant.read", {"level": 42}, NORTH)
        assert bridge.flush(WAIT_TIMEOUT_S)
        return bridge

    return start


@pytest.mark.parametrize("mode", ["memory", "delta", "disk", "multiprocess"])
def test_ended_series_gets_one_marker_and_can_restart(
    mode, start_plant, prometheus, telemetry, tmp_path
):
    options = {
        "memory": {},
        "delta": {"temporality": "delta"},
        "disk": {"disk_buffer": DiskBuffer(tmp_path / "spool", journal=tmp_path)},
        "multiprocess": {"multiprocess_dir": tmp_path},
    }
    bridge = start_plant(prometheus, **options[mode])
    for _ in range(2):
        telemetry.execute("plant.lost", {}, NORTH)
        assert bridge.flush(WAIT_TIMEOUT_S)
    telemetry.execute("plant.read", {"level": 7}, NORTH)
    assert bridge.flush(WAIT_TIMEOUT_S)

    for name in METRICS:
        values = prometheus.values(name)
        assert values.count(None) == 1
        # A worker also exports when it becomes the leader, which repeats a value.
        assert list(dict.fromkeys(values)) == [42, None, 7]


@pytest.mark.medium
@pytest.mark.parametrize(
    ("argument", "variable", "expected"),
    [(None, "", [42]), (None, "true", [42, None]), (False, "true", [42])],
)
def test_markers_are_opt_in(
    argument, variable, expected, start_plant, prometheus, telemetry, monkeypatch
):
    monkeypatch.setenv("HELIOGRAPH_STALENESS_MARKERS", variable)
    bridge = start_plant(prometheus, staleness_markers=argument)
    telemetry.execute("plant.lost", {}, NORTH)
    assert bridge.flush(WAIT_TIMEOUT_S)

    assert [prometheus.values(name) for name in METRICS] == [expected, expected]


def test_argument_that_is_not_a_flag_is_rejected(start_plant, prometheus):
    with pytest.raises(otel.ConfigurationError, match="staleness_markers"):
        start_plant(prometheus, staleness_markers="never")


@pytest.mark.medium
def test_markers_survive_an_outage(start_plant, prometheus, telemetry):
    bridge = start_plant(prometheus)
    prometheus.is_down = True
    telemetry.execute("plant.lost", {}, NORTH)
    assert not bridge.flush(WAIT_TIMEOUT_S)
    prometheus.is_down = False
    assert bridge.flush(WAIT_TIMEOUT_S)

    assert [prometheus.values(name) for name in METRICS] == [[42, None], [42, None]]


@pytest.mark.medium
def test_marker_follows_a_reading_from_a_clock_that_is_ahead(start_plant, prometheus, telemetry):
    bridge = start_plant(prometheus)
    ahead_ns = time.time_ns() + 500 * 10**9
    telemetry.execute("plant.read", {"level": 7, "system_time": ahead_ns}, NORTH)
    telemetry.execute("plant.lost", {}, NORTH)
    assert bridge.flush(WAIT_TIMEOUT_S)

    assert prometheus.points("plant.reading")[-1].time_unix_nano == ahead_ns + 10**6


def test_failure_to_record_a_marker_is_counted(telemetry):
    class FailingSinks:
        def __call__(self, definition, attributes):
            return lambda time_ns, value: None

        def end(self, sinks):
            raise OSError

    level = metrics.last_value(
        "level", event="plant.read", measurement="level", tags=["tank"], readings=True
    )
    with metrics.Aggregate([level], telemetry=telemetry, readings=FailingSinks()) as aggregate:
        telemetry.execute("plant.read", {"level": 7}, NORTH)
        aggregate.end_present()

    assert aggregate.skipped == {("level", "failed"): 1}
    assert aggregate.series == 0


@pytest.mark.medium
def test_marker_is_displayed_without_a_value(start_plant, prometheus, telemetry):
    bridge = start_plant(prometheus)
    telemetry.execute("plant.lost", {}, NORTH)
    assert bridge.flush(WAIT_TIMEOUT_S)
    request = prometheus.received[-1].request

    (row,) = rows("metrics", request.SerializeToString())
    assert row.values[2] is None

    metrics_of(request)[0].gauge.data_points[0].as_double = 0  # another sender may set both
    (metric,) = decode("metrics", request.SerializeToString(), "protobuf").metrics
    (point,) = metric.points
    assert point.value is None
    assert panel_data.metric(metric, point, str)["value"] is None


@pytest.mark.slow
@pytest.mark.parametrize(("enabled", "tanks"), [(True, ["south"]), (False, ["north", "south"])])
def test_query_in_victoriametrics_omits_a_marked_series(
    enabled, tanks, start_plant, telemetry, foreign_tool, tmp_path
):
    foreign_tool("victoria-metrics", "victoria-metrics")

    def query(time_s: float) -> list[tuple[str, str, str]]:
        http_get(f"http://127.0.0.1:{database.port}/internal/force_flush")
        arguments = {"query": '{__name__=~"plant.*"}', "time": time_s, "nocache": 1}
        url = f"http://127.0.0.1:{database.port}/api/v1/query?{urllib.parse.urlencode(arguments)}"
        return sorted(
            (series["metric"]["__name__"], series["metric"]["plant.tank"], series["value"][1])
            for series in json.loads(http_get(url))["data"]["result"]
        )

    def expected(*names: str) -> list[tuple[str, str, str]]:
        return sorted((metric, tank, "42") for metric in METRICS for tank in names)

    with Database(tmp_path, "-search.latencyOffset=0s") as database:
        bridge = start_plant(database.endpoint, staleness_markers=enabled)
        wait_until(lambda: query(time.time()) == expected("north"))
        telemetry.execute("plant.lost", {}, NORTH)
        telemetry.execute("plant.read", {"level": 42}, {"tank": "south"})
        assert bridge.flush(WAIT_TIMEOUT_S)

        ended_s = time.time() + 0.01
        wait_until(lambda: query(ended_s) == expected(*tanks), describe=lambda: query(ended_s))


def test_each_aggregated_marker_is_encoded_as_a_separate_metric(telemetry):
    """The Collector's `prometheus` exporter would otherwise end only the first series."""
    level = metrics.last_value("plant.level", event="plant.read", measurement="mm", tags=["tank"])
    aggregate = metrics.Aggregate([level], telemetry=telemetry)
    with aggregate:
        for tank in ("north", "south", "west"):
            telemetry.execute("plant.read", {"mm": 10}, {"tank": tank})
        markers = [mark_ended(metric) for metric in aggregate.collect()]

    encoded = encode_metrics(MetricBatch(markers, Resource({})))

    request = ExportMetricsServiceRequest.FromString(encoded)
    entries = request.resource_metrics[0].scope_metrics[0].metrics
    assert [[point.flags for point in entry.gauge.data_points] for entry in entries] == [[1]] * 3


@pytest.mark.medium
@pytest.mark.parametrize(
    ("options", "is_ended"),
    [
        ({"metric_interval": 0.02}, True),
        ({"metric_interval": 0.02, "resource_attributes": {"service.instance.id": "a"}}, False),
        ({}, False),
    ],
    ids=["service", "stable ID", "short job"],
)
def test_exit_only_ends_an_up_down_counter_that_a_restart_would_double(
    start_export, receiver, telemetry, options, is_ended
):
    sessions = metrics.sum("sessions", event="user.changed", measurement="count", monotonic=False)
    bridge = start_export(receiver, CATALOG, metrics=[sessions], signals=["metrics"], **options)
    telemetry.execute("user.changed", {"count": 50})
    if "metric_interval" in options:
        receiver.wait_until(lambda: receiver.received)
    assert bridge.shutdown(WAIT_TIMEOUT_S)

    exported = [metric for metric in receiver.accepted("metrics") if metric.name == "sessions"]
    points = [
        (point.as_double, point.flags) for metric in exported for point in metric.sum.data_points
    ]
    assert (50, 0) in points
    assert points[-1] == ((0, 1) if is_ended else (50, 0))
