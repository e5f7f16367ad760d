# SPDX-License-Identifier: Apache-2.0
"""Compresses an export request and makes one attempt to send it, over HTTP or gRPC."""

from __future__ import annotations

import gzip
import zlib

from heliograph._util.preloading import preload
from heliograph.otel._delivery.delivery_policy import Exporter, ExportResult, ExportStatus
from heliograph.otel._process.gevent_support import can_import_urllib3, keep_urllib3_patchable
from heliograph.otel._process.lazy_imports import import_lock, require_installed
lazy from heliograph.otel._delivery.credential_providers import AuthenticatedExporter
lazy from heliograph.otel._delivery.http_settings import preload_settings
lazy from heliograph.otel._delivery.http_transport import HttpExporter
lazy from heliograph.otel._settings.configuration import Destination, Signal


class _LazyHttpExporter:
    """Loads the HTTP client immediately, but reads the proxy settings at the first request."""

    def __init__(self, destination: Destination, user_agent: str) -> None:
        require_installed("urllib3", "certifi")
        if can_import_urllib3():
            preload(HttpExporter)
            preload_settings(destination)
        self._destination: Destination = destination
        self._user_agent: str = user_agent
        self._exporter: Exporter | None = None
        self._closed: bool = False

    def export(self, request: bytes) -> ExportResult:
        if self._exporter is None:
            # This imports requests if the application has configured a proxy since `configure`.
            with import_lock:
                try:
                    self._exporter = HttpExporter(self._destination, self._user_agent)
                except Exception as failure:  # noqa: BLE001 - importing runs arbitrary code
                    return import_failure(failure)
            if self._closed:  # `close` was called during the import
                self._exporter.close()
        return self._exporter.export(request)

    def close(self) -> None:
        self._closed = True
        if self._exporter is not None:
            self._exporter.close()


def import_failure(failure: Exception) -> ExportResult:
    """Return the result of an attempt for which a lazy import has failed.

    The data stays queued, because the cause may be temporary, such as a lack of file descriptors.
    """
    text = f"the exporter's dependencies can't be imported: {failure!r}"
    return ExportResult(ExportStatus.RETRYABLE, "unsendable", text)


class NullPoster:
    """Discards all requests, for applications that only use the live page."""

    def post(self, request: bytes, items: int) -> ExportResult:  # noqa: ARG002 - see `Poster`
        return ExportResult(ExportStatus.DELIVERED)

    def close(self) -> None:
        """Do nothing, because there is no connection."""


class Poster:
    """Sends one signal's requests to a collector, one at a time.

    Only one thread may call `post`, but any thread may call `close`. If `compressed` is true, the
    requests are passed in gzip format, as they are stored in the disk buffer.
    """

    def __init__(
        self, signal: Signal, destination: Destination, user_agent: str, *, compressed: bool = False
    ) -> None:
        self._compressed = compressed
        # gRPC does its own compression.
        self._compression = "none" if destination.protocol == "grpc" else destination.compression
        self._exporter: Exporter
        keep_urllib3_patchable()
        require_installed("google.protobuf", "google.rpc", "opentelemetry.proto")
        if destination.credential_provider is not None:
            self._exporter = AuthenticatedExporter(signal, destination, user_agent)
        elif destination.protocol == "grpc":
            # Imported now, because gRPC's fork hooks have to be registered before ours.
            from heliograph.otel._delivery.grpc_transport import GrpcExporter  # noqa: PLC0415 - needs an extra

            self._exporter = GrpcExporter(signal, destination, user_agent)
        else:
            self._exporter = _LazyHttpExporter(destination, user_agent)

    def post(self, request: bytes, items: int = 0) -> ExportResult:  # noqa: ARG002 - for the disk buffer
        """Make one attempt to send a request. This never raises."""
        try:
            return self._exporter.export(self._recompress(request))
        except Exception as failure:  # noqa: BLE001 - the sender thread must survive
            return ExportResult(
                ExportStatus.NON_RETRYABLE, "unsendable", f"the request can't be sent: {failure!r}"
            )

    def _recompress(self, request: bytes) -> bytes:
        if self._compressed and self._compression == "gzip":
            return request
        plain = gzip.decompress(request) if self._compressed else request
        if self._compression == "none":
            return plain
        return gzip.compress(plain) if self._compression == "gzip" else zlib.compress(plain)

    def close(self) -> None:
        self._exporter.close()
