# SPDX-License-Identifier: Apache-2.0
"""The OTLP/gRPC transport, following https://opentelemetry.io/docs/specs/otlp/#otlpgrpc."""

from __future__ import annotations

import os
import re
import threading
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import grpc
import grpc._channel  # noqa: F401 - gRPC would import it at the first request
from google.rpc.error_details_pb2 import RetryInfo  # type: ignore[import-untyped] # has no types
from google.rpc.status_pb2 import Status  # type: ignore[import-untyped] # has no types

from heliograph.otel._delivery.clock_check import check_clock
from heliograph.otel._delivery.delivery_policy import OVERSIZED_RESPONSE, ExportResult, ExportStatus
from heliograph.otel._delivery.otlp_responses import read_response
from heliograph.otel._process.forks import restart_after_other_hooks
from heliograph.otel._settings.variable_parsing import loopback_host
lazy from heliograph.otel._settings.configuration import Destination, Signal

_METHODS: Final[Mapping[Signal, str]] = {
    "traces": "/opentelemetry.proto.collector.trace.v1.TraceService/Export",
    "metrics": "/opentelemetry.proto.collector.metrics.v1.MetricsService/Export",
    "logs": "/opentelemetry.proto.collector.logs.v1.LogsService/Export",
}
_RETRYABLE_CODES: Final = frozenset(
    {
        grpc.StatusCode.CANCELLED,
        grpc.StatusCode.DEADLINE_EXCEEDED,
        grpc.StatusCode.ABORTED,
        grpc.StatusCode.OUT_OF_RANGE,
        grpc.StatusCode.UNAVAILABLE,
        grpc.StatusCode.DATA_LOSS,
    }
)
# How gRPC servers in Go, Java, Rust, C++ and Python report a message that exceeds their size limit.
_TOO_LARGE_PATTERN: Final = re.compile(
    r"(?i)larger than|too large|exceeds? (the )?(max|limit|size)"
)
# The message for a rate limit may use the same words.
_RATE_LIMIT_PATTERN: Final = re.compile(r"(?i)\brate|quota")
# How the gRPC client reports a response that exceeds its own 4 MiB limit.
_RESPONSE_TOO_LARGE: Final = "CLIENT: Received message larger than"
# How the gRPC client reports a server that responds with HTTP/1.
_HTTP1_PATTERN: Final = re.compile(
    r"(?i)http1|http/1|expected settings frame|failed parsing http/2"
)
_COMPRESSIONS: Final = {"none": grpc.Compression.NoCompression, "gzip": grpc.Compression.Gzip}


class GrpcExporter:
    """Calls the collector's `Export` method for one signal."""

    def __init__(
        self,
        signal: Signal,
        destination: Destination,
        user_agent: str,
        credentials: grpc.ChannelCredentials | None = None,
    ) -> None:
        self._signal: Signal = signal
        self._destination = destination
        self._metadata = tuple(destination.headers.items())
        self._options = (
            ("grpc.primary_user_agent", user_agent),
            # A failed channel is replaced, and the new one must not inherit its reconnect backoff.
            ("grpc.use_local_subchannel_pool", 1),
            # The proxy in `http_proxy` can't reach a collector on localhost.
            ("grpc.enable_http_proxy", 0 if loopback_host(destination.endpoint) else 1),
        )
        self._credentials = (
            (credentials or _credentials(destination)) if destination.secure else None
        )
        self._lock = threading.Lock()
        self._channel: grpc.Channel | None = None
        self._call: Any = None
        self._closed = False
        self._call_lock = threading.Lock()
        self._pid = os.getpid()
        _open_exporters[id(self)] = self

    def export(self, request: bytes) -> ExportResult:
        with self._call_lock:
            try:
                sent_at = time.time()
                call = self._start_call(request)
                response = call.result()
                check_clock(dict(call.initial_metadata() or ()).get("date", ""), sent_at)
                return read_response(response)
            except grpc.RpcError as failure:
                self._discard_channel()
                return _classify_error(failure)
            except grpc.FutureCancelledError:
                return ExportResult(
                    ExportStatus.RETRYABLE, "grpc_cancelled", "the bridge was shut down"
                )
            except ValueError as failure:
                # Either the channel is closed or the response is malformed.
                if self._closed:
                    return ExportResult(ExportStatus.RETRYABLE, "grpc_cancelled", str(failure))
                return ExportResult(ExportStatus.NON_RETRYABLE, "garbage", str(failure))

    def close(self) -> None:
        _open_exporters.pop(id(self), None)
        with self._lock:
            self._closed = True
            call, channel = self._call, self._channel
        if call is not None:
            call.cancel()
        if channel is not None:
            channel.close()

    def is_from_this_process(self) -> bool:
        """Return whether this process created the exporter, as opposed to inheriting it."""
        return self._pid == os.getpid()

    def pause(self) -> bool:
        """Wait for or cancel the call in flight. Return whether `resume` has to be called."""
        if self._call_lock.acquire(timeout=_FORK_WAIT_TIMEOUT_S):
            return True
        with self._lock:
            call = self._call
        if call is not None:
            call.cancel()
        return self._call_lock.acquire(timeout=_FORK_WAIT_TIMEOUT_S)

    def resume(self) -> None:
        """Allow export attempts again."""
        self._call_lock.release()

    def _start_call(self, request: bytes) -> Any:
        with self._lock:
            if self._closed:
                raise ValueError("the bridge was shut down")
            if self._channel is None:
                self._channel = self._connect()
            export: Any = self._channel.unary_unary(_METHODS[self._signal])
            self._call = export.future(
                request, timeout=self._destination.timeout, metadata=self._metadata
            )
            return self._call

    def _connect(self) -> grpc.Channel:
        compression = _COMPRESSIONS[self._destination.compression]
        if self._credentials is None:
            return grpc.insecure_channel(self._destination.endpoint, self._options, compression)
        return grpc.secure_channel(
            self._destination.endpoint, self._credentials, self._options, compression
        )

    def _discard_channel(self) -> None:
        with self._lock:
            channel = self._channel
            self._channel = self._call = None
        if channel is not None:
            channel.close()


