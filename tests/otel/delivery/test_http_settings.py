# SPDX-License-Identifier: Apache-2.0
"""The export honors the environment's proxy, `.netrc` and CA certificates."""

from __future__ import annotations

import select
import socket
import ssl
import threading
from base64 import b64encode
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
import trustme

from heliograph import Telemetry
from heliograph.otel import Backoff, Bridge, FlushResult
from heliograph.otel._delivery.http_settings import find_proxy
from tests.support.bakery import bakery_catalog
from tests.support.exporting import NEVER_S
from tests.support.scripted_collector import (
    Response,
    ScriptedCollector,
    serve_otlp_grpc,
    serve_otlp_http,
)
from tests.support.timeouts import WAIT_TIMEOUT_S


@pytest.fixture
def export(start_export: Callable[..., Bridge]) -> Callable[..., FlushResult]:
    """Try once to export one span to an endpoint."""

    def export(endpoint: str, **options: Any) -> FlushResult:
        telemetry = Telemetry()
        options |= {"signals": ["traces"], "backoff": Backoff(NEVER_S, NEVER_S)}
        bridge = start_export(endpoint, bakery_catalog(), telemetry=telemetry, **options)
        with telemetry.span("bakery.knead"):
            pass
        result = bridge.flush(WAIT_TIMEOUT_S)
        bridge.shutdown(0)
        return result

    return export


