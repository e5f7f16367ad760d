# SPDX-License-Identifier: Apache-2.0
"""The OTLP/HTTP transport, following https://opentelemetry.io/docs/specs/otlp/#otlphttp."""

from __future__ import annotations

import encodings.idna  # noqa: F401 - `socket` would import it at the first request
import io
import json
import socket
import threading
import time
from collections.abc import Mapping
from contextlib import suppress
from http import HTTPStatus
from http.client import HTTPException, HTTPResponse, RemoteDisconnected
from typing import Any, Final

from urllib3 import HTTPHeaderDict, exceptions
from urllib3.util import parse_url
lazy from urllib3 import BaseHTTPResponse, HTTPConnectionPool
lazy from urllib3.connection import HTTPConnection

from heliograph._util.hosts import explain_strict_verification
from heliograph.otel._delivery.clock_check import check_clock, parse_http_date
from heliograph.otel._delivery.delivery_policy import OVERSIZED_RESPONSE, ExportResult, ExportStatus
from heliograph.otel._delivery.http_settings import (
    adapt_to_pyopenssl,
    basic_auth_header,
    create_pool_manager,
    find_proxy,
)
from heliograph.otel._delivery.otlp_responses import read_message, read_response
from heliograph.otel._delivery.protobuf import format_server_message
from heliograph.otel._settings.variable_parsing import without_password
lazy from heliograph.otel._delivery.http_session import SessionClient
lazy from heliograph.otel._settings.configuration import Destination

_PROTOBUF_CONTENT_TYPE: Final = "application/x-protobuf"
_PROTOBUF_CONTENT_TYPES: Final = frozenset({_PROTOBUF_CONTENT_TYPE, "application/protobuf"})
_OTLP_CONTENT_TYPES: Final = _PROTOBUF_CONTENT_TYPES | {"application/json"}
# Loki labels its protobuf messages as an octet stream, but that may also be anything else.
_BINARY_CONTENT_TYPES: Final = _PROTOBUF_CONTENT_TYPES | {"application/octet-stream"}
_RETRYABLE_STATUSES: Final = frozenset({429, 502, 503, 504})
_HTTP_CONTENT_TOO_LARGE: Final = 413
# A gRPC server starts by sending an HTTP/2 SETTINGS frame. After three length bytes, its header has
# type 4, no flags and stream 0.
_SETTINGS_FRAME_HEADER: Final = slice(3, 9)
# The specification's limit for a response body.
_MAX_RESPONSE_BYTES: Final = 4 * 1024 * 1024


