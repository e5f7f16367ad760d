# SPDX-License-Identifier: Apache-2.0
"""Every pushed total starts with a zero, so that `increase` counts its first events."""

import itertools
import os
import sys
import time

import pytest

from heliograph.metrics import Aggregate
from heliograph.store import DiskBuffer
from tests.support.exporting import exporting, run_script
from tests.support.omitted_packages import require_module
from tests.support.scripted_collector import serve_otlp_http
from tests.support.stream_consumers import MetricsBackend, prometheus_increase, prometheus_sum
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import wait_until

CATALOG = """
catalog: kiln
version: 1.0.0
brief: A kiln
fields:
  shelf: {type: string, brief: The shelf}
  heat: {type: float, unit: Cel, brief: The temperature}
events:
  kiln.fired: {brief: A pot was fired, measurements: [heat], metadata: [shelf], log: false}
  kiln.emptied: {brief: A shelf was emptied, metadata: [shelf], log: false}
metrics:
  kiln.pots: {brief: Pots, instrument: counter, event: kiln.fired, tags: [shelf]}
  kiln.batch:
    {brief: Pots, instrument: counter, event: kiln.fired, tags: [shelf], expired_by: [kiln.emptied]}
  kiln.heat:
    {brief: Heat, instrument: histogram, event: kiln.fired, measurement: heat, buckets: [500]}
  kiln.spread:
    {brief: Heat, instrument: histogram, event: kiln.fired, measurement: heat, buckets: exponential}
  kiln.latest: {brief: Latest heat, instrument: last_value, event: kiln.fired, measurement: heat}
"""
TOTALS = ("kiln.pots", "kiln.heat", "kiln.spread")
STABLE_ID = {"service.instance.id": "kiln-1"}
posix_only = pytest.mark.skipif(sys.platform == "win32", reason="sharing requires POSIX")


@pytest.fixture
def backend():
    with serve_otlp_http(receiver=MetricsBackend()) as backend:
        yield backend


@pytest.fixture(params=["unshared", pytest.param("shared", marks=posix_only)])
def sharing(request, tmp_path):
    return {"multiprocess_dir": tmp_path / "shared"} if request.param == "shared" else {}


def fire(app, count, shelf="top"):
    for _ in range(count):
        app.telemetry.execute("kiln.fired", {"heat": 900.0}, {"shelf": shelf})


def points_of(backend, name):
    return [point for metric in backend.metrics if metric.name == name for point in metric.points]


def increases(backend):
    return {prometheus_increase(backend.metrics, name) for name in TOTALS}


def test_increase_counts_the_first_events_of_each_series(backend, sharing):
    with exporting(backend, CATALOG, **sharing) as app:
        fire(app, 30)
        app.flush()
        fire(app, 1)
        fire(app, 5, "bottom")

    assert increases(backend) == {36}
    assert [point.value for point in points_of(backend, "kiln.latest")] == [900, 900]


def test_zero_follows_the_previous_export_rather_than_the_first_event(backend, sharing):
    with exporting(backend, CATALOG, **sharing) as app:
        fire(app, 1)
        app.flush()
        fire(app, 1, "bottom")

    points = points_of(backend, "kiln.pots")
    _, previous, _ = (point for point in points if "top" in point.attributes.values())
    zero, value = (point for point in points if "bottom" in point.attributes.values())
    assert (zero.value, value.value) == (0, 1)
    assert previous.time < zero.time < value.time


def test_zero_survives_readings_that_are_buffered_during_the_collection(
    backend, sharing, monkeypatch
):
    with exporting(backend, CATALOG, **sharing) as app:
        zeros = app.bridge._backend.pipeline._aggregated.zeros
        ended = Aggregate.ended

        def buffer_readings(*arguments):
            zeros.note_sent()
            return ended(*arguments)

        monkeypatch.setattr(Aggregate, "ended", buffer_readings)
        fire(app, 3)

    assert increases(backend) == {3}


@posix_only
def test_series_that_starts_while_the_directory_is_read_gets_a_zero(backend, tmp_path, monkeypatch):
    from heliograph.metrics._shared.worker_totals import Totals

    refresh_index = Totals._refresh_index

    def refresh_and_fire(totals):
        monkeypatch.setattr(Totals, "_refresh_index", refresh_index)
        refresh_index(totals)
        fire(app, 5, "bottom")

    with exporting(backend, CATALOG, multiprocess_dir=tmp_path / "shared") as app:
        fire(app, 1)
        app.flush()
        monkeypatch.setattr(Totals, "_refresh_index", refresh_and_fire)
        app.flush()

    assert increases(backend) == {6}


