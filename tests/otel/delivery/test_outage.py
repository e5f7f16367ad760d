# SPDX-License-Identifier: Apache-2.0
"""Time and memory stay bounded, and drops are counted, however the collector fails."""

from __future__ import annotations

import gc
import logging
import ssl
import sys
import threading
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import Any

import grpc
import pytest
import trustme
from google.rpc.error_details_pb2 import RetryInfo  # type: ignore[import-untyped]  # has no types
from google.rpc.status_pb2 import Status  # type: ignore[import-untyped]  # has no types

from heliograph import Telemetry
from heliograph.otel import Backoff, Bridge
from heliograph.otel._delivery import export_reporter
from heliograph.otel._settings.configuration import Options, resolve_settings
from tests.support.bakery import bakery_catalog
from tests.support.exporting import NEVER_S, run_script, unreachable_endpoint
from tests.support.ports import free_port
from tests.support.scripted_collector import (
    Response,
    ScriptedCollector,
    disconnecting_server,
    garbage_server,
    raw_server,
    serve_otlp_grpc,
    serve_otlp_http,
    unresponsive_server,
)
from tests.support.timeouts import WAIT_TIMEOUT_S

Start = Callable[..., Bridge]
# A call that ignored its deadline would wait for the request's timeout of a minute.
DEADLINE_SLACK_S = 30


@pytest.fixture
def start(start_export: Start) -> Start:
    """Export the bakery's spans to a local port, and only retry when the test flushes."""

    def start(port: int, scheme: str = "http", **options: Any) -> Bridge:
        defaults = {"signals": ["traces"], "backoff": Backoff(NEVER_S, NEVER_S), "timeout": 60}
        return start_export(f"{scheme}://localhost:{port}", bakery_catalog(), **defaults | options)

    return start


def bake(telemetry: Telemetry, times: int = 1) -> None:
    for _ in range(times):
        with telemetry.span("bakery.bake", {"oven": "stone"}):
            pass


def log_messages(caplog: pytest.LogCaptureFixture, level: int) -> list[str]:
    return [
        record.getMessage()
        for record in caplog.records
        if record.levelno == level and record.name == "heliograph.otel"
    ]


@pytest.mark.parametrize("protocol", ["http/protobuf", "grpc"])
class TestDeadline:
    """Flush and shutdown return by their deadline, however the server behaves."""

    @pytest.mark.medium
    @pytest.mark.parametrize(
        "server",
        [unresponsive_server, garbage_server, disconnecting_server],
        ids=lambda each: each.__name__,
    )
    def test_flush_and_shutdown_return_by_the_deadline(
        self, server: Any, protocol: str, start: Start, telemetry: Telemetry
    ) -> None:
        with server() as port:
            bridge = start(port, protocol=protocol)
            bake(telemetry, 3)

            began = time.monotonic()
            result = bridge.flush(0.3)
            flushed = time.monotonic()
            ended = bridge.shutdown(0.3)
            shut = time.monotonic()

        assert flushed - began < 0.3 + DEADLINE_SLACK_S
        assert shut - flushed < 0.3 + DEADLINE_SLACK_S
        assert result.status in {"timed out", "failed"}
        assert (result.exported["traces"], result.queued["traces"]) == (0, 3)
        assert ended.status in {"timed out", "failed"}
        assert (ended.dropped["traces"], ended.queued["traces"]) == (3, 0)
        assert bridge.health().signals["traces"].dropped == {"shutdown": 3}

    @pytest.mark.medium
    def test_refused_connection_fails_immediately(
        self, protocol: str, start: Start, telemetry: Telemetry
    ) -> None:
        bridge = start(free_port(), protocol=protocol)
        bake(telemetry)

        began = time.monotonic()
        result = bridge.flush(WAIT_TIMEOUT_S)

        assert time.monotonic() - began < 60
        assert (result.status, result.queued["traces"]) == ("failed", 1)
        assert not result
        assert result.errors["traces"] == "connection refused"

    @pytest.mark.medium
    def test_shutdown_stops_a_sender_whose_collector_hangs(
        self, protocol: str, start: Start, telemetry: Telemetry
    ) -> None:
        connected = threading.Event()
        with raw_server(lambda _connection: connected.set()) as port:
            # A full batch starts the request, because the flush may expire before it sends one.
            bridge = start(port, protocol=protocol, batch_size=1)
            bake(telemetry)
            assert connected.wait(WAIT_TIMEOUT_S)
            assert bridge.flush(0.1).status == "timed out"
            (sender,) = bridge._backend.pipeline._senders.values()

            assert bridge.shutdown(0).status == "timed out"

            sender.join(WAIT_TIMEOUT_S)
            assert not sender._thread.is_alive()