class HttpExporter:
    """Posts one signal's requests and classifies the responses.

    Another thread can abort an attempt by calling `close`. Reading a response is limited by the
    attempt's timeout and to 4 MiB, however slowly or endlessly the server sends.
    """

    def __init__(
        self,
        destination: Destination,
        user_agent: str,
        session: SessionClient | None = None,
    ) -> None:
        self._session = session
        self._destination = destination
        self._connections = _ConnectionTracker()
        self._headers = HTTPHeaderDict(
            {"user-agent": user_agent, "content-type": _PROTOBUF_CONTENT_TYPE}
        )
        self._proxy = ""
        self._setup_failure: ExportResult | None = None
        try:
            self._prepare(destination)
        except OSError, ImportError:
            raise  # the caller retries, because a lack of file descriptors is temporary
        except Exception as failure:  # noqa: BLE001 - such as an invalid proxy URL
            self._setup_failure = _unsendable(failure)

    def _prepare(self, destination: Destination) -> None:
        for name, value in destination.headers.items():
            self._headers[name] = value
        if "authorization" not in self._headers:
            self._headers.update(basic_auth_header(destination.endpoint))
        if destination.compression != "none":
            self._headers["content-encoding"] = destination.compression
        self._url = parse_url(destination.endpoint)._replace(auth=None).url
        if self._session is not None:  # a credential provider's session manages its connections
            return
        proxy = find_proxy(destination.endpoint)
        self._proxy = without_password(proxy or "")
        self._manager = create_pool_manager(destination, proxy)
        self._connections.track(self._manager.connection_from_url(self._url))

    def export(self, request: bytes) -> ExportResult:
        deadline = time.monotonic() + self._destination.timeout
        connect_count = self._connections.connect_count
        result = self._attempt(request, deadline)
        if result.code == "unreachable" and connect_count == self._connections.connect_count:
            # A reused connection failed. Servers often close idle connections after a minute, which
            # is also the metrics interval, so retry once on a new connection without a warning.
            result = self._attempt(request, deadline)
        if self._proxy and result.status is not ExportStatus.DELIVERED:
            return result._replace(text=f"{result.text}, through the proxy {self._proxy}")
        return result

    def _attempt(self, request: bytes, deadline: float) -> ExportResult:
        if self._setup_failure is not None:
            return self._setup_failure
        sent_at = time.time()
        try:
            response = (self._session or self._manager).urlopen(
                "POST",
                self._url,
                body=request,
                headers=self._headers,
                timeout=max(0.001, deadline - time.monotonic()),
                retries=False,
                redirect=False,
                preload_content=False,
            )
        except Exception as failure:  # noqa: BLE001 - urllib3 and http.client raise many types
            return _classify_exception(failure)
        check_clock(response.headers.get("date", ""), sent_at)
        try:
            body = _read_body(response)
        except Exception as failure:  # noqa: BLE001 - as above
            if 200 <= response.status < 300:
                return _classify_unreadable_success(response, failure)
            body = b""  # the status code is enough to classify the failure
        finally:
            response.close()  # keeps the connection open if the whole body was read
            response.release_conn()
        return _classify_response(response, body)

    def close(self) -> None:
        self._connections.close()
        if self._session is not None:
            self._session.close()


class _OversizedResponseError(ValueError):
    """The body of a response exceeds the limit."""


def _read_body(response: BaseHTTPResponse) -> bytes:
    body = bytearray()
    while chunk := response.read1(65536, decode_content=True):
        body += chunk
        if len(body) > _MAX_RESPONSE_BYTES:
            raise _OversizedResponseError(OVERSIZED_RESPONSE.text)
    return bytes(body)


def _classify_response(response: BaseHTTPResponse, body: bytes) -> ExportResult:
    status = response.status
    if 200 <= status < 300:
        return _classify_success(response, body)
    error_code = f"http_{status}"
    text = f"HTTP status {status} {response.reason or ''}".rstrip()
    if reason := _error_message(_content_type(response), body):
        text = f"{text}: {reason}"
    if status in _RETRYABLE_STATUSES:
        return ExportResult(
            ExportStatus.RETRYABLE, error_code, text, _retry_after(response.headers)
        )
    if status == _HTTP_CONTENT_TOO_LARGE:
        return ExportResult(ExportStatus.UNENCODABLE, error_code, text)
    return ExportResult(ExportStatus.NON_RETRYABLE, error_code, text)


def _content_type(response: BaseHTTPResponse) -> str:
    return response.headers.get("content-type", "").partition(";")[0].strip().lower()


def _error_message(content_type: str, body: bytes) -> str:
    """Return the server's error message as one line, or "" if there is no readable one."""
    message = ""
    if content_type in _BINARY_CONTENT_TYPES:
        with suppress(ValueError):  # a proxy's response may not be a valid `Status` message
            message = read_message(body)
    # The Collector's response to plain HTTP on a TLS port has no content type.
    elif content_type in {"text/plain", "application/json", ""}:
        message = body.decode(errors="replace")
    return format_server_message(message)


def _classify_success(response: BaseHTTPResponse, body: bytes) -> ExportResult:
    content_type = _content_type(response)
    if content_type in {*_BINARY_CONTENT_TYPES, "text/html"}:
        # A server that responds 200 to everything isn't a collector, and would silently lose data.
        try:
            return read_response(body)
        except ValueError as failure:
            if content_type != "application/octet-stream":
                text = "the response is a web page" if content_type == "text/html" else str(failure)
                return ExportResult(ExportStatus.NON_RETRYABLE, "garbage", text)
    if content_type == "application/json":
        return _read_json_response(body)
    return ExportResult(ExportStatus.DELIVERED)