def _credentials(destination: Destination) -> grpc.ChannelCredentials:
    def read(path: str | None) -> bytes | None:
        return None if path is None else Path(path).read_bytes()

    key = read(destination.client_key_file)
    certificate = read(destination.client_certificate_file)
    if not key or not certificate:  # gRPC would abort the process if one of the files is empty
        key = certificate = None
    return grpc.ssl_channel_credentials(read(destination.certificate_file), key, certificate)


def _classify_error(failure: Any) -> ExportResult:
    code, details = failure.code(), failure.details() or ""
    retry_after = _retry_after(failure)
    text = f"gRPC status {code.name}: {details}"
    if code is grpc.StatusCode.DEADLINE_EXCEEDED:
        return ExportResult(ExportStatus.RETRYABLE, "timeout", "the request timed out", retry_after)
    error_code = f"grpc_{code.name.lower()}"
    if "Connection refused" in details:
        return ExportResult(ExportStatus.RETRYABLE, error_code, "connection refused", retry_after)
    if code is grpc.StatusCode.UNAVAILABLE and _HTTP1_PATTERN.search(details):
        text = (
            "the server does not speak gRPC. Use the collector's port for gRPC, usually 4317, or "
            'protocol="http/protobuf" (OTEL_EXPORTER_OTLP_PROTOCOL=http/protobuf)'
        )
        return ExportResult(ExportStatus.RETRYABLE, error_code, text, retry_after)
    is_too_large = _TOO_LARGE_PATTERN.search(details) and not _RATE_LIMIT_PATTERN.search(details)
    # Servers in Rust report their size limit with a code that is otherwise retryable.
    if code is grpc.StatusCode.OUT_OF_RANGE and is_too_large:
        return ExportResult(ExportStatus.UNENCODABLE, error_code, text)
    if code in _RETRYABLE_CODES or (
        code is grpc.StatusCode.RESOURCE_EXHAUSTED and retry_after is not None
    ):
        return ExportResult(ExportStatus.RETRYABLE, error_code, text, retry_after)
    if _RESPONSE_TOO_LARGE in details:
        return OVERSIZED_RESPONSE
    if code is grpc.StatusCode.RESOURCE_EXHAUSTED and is_too_large:
        return ExportResult(ExportStatus.UNENCODABLE, error_code, text)
    # This includes an exhausted quota, which OTLP only allows retrying if it has a `RetryInfo`.
    return ExportResult(ExportStatus.NON_RETRYABLE, error_code, text)


def _retry_after(failure: Any) -> float | None:
    """Return the delay in seconds that the collector requests in a `RetryInfo`, if any."""
    for key, value in failure.trailing_metadata() or ():
        try:
            if key == "google.rpc.retryinfo-bin":
                return _seconds(RetryInfo.FromString(value))
            if key == "grpc-status-details-bin":
                for detail in Status.FromString(value).details:
                    info = RetryInfo()
                    if detail.Unpack(info):
                        return _seconds(info)
        except Exception:  # noqa: BLE001 - if the metadata is malformed, the normal backoff applies
            return None
    return None


def _seconds(info: Any) -> float:
    seconds: float = info.retry_delay.seconds + info.retry_delay.nanos / 1e9
    return seconds


# -- Forks -----------------------------------------------------------------------------------------

# gRPC's fork support requires that no call is in flight. A healthy collector responds well within
# this time. A slower call is canceled, and its batch is retried.
_FORK_WAIT_TIMEOUT_S: Final = 0.2
_open_exporters: Final[dict[int, GrpcExporter]] = {}
_paused: Final[list[GrpcExporter]] = []


def _before_fork() -> None:
    _paused.extend(exporter for exporter in list(_open_exporters.values()) if exporter.pause())


def _after_fork() -> None:
    for exporter in _paused:
        exporter.resume()
    _paused.clear()


def _after_fork_in_child() -> None:
    # The child's senders create new exporters. The inherited ones are forgotten but not closed.
    _after_fork()
    for key, exporter in _open_exporters.copy().items():
        if not exporter.is_from_this_process():
            del _open_exporters[key]


# gRPC registers its fork hooks when the first channel is created, even if it never connects. Those
# hooks must not see a call in flight in the parent or the child, so they are registered before
# ours.
if "GRPC_ENABLE_FORK_SUPPORT" in os.environ:
    grpc.insecure_channel("localhost").close()
if hasattr(os, "register_at_fork"):  # pragma: no branch - absent on Windows only
    os.register_at_fork(
        before=_before_fork, after_in_parent=_after_fork, after_in_child=_after_fork_in_child
    )
restart_after_other_hooks()
