# SPDX-License-Identifier: Apache-2.0
"""The receiver over real connections: accepted and rejected requests, and shutdown."""

from __future__ import annotations

import gzip
import http.client
import json
import socket
import threading
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

import grpc
import pytest
from google.rpc.status_pb2 import Status  # type: ignore[import-untyped]  # it has no annotations
from opentelemetry.proto.collector.logs.v1.logs_service_pb2_grpc import LogsServiceStub
from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2_grpc import MetricsServiceStub
from opentelemetry.proto.collector.trace.v1.trace_service_pb2_grpc import TraceServiceStub

from heliograph.apps.collect import Address, Batch, BusyError, Receiver
from heliograph.apps.collect._http_server import OtlpHttpServer
from heliograph.apps.collect._intake import Intake
from tests.support.http_client import http_request
from tests.support.otlp_samples import logs_request, metrics_request, traces_request
from tests.support.timeouts import WAIT_TIMEOUT_S

LOOPBACK = Address("127.0.0.1", 0)
BODY = traces_request().SerializeToString()
PROTOBUF = {"Content-Type": "application/x-protobuf"}
LIMIT = 64 * 1024


@dataclass
class BatchRecorder:
    """A callback that stores batches, or raises `BusyError` while `busy` is set."""

    batches: list[Batch] = field(default_factory=list)
    busy: bool = False

    def __call__(self, batch: Batch) -> None:
        if self.busy:
            raise BusyError
        self.batches.append(batch)


@pytest.fixture
def recorder() -> BatchRecorder:
    return BatchRecorder()


@pytest.fixture
def receiver(recorder: BatchRecorder) -> Iterator[Receiver]:
    with Receiver(recorder, http=LOOPBACK, grpc=LOOPBACK, limit=LIMIT) as receiver:
        yield receiver


@pytest.fixture
def connection(receiver: Receiver) -> Iterator[http.client.HTTPConnection]:
    assert receiver.http is not None
    connection = http.client.HTTPConnection(
        receiver.http.host, receiver.http.port, timeout=WAIT_TIMEOUT_S
    )
    yield connection
    connection.close()


def post(
    connection: http.client.HTTPConnection,
    path: str = "/v1/traces",
    body: bytes = BODY,
    **headers: str,
) -> http.client.HTTPResponse:
    extra_headers = {name.replace("_", "-"): value for name, value in headers.items()}
    connection.request("POST", path, body, PROTOBUF | extra_headers)
    return connection.getresponse()


# -- HTTP ------------------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", ["application/x-protobuf", "application/json; charset=utf-8"])
def test_single_connection_carries_all_signals(
    connection: http.client.HTTPConnection, recorder: BatchRecorder, kind: str
) -> None:
    requests = {
        "/v1/traces": traces_request(),
        "/v1/metrics": metrics_request(),
        "/v1/logs/": logs_request(),
    }
    for path, request in requests.items():
        body = b"{}" if "json" in kind else request.SerializeToString()
        response = post(
            connection, path, gzip.compress(body), Content_Type=kind, Content_Encoding="gzip"
        )
        response_body = response.read()

        assert response.status == 200
        assert response.headers["Content-Type"] == kind.partition(";")[0]
        assert response_body == (b"{}" if "json" in kind else b"")
        assert not response.will_close
    if "json" not in kind:
        assert [tuple(map(len, (b.spans, b.metrics, b.logs))) for b in recorder.batches] == [
            (1, 0, 0),
            (0, 5, 0),
            (0, 0, 1),
        ]


def test_chunked_body_is_accepted(
    connection: http.client.HTTPConnection, recorder: BatchRecorder
) -> None:
    connection.request(
        "POST", "/v1/traces", iter([BODY[:10], BODY[10:]]), PROTOBUF, encode_chunked=True
    )

    assert connection.getresponse().status == 200
    assert len(recorder.batches) == 1