@pytest.mark.medium
@pytest.mark.parametrize("protocol", ["http/protobuf", "grpc"])
def test_loopback_endpoint_bypasses_the_proxy(
    protocol: str, export: Callable[..., FlushResult], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("http_proxy", "http://127.0.0.1:1")
    with (serve_otlp_grpc if protocol == "grpc" else serve_otlp_http)() as receiver:
        for host in ("127.0.0.1", "localhost"):
            assert export(f"http://{host}:{receiver.port}", protocol=protocol)


@pytest.mark.medium
def test_error_names_the_proxy(
    receiver: ScriptedCollector, export: Callable[..., FlushResult], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("http_proxy", f"http://me:secret@127.0.0.1:{receiver.port}")
    monkeypatch.delenv("no_proxy", raising=False)
    monkeypatch.delenv("NO_PROXY", raising=False)
    receiver.enqueue(Response(403))

    result = export("http://collector.example:4318")

    through = f"through the proxy http://127.0.0.1:{receiver.port}"
    assert result.errors == {"traces": f"HTTP status 403 Forbidden, {through}"}


@pytest.mark.medium
def test_netrc_does_not_replace_a_header(
    receiver: ScriptedCollector,
    export: Callable[..., FlushResult],
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
) -> None:
    file = tmp_path / "netrc"
    file.write_text("default login me password secret\n", encoding="utf-8")
    monkeypatch.setenv("NETRC", str(file))

    assert export(receiver.endpoint(), headers={"Authorization": "Bearer key"})

    (request,) = receiver.received
    assert request.headers["authorization"] == "Bearer key"


@pytest.mark.parametrize(
    ("entry", "expected"),
    [("", b"url:p@ss"), ("machine 127.0.0.1 login me password secret", b"me:secret")],
)
def test_credentials_come_from_netrc_or_the_url(
    entry, expected, receiver, export, monkeypatch, tmp_path
):
    (tmp_path / "netrc").write_text(entry, encoding="utf-8")
    monkeypatch.setenv("NETRC", str(tmp_path / "netrc"))

    assert export(f"http://url:p%40ss@127.0.0.1:{receiver.port}")

    (request,) = receiver.received
    assert request.headers["authorization"] == f"Basic {b64encode(expected).decode()}"


@pytest.mark.medium
def test_proxy_gets_its_credentials(receiver, export, monkeypatch):
    monkeypatch.setenv("http_proxy", f"http://me:secret@127.0.0.1:{receiver.port}")
    monkeypatch.setenv("no_proxy", "other.example")

    export("http://collector.example:4318")

    assert receiver.received[0].headers["proxy-authorization"] == "Basic bWU6c2VjcmV0"


@pytest.mark.medium
def test_proxy_without_a_scheme_gets_its_credentials(receiver, export, monkeypatch):
    monkeypatch.setenv("http_proxy", f"me:secret@127.0.0.1:{receiver.port}")
    monkeypatch.setenv("no_proxy", "other.example")

    assert export("http://collector.example:4318")
    assert receiver.received[0].headers["proxy-authorization"] == "Basic bWU6c2VjcmV0"


@pytest.mark.medium
@pytest.mark.parametrize(
    "proxy",
    [
        "me:secret@127.0.0.1:1",
        "me:secret@127.0.0.1:port",
        "me:secret@",
        "gopher://me:secret@127.0.0.1:1",
        "http://me:secret/1@127.0.0.1:1",
        "http://me:secret#1@127.0.0.1:1",
        "http://me:[secret]@127.0.0.1:1",
        "http://localhost:1/secret@127.0.0.1:1",
    ],
)
def test_proxy_password_is_never_reported(proxy, export, monkeypatch, caplog):
    monkeypatch.setenv("http_proxy", proxy)
    monkeypatch.setenv("no_proxy", "other.example")

    error = export("http://collector.example:4318").errors["traces"]

    assert "proxy" in error.lower()
    assert "secret" not in error + caplog.text


def test_no_proxy_accepts_address_ranges(monkeypatch):
    monkeypatch.setenv("https_proxy", "proxy.example:3128")
    monkeypatch.setenv("no_proxy", "192.0.2.0/25")

    assert find_proxy("https://192.0.2.1") is None
    assert find_proxy("https://192.0.2.200").endswith("proxy.example:3128")


@pytest.mark.medium
def test_invalid_proxy_fails_the_export_instead_of_configure(export, monkeypatch):
    monkeypatch.setenv("http_proxy", "gopher://127.0.0.1:1")
    monkeypatch.setenv("no_proxy", "other.example")

    assert "unsupported scheme gopher" in export("http://collector.example").errors["traces"]


def tunnel(listener, port, targets):
    """Serve one CONNECT request, relaying it to a local port whatever its target."""
    client, _ = listener.accept()
    with client, socket.create_connection(("127.0.0.1", port)) as server:
        with client.makefile("rb") as head:
            targets.append(head.readline().split()[1])
            while head.readline().strip():
                pass
        client.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
        peers = {client: server, server: client}
        with suppress(OSError):
            while ready := select.select(list(peers), [], [], WAIT_TIMEOUT_S)[0]:
                if not (data := ready[0].recv(65536)):
                    return
                peers[ready[0]].sendall(data)


@pytest.mark.medium
@pytest.mark.parametrize("variable", ["REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE"])
def test_mutual_tls_through_a_proxy(variable, export, monkeypatch, tmp_path):
    authority, targets = trustme.CA(), []
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.verify_mode = ssl.CERT_REQUIRED
    authority.configure_trust(context)
    authority.issue_cert("collector.example").configure_cert(context)
    trusted, client = str(tmp_path / "ca.pem"), str(tmp_path / "client.pem")
    authority.cert_pem.write_to_path(trusted)
    authority.issue_cert("shop.example").private_key_and_cert_chain_pem.write_to_path(client)
    monkeypatch.delenv("REQUESTS_CA_BUNDLE", raising=False)
    monkeypatch.setenv(variable, trusted)
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE", client)
    monkeypatch.setenv("no_proxy", "other.example")

    with serve_otlp_http(tls=context) as receiver, socket.create_server(("127.0.0.1", 0)) as proxy:
        monkeypatch.setenv("https_proxy", f"http://127.0.0.1:{proxy.getsockname()[1]}")
        relay = threading.Thread(target=tunnel, args=(proxy, receiver.port, targets), daemon=True)
        relay.start()

        assert export("https://collector.example:4318")

        relay.join(WAIT_TIMEOUT_S)
    assert targets == [b"collector.example:4318"]


@pytest.mark.medium
def test_trusted_certificates_may_be_a_directory(export, monkeypatch, tmp_path):
    authority = trustme.CA(organization_name="shop", organization_unit_name="ca")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1").configure_cert(context)
    # OpenSSL looks a certificate up by the hash of its subject.
    authority.cert_pem.write_to_path(str(tmp_path / "3ce21032.0"))
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_CERTIFICATE", str(tmp_path))

    with serve_otlp_http(tls=context) as receiver:
        assert export(f"https://127.0.0.1:{receiver.port}")
        assert len(receiver.accepted("traces")) == 1