def test_request_stays_in_flight_after_a_flush_times_out(
    start: Start, telemetry: Telemetry, receiver: ScriptedCollector
) -> None:
    bridge = start(receiver.port)
    release = threading.Event()
    receiver.enqueue(Response(release=release))
    bake(telemetry)
    assert bridge.flush(0.05).status == "timed out"
    release.set()

    assert bridge.flush(WAIT_TIMEOUT_S)
    assert len(receiver.accepted("traces")) == 1


class TestResponses:
    """The response determines whether a batch is retried, split or dropped."""

    @pytest.mark.medium
    @pytest.mark.parametrize("status", [429, 502, 503, 504])
    def test_retryable_failure_keeps_the_batch(
        self, status: int, start: Start, telemetry: Telemetry, receiver: ScriptedCollector
    ) -> None:
        bridge = start(receiver.port)
        receiver.enqueue(Response(status))
        bake(telemetry, 2)

        result = bridge.flush(WAIT_TIMEOUT_S)

        assert (result.status, result.queued["traces"]) == ("failed", 2)
        assert f"HTTP status {status}" in result.errors["traces"]
        assert bridge.flush(WAIT_TIMEOUT_S)
        assert len(receiver.accepted("traces")) == 2

    @pytest.mark.medium
    @pytest.mark.parametrize("status", [301, 401, 404, 415, 500])
    def test_non_retryable_failure_drops_and_counts_the_batch(
        self, status: int, start: Start, telemetry: Telemetry, receiver: ScriptedCollector
    ) -> None:
        bridge = start(receiver.port)
        receiver.enqueue(Response(status, headers={"location": "/elsewhere"}))
        bake(telemetry, 2)

        result = bridge.flush(WAIT_TIMEOUT_S)

        assert (result.status, result.dropped["traces"]) == ("failed", 2)
        assert bridge.health().signals["traces"].dropped == {"refused": 2}
        assert len(receiver.received) == 1

    def test_consecutive_rejections_do_not_drain_the_queue(
        self, start: Start, telemetry: Telemetry, receiver: ScriptedCollector
    ) -> None:
        bridge = start(receiver.port, batch_size=2)
        release = threading.Event()
        receiver.enqueue(Response(401, release=release), Response(401), Response(401))
        bake(telemetry, 2)
        receiver.wait_until(lambda: len(receiver.received) == 1)
        bake(telemetry, 8)
        release.set()

        bridge.flush(WAIT_TIMEOUT_S)

        health = bridge.health().signals["traces"]
        assert health.dropped["refused"] + health.queued == 10
        assert health.queued >= 4

    @pytest.mark.medium
    def test_oversized_batch_is_halved(
        self, start: Start, telemetry: Telemetry, receiver: ScriptedCollector
    ) -> None:
        bridge = start(receiver.port)
        receiver.enqueue(Response(413), Response(413))
        bake(telemetry, 8)

        result = bridge.flush(WAIT_TIMEOUT_S)

        assert result.status == "ok"
        assert len(receiver.accepted("traces")) == 8
        sizes = [
            len(each.request.resource_spans[0].scope_spans[0].spans)
            for each in receiver.requests("traces")
        ]
        assert sizes[:3] == [8, 4, 2]

    @pytest.mark.medium
    @pytest.mark.parametrize("buffered", [False, True])
    @pytest.mark.parametrize("when", ["0", "Wed, 21 Oct 2015 07:28:00 GMT", "empty"])
    def test_backoff_applies_if_retry_after_is_zero_or_past(
        self, when: str, buffered: bool, start: Start, telemetry: Telemetry, tmp_path: Path
    ) -> None:
        info = ("google.rpc.retryinfo-bin", RetryInfo().SerializeToString())
        busy = (grpc.StatusCode.UNAVAILABLE, "busy", (info,))
        over_grpc = when == "empty"
        with serve_otlp_grpc(errors=[busy] * 3) if over_grpc else serve_otlp_http() as receiver:
            options: dict[str, Any] = {"disk_buffer": tmp_path} if buffered else {}
            bridge = start(
                receiver.port,
                protocol="grpc" if over_grpc else "http/protobuf",
                backoff=Backoff(0.1, 0.1),
                **options,
            )
            receiver.enqueue(
                *[Response(503, headers={"Retry-After": when})] * (0 if over_grpc else 3)
            )
            began = time.monotonic()
            bake(telemetry)

            assert bridge.flush(WAIT_TIMEOUT_S)
            assert time.monotonic() - began > 3 * 0.08

    @pytest.mark.medium
    def test_flush_honors_retry_after_but_shutdown_does_not(
        self, start: Start, telemetry: Telemetry, receiver: ScriptedCollector
    ) -> None:
        bridge = start(receiver.port)
        receiver.enqueue(Response(503, headers={"Retry-After": "3600"}))
        bake(telemetry)

        assert [bridge.flush(WAIT_TIMEOUT_S).status for _ in range(3)] == ["failed"] * 3
        assert len(receiver.received) == 1
        assert bridge.health().signals["traces"].retry_after > 100

        assert bridge.shutdown(120).exported == {"traces": 1}  # the last chance

    @pytest.mark.medium
    @pytest.mark.parametrize("when", ["3600", "Wed, 21 Oct 2099 07:28:00 GMT", "soon", "-1"])
    def test_retry_after_does_not_extend_a_flush(
        self, when: str, start: Start, telemetry: Telemetry, receiver: ScriptedCollector
    ) -> None:
        bridge = start(receiver.port)
        receiver.enqueue(Response(503, headers={"Retry-After": when}))
        bake(telemetry)

        began = time.monotonic()
        assert bridge.flush(WAIT_TIMEOUT_S).status == "failed"
        assert time.monotonic() - began < 60

    @pytest.mark.medium
    @pytest.mark.parametrize(
        ("kind", "body", "status"),
        [
            ("text/html; charset=utf-8", b"<html>Please log in</html>", "failed"),
            ("application/x-protobuf", b"\xff\xff\xff", "failed"),
            ("application/x-protobuf", b"", "ok"),
            ("application/json", b"{}", "ok"),
        ],
    )
    def test_success_status_with_a_non_otlp_body_is_a_failure(
        self,
        kind: str,
        body: bytes,
        status: str,
        start: Start,
        telemetry: Telemetry,
        receiver: ScriptedCollector,
    ) -> None:
        bridge = start(receiver.port)
        receiver.enqueue(Response(body=body, content_type=kind))
        bake(telemetry)

        assert bridge.flush(WAIT_TIMEOUT_S).status == status
        dropped = bridge.health().signals["traces"].dropped
        assert dropped == ({} if status == "ok" else {"refused": 1})

    @pytest.mark.medium
    def test_endless_response_is_abandoned(self, start: Start, telemetry: Telemetry) -> None:
        def babble(connection: Any) -> None:
            connection.recv(65536)
            connection.sendall(b"HTTP/1.1 200 OK\r\ncontent-type: text/plain\r\n\r\n")
            while True:
                connection.sendall(b"x" * 65536)

        with raw_server(babble) as port:
            bridge = start(port)
            bake(telemetry)

            assert bridge.flush(WAIT_TIMEOUT_S).status == "failed"
            assert "4 MiB" in (bridge.health().signals["traces"].error or "")

    @pytest.mark.medium
    @pytest.mark.parametrize(
        ("reply", "sent"),
        [
            (Response(body=b"no gzip", headers={"content-encoding": "gzip"}), 1),
            (Response(503, bytes(5 * 2**20), headers={"retry-after": "0"}), 2),
        ],
        ids=["broken", "busy"],
    )
    def test_status_decides_if_the_body_is_unreadable(
        self,
        reply: Response,
        sent: int,
        start: Start,
        telemetry: Telemetry,
        receiver: ScriptedCollector,
    ) -> None:
        bridge = start(receiver.port, backoff=Backoff(0.01, 0.01))
        receiver.enqueue(reply)
        bake(telemetry)

        assert bridge.flush(WAIT_TIMEOUT_S).exported == {"traces": 1}
        assert len(receiver.received) == sent

    @pytest.mark.medium
    @pytest.mark.parametrize("protocol", ["http/protobuf", "grpc"])
    @pytest.mark.parametrize("on_disk", [False, True])
    def test_batch_with_an_oversized_response_is_dropped_and_not_resent(
        self, protocol: str, on_disk: bool, start: Start, telemetry: Telemetry, tmp_path: Path
    ) -> None:
        if on_disk and sys.platform == "win32":
            pytest.skip("Windows has no disk buffer")
        with (serve_otlp_grpc if protocol == "grpc" else serve_otlp_http)() as receiver:
            disk_buffer = tmp_path if on_disk else None
            bridge = start(receiver.port, protocol=protocol, disk_buffer=disk_buffer)
            receiver.enqueue(Response(body=bytes(5 * 2**20)))
            bake(telemetry, 3)
            bridge.flush(WAIT_TIMEOUT_S)
            bake(telemetry)

            assert bridge.flush(WAIT_TIMEOUT_S)
            health = bridge.health().signals["traces"]
            assert (health.exported, health.dropped) == (1, {"refused": 3})
            assert "4 MiB" in (health.error or "")
            assert len(receiver.accepted("traces")) == 4

    @pytest.mark.medium
    @pytest.mark.parametrize(
        ("code", "kept"),
        [
            (grpc.StatusCode.UNAVAILABLE, True),
            (grpc.StatusCode.DEADLINE_EXCEEDED, True),
            (grpc.StatusCode.INVALID_ARGUMENT, False),
            (grpc.StatusCode.UNAUTHENTICATED, False),
            (grpc.StatusCode.RESOURCE_EXHAUSTED, False),
        ],
        ids=lambda each: getattr(each, "name", str(each)),
    )
    def test_grpc_status_decides_whether_a_batch_is_retried(
        self, code: grpc.StatusCode, kept: bool, start: Start, telemetry: Telemetry
    ) -> None:
        with serve_otlp_grpc(errors=[(code, "no", ())]) as receiver:
            bridge = start(receiver.port, protocol="grpc")
            bake(telemetry)

            result = bridge.flush(WAIT_TIMEOUT_S)

            assert (result.status, result.queued["traces"]) == ("failed", int(kept))
            assert sum(bridge.health().signals["traces"].dropped.values()) == int(not kept)

    @pytest.mark.medium
    @pytest.mark.parametrize(
        "details",
        ["quota exceeded for today", "ingestion rate exceeds the limit", "Quota exceeds max"],
    )
    def test_grpc_rate_limit_is_not_a_size_error(
        self, details: str, start: Start, telemetry: Telemetry
    ) -> None:
        quota = (grpc.StatusCode.RESOURCE_EXHAUSTED, details, ())
        with serve_otlp_grpc(errors=[quota] * 1000) as receiver:
            bridge = start(receiver.port, protocol="grpc", batch_size=10)
            bake(telemetry, 100)
            bridge.flush(WAIT_TIMEOUT_S)

            # Two batches by the flush, and up to two by the worker, once a batch was complete.
            health = bridge.health().signals["traces"]
            assert health.dropped in ({"refused": 20}, {"refused": 30}, {"refused": 40})
            assert health.queued >= 60

    @pytest.mark.medium
    @pytest.mark.parametrize("protocol", ["http/protobuf", "grpc"])
    def test_size_errors_for_every_item_start_the_backoff(
        self, protocol: str, start: Start, telemetry: Telemetry
    ) -> None:
        size = (grpc.StatusCode.RESOURCE_EXHAUSTED, "Received message larger than max", ())
        with serve_otlp_http() as http, serve_otlp_grpc(errors=[size] * 1000) as other:
            http.enqueue(*[Response(413)] * 1000)
            bridge = start((other if protocol == "grpc" else http).port, protocol=protocol)
            bake(telemetry, 64)
            bridge.flush(WAIT_TIMEOUT_S)

            assert bridge.health().signals["traces"].dropped == {"unencodable": 2}
            assert bridge.health().signals["traces"].queued == 62

    @pytest.mark.medium
    @pytest.mark.parametrize("protocol", ["http/protobuf", "grpc"])
    def test_protocol_mismatch_names_the_right_port(
        self, protocol: str, start: Start, telemetry: Telemetry
    ) -> None:
        with (serve_otlp_grpc if protocol == "http/protobuf" else serve_otlp_http)() as receiver:
            bridge = start(receiver.port, protocol=protocol)
            bake(telemetry)
            error = bridge.flush(WAIT_TIMEOUT_S).errors["traces"]

        assert "speak" in error
        assert "gRPC" in error
        assert ("4318" if protocol == "http/protobuf" else "4317") in error
        other_protocol = "grpc" if protocol == "http/protobuf" else "http/protobuf"
        assert f"OTEL_EXPORTER_OTLP_PROTOCOL={other_protocol}" in error
        assert error.isprintable()

    @pytest.mark.medium
    @pytest.mark.parametrize("form", ["retryinfo", "details", "broken"])
    def test_grpc_retry_info_is_honored(
        self, form: str, start: Start, telemetry: Telemetry
    ) -> None:
        info = RetryInfo()
        info.retry_delay.nanos = 1_000_000
        status = Status()
        status.details.add().Pack(info)
        trailing = {
            "retryinfo": ("google.rpc.retryinfo-bin", info.SerializeToString()),
            "details": ("grpc-status-details-bin", status.SerializeToString()),
            "broken": ("google.rpc.retryinfo-bin", b"\xff"),
        }[form]
        codes = [(grpc.StatusCode.UNAVAILABLE, "busy", (trailing,))]
        with serve_otlp_grpc(errors=codes) as receiver:
            pause = Backoff(600, 600) if form == "broken" else Backoff(0.001, 0.001)
            bridge = start(receiver.port, protocol="grpc", backoff=pause)
            bake(telemetry)

            assert bridge.flush(WAIT_TIMEOUT_S).status == ("failed" if form == "broken" else "ok")