@pytest.mark.parametrize(
    ("path", "body", "headers", "status", "keeps_alive"),
    [
        ("/v1/traces", b"\xff\xff", {}, 400, True),
        ("/v1/traces", b"[]", {"Content_Type": "application/json"}, 400, True),
        ("/v1/traces", b"no gzip", {"Content_Encoding": "gzip"}, 400, True),
        ("/v1/traces", BODY, {"Content_Encoding": "br"}, 415, True),
        ("/v1/traces", BODY, {"Content_Type": "text/plain"}, 415, True),
        (
            "/v1/traces",
            gzip.compress(bytes(LIMIT + 1), mtime=0),
            {"Content_Encoding": "gzip"},
            413,
            True,
        ),
        ("/v1/traces", bytes(LIMIT + 1), {}, 413, False),
        ("/v1/traces", bytes(3 * LIMIT), {}, 413, False),
        ("/v1/traces", BODY, {"Content_Length": "-1"}, 400, False),
        ("/v1/profiles", BODY, {}, 404, True),
    ],
)
def test_invalid_requests_are_rejected_and_counted(
    connection: http.client.HTTPConnection,
    receiver: Receiver,
    recorder: BatchRecorder,
    path: str,
    body: bytes,
    headers: dict[str, str],
    status: int,
    keeps_alive: bool,
) -> None:
    response = post(connection, path, body, **headers)
    response_body = response.read()

    assert response.status == status
    assert response.will_close is not keeps_alive
    assert receiver.intake.refused == {status: 1}
    if response.headers["Content-Type"] == "application/x-protobuf":
        assert Status.FromString(response_body).message
    elif response.headers["Content-Type"] == "application/json":
        assert json.loads(response_body)["code"] == 3
    else:
        assert response_body.endswith(b"\n")
    assert recorder.batches == []
    # The next request succeeds, whether or not the connection was reused.
    assert post(connection).status == 200


@pytest.mark.parametrize("method", ["GET", "HEAD", "PUT", "OPTIONS"])
def test_methods_other_than_post_get_405(
    connection: http.client.HTTPConnection, receiver: Receiver, method: str
) -> None:
    connection.request(method, "/v1/traces")
    response = connection.getresponse()

    assert (response.status, response.headers["Allow"]) == (405, "POST")
    assert receiver.intake.refused == {405: 1}


def test_busy_callback_responds_with_503(
    connection: http.client.HTTPConnection, receiver: Receiver, recorder: BatchRecorder
) -> None:
    recorder.busy = True
    response = post(connection)
    response.read()

    assert (response.status, response.headers["Retry-After"]) == (503, "1")
    assert receiver.intake.refused == {503: 1}
    recorder.busy = False
    assert post(connection).status == 200


@pytest.mark.parametrize(
    "data",
    [
        b"\x16\x03\x01\x02\x00\x01\x00\r\n",  # TLS
        b"GARBAGE\r\n\r\n",
        b"POST /v1/traces HTTP/1.1\r\n" + b"A: b\r\n" * 200 + b"\r\n",
    ],
)
def test_non_http_input_gets_a_plain_text_error(receiver: Receiver, data: bytes) -> None:
    assert receiver.http is not None
    with socket.create_connection((receiver.http.host, receiver.http.port), 20) as sock:
        sock.sendall(data)
        response_body = b""
        while part := sock.recv(4096):
            response_body += part

    assert response_body.startswith(b"HTTP/1.1 4")
    assert b"content-type: text/plain" in response_body
    assert receiver.intake.refused.total() == 1


def test_disconnect_within_headers_does_not_affect_other_clients(
    connection: http.client.HTTPConnection, receiver: Receiver
) -> None:
    assert receiver.http is not None
    with socket.create_connection((receiver.http.host, receiver.http.port), 20) as sock:
        sock.sendall(b"POST /v1/traces HTTP/1.1\r\nHost: a\r\n")

    assert post(connection).status == 200


def test_truncated_request_does_not_count_as_lost(receiver: Receiver) -> None:
    assert receiver.http is not None
    with socket.create_connection((receiver.http.host, receiver.http.port), WAIT_TIMEOUT_S) as sock:
        sock.sendall(b"POST /v1/traces HTTP/1.1\r\nHost: a\r\nContent-Length: 100\r\n\r\nabc")
        assert not receiver.drain(0.01)  # it is still connected

    assert receiver.drain(WAIT_TIMEOUT_S)
    [refusal] = receiver.intake.refusals
    assert refusal.cut_off
    assert not refusal.lost


def test_connections_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("heliograph.apps.collect._http_server._MAX_CONNECTIONS", 1)
    entered, release = threading.Event(), threading.Event()

    def block(_batch: Batch) -> None:
        entered.set()
        assert release.wait(WAIT_TIMEOUT_S)

    with Receiver(block) as receiver:
        assert receiver.http is not None
        address = (receiver.http.host, receiver.http.port)
        first = http.client.HTTPConnection(*address, timeout=WAIT_TIMEOUT_S)
        first.request("POST", "/v1/traces", BODY, PROTOBUF)
        assert entered.wait(WAIT_TIMEOUT_S)
        with socket.create_connection(address, WAIT_TIMEOUT_S) as second:
            response_body = second.recv(4096)
            assert response_body.startswith(b"HTTP/1.1 503 ")
            assert second.recv(4096) == b""
        release.set()
        assert first.getresponse().status == 200
        # The first connection is idle now, so the next one replaces it.
        third = http.client.HTTPConnection(*address, timeout=WAIT_TIMEOUT_S)
        assert post(third).status == 200
        third.close()
        first.close()

    assert receiver.intake.refused == {503: 1}


