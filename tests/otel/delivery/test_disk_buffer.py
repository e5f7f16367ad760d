# SPDX-License-Identifier: Apache-2.0
"""With a disk buffer, data arrives or is counted as dropped, however the collector responds."""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import grpc
import pytest
from google.rpc.error_details_pb2 import RetryInfo  # type: ignore[import-untyped]  # has no types

from heliograph import Telemetry
from heliograph.otel import Backoff, Bridge
from heliograph.otel.delivery.delivery_policy import DeliveryPolicy
from heliograph.store import DiskBuffer
from heliograph.store.inspection import inspect_buffer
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
def test_a_backlog_that_is_due_a_moment_after_the_sender_has_looked_is_sent(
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
def test_without_a_folder_readings_wait_in_memory(start: Start, telemetry: Telemetry) -> None:
    with serve_otlp_http() as receiver:
        bridge = start(receiver.port, disk_buffer=None)
        assert bridge.store is None
        emit_numbered(telemetry, *range(100))
        assert bridge.flush(WAIT_TIMEOUT_S).status == "ok"

    assert sorted(accepted_numbers(receiver, "metrics")) == list(range(100))


@pytest.mark.medium
def test_the_next_bridge_sends_what_the_last_one_left(start: Start, telemetry: Telemetry) -> None:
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


class Judge(ScriptedCollector):
    """Answers with a status to each request that has one of some numbers, or to all of them."""

    def __init__(self, reply: Response, *numbers: int) -> None:
        super().__init__()
        self.reply: Response | None = reply
        self.numbers = set(numbers)
        self.largest = 1 << 30

    def choose_response(self, signal: str, request: Any) -> Response:
        if self.reply is not None:
            numbers = set(reading_numbers(request))
            if not self.numbers or self.numbers & numbers or len(numbers) > self.largest:
                return self.reply
        return Response()


def held(bridge: Bridge) -> tuple[int, int, dict[str, int]]:
    """Readings that wait, that were delivered, that were dropped."""
    health = bridge.health().signals["metrics"]
    return health.queued, health.exported, dict(health.dropped)


def wait_until_delivered(bridge: Bridge, count: int) -> None:
    """Wait for the bridge: a receiver notes a request before it answers."""
    wait_until(lambda: held(bridge)[1] >= count, describe=bridge.health)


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
def test_a_collector_that_takes_nothing_costs_nothing(
    reply: Response, start: Start, telemetry: Telemetry, caplog: pytest.LogCaptureFixture
) -> None:
    with serve_otlp_http(receiver=(judge := Judge(reply))) as receiver:
        bridge = start(receiver.port, signals=["metrics"])
        for number in range(10):
            emit_numbered(telemetry, number)
            assert bridge.flush(WAIT_TIMEOUT_S).status == "failed"
        assert held(bridge) == (10, 0, {})
        (said,) = [each.getMessage() for each in caplog.records if each.levelname == "WARNING"]
        assert "All data is buffered in" in said

        judge.reply = None
        receiver.received.clear()
        assert bridge.flush(WAIT_TIMEOUT_S).status == "ok"

    assert sorted(accepted_numbers(receiver, "metrics")) == list(range(10))
    assert held(bridge) == (0, 10, {})


@pytest.mark.medium
def test_the_log_says_what_to_do_when_that_changes(
    start: Start, telemetry: Telemetry, caplog: pytest.LogCaptureFixture
) -> None:
    with serve_otlp_http(receiver=(judge := Judge(Response(503)))) as receiver:
        bridge = start(receiver.port, signals=["metrics"])
        for status in (503, 401, 401, 503, 404):
            judge.reply = Response(status)
            emit_numbered(telemetry, 1)
            assert bridge.flush(WAIT_TIMEOUT_S).status == "failed"
    said = [each.getMessage() for each in caplog.records if each.levelname == "WARNING"]
    assert ["503" in said[0], "Check the token" in said[1], "Check the endpoint" in said[2]] == [
        True
    ] * 3
    assert len(said) == 3


@pytest.mark.medium
@pytest.mark.parametrize("status", [400, 422])
def test_invalid_items_are_isolated_and_set_aside(
    status: int, start: Start, telemetry: Telemetry, tmp_path: Path
) -> None:
    with serve_otlp_http(receiver=Judge(Response(status), 13, 77)) as receiver:
        bridge = start(
            receiver.port, signals=["metrics"], disk_buffer=DiskBuffer(tmp_path / "kept", batch=60)
        )
        emit_numbered(telemetry, *range(100))
        bridge.flush(WAIT_TIMEOUT_S)

    assert sorted(accepted_numbers(receiver, "metrics")) == sorted(set(range(100)) - {13, 77})
    assert held(bridge) == (0, 98, {"refused": 2})
    assert len(list((tmp_path / "kept/1").glob("*.refused"))) == 2


@pytest.mark.medium
def test_live_data_flow_while_a_database_refuses_the_backlog(
    start: Start, telemetry: Telemetry, caplog: pytest.LogCaptureFixture
) -> None:
    port = free_port()
    bridge = start(port, signals=["metrics"])
    for number in range(20):
        emit_numbered(telemetry, number)
        bridge.flush(WAIT_TIMEOUT_S)

    with serve_otlp_http(port, receiver=Judge(Response(400), *range(20))) as receiver:
        for number in range(100, 120):
            emit_numbered(telemetry, number)
            receiver.wait_until(
                lambda count=number - 99: len(accepted_numbers(receiver, "metrics")) == count
            )
        wait_until_delivered(bridge, 20)
        assert "accepts other metrics but rejects some" in caplog.text

    assert accepted_numbers(receiver, "metrics") == list(range(100, 120))
    queued, delivered, dropped = held(bridge)
    assert (delivered, queued + dropped["refused"]) == (20, 20)
    assert dropped["refused"] > 3


@pytest.mark.medium
def test_a_request_that_is_too_large_is_halved(start: Start, telemetry: Telemetry) -> None:
    judge = Judge(Response(413), -1)
    judge.largest = 30
    with serve_otlp_http(receiver=judge) as receiver:
        bridge = start(receiver.port, signals=["metrics"])
        emit_numbered(telemetry, *range(100))
        assert bridge.flush(WAIT_TIMEOUT_S).status == "ok"

    assert sorted(accepted_numbers(receiver, "metrics")) == list(range(100))
    assert held(bridge) == (0, 100, {})


@pytest.mark.medium
def test_a_request_over_which_the_collector_fails_holds_up_no_other(
    start: Start, telemetry: Telemetry
) -> None:
    with serve_otlp_http(receiver=Judge(Response(500), 1)) as receiver:
        bridge = start(receiver.port, signals=["metrics"])
        for number in range(4):
            emit_numbered(telemetry, number)
            bridge.flush(WAIT_TIMEOUT_S)
        receiver.wait_until(lambda: {0, 2, 3} <= set(accepted_numbers(receiver, "metrics")))
        wait_until_delivered(bridge, 3)

    assert held(bridge) == (1, 3, {})


@pytest.mark.medium
def test_partially_rejected_items_are_counted(start: Start, telemetry: Telemetry) -> None:
    response = RESPONSE_TYPES["metrics"]()
    response.partial_success.rejected_data_points = 2
    with serve_otlp_http() as receiver:
        receiver.enqueue(Response(body=response.SerializeToString()))
        bridge = start(receiver.port, signals=["metrics"])
        emit_numbered(telemetry, 1, 2, 3)
        bridge.flush(WAIT_TIMEOUT_S)

    assert held(bridge) == (0, 1, {"rejected": 2})


@pytest.mark.medium
def test_a_time_to_come_back_at_is_respected(start: Start, telemetry: Telemetry) -> None:
    with serve_otlp_http() as receiver:
        receiver.enqueue(Response(503, headers={"retry-after": "1"}))
        start(receiver.port, signals=["metrics"])
        began = time.monotonic()
        emit_numbered(telemetry, 1)
        receiver.wait_until(lambda: len(receiver.requests("metrics")) == 1)
        emit_numbered(telemetry, 2)
        wait_for(receiver, 2, "metrics")
        assert time.monotonic() - began > 0.9


@pytest.mark.medium
def test_grpc_is_understood_as_well(start: Start, telemetry: Telemetry) -> None:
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
            assert held(bridge)[2] == {}

    assert sorted(accepted_numbers(receiver, "metrics")) == [1, 2]


@pytest.mark.medium
def test_live_data_come_first_and_the_backlog_in_its_order(
    start: Start, telemetry: Telemetry, tmp_path: Path
) -> None:
    disk_buffer = DiskBuffer(tmp_path / "kept", batch=60, rate=20)
    port = free_port()
    bridge = start(port, signals=["metrics"], disk_buffer=disk_buffer)
    for number in range(0, 20, 2):
        emit_numbered(telemetry, number, number + 1)
        bridge.flush(WAIT_TIMEOUT_S)

    with serve_otlp_http(port) as receiver:
        wait_for(receiver, 1, "metrics")  # the collector is back: what comes now is live
        emit_numbered(telemetry, 100)
        assert bridge.store is not None
        bridge.store.commit()
        wait_for(receiver, 21, "metrics")

    found = accepted_numbers(receiver, "metrics")
    assert found.index(100) < 10
    found.remove(100)
    assert found == list(range(20))
    assert max(len(reading_numbers(each.request)) for each in receiver.requests("metrics")) == 2


@pytest.mark.medium
def test_recent_deliveries_are_resent_after_a_connection_failure_if_enabled(
    start: Start, telemetry: Telemetry, tmp_path: Path
) -> None:
    with serve_otlp_http() as receiver:
        disk_buffer = DiskBuffer(tmp_path / "kept", resend_window=30)
        bridge = start(receiver.port, signals=["metrics"], disk_buffer=disk_buffer)
        emit_numbered(telemetry, 1, 2)
        assert bridge.flush(WAIT_TIMEOUT_S).status == "ok"
    emit_numbered(telemetry, 3)
    assert bridge.flush(WAIT_TIMEOUT_S).status == "failed"

    with serve_otlp_http(receiver.port) as another:
        assert bridge.flush(WAIT_TIMEOUT_S).status == "ok"

    assert sorted(accepted_numbers(another, "metrics")) == [1, 2, 3]
    assert held(bridge) == (0, 3, {})


@pytest.mark.medium
def test_the_child_of_a_fork_has_a_store_of_its_own(
    start: Start, telemetry: Telemetry, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It is in the parent's folder, also after a change of the working directory."""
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
        bridge.store.inherit()
        wait_for(receiver, 6)
    for signal in SIGNALS:
        assert sorted(accepted_numbers(receiver, signal)) == [1, 2, 3, 4, 5, 6]


@pytest.mark.medium
def test_a_process_that_has_nothing_to_send_sends_what_a_dead_one_has_left(start: Start) -> None:
    with serve_otlp_http() as receiver:
        bridge = start(receiver.port)
        assert bridge.flush(WAIT_TIMEOUT_S).status == "ok"
        other = Telemetry()
        dead = start(free_port(), telemetry=other)
        emit_numbered(other, 1, 2)
        dead.flush(WAIT_TIMEOUT_S)
        dead.shutdown(0)

        assert bridge.store is not None
        bridge.store.inherit()

        wait_for(receiver, 2)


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
    found = events[-1].measurements
    assert (found["items"], found["failing"]) == (2, 1)
    assert found["size"] > 0
    assert found["age"] > 0
    problem = bridge.health().problem
    assert problem is not None
    assert problem.startswith(f"cannot buffer data in {tmp_path / 'kept'}: ")
