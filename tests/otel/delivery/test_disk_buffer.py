# SPDX-License-Identifier: Apache-2.0
"""With a disk buffer, data arrives or is counted as dropped, however the collector responds."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import grpc
import pytest
from google.rpc.error_details_pb2 import RetryInfo  # type: ignore[import-untyped]  # has no types

from heliograph import Telemetry
from heliograph.otel import Backoff, Bridge
from heliograph.otel._buffer_directories import with_separated_disk_buffer
from heliograph.otel._delivery.delivery_policy import DeliveryPolicy
from heliograph.otel._settings.configuration import Options
from heliograph.store import DiskBuffer, Store
from heliograph.store import _clock_correction as clock_correction
from heliograph.store._inspection import inspect_buffer
from heliograph.testing import capture
from tests.support.plant import (
    PLANT_YAML,
    SIGNALS,
    accepted_numbers,
    emit_numbered,
    reading_numbers,
)
from tests.support.ports import free_port
from tests.support.processes import run_in_child
from tests.support.scripted_collector import (
    RESPONSE_TYPES,
    Response,
    ScriptedCollector,
    serve_otlp_grpc,
    serve_otlp_http,
)
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import wait_until

Start = Callable[..., Bridge]


@pytest.fixture
def start(start_export: Start, tmp_path: Path) -> Start:
    """Export the plant's events through a disk buffer to a local port, and retry quickly."""

    def start(port: int, **options: Any) -> Bridge:
        disk_buffer = DiskBuffer(tmp_path / "kept", batch=0.05, journal=tmp_path / "memory")
        defaults = {"delay": 0.05, "backoff": Backoff(0.05, 0.1), "disk_buffer": disk_buffer}
        return start_export(f"http://localhost:{port}", PLANT_YAML, **defaults | options)

    return start


def wait_for(receiver: ScriptedCollector, count: int, *signals: str) -> None:
    receiver.wait_until(
        lambda: all(len(accepted_numbers(receiver, each)) >= count for each in signals or SIGNALS)
    )


@pytest.mark.medium
def test_buffered_data_arrives_once_the_collector_is_available(
    start: Start, telemetry: Telemetry
) -> None:
    port = free_port()
    bridge = start(port)
    emit_numbered(telemetry, 1, 2, 3)
    assert bridge.flush(WAIT_TIMEOUT_S).status == "failed"
    assert {key: each.queued for key, each in bridge.health().signals.items()} == {
        "traces": 3,
        "metrics": 3,
        "logs": 3,
    }

    with serve_otlp_http(port) as receiver:
        wait_for(receiver, 3)
        assert bridge.flush(WAIT_TIMEOUT_S).status == "ok"

    for signal in SIGNALS:
        assert sorted(accepted_numbers(receiver, signal)) == [1, 2, 3]
        health = bridge.health().signals[signal]  # type: ignore[index]
        assert (health.queued, health.exported, health.dropped) == (0, 3, {})


@pytest.mark.medium
def test_backlog_that_becomes_due_during_a_round_is_sent(
    start: Start, telemetry: Telemetry, monkeypatch: pytest.MonkeyPatch
) -> None:
    choose = DeliveryPolicy.choose

    def choose_slowly(delivery, requests, now, **options):
        request = choose(delivery, requests, now, **options)
        if request is None and (rest := delivery.idle_timeout(now)) < 60:
            time.sleep(rest)  # as on a busy machine
        return request

    monkeypatch.setattr(DeliveryPolicy, "choose", choose_slowly)
    port = free_port()
    bridge = start(port)
    for number in range(5):
        emit_numbered(telemetry, number)
        assert bridge.flush(WAIT_TIMEOUT_S).status == "failed"

    with serve_otlp_http(port) as receiver:
        wait_for(receiver, 5)


@pytest.mark.medium
def test_readings_are_queued_in_memory_without_a_disk_buffer(
    start: Start, telemetry: Telemetry
) -> None:
    with serve_otlp_http() as receiver:
        bridge = start(receiver.port, disk_buffer=None)
        assert bridge.store is None
        emit_numbered(telemetry, *range(100))
        assert bridge.flush(WAIT_TIMEOUT_S).status == "ok"

    assert sorted(accepted_numbers(receiver, "metrics")) == list(range(100))