class TestTls:
    """Encrypted connections, and those that should be."""

    @pytest.fixture
    def authority(self) -> trustme.CA:
        return trustme.CA()

    @pytest.fixture
    def context(self, authority: trustme.CA) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        authority.issue_cert("localhost").configure_cert(context)
        return context

    @pytest.fixture
    def trusted(self, authority: trustme.CA, tmp_path: Path) -> str:
        path = tmp_path / "authority.pem"
        authority.cert_pem.write_to_path(str(path))
        return str(path)

    def test_trusted_collector_receives_spans(
        self, context: ssl.SSLContext, trusted: str, start: Start, telemetry: Telemetry
    ) -> None:
        with serve_otlp_http(tls=context) as receiver:
            bridge = start(receiver.port, "https", certificate_file=trusted)
            bake(telemetry)

            assert bridge.flush(WAIT_TIMEOUT_S)
            assert len(receiver.accepted("traces")) == 1

    @pytest.mark.medium
    def test_trusted_collector_receives_spans_over_grpc(
        self, authority: trustme.CA, trusted: str, start: Start, telemetry: Telemetry
    ) -> None:
        issued = authority.issue_cert("localhost")
        credentials = grpc.ssl_server_credentials(
            [(issued.private_key_pem.bytes(), issued.cert_chain_pems[0].bytes())]
        )
        with serve_otlp_grpc(credentials=credentials) as receiver:
            bridge = start(receiver.port, "https", protocol="grpc", certificate_file=trusted)
            bake(telemetry)

            assert bridge.flush(WAIT_TIMEOUT_S), bridge.health()
            assert len(receiver.accepted("traces")) == 1

    @pytest.mark.security
    @pytest.mark.thorough
    @pytest.mark.parametrize("protocol", ["http/protobuf", "grpc"])
    @pytest.mark.parametrize("mismatch", ["unknown authority", "plain client", "plain server"])
    def test_tls_mismatch_logs_one_warning(
        self,
        mismatch: str,
        protocol: str,
        context: ssl.SSLContext,
        start: Start,
        telemetry: Telemetry,
        caplog: pytest.LogCaptureFixture,
    ) -> None:
        tls = None if mismatch == "plain server" else context
        scheme = "http" if mismatch == "plain client" else "https"
        with serve_otlp_http(tls=tls) as receiver:
            bridge = start(receiver.port, scheme, protocol=protocol)
            bake(telemetry)
            for _ in range(3):
                result = bridge.flush(WAIT_TIMEOUT_S)
                assert (result.status, result.queued["traces"]) == ("failed", 1)

        (warning,) = log_messages(caplog, logging.WARNING)
        assert "Cannot send traces to" in warning
        if protocol == "http/protobuf" and mismatch == "unknown authority":
            assert "certificate verify failed" in warning