def test_blocking_callback_does_not_stall_other_connections() -> None:
    both = threading.Barrier(2)  # only opens if both callbacks run concurrently

    def wait(_batch: Batch) -> None:
        both.wait(WAIT_TIMEOUT_S)

    with Receiver(wait) as receiver:
        assert receiver.http is not None
        address = (receiver.http.host, receiver.http.port)
        connections = [
            http.client.HTTPConnection(*address, timeout=WAIT_TIMEOUT_S) for _ in range(2)
        ]
        for client in connections:
            client.request("POST", "/v1/traces", BODY, PROTOBUF)
        assert [client.getresponse().status for client in connections] == [200, 200]
        for client in connections:
            client.close()


def test_only_small_uncompressed_requests_are_processed_inline() -> None:
    threads = []
    large = traces_request()
    large.resource_spans[0].scope_spans[0].spans[0].name = "a" * 10_000

    with Receiver(
        lambda _batch: threads.append(threading.current_thread().name), waits=False
    ) as receiver:
        assert receiver.http is not None
        address = (receiver.http.host, receiver.http.port)
        connection = http.client.HTTPConnection(*address, timeout=WAIT_TIMEOUT_S)
        post(connection).read()
        post(connection, body=large.SerializeToString()).read()
        post(connection, body=gzip.compress(BODY), content_encoding="gzip").read()
        connection.close()

    assert [name == "heliograph-collect-http" for name in threads] == [True, False, False]


def test_close_disconnects_clients_and_stops_threads(recorder: BatchRecorder) -> None:
    receiver = Receiver(recorder)
    assert receiver.http is not None
    connection = http.client.HTTPConnection(
        receiver.http.host, receiver.http.port, timeout=WAIT_TIMEOUT_S
    )
    post(connection).read()
    receiver.close()
    receiver.close()

    assert connection.sock.recv(100) == b""
    connection.close()
    assert not any(thread.name.startswith("heliograph-collect") for thread in threading.enumerate())


# -- gRPC ------------------------------------------------------------------------------------------


@pytest.fixture
def channel(receiver: Receiver) -> Iterator[grpc.Channel]:
    with grpc.insecure_channel(str(receiver.grpc)) as channel:
        yield channel


@pytest.mark.parametrize("compression", [grpc.Compression.NoCompression, grpc.Compression.Gzip])
def test_grpc_accepts_all_signals(
    channel: grpc.Channel, recorder: BatchRecorder, compression: grpc.Compression
) -> None:
    stubs: tuple[Any, ...] = (TraceServiceStub, MetricsServiceStub, LogsServiceStub)
    requests = (traces_request(), metrics_request(), logs_request())
    for stub, request in zip(stubs, requests, strict=True):
        stub(channel).Export(request, compression=compression, timeout=WAIT_TIMEOUT_S)

    assert [tuple(map(len, (b.spans, b.metrics, b.logs))) for b in recorder.batches] == [
        (1, 0, 0),
        (0, 5, 0),
        (0, 0, 1),
    ]


def call(channel: grpc.Channel, body: bytes) -> grpc.StatusCode:
    path = "/opentelemetry.proto.collector.trace.v1.TraceService/Export"
    export: Any = channel.unary_unary(path)
    code: grpc.StatusCode = export.future(body, timeout=WAIT_TIMEOUT_S).code()
    return code


@pytest.mark.parametrize(
    ("body", "code", "refused"),
    [
        (BODY, grpc.StatusCode.OK, {}),
        (b"\xff\xff", grpc.StatusCode.INVALID_ARGUMENT, {400: 1}),
        (bytes(LIMIT + 1), grpc.StatusCode.RESOURCE_EXHAUSTED, {413: 1}),
    ],
)
def test_grpc_rejects_malformed_and_oversized_requests(
    channel: grpc.Channel,
    receiver: Receiver,
    body: bytes,
    code: grpc.StatusCode,
    refused: dict[int, int],
) -> None:
    assert call(channel, body) == code
    assert receiver.intake.refused == refused


@pytest.mark.medium
def test_grpc_accepts_many_concurrent_calls() -> None:
    release, taken = threading.Event(), []

    def take(batch: Batch) -> None:
        release.wait(WAIT_TIMEOUT_S)
        taken.append(batch)

    path = "/opentelemetry.proto.collector.trace.v1.TraceService/Export"
    with Receiver(take, http=None, grpc=LOOPBACK) as receiver:
        with grpc.insecure_channel(str(receiver.grpc)) as channel:
            export: Any = channel.unary_unary(path)
            calls = [export.future(BODY, timeout=WAIT_TIMEOUT_S) for _ in range(200)]
            release.set()
            assert {call.code() for call in calls} == {grpc.StatusCode.OK}
        assert receiver.intake.refused == {}
    assert len(taken) == 200