def test_zero_stays_queued_during_an_outage(backend, sharing):
    with exporting(backend, CATALOG, **sharing) as app:
        backend.is_down = True
        fire(app, 3)
        assert not app.bridge.flush(WAIT_TIMEOUT_S)
        fire(app, 4)
        assert not app.bridge.flush(WAIT_TIMEOUT_S)
        backend.is_down = False

    assert increases(backend) == {7}


@posix_only
@pytest.mark.parametrize("next_version", ["1", "2"], ids=["recycled", "release"])
def test_next_worker_sends_the_zeros_that_an_outage_held_back(backend, tmp_path, next_version):
    def worker(version):
        resource = {"service.version": version}
        options = {"multiprocess_dir": tmp_path / "shared", "resource_attributes": resource}
        return exporting(backend, CATALOG, **options)

    with worker("1") as first:
        fire(first, 100)
        first.flush()
        backend.is_down = True
        fire(first, 25, "bottom")
        assert not first.bridge.shutdown(WAIT_TIMEOUT_S)
    backend.is_down = False
    for _ in range(2):
        with worker(next_version) as later:
            fire(later, 1, "bottom")

    assert increases(backend) == {127}


def test_series_that_returns_within_an_interval_gets_a_zero_after_its_final_total(backend):
    with exporting(backend, CATALOG) as app:
        fire(app, 100)
        app.flush()
        fire(app, 20)
        app.telemetry.execute("kiln.emptied", {}, {"shelf": "top"})
        fire(app, 200)
        time.sleep(0.005)  # the zero needs a millisecond of its own

    points = points_of(backend, "kiln.batch")
    assert [point.value for point in points] == [0, 100, 120, 0, 200]
    assert sorted(points, key=lambda point: point.time) == points
    assert prometheus_increase(backend.metrics, "kiln.batch") == 320


def test_optional_measurement_that_appears_an_export_late_gets_one_zero(backend, sharing):
    catalog = CATALOG.replace("[heat]", '["heat?"]')
    with exporting(backend, catalog, **sharing) as app:
        app.telemetry.execute("kiln.fired", {}, {"shelf": "top"})
        app.flush()
        for _ in range(3):
            fire(app, 2)
            app.flush()

    assert prometheus_increase(backend.metrics, "kiln.heat") == 6


@posix_only
@pytest.mark.parametrize("attributes", [{}, STABLE_ID], ids=["new ID", "stable ID"])
def test_next_worker_sends_the_zeros_of_a_release_that_began_in_an_outage(
    backend, tmp_path, attributes
):
    def worker(version):
        resource = attributes | {"service.version": version}
        options = {"multiprocess_dir": tmp_path / "shared", "resource_attributes": resource}
        return exporting(backend, CATALOG, **options)

    with worker("1") as old:
        fire(old, 10)
    backend.is_down = True
    with worker("2") as first:
        fire(first, 25)
        assert not first.bridge.shutdown(WAIT_TIMEOUT_S)
    backend.is_down = False
    for _ in range(2):
        with worker("2") as later:
            fire(later, 1)

    assert increases(backend) == {37}


@pytest.mark.medium
def test_zero_is_sent_between_readings_without_delaying_the_totals(backend, tmp_path):
    catalog = CATALOG.replace("last_value,", "last_value, readings: true,")
    disk_buffer = DiskBuffer(tmp_path / "buffer", journal=tmp_path, batch=0.01)
    with exporting(backend, catalog, disk_buffer=disk_buffer, metric_interval=1) as app:
        fire(app, 3)
        wait_until(lambda: points_of(backend, "kiln.pots"))
        shelves = map(str, itertools.count())

        def fire_until_exported():
            fire(app, 1, next(shelves))
            return any(point.value for point in points_of(backend, "kiln.pots"))

        wait_until(fire_until_exported, interval=0.02)

    points = points_of(backend, "kiln.pots")
    assert [point.value for point in points if "top" in point.attributes.values()][:2] == [0, 3]


def test_deltas_get_no_zero(backend):
    with exporting(backend, CATALOG, temporality="delta") as app:
        fire(app, 3)

    assert [point.value for point in points_of(backend, "kiln.pots")] == [3]


def test_collect_omits_the_zeros(collector):
    with exporting(collector, CATALOG) as app:
        fire(app, 3)

    assert [point.value for point in points_of(collector, "kiln.pots")] == [3]