@pytest.mark.medium
@pytest.mark.parametrize("protocol", ["http/protobuf", "grpc"])
def test_export_resumes_automatically_with_all_queued_items(
    protocol: str, start: Start, telemetry: Telemetry, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "heliograph.otel")
    serve = serve_otlp_http if protocol == "http/protobuf" else serve_otlp_grpc
    receiver = ScriptedCollector()
    options: dict[str, Any] = {
        "protocol": protocol,
        "queue_size": 100,
        "batch_size": 10,
        "delay": 0.01,
        "backoff": Backoff(0.02, 0.02),
    }
    with serve(port=free_port(), receiver=receiver):
        bridge = start(receiver.port, **options)
        bake(telemetry, 20)
        receiver.wait_until(lambda: len(receiver.accepted("traces")) == 20)
        assert bridge.flush(WAIT_TIMEOUT_S)

    bake(telemetry, 150)
    assert bridge.flush(WAIT_TIMEOUT_S).status == "failed"
    away = bridge.health().signals["traces"]
    assert (away.queued, away.dropped, away.unavailable) == (100, {"queue_full": 50}, True)

    with serve(port=receiver.port, receiver=receiver):
        receiver.wait_until(lambda: len(receiver.accepted("traces")) == 120)
        bake(telemetry, 30)
        receiver.wait_until(lambda: len(receiver.accepted("traces")) == 150)
        assert bridge.flush(WAIT_TIMEOUT_S)

    back = bridge.health().signals["traces"]
    assert (back.queued, back.exported, back.dropped) == (0, 150, {"queue_full": 50})
    assert not back.unavailable
    assert len({span.span_id for span in receiver.accepted("traces")}) == 150
    outage, overflow = sorted(log_messages(caplog, logging.WARNING))
    assert outage.startswith("Cannot send")
    assert overflow.startswith("Dropping")
    (recovered,) = log_messages(caplog, logging.INFO)
    assert "50 dropped" in recovered
    others = [r for r in caplog.records if r.name.startswith("opentelemetry")]
    assert others == []


