# SPDX-License-Identifier: Apache-2.0
"""The doctor checks a gateway's peers, its certificate and its membership file."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from queue import Queue
from threading import Event, Thread
from typing import Any

import anyio
import anyio.to_thread
import pytest
import trustme

from heliograph.apps.doctor import Finding
from heliograph.partisan import Node
from heliograph.partisan._addresses import parse_address
from tests.apps.doctor.support import (
    diagnose,
    fake_gateway,
)
from tests.support.ports import free_port
from tests.support.timeouts import WAIT_TIMEOUT_S

LOCAL = "g1@127.0.0.1"
PEER = "g2@127.0.0.1"
SECRET = "0123456789abcdef" * 4
TLS = {"certificate": "g1.pem", "ca_file": "ca.pem"}


@contextmanager
def running_node(name: str, **options: Any) -> Iterator[int]:
    """Run a node in a separate thread, and yield its port."""
    ports: Queue[int] = Queue()
    done = Event()

    async def run() -> None:
        async with Node(name, **options) as node:
            ports.put(parse_address(node.listen_addrs[0])[1])
            await anyio.to_thread.run_sync(done.wait)

    thread = Thread(target=anyio.run, args=(run,))
    thread.start()
    try:
        yield ports.get(timeout=WAIT_TIMEOUT_S)
    finally:
        done.set()
        thread.join()


def cluster_with(peer_port: int, **settings: Any) -> dict[str, Any]:
    listen = f"127.0.0.1:{free_port()}"
    seeds = {LOCAL: listen, PEER: f"127.0.0.1:{peer_port}"}
    return {"name": LOCAL, "listen": listen, "seeds": seeds, **settings}


def write_certificates(directory: Path, name: str = LOCAL, **options: Any) -> None:
    ca = trustme.CA()
    ca.cert_pem.write_to_path(directory / "ca.pem")
    certificate = ca.issue_cert(name, **options)
    certificate.private_key_and_cert_chain_pem.write_to_path(directory / "g1.pem")


class TestPeers:
    def test_running_peer_is_ok(self, tmp_path: Path) -> None:
        with running_node(PEER) as port:
            (finding,) = diagnose(tmp_path, "peer", cluster=cluster_with(port))

        assert (finding.status, finding.subject) == ("ok", f"{PEER} at 127.0.0.1:{port}")

    def test_stopped_peer_fails(self, tmp_path: Path) -> None:
        (finding,) = diagnose(tmp_path, "peer", cluster=cluster_with(free_port()))

        assert finding.status == "failed"
        assert "start it" in finding.fix

    def test_other_node_at_the_address_is_named(self, tmp_path: Path) -> None:
        with running_node("g3@127.0.0.1") as port:
            (finding,) = diagnose(tmp_path, "peer", cluster=cluster_with(port))

        assert (finding.status, finding.text) == ("failed", "g3@127.0.0.1 listens there")

    @pytest.mark.medium
    def test_unresponsive_peer_fails(self, tmp_path: Path) -> None:
        with socket.create_server(("127.0.0.1", 0)) as peer:
            cluster = cluster_with(peer.getsockname()[1])
            (finding,) = diagnose(tmp_path, "peer", cluster=cluster, timeout=0.1)

        assert (finding.status, finding.text) == ("failed", "no response within 0.1 s")

    @pytest.mark.parametrize(
        ("local_secret", "peer_secret", "status"),
        [(SECRET, None, "failed"), (None, SECRET, "absent"), (SECRET, SECRET[::-1], "absent")],
        ids=["only local", "only peer", "different"],
    )
    def test_peer_with_another_secret_is_not_ok(
        self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, local_secret, peer_secret, status
    ) -> None:
        with running_node(PEER, secret=peer_secret) as port:
            if local_secret is not None:
                monkeypatch.setenv("HELIOGRAPH_CLUSTER_SECRET", local_secret)
            (finding,) = diagnose(tmp_path, "peer", cluster=cluster_with(port))

        assert finding.status == status

    def test_connection_of_the_running_gateway_verifies_the_secret(self, tmp_path: Path) -> None:
        with (
            running_node(PEER, secret=SECRET) as port,
            fake_gateway(
                tmp_path, {"members": {PEER: "up"}}, cluster=cluster_with(port)
            ) as sections,
        ):
            (finding,) = diagnose(tmp_path, "peer", **sections)

        assert finding.status == "ok"

    @pytest.mark.medium
    def test_peer_with_an_unknown_ca_fails(self, tmp_path: Path) -> None:
        write_certificates(tmp_path)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        trustme.CA().issue_cert(PEER).configure_cert(context)

        def accept_one(server: socket.socket) -> None:
            connection, _ = server.accept()
            with connection, pytest.raises(OSError):  # noqa: PT011 - an alert or a reset
                context.wrap_socket(connection, server_side=True)

        with socket.create_server(("127.0.0.1", 0)) as server:
            thread = Thread(target=accept_one, args=(server,))
            thread.start()
            cluster = cluster_with(server.getsockname()[1], tls=TLS)
            (finding,) = diagnose(tmp_path, "peer", cluster=cluster)
            thread.join()

        assert finding.status == "failed"
        assert "unknown CA" in finding.text

    def test_peer_is_not_blamed_for_a_missing_local_certificate(self, tmp_path: Path) -> None:
        (finding,) = diagnose(tmp_path, "peer", cluster=cluster_with(free_port(), tls=TLS))

        assert (finding.status, finding.checked) == ("absent", False)


class TestCertificate:
    def check(self, directory: Path, **settings: Any) -> Finding:
        cluster = cluster_with(free_port(), tls={**TLS, **settings})
        (finding,) = diagnose(directory, "certificate", cluster=cluster)
        return finding

    def test_valid_certificate_is_ok(self, tmp_path: Path) -> None:
        write_certificates(tmp_path)

        assert self.check(tmp_path, bind_names=True).status == "ok"

    def test_missing_file_is_named(self, tmp_path: Path) -> None:
        finding = self.check(tmp_path)

        assert (finding.status, finding.subject) == ("failed", str(tmp_path / "ca.pem"))

    def test_invalid_file_is_named(self, tmp_path: Path) -> None:
        write_certificates(tmp_path)
        (tmp_path / "ca.pem").write_text("junk")

        assert "ca.pem: not certificates in PEM" in self.check(tmp_path).text

    @pytest.mark.medium
    def test_expired_certificate_fails(self, tmp_path: Path) -> None:
        write_certificates(tmp_path, not_after=datetime(2020, 1, 1, tzinfo=UTC))

        finding = self.check(tmp_path)

        assert finding.status == "failed"
        assert "expired" in finding.text

    def test_certificate_for_another_name_fails_with_bind_names(self, tmp_path: Path) -> None:
        write_certificates(tmp_path, PEER)

        assert self.check(tmp_path, bind_names=True).status == "failed"

    def test_certificate_from_another_ca_is_unchecked(self, tmp_path: Path) -> None:
        write_certificates(tmp_path)
        trustme.CA().cert_pem.write_to_path(tmp_path / "ca.pem")

        assert not self.check(tmp_path).checked


@pytest.mark.parametrize(
    ("state", "status"),
    [
        ("new", "ok"),
        ("missing/new", "failed"),
        ("boiler.yaml", "failed"),
        (".", "failed"),
        ("damaged", "absent"),
    ],
)
def test_membership_file_must_be_usable(tmp_path: Path, state: str, status: str) -> None:
    (tmp_path / "damaged").write_bytes(bytes(10))

    (finding,) = diagnose(tmp_path, "state", cluster=cluster_with(free_port(), state=state))

    assert finding.status == status
