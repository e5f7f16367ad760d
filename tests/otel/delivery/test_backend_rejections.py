# SPDX-License-Identifier: Apache-2.0
"""A backend's rejection is logged with its reason, and only affects the data that caused it."""

from __future__ import annotations

import time

import pytest

from heliograph import Telemetry
from heliograph.otel import Backoff
from heliograph.store import DiskBuffer
from tests.support.exporting import NEVER_S, run_script
from tests.support.fake_backends import HTTP_ON_TLS_PORT, FakePrometheus, loki_rejection
from tests.support.plant import PLANT_YAML, emit_numbered, reading_numbers
from tests.support.scripted_collector import Response, ScriptedCollector, serve_otlp_http
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import wait_until

INVALID_LABEL_SERVICE = """
from opentelemetry import metrics
from heliograph import otel

bridge = otel.configure(
    signals=["metrics"], auto_instrument=True, disabled_hooks=["instrumentations"]
)
meter = metrics.get_meter("shop")
meter.create_counter("visits").add(1, {"\\u5730\\u57df": "north"})
orders = meter.create_counter("orders")
for _ in range(3):
    orders.add(1)
    bridge.flush(60)
"""


class SwitchedCollector(ScriptedCollector):
    """Responds with `status`, but rejects the reading with the number 13 instead of storing it."""

    status = 200

    def choose_response(self, signal, request):
        is_invalid = self.status == 200 and 13 in reading_numbers(request)
        status = 400 if is_invalid else self.status
        return Response(status, b"reason %d" % status, "text/plain")


@pytest.fixture
def start_buffered(start_export, tmp_path):
    """Export metrics in order through a disk buffer, and only retry on a flush."""

    def start(receiver, **settings):
        disk_buffer = DiskBuffer(
            tmp_path / "spool", journal=tmp_path, batch=NEVER_S, order="time", **settings
        )
        backoff = Backoff(NEVER_S, NEVER_S)
        return start_export(
            receiver, PLANT_YAML, signals=["metrics"], disk_buffer=disk_buffer, backoff=backoff
        )

    return start


def read_level(telemetry: Telemetry, level: int, age_s: int) -> None:
    measurements = {"level": level, "system_time": time.time_ns() - age_s * 10**9}
    telemetry.execute("plant.read", measurements, {"tank": "north"})


@pytest.mark.medium
def test_rejected_resends_do_not_hold_up_new_data(start_buffered, telemetry, caplog):
    prometheus = FakePrometheus()
    with serve_otlp_http(receiver=prometheus):
        bridge = start_buffered(prometheus, resend_window=NEVER_S)
        for level in range(10):
            read_level(telemetry, level, age_s=10 - level)
            assert bridge.flush(WAIT_TIMEOUT_S)
        prometheus.is_down = True
        read_level(telemetry, 10, age_s=0)
        assert not bridge.flush(WAIT_TIMEOUT_S)
        prometheus.is_down = False
        assert bridge.flush(WAIT_TIMEOUT_S)

    health = bridge.health().signals["metrics"]
    assert (health.exported, health.queued, health.dropped) == (11, 0, {})
    assert prometheus.values("plant.level")[-1] == 10
    assert [request.response.status for request in prometheus.received].count(400) == 9
    assert "out_of_order_time_window" not in caplog.text


@pytest.mark.parametrize(("status", "exported"), [(400, 2), (401, 0), (422, 0), (500, 0)])
def test_only_a_resend_with_status_400_counts_as_delivered(
    status, exported, start_buffered, telemetry
):
    receiver = SwitchedCollector()
    with serve_otlp_http(receiver=receiver):
        bridge = start_buffered(receiver, resend_window=NEVER_S)
        emit_numbered(telemetry, 1, 2)
        assert bridge.flush(WAIT_TIMEOUT_S)
        receiver.status = 0
        emit_numbered(telemetry, 3)
        assert not bridge.flush(WAIT_TIMEOUT_S)
        receiver.status = status
        assert not bridge.flush(WAIT_TIMEOUT_S)

    health = bridge.health().signals["metrics"]
    assert (health.exported, health.queued, health.dropped) == (exported, 3 - exported, {})


