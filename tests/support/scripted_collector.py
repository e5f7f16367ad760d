# SPDX-License-Identifier: Apache-2.0
"""An OTLP collector with scripted responses, and servers that don't speak OTLP at all."""

from __future__ import annotations

import gzip
import socket
import ssl
import threading
import zlib
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import TYPE_CHECKING, Any, TypeVar

from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import (
    ExportLogsServiceRequest,
    ExportLogsServiceResponse,
)
from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import (
    ExportMetricsServiceRequest,
    ExportMetricsServiceResponse,
)
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import (
    ExportTraceServiceRequest,
    ExportTraceServiceResponse,
)

from tests.support.timeouts import WAIT_TIMEOUT_S

if TYPE_CHECKING:
    import grpc

T = TypeVar("T")

REQUEST_TYPES: dict[str, Any] = {
    "traces": ExportTraceServiceRequest,
    "metrics": ExportMetricsServiceRequest,
    "logs": ExportLogsServiceRequest,
}
RESPONSE_TYPES: dict[str, Any] = {
    "traces": ExportTraceServiceResponse,
    "metrics": ExportMetricsServiceResponse,
    "logs": ExportLogsServiceResponse,
}
_GRPC_SERVICE_SIGNALS = {
    "opentelemetry.proto.collector.trace.v1.TraceService": "traces",
    "opentelemetry.proto.collector.metrics.v1.MetricsService": "metrics",
    "opentelemetry.proto.collector.logs.v1.LogsService": "logs",
}
_DECOMPRESSORS: dict[str, Callable[[bytes], bytes]] = {
    "gzip": gzip.decompress,
    "deflate": zlib.decompress,
    "none": bytes,
}
PROTOBUF_CONTENT_TYPE = "application/x-protobuf"


@dataclass
class Response:
    """The response to one export request. Over gRPC, only `body` and `release` apply."""

    status: int = 200
    """The HTTP status, or 0 to close the connection without responding."""
    body: bytes = b""
    content_type: str = PROTOBUF_CONTENT_TYPE
    headers: dict[str, str] = field(default_factory=dict)
    release: threading.Event | None = None
    """If given, the response is delayed until this event is set."""


@dataclass
class ReceivedRequest:
    """An export request's headers and protobuf message, and the response that it got."""

    signal: str
    headers: dict[str, str]
    request: Any
    response: Response


def spans_of(request: Any) -> list[Any]:
    """Return the spans of an `ExportTraceServiceRequest`."""
    return [
        span
        for resource in request.resource_spans
        for scope in resource.scope_spans
        for span in scope.spans
    ]


def records_of(request: Any) -> list[Any]:
    """Return the log records of an `ExportLogsServiceRequest`."""
    return [
        record
        for resource in request.resource_logs
        for scope in resource.scope_logs
        for record in scope.log_records
    ]


def metrics_of(request: Any) -> list[Any]:
    """Return the metrics of an `ExportMetricsServiceRequest`."""
    return [
        metric
        for resource in request.resource_metrics
        for scope in resource.scope_metrics
        for metric in scope.metrics
    ]


def is_first_zero(metric: Any) -> bool:
    """Return whether a protobuf metric only has the zeros with which new totals start."""
    points = getattr(metric, metric.WhichOneof("data")).data_points
    return all(point.start_time_unix_nano == point.time_unix_nano for point in points)


class ScriptedCollector:
    """Records export requests, and sends the enqueued responses. After those, it accepts all.

    `serve_otlp_http` or `serve_otlp_grpc` makes it listen. For responses that depend on the
    request, override `choose_response`.

    Attributes:
        port: The port on which it listens, or last listened.
        received: All requests, in order of arrival. A request is recorded before its response is
            sent, so the exporter's counters may lag behind.
    """

    port: int

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._responses: list[Response] = []
        self.received: list[ReceivedRequest] = []

    def endpoint(self, protocol: str = "http/protobuf") -> str:
        """Return the URL. It only has one port, so `protocol` makes no difference."""
        return f"http://127.0.0.1:{self.port}"

    def enqueue(self, *responses: Response) -> None:
        """Add responses for the next requests, whatever their signal."""
        self._responses += responses

    def choose_response(self, signal: str, request: Any) -> Response:
        """Return the response to `request`, which is a protobuf message."""
        return self._responses.pop(0) if self._responses else Response()

    def handle_request(self, signal: str, headers: dict[str, str], body: bytes) -> Response:
        """Record a request, and return its response once that is released."""
        request = REQUEST_TYPES[signal].FromString(body)
        with self._changed:
            response = self.choose_response(signal, request)
            self.received.append(ReceivedRequest(signal, headers, request, response))
            self._changed.notify_all()
        if response.release is not None:
            response.release.wait(WAIT_TIMEOUT_S)
        return response

    def wait_until(self, condition: Callable[[], T]) -> T:
        """Call `condition` after each request until it returns a true value, and return that."""
        with self._changed:
            result = self._changed.wait_for(condition, WAIT_TIMEOUT_S)
        assert result, self.received
        return result

    def requests(self, signal: str) -> list[ReceivedRequest]:
        """Return the requests for `signal`, which is "traces", "metrics" or "logs"."""
        with self._changed:
            return [received for received in self.received if received.signal == signal]

    def accepted(self, signal: str) -> list[Any]:
        """Return the spans, metrics or log records of the requests that got status 200."""
        items_of = {"traces": spans_of, "metrics": metrics_of, "logs": records_of}[signal]
        return [
            item
            for received in self.requests(signal)
            if received.response.status == 200
            for item in items_of(received.request)
        ]