@pytest.mark.medium
def test_several_signals_share_one_warning(
    start: Start, telemetry: Telemetry, caplog: pytest.LogCaptureFixture
) -> None:
    bridge = start(free_port(), signals=["traces", "logs"])
    bake(telemetry)
    telemetry.execute("bakery.door.opened", {"count": 1})

    bridge.flush(WAIT_TIMEOUT_S)

    assert len(log_messages(caplog, logging.WARNING)) == 1


@pytest.mark.thorough
def test_memory_is_bounded_while_the_collector_hangs(start: Start, telemetry: Telemetry) -> None:
    import tracemalloc

    connected = threading.Event()
    with raw_server(lambda _: connected.set()) as port:
        bridge = start(port, queue_size=500, batch_size=100)
        bake(telemetry, 2000)
        # The HTTP library is only imported for the first request.
        assert connected.wait(WAIT_TIMEOUT_S)
        gc.collect()
        tracemalloc.start()
        before, _ = tracemalloc.get_traced_memory()
        bake(telemetry, 5000)
        gc.collect()
        after, _ = tracemalloc.get_traced_memory()
        tracemalloc.stop()

        health = bridge.health().signals["traces"]
        assert health.queued == 500
        assert health.dropped == {"queue_full": 6500}
        assert after - before < 100_000