def _read_json_response(body: bytes) -> ExportResult:
    """Parse a success response in JSON, which some backends send even to a protobuf request."""
    # Any other JSON document counts as a full success.
    with suppress(ValueError, TypeError, AttributeError, OverflowError, RecursionError):
        response = json.loads(body)
        # Protobuf's JSON mapping allows both spellings of a field, and integers as strings.
        partial = response.get("partialSuccess") or response.get("partial_success") or {}
        rejected = sum(int(count) for key, count in partial.items() if key.startswith("rejected"))
        message = partial.get("errorMessage") or partial.get("error_message") or ""
        text = format_server_message(message)
        return ExportResult(ExportStatus.DELIVERED, text=text, rejected=max(0, rejected))
    return ExportResult(ExportStatus.DELIVERED)


def _classify_unreadable_success(response: BaseHTTPResponse, failure: Exception) -> ExportResult:
    """Classify a 2xx response whose body is too long, malformed or too slow to read."""
    if _content_type(response) not in _OTLP_CONTENT_TYPES:
        # The content type shows that the server isn't a collector.
        return _classify_exception(failure)
    if isinstance(failure, _OversizedResponseError):
        return OVERSIZED_RESPONSE
    return ExportResult(
        ExportStatus.DELIVERED, text=f"the response can't be read: {_root_cause_message(failure)}"
    )


def _classify_exception(failure: Exception) -> ExportResult:
    if isinstance(failure, exceptions.SSLError):
        text = f"TLS failed: {_root_cause_message(failure)}"
        if explanation := explain_strict_verification(_exception_chain(failure)[-1]):
            text = f"{text}; {explanation}"
        return ExportResult(ExportStatus.RETRYABLE, "tls", text)
    # In urllib3, the error for a refused connection is a subclass of the timeout error.
    timed_out = isinstance(failure, (exceptions.TimeoutError, TimeoutError))
    if timed_out and not isinstance(failure, exceptions.NewConnectionError):
        return ExportResult(ExportStatus.RETRYABLE, "timeout", "the request timed out")
    if any(_is_protocol_error(cause) for cause in _exception_chain(failure)):
        message = _root_cause_message(failure)
        if (
            message[: _SETTINGS_FRAME_HEADER.stop].startswith("\0")
            and message[_SETTINGS_FRAME_HEADER] == "\4\0\0\0\0\0"
        ):
            text = "the server speaks gRPC. Use the collector's port for HTTP, usually 4318, or "
            text += 'protocol="grpc" (OTEL_EXPORTER_OTLP_PROTOCOL=grpc)'
            return ExportResult(ExportStatus.RETRYABLE, "garbage", text)
        return ExportResult(
            ExportStatus.RETRYABLE, "garbage", f"the response is not HTTP: {message[:80]!a}"
        )
    # The exceptions that urllib3 raises for an invalid request also derive from ValueError.
    if isinstance(failure, (OSError, exceptions.HTTPError)) and not isinstance(failure, ValueError):
        return ExportResult(
            ExportStatus.RETRYABLE, "unreachable", _describe_connection_error(failure)
        )
    return _unsendable(failure)


def _unsendable(failure: Exception) -> ExportResult:
    # The `repr` of an encoding error contains the whole string, which may be a password.
    reason = str(failure) if isinstance(failure, UnicodeError) else repr(failure)
    return ExportResult(
        ExportStatus.NON_RETRYABLE, "unsendable", f"the request can't be sent: {reason}"
    )


def _describe_connection_error(failure: Exception) -> str:
    root_cause = _exception_chain(failure)[-1]
    if isinstance(root_cause, ConnectionError) and root_cause.strerror:
        return root_cause.strerror.lower()  # such as "connection refused"
    return f"no connection: {_root_cause_message(failure)}"


def _is_protocol_error(failure: BaseException) -> bool:
    return isinstance(failure, HTTPException) and not isinstance(failure, RemoteDisconnected)


