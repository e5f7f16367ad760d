# SPDX-License-Identifier: Apache-2.0
"""Incidents that run_plant.py triggers, with real processes, transports and backends.

These tests take real time, so they only cover each kind of query once. Add new faults to
tests/alerting, which runs on virtual time.
"""

import re
import time
from contextlib import ExitStack
from itertools import pairwise
from statistics import median

import pytest

from tests.incidents.backends import MAX_HOLD_S
from tests.incidents.running_plant import RunningPlant

pytestmark = pytest.mark.slow

STATION = "station@127.0.0.1"
ARCHIVE = "archive@127.0.0.1"
OUTAGE_S = 90
SECOND_NS = 10**9


@pytest.fixture
def plant(tmp_path, foreign_tool):
    """A healthy plant, whose first metrics have reached both backends."""
    with ExitStack() as stack:
        plant = RunningPlant(stack, tmp_path, foreign_tool)
        plant.wait_in_both(
            lambda backend: len(backend.panel("plant.tank.level", "plant_tank")) == 3
        )
        plant.wait_until(lambda: plant.spans("plant.report", "unset"))
        yield plant
        assert "Traceback" not in plant.quit()


def link_labels(plant):
    return {"server_address": "127.0.0.1", "server_port": str(plant.modbus_port)}


def test_collector_outage_loses_nothing_and_stalls_nothing(plant):
    with plant.collector_outage():
        time.sleep(OUTAGE_S)
    repaired_ns = time.time_ns()

    # Live data of each signal must arrive again without the help of the final flush.
    plant.wait_until(lambda: any(span.start > repaired_ns for span in plant.spans("plant.report")))
    plant.wait_until(lambda: any(log.time > repaired_ns for log in plant.logs()))
    plant.wait_in_both(lambda backend: backend.panel("plant.readings").get((), 0) > 0)
    plant.wait_in_both(lambda backend: not backend.firing())

    output = plant.quit()
    reports = int(re.search(r"(\d+) reports attempted", output)[1])
    readings = int(re.search(r"(\d+) readings archived", output)[1])
    starts = sorted(span.start for span in plant.spans("plant.report"))
    assert len(starts) == reports
    assert max(later - earlier for earlier, later in pairwise(starts)) < 10 * SECOND_NS
    archived = {log.time for log in plant.logs() if log.event_name == "plant.reading.archived"}
    assert len(archived) == readings
    plant.wait_until(lambda: plant.pushed.query("plant_readings_total") == {(): readings})
    plant.wait_until(
        lambda: plant.pushed.query("sum(plant_report_duration_seconds_count)") == {(): reports}
    )


def test_healthy_plant_fires_no_alert(plant):
    # Wait until every rule has had time to fire.
    older_data = f"plant_readings_total offset {MAX_HOLD_S + 5}s"
    plant.wait_in_both(lambda backend: backend.query(older_data))

    for backend in plant.backends:
        assert backend.rule_health() == {"ok"}
        assert backend.firing() == []
        assert backend.ever_fired("alertname") == set()


def test_alert_names_the_dead_unit_and_no_other(plant):
    with plant.incident("dead-unit"):
        plant.wait_for_alert(**link_labels(plant), modbus_unit_id="2", error_type="timeout")
        plant.wait_for_alert(alertname="ModbossReadFailing")
        # The tank's last level must not pass for a current one.
        plant.wait_in_both(
            lambda backend: len(backend.panel("plant.tank.level", "plant_tank")) == 2
        )

    plant.wait_in_both(lambda backend: backend.ever_fired("modbus_unit_id") == {("2",)})


def test_slow_unit_is_told_apart_from_those_queued_behind_it(plant):
    plant.enter("slow-unit")
    plant.wait_for_alert(**link_labels(plant), modbus_unit_id="1")

    for backend in plant.backends:
        latency_s = backend.panel("modbus.client.response.duration", "modbus_unit_id")
        assert latency_s["1",] > 1
        assert latency_s["2",] < 0.1
        assert latency_s["3",] < 0.1
        assert backend.panel("modbus.client.queue.duration")[()] > 0.1
    slow_unit_shares = []
    other_shares = []
    for span in plant.spans("modboss.read_callback"):
        if span.duration > 0.2 * SECOND_NS:
            shares = slow_unit_shares if span.attributes["modbus.unit.id"] == 1 else other_shares
            shares.append(span.attributes["modboss.link.queue_wait"] / span.duration)
    assert median(slow_unit_shares) < 0.2
    assert median(other_shares) > 0.8


def test_panel_shows_a_single_failure_in_a_new_series(plant):
    window_s = 240

    def count_failures(backend):
        labels = ("modbus_unit_id", "error_type")
        counts = backend.panel("modbus.client.failures", *labels, window_s=window_s)
        return counts.get(("1", "device_failure"), 0)

    with plant.incident("one-failure"):
        plant.wait_in_both(lambda backend: count_failures(backend) == pytest.approx(1))


def test_alert_log_line_and_trace_name_the_killed_peer(plant):
    def peers_that_failed_a_report():
        reports = {span.span_id for span in plant.spans("plant.report", "error")}
        requests = plant.spans("partisan.request", "error")
        return {
            span.attributes["partisan.peer.name"] for span in requests if span.parent_id in reports
        }

    with plant.incident("killed-node"):
        # The station only sends messages, so no failing request can stand in for this alert.
        plant.wait_for_alert(partisan_node_name=STATION, partisan_peer_name=ARCHIVE)
        logs = plant.wait_until(lambda: plant.logs("peer.down", ARCHIVE))
        assert {log.severity_text for log in logs} == {"WARN"}
        assert plant.wait_until(peers_that_failed_a_report) == {ARCHIVE}


def test_alert_and_panel_show_the_backlog_of_a_stalled_consumer(plant):
    def backlog(backend):
        labels = ("partisan_node_name", "partisan_peer_name", "partisan_channel_name")
        counts = backend.panel("partisan.queue.undelivered.count", *labels)
        return counts.get((STATION, ARCHIVE, "readings"), 0)

    with plant.incident("stalled-consumer"):
        plant.wait_in_both(lambda backend: backlog(backend) >= 5)
        plant.wait_for_alert(
            alertname="PartisanQueueUndeliveredCountStalled", partisan_peer_name=ARCHIVE
        )

    plant.wait_in_both(lambda backend: backlog(backend) == 0)