@pytest.mark.medium
def test_next_bridge_sends_the_previous_backlog(start: Start, telemetry: Telemetry) -> None:
    bridge = start(free_port())
    emit_numbered(telemetry, 1, 2)
    result = bridge.shutdown(WAIT_TIMEOUT_S)
    assert result.status == "failed"
    assert result.queued == {"traces": 2, "metrics": 2, "logs": 2}
    assert result.dropped == {"traces": 0, "metrics": 0, "logs": 0}

    with serve_otlp_http() as receiver:
        start(receiver.port)
        wait_for(receiver, 2)

    for signal in SIGNALS:
        assert sorted(accepted_numbers(receiver, signal)) == [1, 2]


class RejectingCollector(ScriptedCollector):
    """Sends `reply` to requests that contain one of `numbers`, or to all if there are none."""

    def __init__(self, reply: Response, *numbers: int) -> None:
        super().__init__()
        self.reply: Response | None = reply
        self.numbers = set(numbers)
        self.max_items = 1 << 30

    def choose_response(self, signal: str, request: Any) -> Response:
        if self.reply is not None:
            numbers = set(reading_numbers(request))
            if not self.numbers or self.numbers & numbers or len(numbers) > self.max_items:
                return self.reply
        return Response()


def metric_counts(bridge: Bridge) -> tuple[int, int, dict[str, int]]:
    """Return the queued, exported and dropped counts of the metrics signal."""
    health = bridge.health().signals["metrics"]
    return health.queued, health.exported, dict(health.dropped)


