# SPDX-License-Identifier: Apache-2.0
"""Authenticates the export with a credential provider, as OpenTelemetry's exporters do.

A credential provider is an entry point that returns a `requests.Session` for HTTP, or
`grpc.ChannelCredentials` for gRPC. Each sender calls it before its first request, so that a forked
child doesn't share its parent's connections. A provider may depend on a token service, so its
failures are treated as an outage, and the data stays queued.
"""

from __future__ import annotations

from contextlib import suppress
from functools import lru_cache
from importlib import import_module
from importlib.metadata import EntryPoint, entry_points
from typing import Any

import requests

from heliograph.otel._delivery.delivery_policy import Exporter, ExportResult, ExportStatus
from heliograph.otel._delivery.http_session import SessionClient
from heliograph.otel._delivery.http_settings import preload_settings
from heliograph.otel._delivery.http_transport import HttpExporter
from heliograph.otel._process.lazy_imports import import_lock
from heliograph.otel._settings.configuration import CREDENTIAL_PROVIDER_GROUP, Destination, Signal


class AuthenticatedExporter:
    """Creates the protocol's exporter as soon as the credential provider succeeds."""

    def __init__(self, signal: Signal, destination: Destination, user_agent: str) -> None:
        self._signal: Signal = signal
        self._destination = destination
        self._user_agent = user_agent
        self._exporter: Exporter | None = None
        self._closed = False
        if destination.protocol == "grpc":
            # Imported now, because gRPC's fork hooks have to be registered before ours.
            import_module("heliograph.otel._delivery.grpc_transport")
        else:
            preload_settings(destination)
        with suppress(Exception):  # each export tries again, and reports the failure
            _load_provider(destination.credential_provider)

    def export(self, request: bytes) -> ExportResult:
        if self._exporter is None:
            try:
                self._exporter = self._create_exporter()
            except Exception as failure:  # noqa: BLE001 - a provider may raise anything
                name = self._destination.credential_provider
                text = f"the credential provider {name!r} failed: {failure!r}"
                return ExportResult(ExportStatus.RETRYABLE, "unreachable", text)
            if self._closed:  # another thread called `close` while the provider was running
                self._exporter.close()
        return self._exporter.export(request)

    def close(self) -> None:
        self._closed = True
        if self._exporter is not None:
            self._exporter.close()

    def _create_exporter(self) -> Exporter:
        destination = self._destination
        provider = _load_provider(destination.credential_provider)
        # The call may wait for a token service, so it must not hold up a fork.
        credentials = provider()
        if destination.protocol == "grpc":
            import grpc  # noqa: PLC0415 - an optional package

            from heliograph.otel._delivery.grpc_transport import GrpcExporter  # noqa: PLC0415 - needs an extra

            _check_type(credentials, grpc.ChannelCredentials)
            return GrpcExporter(self._signal, destination, self._user_agent, credentials)
        _check_type(credentials, requests.Session)
        session = SessionClient(credentials, destination)
        return HttpExporter(destination, self._user_agent, session)


def _load_provider(name: str | None) -> Any:
    with import_lock:
        return _find_entry_point(name).load()


@lru_cache(maxsize=8)  # a forked child may be unable to read the installation
def _find_entry_point(name: str) -> EntryPoint:
    return entry_points(group=CREDENTIAL_PROVIDER_GROUP)[name]


def _check_type(credentials: object, expected: type) -> None:
    if not isinstance(credentials, expected):
        raise TypeError(f"expected a {expected.__name__}, got {type(credentials).__name__}")
