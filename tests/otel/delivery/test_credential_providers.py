# SPDX-License-Identifier: Apache-2.0
"""The export authenticates with the credential provider that an environment variable names."""

from __future__ import annotations

import sys
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import grpc
import pytest
import requests
import trustme

from heliograph.otel._delivery.delivery_policy import ExportStatus
from heliograph.otel._delivery.transport import Poster
from heliograph.otel._process.lazy_imports import import_lock
from heliograph.otel._settings.configuration import Options, resolve_settings
from tests.support.bakery import bakery_catalog
from tests.support.exporting import exporting, unreachable_endpoint
from tests.support.scripted_collector import Response

HTTP_VARIABLE = "OTEL_PYTHON_EXPORTER_OTLP_HTTP_CREDENTIAL_PROVIDER"
GRPC_VARIABLE = "OTEL_PYTHON_EXPORTER_OTLP_GRPC_CREDENTIAL_PROVIDER"


def create_session():
    session = requests.Session()
    session.headers["authorization"] = "Bearer token"
    return session


@pytest.fixture
def provider(tmp_path, monkeypatch):
    """The module of an installed provider named `cloud`, whose `create` a test may replace."""
    metadata = tmp_path / "cloud_auth-1.dist-info"
    metadata.mkdir()
    (metadata / "METADATA").write_text("Metadata-Version: 2.1\nName: cloud-auth\nVersion: 1\n")
    (metadata / "entry_points.txt").write_text(
        "[opentelemetry_otlp_credential_provider]\ncloud = cloud_auth:create\n"
    )
    module = SimpleNamespace(create=create_session)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setitem(sys.modules, "cloud_auth", module)
    return module


@pytest.fixture
def create_poster(provider):
    """A factory for posters that use the provider, and that are closed after the test."""
    posters = []

    def create(endpoint, **options):
        variables = {HTTP_VARIABLE: "cloud", GRPC_VARIABLE: "cloud"}
        settings = resolve_settings(Options(endpoint=endpoint, **options), variables, strict=True)
        posters.append(Poster("traces", settings.destinations["traces"], "test"))
        return posters[-1]

    yield create
    for poster in posters:
        poster.close()


@pytest.mark.usefixtures("provider")
def test_http_requests_carry_the_sessions_credentials(receiver, monkeypatch):
    monkeypatch.setenv(HTTP_VARIABLE, "cloud")
    options = {"headers": {"tenant": "blue"}, "compression": "gzip"}
    with (
        exporting(receiver, bakery_catalog(), **options) as app,
        app.telemetry.span("bakery.bake", {"oven": "stone"}),
    ):
        pass

    [request] = receiver.requests("traces")
    assert request.headers["authorization"] == "Bearer token"
    assert request.headers["tenant"] == "blue"
    assert len(receiver.accepted("traces")) == 1


@pytest.mark.medium
def test_retry_after_is_honored_through_a_session(create_poster, receiver):
    receiver.enqueue(Response(503, headers={"Retry-After": "7"}))

    result = create_poster(receiver.endpoint()).post(b"")

    assert (result.status, result.retry_after) == (ExportStatus.RETRYABLE, 7)


@pytest.mark.medium
def test_refused_connection_is_retryable_through_a_session(create_poster):
    result = create_poster(unreachable_endpoint()).post(b"")

    assert (result.status, result.code) == (ExportStatus.RETRYABLE, "unreachable")


@pytest.mark.medium
@pytest.mark.parametrize(
    ("failure", "code"),
    [
        (RuntimeError("token expired"), "unreachable"),
        (requests.ReadTimeout(), "timeout"),
        (requests.exceptions.SSLError("untrusted"), "tls"),
    ],
)
def test_session_failure_is_retryable(failure, code, provider, create_poster, receiver):
    def authenticate(_request):
        raise failure

    session = requests.Session()
    session.auth = authenticate
    provider.create = lambda: session

    result = create_poster(receiver.endpoint()).post(b"")

    assert (result.status, result.code) == (ExportStatus.RETRYABLE, code)


@pytest.mark.medium
def test_failed_provider_is_called_again_for_the_next_attempt(provider, create_poster, receiver):
    provider.create = dict
    poster = create_poster(receiver.endpoint())

    result = poster.post(b"")
    assert result.status is ExportStatus.RETRYABLE
    assert "expected a Session" in result.text
    assert receiver.requests("traces") == []

    provider.create = create_session
    assert poster.post(b"").status is ExportStatus.DELIVERED


@pytest.mark.medium
def test_grpc_calls_carry_the_providers_credentials(provider, create_poster):
    authority = trustme.CA()
    certificate = authority.issue_cert("127.0.0.1")
    provider.create = lambda: grpc.composite_channel_credentials(
        grpc.ssl_channel_credentials(authority.cert_pem.bytes()),
        grpc.access_token_call_credentials("token"),
    )
    metadata = {}

    def export(_request, context):
        metadata.update(context.invocation_metadata())
        return b""

    handler = grpc.method_handlers_generic_handler(
        "opentelemetry.proto.collector.trace.v1.TraceService",
        {"Export": grpc.unary_unary_rpc_method_handler(export)},
    )
    key_pair = certificate.private_key_pem.bytes(), certificate.cert_chain_pems[0].bytes()
    with ThreadPoolExecutor(1) as executor:
        server = grpc.server(executor, [handler])
        port = server.add_secure_port("127.0.0.1:0", grpc.ssl_server_credentials([key_pair]))
        server.start()
        try:
            result = create_poster(f"https://127.0.0.1:{port}", protocol="grpc").post(b"")
        finally:
            server.stop(None).wait()

    assert result.status is ExportStatus.DELIVERED
    assert metadata["authorization"] == "Bearer token"


def test_grpc_provider_without_tls_is_reported(caplog):
    settings = resolve_settings(Options(protocol="grpc"), {GRPC_VARIABLE: "cloud"})

    assert settings.destinations["traces"].credential_provider is None
    assert GRPC_VARIABLE in caplog.text


@pytest.mark.medium
@pytest.mark.usefixtures("provider")
def test_missing_provider_disables_only_its_signal(caplog):
    logs_variable = "OTEL_PYTHON_EXPORTER_OTLP_HTTP_LOGS_CREDENTIAL_PROVIDER"

    settings = resolve_settings(Options(), {HTTP_VARIABLE: "cloud", logs_variable: "absent"})

    assert list(settings.destinations) == ["traces", "metrics"]
    assert logs_variable in caplog.text


@pytest.mark.medium
def test_provider_is_imported_with_the_lock_that_a_fork_waits_for(
    create_poster, receiver, monkeypatch
):
    was_locked = []

    class LazyModule:
        @property
        def create(self):
            with ThreadPoolExecutor(1) as pool:
                was_locked.append(not pool.submit(is_import_lock_free).result())
            return create_session

    def is_import_lock_free():
        if acquired := import_lock.acquire(blocking=False):
            import_lock.release()
        return acquired

    monkeypatch.setitem(sys.modules, "cloud_auth", LazyModule())

    assert create_poster(receiver.endpoint()).post(b"").status is ExportStatus.DELIVERED
    assert was_locked == [True, True]  # during setup, and before the first request