def logged_warnings(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [record.getMessage() for record in caplog.records if record.levelname == "WARNING"]


def wait_until_delivered(bridge: Bridge, count: int) -> None:
    """Wait for the bridge's counter, because a collector records a request before responding."""
    wait_until(lambda: metric_counts(bridge)[1] >= count, describe=bridge.health)


@pytest.mark.medium
@pytest.mark.parametrize(
    "reply",
    [
        Response(401),
        Response(403),
        Response(404),
        Response(302, headers={"location": "/login"}),
        Response(200, b"<html>Welcome</html>", "text/html"),
        Response(400),
        Response(500),
    ],
    ids=["wrong-token", "forbidden", "wrong-path", "redirect", "web-page", "all-bad", "broken"],
)
def test_collector_that_accepts_nothing_causes_no_loss(
    reply: Response, start: Start, telemetry: Telemetry, caplog: pytest.LogCaptureFixture
) -> None:
    with serve_otlp_http(receiver=(collector := RejectingCollector(reply))) as receiver:
        bridge = start(receiver.port, signals=["metrics"])
        for number in range(10):
            emit_numbered(telemetry, number)
            assert bridge.flush(WAIT_TIMEOUT_S).status == "failed"
        assert metric_counts(bridge) == (10, 0, {})
        (message,) = logged_warnings(caplog)
        assert "All data is buffered in" in message

        receiver.received.clear()  # first, because a retry may be accepted at any time after this
        collector.reply = None
        assert bridge.flush(WAIT_TIMEOUT_S).status == "ok"

    assert sorted(accepted_numbers(receiver, "metrics")) == list(range(10))
    assert metric_counts(bridge) == (0, 10, {})


@pytest.mark.medium
def test_warning_is_repeated_when_the_advice_changes(
    start: Start, telemetry: Telemetry, caplog: pytest.LogCaptureFixture
) -> None:
    with serve_otlp_http(receiver=(collector := RejectingCollector(Response(503)))) as receiver:
        bridge = start(receiver.port, signals=["metrics"])
        for status in (503, 401, 401, 503, 404):
            collector.reply = Response(status)
            emit_numbered(telemetry, 1)
            assert bridge.flush(WAIT_TIMEOUT_S).status == "failed"
    messages = logged_warnings(caplog)
    assert "503" in messages[0]
    assert "Check the token" in messages[1]
    assert "Check the endpoint" in messages[2]
    assert len(messages) == 3


@pytest.mark.medium
@pytest.mark.parametrize("status", [400, 422])
def test_invalid_items_are_isolated_and_set_aside(
    status: int, start: Start, telemetry: Telemetry, tmp_path: Path
) -> None:
    with serve_otlp_http(receiver=RejectingCollector(Response(status), 13, 77)) as receiver:
        bridge = start(
            receiver.port, signals=["metrics"], disk_buffer=DiskBuffer(tmp_path / "kept", batch=60)
        )
        emit_numbered(telemetry, *range(100))
        bridge.flush(WAIT_TIMEOUT_S)

    assert sorted(accepted_numbers(receiver, "metrics")) == sorted(set(range(100)) - {13, 77})
    assert metric_counts(bridge) == (0, 98, {"refused": 2})
    assert len(list((tmp_path / "kept/1").glob("*.refused"))) == 2


@pytest.mark.medium
def test_live_data_is_delivered_while_the_backlog_is_rejected(
    start: Start, telemetry: Telemetry, caplog: pytest.LogCaptureFixture
) -> None:
    port = free_port()
    bridge = start(port, signals=["metrics"])
    for number in range(20):
        emit_numbered(telemetry, number)
        bridge.flush(WAIT_TIMEOUT_S)

    with serve_otlp_http(port, receiver=RejectingCollector(Response(400), *range(20))) as receiver:
        for number in range(100, 120):
            emit_numbered(telemetry, number)
            receiver.wait_until(
                lambda count=number - 99: len(accepted_numbers(receiver, "metrics")) == count
            )
        wait_until_delivered(bridge, 20)
        assert "accepts other metrics but rejects some" in caplog.text

    assert accepted_numbers(receiver, "metrics") == list(range(100, 120))
    queued, delivered, dropped = metric_counts(bridge)
    assert (delivered, queued + dropped["refused"]) == (20, 20)
    assert dropped["refused"] > 3


@pytest.mark.medium
def test_oversized_request_is_halved(start: Start, telemetry: Telemetry) -> None:
    collector = RejectingCollector(Response(413), -1)
    collector.max_items = 30
    with serve_otlp_http(receiver=collector) as receiver:
        bridge = start(receiver.port, signals=["metrics"])
        emit_numbered(telemetry, *range(100))
        assert bridge.flush(WAIT_TIMEOUT_S).status == "ok"

    assert sorted(accepted_numbers(receiver, "metrics")) == list(range(100))
    assert metric_counts(bridge) == (0, 100, {})


@pytest.mark.medium
def test_request_that_causes_server_errors_blocks_no_others(
    start: Start, telemetry: Telemetry
) -> None:
    with serve_otlp_http(receiver=RejectingCollector(Response(500), 1)) as receiver:
        bridge = start(receiver.port, signals=["metrics"])
        for number in range(4):
            emit_numbered(telemetry, number)
            bridge.flush(WAIT_TIMEOUT_S)
        receiver.wait_until(lambda: {0, 2, 3} <= set(accepted_numbers(receiver, "metrics")))
        wait_until_delivered(bridge, 3)
        assert bridge.flush(WAIT_TIMEOUT_S).status == "failed"

    assert metric_counts(bridge) == (1, 3, {})


@pytest.mark.medium
@pytest.mark.parametrize("status", [400, 413])
def test_revoked_api_key_loses_no_data(status, start, telemetry):
    with serve_otlp_http() as receiver:
        bridge = start(receiver.port, signals=["metrics"])
        emit_numbered(telemetry, 0)
        assert bridge.flush(WAIT_TIMEOUT_S)

        receiver.choose_response = lambda *_: Response(status)
        emit_numbered(telemetry, *range(1, 10))
        assert bridge.flush(WAIT_TIMEOUT_S).status == "failed"

        receiver.choose_response = lambda *_: Response()
        assert bridge.flush(WAIT_TIMEOUT_S)

    assert metric_counts(bridge) == (0, 10, {})


@pytest.mark.medium
def test_partially_rejected_items_are_counted(
    start: Start, telemetry: Telemetry, tmp_path: Path
) -> None:
    disk_buffer = DiskBuffer(tmp_path / "kept", batch=60)  # so that the readings form one request
    response = RESPONSE_TYPES["metrics"]()
    response.partial_success.rejected_data_points = 2
    with serve_otlp_http() as receiver:
        receiver.enqueue(Response(body=response.SerializeToString()))
        bridge = start(receiver.port, signals=["metrics"], disk_buffer=disk_buffer)
        emit_numbered(telemetry, 1, 2, 3)
        bridge.flush(WAIT_TIMEOUT_S)

    assert metric_counts(bridge) == (0, 1, {"rejected": 2})


@pytest.mark.medium
def test_retry_after_is_honored(start: Start, telemetry: Telemetry) -> None:
    with serve_otlp_http() as receiver:
        receiver.enqueue(Response(503, headers={"retry-after": "1"}))
        start(receiver.port, signals=["metrics"])
        began = time.monotonic()
        emit_numbered(telemetry, 1)
        receiver.wait_until(lambda: receiver.requests("metrics"))
        emit_numbered(telemetry, 2)
        wait_for(receiver, 2, "metrics")
        assert time.monotonic() - began > 0.9


@pytest.mark.medium
def test_grpc_errors_cause_no_loss(start: Start, telemetry: Telemetry) -> None:
    info = RetryInfo()
    info.retry_delay.FromMilliseconds(300)
    codes = [
        (grpc.StatusCode.UNAUTHENTICATED, "who are you?", ()),
        (
            grpc.StatusCode.RESOURCE_EXHAUSTED,
            "later",
            (("google.rpc.retryinfo-bin", info.SerializeToString()),),
        ),
    ]
    with serve_otlp_grpc(errors=codes) as receiver:
        bridge = start(receiver.port, signals=["metrics"], protocol="grpc")
        emit_numbered(telemetry, 1, 2)
        while bridge.flush(WAIT_TIMEOUT_S).status != "ok":
            assert metric_counts(bridge)[2] == {}

    assert sorted(accepted_numbers(receiver, "metrics")) == [1, 2]


@pytest.mark.medium
def test_live_data_overtakes_the_backlog_which_stays_in_order(
    start: Start, telemetry: Telemetry, tmp_path: Path
) -> None:
    disk_buffer = DiskBuffer(tmp_path / "kept", batch=60, rate=20)
    port = free_port()
    bridge = start(port, signals=["metrics"], disk_buffer=disk_buffer)
    for number in range(0, 20, 2):
        emit_numbered(telemetry, number, number + 1)
        bridge.flush(WAIT_TIMEOUT_S)

    # The backlog must not drain while the test emits the live reading.
    committed = threading.Event()
    receiver = ScriptedCollector()
    receiver.enqueue(Response(release=committed))
    with serve_otlp_http(port, receiver=receiver):
        wait_for(receiver, 1, "metrics")  # the collector is back: what comes now is live
        emit_numbered(telemetry, 100)
        assert bridge.store is not None
        bridge.store.commit()
        committed.set()
        wait_for(receiver, 21, "metrics")

    numbers = accepted_numbers(receiver, "metrics")
    assert numbers.index(100) < 10
    numbers.remove(100)
    assert numbers == list(range(20))
    assert max(len(reading_numbers(each.request)) for each in receiver.requests("metrics")) == 2


@pytest.mark.medium
def test_recent_deliveries_are_resent_after_a_connection_failure_if_enabled(
    start: Start, telemetry: Telemetry, tmp_path: Path
) -> None:
    with serve_otlp_http(free_port()) as receiver:
        disk_buffer = DiskBuffer(tmp_path / "kept", resend_window=30)
        bridge = start(receiver.port, signals=["metrics"], disk_buffer=disk_buffer)
        emit_numbered(telemetry, 1, 2)
        assert bridge.flush(WAIT_TIMEOUT_S).status == "ok"
    emit_numbered(telemetry, 3)
    assert bridge.flush(WAIT_TIMEOUT_S).status == "failed"

    with serve_otlp_http(receiver.port) as another:
        assert bridge.flush(WAIT_TIMEOUT_S).status == "ok"

    assert sorted(accepted_numbers(another, "metrics")) == [1, 2, 3]
    assert metric_counts(bridge) == (0, 3, {})


@pytest.mark.medium
def test_forked_child_uses_a_separate_store(
    start: Start, telemetry: Telemetry, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The store is in the parent's directory, even if the working directory has changed."""
    # The store's thread could otherwise take over the child's directory before it is inspected.
    inherit = Store.inherit
    monkeypatch.setattr(Store, "inherit", lambda _: None)
    port = free_port()
    monkeypatch.chdir(tmp_path)
    bridge = start(port, disk_buffer=DiskBuffer("kept", batch=0.05, journal="memory"))
    emit_numbered(telemetry, 1, 2)
    bridge.flush(WAIT_TIMEOUT_S)
    (tmp_path / "other").mkdir()
    monkeypatch.chdir("other")

    def emit_in_child() -> None:
        emit_numbered(telemetry, 3, 4, 5)
        bridge.shutdown(WAIT_TIMEOUT_S)

    assert run_in_child(emit_in_child) == 0
    emit_numbered(telemetry, 6)

    assert {
        each.number: each.living for each in inspect_buffer(tmp_path / "kept", tmp_path / "memory")
    } == {
        1: True,
        2: False,
    }
    with serve_otlp_http(port) as receiver:
        assert bridge.store is not None
        inherit(bridge.store)
        wait_for(receiver, 6)
    for signal in SIGNALS:
        assert sorted(accepted_numbers(receiver, signal)) == [1, 2, 3, 4, 5, 6]


@pytest.mark.medium
def test_idle_process_sends_the_backlog_of_a_dead_one(start: Start, tmp_path: Path) -> None:
    with serve_otlp_http() as receiver:
        bridge = start(receiver.port)
        assert bridge.flush(WAIT_TIMEOUT_S).status == "ok"
        leave_backlog(start, tmp_path)

        assert bridge.store is not None
        bridge.store.inherit()

        wait_for(receiver, 2)


@pytest.mark.medium
@pytest.mark.parametrize("method", ["flush", "shutdown"])
def test_flush_includes_the_backlog_of_an_exited_process(
    start: Start, tmp_path: Path, method: str
) -> None:
    disk_buffer = DiskBuffer(tmp_path / "kept", batch=3600, journal=tmp_path / "memory")
    with serve_otlp_http() as receiver:
        bridge = start(receiver.port, disk_buffer=disk_buffer)
        leave_backlog(start, tmp_path)

        assert getattr(bridge, method)(WAIT_TIMEOUT_S).status == "ok"

    for signal in SIGNALS:
        assert sorted(accepted_numbers(receiver, signal)) == [1, 2]


@pytest.mark.medium
def test_restarting_all_workers_in_an_outage_evicts_nothing(start: Start, tmp_path: Path) -> None:
    settings = DiskBuffer(tmp_path / "kept", size=2**20, batch=3600, journal=tmp_path / "memory")
    last_worker = start(free_port(), disk_buffer=settings)
    for worker in [Store(settings), Store(settings)]:
        for _ in range(7):
            worker.put("traces", os.urandom(100_000), 1, time.time_ns())
        worker.close()

    last_worker.shutdown(WAIT_TIMEOUT_S)

    pending = 0
    for worker in [Store(settings) for _ in range(3)]:
        worker.put("logs", b"restarted", 1, time.time_ns())
        pending += worker.waiting("traces").items
        worker.close()
    assert pending == 14


@pytest.mark.medium
def test_flush_leaves_the_backlog_of_signals_that_are_not_exported(
    start: Start, tmp_path: Path
) -> None:
    with serve_otlp_http() as receiver:
        bridge = start(receiver.port, signals=["metrics"])
        leave_backlog(start, tmp_path)
        assert bridge.flush(WAIT_TIMEOUT_S)

    assert sorted(accepted_numbers(receiver, "metrics")) == [1, 2]
    assert bridge.store is not None
    assert bridge.store.waiting("logs").items == 0
    assert list(tmp_path.glob("kept/2/logs-*"))


def leave_backlog(start: Start, tmp_path: Path) -> None:
    """Add the subdirectory of an exited process to the buffer, with the numbers 1 and 2."""
    other = Telemetry()
    disk_buffer = DiskBuffer(tmp_path / "other", journal=tmp_path / "memory")
    dead = start(free_port(), telemetry=other, disk_buffer=disk_buffer)
    emit_numbered(other, 1, 2)
    dead.flush(WAIT_TIMEOUT_S)
    dead.shutdown(0)
    (tmp_path / "other" / "1").rename(tmp_path / "kept" / "2")


@pytest.mark.medium
def test_backlog_of_a_second_bridge_only_goes_to_its_corrected_address(start: Start) -> None:
    other = Telemetry()
    with serve_otlp_http() as first_receiver, serve_otlp_http() as second_receiver:
        first = start(first_receiver.port)
        second = start(free_port(), telemetry=other)
        emit_numbered(other, 1, 2)
        second.flush(WAIT_TIMEOUT_S)
        second.shutdown(0)

        assert first.store is not None
        first.store.inherit()
        assert first.flush(WAIT_TIMEOUT_S)
        assert start(second_receiver.port, telemetry=other).flush(WAIT_TIMEOUT_S)

    for signal in SIGNALS:
        assert accepted_numbers(first_receiver, signal) == []
        assert sorted(accepted_numbers(second_receiver, signal)) == [1, 2]


def buffer_name(bridge: Bridge) -> str:
    assert bridge.store is not None
    return bridge.store.places.directory.name


@pytest.mark.medium
def test_bridges_only_share_a_directory_if_they_have_the_same_destination(
    start: Start, caplog: pytest.LogCaptureFixture
) -> None:
    port = free_port()
    variants: list[dict[str, Any]] = [{}, {}, {"headers": {"tenant": "b"}}, {"signals": ["logs"]}]

    names = [buffer_name(start(port, telemetry=Telemetry(), **options)) for options in variants]

    assert names == ["kept", "kept", "bridge-2", "bridge-3"]
    assert caplog.text.count("different destination") == 2


@pytest.mark.medium
def test_spawned_child_is_given_the_directory_of_a_second_bridge(start: Start) -> None:
    first = start(free_port(), telemetry=Telemetry())
    second = start(free_port())

    assert second.store is not None
    assert with_separated_disk_buffer(Options(), first).disk_buffer is None
    assert with_separated_disk_buffer(Options(), second).disk_buffer == second.store.settings


@pytest.mark.medium
def test_replacing_bridge_keeps_the_directory_of_the_replaced_one(start: Start) -> None:
    with serve_otlp_http() as receiver:
        first = start(free_port())
        start(receiver.port)
        first.shutdown(0)

        assert buffer_name(start(receiver.port, service_name="renamed")) == "bridge-2"


@pytest.mark.medium
def test_disk_buffer_contents_are_reported(
    start: Start, telemetry: Telemetry, tmp_path: Path
) -> None:
    (tmp_path / "kept").write_text("a file where a folder should be")
    with capture("heliograph.otel.kept", telemetry=telemetry) as events:
        bridge = start(free_port(), signals=["metrics"])
        emit_numbered(telemetry, 1, 2)
        bridge.flush(WAIT_TIMEOUT_S)
        bridge.report()
    assert events[-1].metadata == {"signal": "metrics"}
    measurements = events[-1].measurements
    assert (measurements["items"], measurements["failing"]) == (2, 1)
    assert measurements["size"] > 0
    assert measurements["age"] > 0
    problem = bridge.health().problem
    assert problem is not None
    assert problem.startswith(f"cannot buffer data in {tmp_path / 'kept'}: ")


def test_flush_fails_while_data_is_held_back(start, telemetry, receiver, monkeypatch):
    monkeypatch.setattr(clock_correction, "is_plausible", lambda _: False)
    bridge = start(receiver.port, signals=["logs"])
    emit_numbered(telemetry, 1)

    result = bridge.flush(WAIT_TIMEOUT_S)

    assert result.status == "failed"
    assert "clock" in result.errors["logs"]


@pytest.mark.medium
def test_unencodable_item_is_logged_and_fails_the_flush(start, receiver, caplog):
    bridge = start(receiver.port, signals=["traces"], delay=600)
    bridge._backend.pipeline.putter("traces")(object())

    result = bridge.flush(WAIT_TIMEOUT_S)

    assert result.status == "failed"
    assert "can't be encoded" in result.errors["traces"]
    assert "can't be encoded" in caplog.text


def test_time_order_survives_a_transient_server_error(start, telemetry, receiver, tmp_path):
    disk_buffer = DiskBuffer(tmp_path / "ordered", order="time", journal=tmp_path / "memory")
    bridge = start(receiver.port, signals=["logs"], disk_buffer=disk_buffer)
    receiver.enqueue(Response(200), Response(500))
    for number in range(3):
        emit_numbered(telemetry, number)
        bridge.flush(WAIT_TIMEOUT_S)

    assert accepted_numbers(receiver, "logs") == [0, 1, 2]