@pytest.mark.medium
def test_refused_item_in_a_resend_still_counts_as_refused(start_buffered, telemetry):
    receiver = SwitchedCollector()
    with serve_otlp_http(receiver=receiver):
        bridge = start_buffered(receiver, resend_window=NEVER_S)
        emit_numbered(telemetry, 11, 13, 15)
        assert bridge.flush(WAIT_TIMEOUT_S)
        receiver.status = 0
        emit_numbered(telemetry, 17)
        assert not bridge.flush(WAIT_TIMEOUT_S)
        receiver.status = 200
        assert bridge.flush(WAIT_TIMEOUT_S)

    health = bridge.health().signals["metrics"]
    assert (health.exported, health.queued, health.dropped) == (3, 0, {"refused": 1})


@pytest.mark.medium
@pytest.mark.parametrize(
    ("window_s", "age_s", "reason"),
    [(0, 900, "out of order sample"), (60, 900, "too old sample"), (0, 7200, "out of bounds")],
)
def test_rejected_backlog_is_logged_with_the_setting(
    window_s, age_s, reason, start_export, telemetry, tmp_path, caplog
):
    prometheus = FakePrometheus(window_s)
    disk_buffer = DiskBuffer(tmp_path / "spool", journal=tmp_path, batch=0.01, order="time")
    with serve_otlp_http(receiver=prometheus):
        bridge = start_export(
            prometheus,
            PLANT_YAML,
            signals=["metrics"],
            disk_buffer=disk_buffer,
            backoff=Backoff(0.01, 0.05),
        )
        read_level(telemetry, 1, age_s=0)
        assert bridge.flush(WAIT_TIMEOUT_S)
        prometheus.is_down = True
        read_level(telemetry, 2, age_s)
        wait_until(lambda: "Cannot send" in caplog.text)
        prometheus.is_down = False
        (message,) = wait_until(lambda: [line for line in caplog.messages if reason in line])

    assert "out_of_order_time_window" in message


@pytest.mark.medium
def test_new_error_during_an_outage_is_logged_once(start_buffered, telemetry, caplog):
    receiver = SwitchedCollector()
    with serve_otlp_http(receiver=receiver):
        bridge = start_buffered(receiver)
        emit_numbered(telemetry, 1)
        for status in (0, 500, 0, 500):
            receiver.status = status
            assert not bridge.flush(WAIT_TIMEOUT_S)

    assert caplog.text.count("Cannot send") == 2
    assert "reason 500" in caplog.text


@pytest.mark.thorough
@pytest.mark.parametrize("buffered", [False, True])
def test_invalid_label_name_only_drops_its_points(buffered, tmp_path):
    prometheus = FakePrometheus(window_s=3600)
    variables = {"HELIOGRAPH_DISK_BUFFER": str(tmp_path)} if buffered else {}
    with serve_otlp_http(receiver=prometheus):
        completed = run_script(INVALID_LABEL_SERVICE, export_to=prometheus, **variables)

    assert set(prometheus.values("orders")) == {0, 1, 2, 3}
    assert "label name" in completed.stderr


@pytest.mark.medium
@pytest.mark.parametrize(
    ("response", "reason"),
    [(loki_rejection("the entry is too old"), "too old"), (HTTP_ON_TLS_PORT, "HTTPS server")],
)
def test_reason_with_an_unusual_content_type_is_logged(
    response, reason, start_export, telemetry, caplog
):
    with serve_otlp_http() as receiver:
        receiver.enqueue(response)
        bridge = start_export(receiver, PLANT_YAML, signals=["logs"])
        emit_numbered(telemetry, 1)
        assert not bridge.flush(WAIT_TIMEOUT_S)

    assert reason in caplog.text