def test_runs_with_a_stable_instance_id_add_up(backend, sharing):
    for version in range(3):
        attributes = STABLE_ID | {"service.version": str(version)}
        with exporting(backend, CATALOG, resource_attributes=attributes, **sharing) as app:
            fire(app, 10)

    assert increases(backend) == {30}


@posix_only
@pytest.mark.parametrize("attributes", [{}, STABLE_ID], ids=["new ID", "stable ID"])
def test_release_during_an_outage_delivers_the_last_totals_and_ends_the_gauges(
    backend, tmp_path, attributes
):
    def release(version):
        resource = attributes | {"service.version": version}
        options = {"multiprocess_dir": tmp_path / "shared", "resource_attributes": resource}
        return exporting(backend, CATALOG, **options)

    with release("1") as old:
        fire(old, 100)
        old.flush()
        backend.is_down = True
        fire(old, 50)
        assert not old.bridge.shutdown(WAIT_TIMEOUT_S)
    with release("2") as new:
        wait_until(lambda: new.bridge.health().signals["metrics"].unavailable)
        fire(new, 7)
        backend.is_down = False

    assert increases(backend) == {157}
    assert prometheus_sum(backend.metrics, "kiln.latest") == 900


@posix_only
def test_undelivered_totals_count_as_dropped_if_the_endpoint_changes(backend, tmp_path, caplog):
    options = {"multiprocess_dir": tmp_path / "shared"}
    with exporting(f"{backend.endpoint()}/old", CATALOG, **options) as old:
        backend.is_down = True
        fire(old, 40)
        assert not old.bridge.shutdown(WAIT_TIMEOUT_S)
    backend.is_down = False

    with exporting(backend, CATALOG, **options) as new:
        fire(new, 3)

        assert new.bridge.health().signals["metrics"].dropped["shutdown"] > 0
    assert increases(backend) == {3}
    assert "only appear in /metrics" in caplog.text


LIBRARY = """
import sys
from opentelemetry import metrics
from heliograph import otel

otel.configure(auto_instrument=True, multiprocess_dir=sys.argv[1] or None)
meter = metrics.get_meter("library")
meter.create_counter("library.calls").add(5)
meter.create_observable_counter("library.meter", [lambda _: [metrics.Observation(8_000_000)]])
"""


@pytest.mark.medium
def test_libraries_get_a_zero_for_counted_totals_but_not_for_observed_ones(backend, sharing):
    run_script(LIBRARY, sharing.get("multiprocess_dir", ""), export_to=backend)

    assert prometheus_increase(backend.metrics, "library.calls") == 5
    observed = points_of(backend, "library.meter")
    assert {point.value for point in observed} == {8_000_000}


PRELOADED_AS_ROOT = """
import os, sys
from gunicorn.app.base import BaseApplication
import heliograph
from heliograph import otel

directory, version = sys.argv[1:]
geteuid = os.geteuid

def fire_and_stop(worker):
    heliograph.execute("kiln.fired", {"heat": 900.0}, {"shelf": "top"})
    bridge.flush(60)
    sys.exit(3)  # stops the master too

class Server(BaseApplication):
    def load_config(self):
        settings = {"bind": "127.0.0.1:0", "preload_app": True}
        settings["post_fork"] = lambda server, worker: setattr(os, "geteuid", geteuid)
        settings |= {"post_worker_init": fire_and_stop, "control_socket_disable": True}
        for name in settings.keys() & self.cfg.settings.keys():
            self.cfg.set(name, settings[name])

    def load(self):
        global bridge
        os.geteuid = lambda: geteuid() + 1  # like root, the master doesn't own the directory
        bridge = otel.configure(
            catalogs=[f"{directory}/kiln.yaml"],
            multiprocess_dir=f"{directory}/shared",
            resource_attributes={"service.version": version},
        )
        return print

Server().run()
"""


@pytest.mark.slow
@posix_only
def test_first_events_count_if_gunicorn_loads_a_release_as_root(backend, tmp_path):
    require_module("gunicorn")
    (tmp_path / "kiln.yaml").write_text(CATALOG, "utf-8")
    run_script(PRELOADED_AS_ROOT, tmp_path, "1", export_to=backend, exit_code=3)
    os.utime(tmp_path / "shared" / "stream.json", (0, time.time() - 900))  # a downtime
    run_script(PRELOADED_AS_ROOT, tmp_path, "2", export_to=backend, exit_code=3)

    assert increases(backend) == {2}