@pytest.mark.medium
def test_drop_events_are_rate_limited(
    start: Start, telemetry: Telemetry, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(export_reporter, "_DROP_REPORT_INTERVAL_S", 3600.0)
    counts: list[int] = []
    telemetry.attach(
        "test",
        "heliograph.otel.dropped",
        lambda _, measurements, *__: counts.append(measurements["count"]),
    )
    bridge = start(free_port(), queue_size=10, batch_size=10)
    for _ in range(20):
        bake(telemetry, 50)
        bridge.flush(WAIT_TIMEOUT_S)

    assert len(counts) == 1
    assert 0 < counts[0] <= 50  # the sender may report in mid-burst
    bridge.shutdown(WAIT_TIMEOUT_S)
    assert sum(counts) == bridge.health().signals["traces"].dropped["queue_full"]


@pytest.mark.medium
def test_sender_survives_an_observer_that_raises(
    start: Start,
    telemetry: Telemetry,
    caplog: pytest.LogCaptureFixture,
    receiver: ScriptedCollector,
) -> None:
    def refuse(event: str, *_: Any) -> None:
        if event == "heliograph.otel.export":
            raise RuntimeError("not in my test")

    bridge = start(receiver.port)
    with telemetry.observe(refuse, on_failure="raise"):
        bake(telemetry)
        bridge.flush(WAIT_TIMEOUT_S)
    bake(telemetry)

    assert bridge.flush(WAIT_TIMEOUT_S)
    assert len(receiver.accepted("traces")) == 2
    assert "failed unexpectedly" in caplog.text


EXIT_SCRIPT = """
import sys, time
import heliograph
from heliograph import otel
bridge = otel.configure(sys.argv[1], protocol=sys.argv[2], timeout=100,
                        catalogs=["modboss", "heliograph"])
for _ in range(100):
    with heliograph.span("modboss.read", {"schema": "pump", "names": ["a"]}):
        pass
print(time.monotonic(), flush=True)
"""


# The bridge takes 2 s at most, the interpreter and a busy machine some more. An exit that waited
# for a request would take the 100 s that one may last.
MAX_EXIT_TIME_S = 60.0


@pytest.mark.slow
@pytest.mark.parametrize("protocol", ["http/protobuf", "grpc"])
@pytest.mark.parametrize(
    "server",
    [unresponsive_server, garbage_server, disconnecting_server, lambda: nullcontext(free_port())],
    ids=["hanging", "garbage", "closing", "refusing"],
)
def test_process_exit_does_not_wait_for_a_broken_collector(
    server: Callable[[], AbstractContextManager[int]], protocol: str
) -> None:
    with server() as port:
        child = run_script(EXIT_SCRIPT, f"http://127.0.0.1:{port}", protocol)
        ended = time.monotonic()

    assert "Traceback" not in child.stderr
    assert ended - float(child.stdout) < MAX_EXIT_TIME_S


@pytest.mark.thorough
@pytest.mark.parametrize("protocol", ["http/protobuf", "grpc"])
def test_pending_data_is_exported_at_exit(protocol: str) -> None:
    script = EXIT_SCRIPT.replace("catalogs=", "exit_timeout=120, catalogs=")
    with (serve_otlp_http if protocol == "http/protobuf" else serve_otlp_grpc)() as receiver:
        run_script(script, receiver.endpoint(), protocol)

        assert len(receiver.accepted("traces")) == 100
        assert receiver.accepted("metrics")


@pytest.mark.slow
def test_two_bridges_exit_no_slower_than_one() -> None:
    script = EXIT_SCRIPT.replace(
        "bridge = otel.configure(sys.argv[1]", "for url in urls: otel.configure(url"
    )
    urls = 'urls = [sys.argv[1], sys.argv[1].replace("127.0.0.1", "localhost")]'
    script = script.replace("for url", f"{urls}\nfor url")
    script = script.replace("catalogs=", "exit_timeout=0.2, catalogs=")
    with unresponsive_server() as port:
        child = run_script(script, f"http://127.0.0.1:{port}", "http/protobuf")
        ended = time.monotonic()

    assert ended - float(child.stdout) < MAX_EXIT_TIME_S


@pytest.mark.medium
def test_shutdown_logs_the_total_loss(
    telemetry: Telemetry, caplog: pytest.LogCaptureFixture, start_export: Start
) -> None:
    with start_export(unreachable_endpoint(), bakery_catalog(), queue_size=5):
        for _ in range(7):
            with telemetry.span("bakery.bake", {"oven": "stone"}):
                pass
        telemetry.execute("bakery.door.opened", {"count": 1}, {"oven": "stone"})

    *earlier, last = log_messages(caplog, logging.WARNING)
    outage, overflow = sorted(earlier)
    assert "connection refused. Is a collector running? " in outage
    assert overflow.startswith("Dropping traces")
    assert last.startswith("Exporter shut down; dropped 7 spans, 1 log record")


@pytest.mark.medium
@pytest.mark.parametrize("is_default", [True, False])
def test_refused_connection_suggests_grpc_only_for_the_default_endpoint(
    is_default: bool,
    start: Start,
    telemetry: Telemetry,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    default = resolve_settings(Options(), {}).destinations["traces"]
    assert default.endpoint.startswith(export_reporter._DEFAULT_HTTP_ENDPOINT)
    port = free_port()
    if is_default:  # the developer's own collector may be listening on the real one
        monkeypatch.setattr(export_reporter, "_DEFAULT_HTTP_ENDPOINT", f"http://localhost:{port}/")
    bridge = start(port)
    bake(telemetry)
    bridge.flush(WAIT_TIMEOUT_S)

    [warning] = log_messages(caplog, logging.WARNING)
    assert ("OTEL_EXPORTER_OTLP_PROTOCOL=grpc" in warning) == is_default


@pytest.mark.medium
def test_overloaded_collector_is_logged_once(
    start: Start,
    telemetry: Telemetry,
    caplog: pytest.LogCaptureFixture,
    receiver: ScriptedCollector,
) -> None:
    bridge = start(receiver.port)
    for _ in range(3):
        receiver.enqueue(Response(503))
        bake(telemetry)
        assert bridge.flush(WAIT_TIMEOUT_S).status == "failed"
        assert bridge.flush(WAIT_TIMEOUT_S).status == "ok"

    (warning,) = log_messages(caplog, logging.WARNING)
    assert "503" in warning