@contextmanager
def serve_otlp_http(
    port: int = 0, tls: ssl.SSLContext | None = None, receiver: ScriptedCollector | None = None
) -> Iterator[ScriptedCollector]:
    """Serve OTLP/HTTP on the loopback interface, and yield the collector.

    Args:
        port: The port. By default, a free one is chosen.
        tls: The server's TLS context, for HTTPS.
        receiver: The collector that handles the requests. Defaults to a new one.
    """
    receiver = receiver or ScriptedCollector()

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers["content-length"]))
            encoding = self.headers.get("content-encoding", "none")
            body = _DECOMPRESSORS[encoding](body)
            headers = {key.lower(): value for key, value in self.headers.items()}
            response = receiver.handle_request(self.path.rsplit("/", 1)[-1], headers, body)
            if not response.status:
                self.close_connection = True
                return
            with suppress(OSError):  # the client may have disconnected
                self.send_response(response.status)
                if response.content_type:
                    self.send_header("content-type", response.content_type)
                self.send_header("content-length", str(len(response.body)))
                for name, value in response.headers.items():
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(response.body)

        def log_message(self, *args: Any) -> None:
            pass

    class Server(ThreadingHTTPServer):
        request_queue_size = 128  # the default of 5 resets connections from many processes
        daemon_threads = True
        block_on_close = False

        def get_request(self) -> Any:
            connection, address = super().get_request()
            if tls is not None:
                connection = tls.wrap_socket(
                    connection, server_side=True, do_handshake_on_connect=False
                )
            open_connections.append(connection)
            return connection, address

        def handle_error(self, request: Any, client_address: Any) -> None:
            pass  # some tests disconnect on purpose

    open_connections: list[socket.socket] = []
    server = Server(("127.0.0.1", port), Handler)
    receiver.port = server.server_port
    thread = threading.Thread(
        target=server.serve_forever, kwargs={"poll_interval": 0.01}, daemon=True
    )
    thread.start()
    try:
        yield receiver
    finally:
        server.shutdown()
        server.server_close()
        thread.join()
        for connection in open_connections:
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)
            connection.close()


@contextmanager
def serve_otlp_grpc(
    port: int = 0,
    credentials: grpc.ServerCredentials | None = None,
    receiver: ScriptedCollector | None = None,
    errors: Sequence[tuple[grpc.StatusCode, str, tuple[tuple[str, bytes], ...]]] = (),
) -> Iterator[ScriptedCollector]:
    """Serve OTLP/gRPC on the loopback interface, and yield the collector.

    Args:
        port: The port. By default, a free one is chosen.
        credentials: The server's credentials, for TLS.
        receiver: The collector that handles the requests. Defaults to a new one.
        errors: The status code, details and trailing metadata with which the first calls fail.
            The collector doesn't record these calls.
    """
    import grpc  # not installed on every platform that uses this module

    receiver = receiver or ScriptedCollector()
    pending_errors = list(errors)

    def create_handler(signal: str) -> Callable[[bytes, Any], bytes]:
        def handle(body: bytes, context: Any) -> bytes:
            headers = dict(context.invocation_metadata())
            if pending_errors:
                code, details, trailing_metadata = pending_errors.pop(0)
                context.set_trailing_metadata(trailing_metadata)
                context.abort(code, details)
            return receiver.handle_request(signal, headers, body).body

        return handle

    server = grpc.server(ThreadPoolExecutor(4))
    for service, signal in _GRPC_SERVICE_SIGNALS.items():
        method: Any = grpc.unary_unary_rpc_method_handler(create_handler(signal))
        server.add_generic_rpc_handlers(
            (grpc.method_handlers_generic_handler(service, {"Export": method}),)
        )
    address = f"127.0.0.1:{port}"
    if credentials is None:
        receiver.port = server.add_insecure_port(address)
    else:
        receiver.port = server.add_secure_port(address, credentials)
    server.start()
    try:
        yield receiver
    finally:
        server.stop(0).wait()


@contextmanager
def raw_server(handle: Callable[[socket.socket], None]) -> Iterator[int]:
    """Run a TCP server that calls `handle` with each connection in turn, and yield its port."""
    listener = socket.create_server(("127.0.0.1", 0))
    connections: list[socket.socket] = []

    def serve() -> None:
        while True:
            try:
                connection, _ = listener.accept()
            except OSError:
                return
            connections.append(connection)
            with suppress(OSError):
                handle(connection)

    thread = threading.Thread(target=serve, daemon=True)
    thread.start()
    try:
        yield int(listener.getsockname()[1])
    finally:
        with suppress(OSError):
            listener.shutdown(socket.SHUT_RDWR)
        listener.close()
        thread.join()
        for connection in connections:
            connection.close()


def unresponsive_server() -> AbstractContextManager[int]:
    """Run a server that accepts connections but never responds, and yield its port."""
    return raw_server(lambda connection: None)


def garbage_server() -> AbstractContextManager[int]:
    """Run a server that responds in another protocol, and yield its port."""

    def handle(connection: socket.socket) -> None:
        connection.recv(65536)
        connection.sendall(b"SSH-2.0-OpenSSH_9.9\r\nwhatever\r\n")
        connection.shutdown(socket.SHUT_WR)

    return raw_server(handle)


def disconnecting_server() -> AbstractContextManager[int]:
    """Run a server that closes each connection immediately, and yield its port."""
    return raw_server(lambda connection: connection.close())