def _exception_chain(failure: BaseException) -> list[BaseException]:
    """Return the exception followed by those it wraps, from the outermost to the root cause."""
    chain: list[BaseException] = []
    current: BaseException | None = failure
    while current is not None and current not in chain:
        chain.append(current)
        inner = getattr(current, "reason", None)
        if not isinstance(inner, BaseException):
            inner = next((arg for arg in current.args if isinstance(arg, BaseException)), None)
        if inner is None:
            inner = current.__cause__
        current = inner
    return chain


def _root_cause_message(failure: BaseException) -> str:
    root_cause = _exception_chain(failure)[-1]
    return str(
        root_cause.args[0] if isinstance(root_cause, exceptions.ProtocolError) else root_cause
    ) or repr(root_cause)


def _retry_after(headers: Mapping[str, str]) -> float | None:
    """Return the delay in seconds from a `Retry-After` header (RFC 9110, section 10.2.3)."""
    value = headers.get("retry-after", "").strip()
    if value.isdecimal():
        return float(value[:9])
    retry_at = parse_http_date(value)
    return None if retry_at is None else retry_at - time.time()


class _FinalResponse(HTTPResponse):
    """The final response to a request, all of which has to arrive within `timeout` seconds.

    A socket's timeout only limits each read, so a server that sends slowly would never exceed it.
    """

    def __init__(self, sock: socket.socket, timeout: float, method: str | None) -> None:
        super().__init__(sock, method=method)
        deadline = time.monotonic() + timeout
        self.fp = io.BufferedReader(_DeadlineReader(self.fp.detach(), sock, deadline))

    def begin(self) -> None:
        """Read the headers. The base class only skips 100, and not 102 or 103 (Early Hints)."""
        super().begin()
        while HTTPStatus.PROCESSING <= self.status < HTTPStatus.OK:
            vars(self)["headers"] = None  # otherwise, `begin` returns immediately
            super().begin()


class _DeadlineReader(io.RawIOBase):
    """Reads from a socket's file until a deadline on the monotonic clock."""

    def __init__(self, file: io.RawIOBase, sock: socket.socket, deadline: float) -> None:
        self._file = file
        self._sock = sock
        self._deadline = deadline

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int | None:
        remaining_s = self._deadline - time.monotonic()
        if remaining_s <= 0:
            raise TimeoutError("reading the response timed out")
        self._sock.settimeout(remaining_s)
        return self._file.readinto(buffer)

    def close(self) -> None:
        self._file.close()
        super().close()


class _ConnectionTracker:
    """Tracks a pool's connections, so that they can be closed while a request is in flight."""

    def __init__(self) -> None:
        self.connect_count: int = 0
        self._lock = threading.Lock()
        self._open: list[HTTPConnection] = []
        self._closed = False
        self._pool: HTTPConnectionPool | None = None

    def track(self, pool: HTTPConnectionPool) -> None:
        """Make a pool register each connection before it connects, and use `_FinalResponse`."""
        connections = self
        base: Any = pool.ConnectionCls

        class Connection(base):  # type: ignore[misc] # depends on the scheme and the proxy
            def connect(self) -> None:
                connections.register(self)
                adapt_to_pyopenssl(self)
                super().connect()
                connections.raise_if_closed()

            def response_class(self, sock: socket.socket, *_: int, method: str) -> _FinalResponse:
                return _FinalResponse(sock, self.timeout, method)

        pool.ConnectionCls = Connection
        self._pool = pool

    def register(self, connection: HTTPConnection) -> None:
        self.raise_if_closed()
        with self._lock:
            self.connect_count += 1
            self._open = [tracked for tracked in self._open if tracked.sock is not None]
            self._open.append(connection)

    def raise_if_closed(self) -> None:
        if self._closed:
            raise ConnectionAbortedError("the bridge was shut down")

    def close(self) -> None:
        self._closed = True
        with self._lock:
            for connection in self._open:
                sock = connection.sock
                if sock is not None:
                    with suppress(OSError):
                        sock.shutdown(socket.SHUT_RDWR)
        if self._pool is not None:
            self._pool.close()