def test_busy_callback_makes_grpc_unavailable(
    channel: grpc.Channel, receiver: Receiver, recorder: BatchRecorder
) -> None:
    recorder.busy = True

    assert call(channel, BODY) == grpc.StatusCode.UNAVAILABLE
    assert receiver.intake.refused == {503: 1}


# -- Addresses -------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("text", "expected", "shown", "loopback"),
    [
        ("127.0.0.1:80", Address("127.0.0.1", 80), "127.0.0.1:80", True),
        ("localhost", Address("localhost", 4318), "localhost:4318", True),
        (":0", Address("127.0.0.1", 0), "127.0.0.1:0", True),
        ("[::1]:80", Address("::1", 80), "[::1]:80", True),
        ("[::1]", Address("::1", 4318), "[::1]:4318", True),
        ("0.0.0.0:80", Address("0.0.0.0", 80), "0.0.0.0:80", False),
        ("[::]", Address("::", 4318), "[::]:4318", False),
        ("collector.example", Address("collector.example", 4318), "collector.example:4318", False),
    ],
)
def test_address_is_parsed_into_host_and_port(
    text: str, expected: Address, shown: str, loopback: bool
) -> None:
    address = Address.parse(text, 4318)

    assert address == expected
    assert str(address) == shown
    assert address.loopback is loopback


@pytest.mark.parametrize("text", ["a:b", "a:65536", "a:-1", "::1", "::1:80", "a:٣", "a:", "a,b:1"])
def test_invalid_address_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="invalid address "):
        Address.parse(text, 4318)


@pytest.mark.parametrize("protocol", ["http", "grpc"])
def test_bind_error_names_the_address(recorder: BatchRecorder, protocol: str) -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        address = Address("127.0.0.1", taken.getsockname()[1])

        options: dict[str, Any] = {protocol: address}
        with pytest.raises(OSError, match=f"can't listen for .* at {address}"):
            Receiver(recorder, **options)

    assert not any(thread.name.startswith("heliograph-collect") for thread in threading.enumerate())


def test_receiver_can_listen_only_for_grpc(recorder: BatchRecorder) -> None:
    with Receiver(recorder, http=None, grpc=LOOPBACK) as receiver:
        assert receiver.http is None
        assert receiver.grpc is not None


def test_bind_error_puts_ipv6_in_brackets() -> None:
    with pytest.raises(OSError, match=r"can't listen for HTTP at \[2001:db8::1\]:0: "):
        OtlpHttpServer(Intake(BatchRecorder()), "2001:db8::1", 0)


def test_http_port_also_accepts_grpc(receiver: Receiver, recorder: BatchRecorder) -> None:
    with grpc.insecure_channel(str(receiver.http)) as channel:
        TraceServiceStub(channel).Export(traces_request(), timeout=WAIT_TIMEOUT_S)
        TraceServiceStub(channel).Export(traces_request(), timeout=WAIT_TIMEOUT_S)

    assert receiver.drain(60)
    assert len(recorder.batches) == 2


def test_grpc_on_an_http_only_receiver_is_rejected_with_a_hint(recorder: BatchRecorder) -> None:
    with Receiver(recorder) as receiver, grpc.insecure_channel(str(receiver.http)) as channel:
        with pytest.raises(grpc.RpcError):
            TraceServiceStub(channel).Export(traces_request(), timeout=WAIT_TIMEOUT_S)

        assert "otel-grpc extra" in receiver.intake.refusals[0].reason


def test_data_of_a_disconnected_sender_is_processed(
    receiver: Receiver, recorder: BatchRecorder
) -> None:
    """The sender closes its connection without waiting for the response."""
    assert receiver.http is not None
    head = f"POST /v1/traces HTTP/1.1\r\nHost: a\r\nContent-Length: {len(BODY)}\r\n"
    for _ in range(5):
        with socket.create_connection((receiver.http.host, receiver.http.port)) as sender:
            sender.sendall(f"{head}Content-Type: application/x-protobuf\r\n\r\n".encode() + BODY)

    assert receiver.drain(60)
    assert len(recorder.batches) == 5


def test_callback_exception_is_counted_for_both_protocols(caplog):
    def fail(_batch):
        raise LookupError("broken callback")

    with (
        Receiver(fail, grpc=LOOPBACK) as receiver,
        grpc.insecure_channel(str(receiver.grpc)) as channel,
    ):
        assert call(channel, BODY) == grpc.StatusCode.INTERNAL
        url = f"http://{receiver.http}/v1/traces"
        assert http_request(url, body=BODY, headers=PROTOBUF).status == 500

    assert receiver.intake.refused == {500: 2}
    assert caplog.text.count("LookupError: broken callback") == 2
