# SPDX-License-Identifier: Apache-2.0
"""Opening connections: link-local addresses, legacy certificates, and many open files."""

from __future__ import annotations

import asyncio
import os
import ssl
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from heliograph.modboss import Link, Tcp, Tls, UnreachableError
from tests.support.modbus import scripted_server
from tests.support.virtual_time import real_time


@pytest.fixture
def legacy_certificates(tmp_path: Path) -> Path:
    """Create a server certificate, and a CA whose basic constraints are not marked critical."""
    now = datetime.now(UTC)
    names = [
        x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])
        for common_name in ("plant", "plc")
    ]
    keys = [ec.generate_private_key(ec.SECP256R1()) for _ in names]
    pems = []
    for name, key in zip(names, keys, strict=True):
        certificate = (
            x509.CertificateBuilder()
            .subject_name(name)
            .issuer_name(names[0])
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - timedelta(days=1))
            .not_valid_after(now + timedelta(days=1))
            .add_extension(x509.BasicConstraints(name is names[0], None), critical=False)
            .add_extension(x509.SubjectAlternativeName([x509.DNSName("plc.example")]), False)
            .sign(keys[0], hashes.SHA256())
        )
        pems.append(certificate.public_bytes(serialization.Encoding.PEM))
    (tmp_path / "plant.pem").write_bytes(pems[0])
    no_encryption = serialization.NoEncryption()
    secret = keys[1].private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, no_encryption
    )
    (tmp_path / "plc.pem").write_bytes(secret + pems[1])
    return tmp_path


@pytest.mark.medium
@real_time
async def test_strict_verification_error_suggests_a_custom_context(
    legacy_certificates: Path,
) -> None:
    server_context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server_context.load_cert_chain(legacy_certificates / "plc.pem")
    strict = ssl.create_default_context(cafile=str(legacy_certificates / "plant.pem"))
    strict.verify_flags |= ssl.VERIFY_X509_STRICT
    older = ssl.create_default_context(cafile=str(legacy_certificates / "plant.pem"))
    older.verify_flags &= ~ssl.VERIFY_X509_STRICT

    async def serve(_reader: Any, writer: asyncio.StreamWriter) -> None:
        writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0, ssl=server_context)
    async with server:
        port = server.sockets[0].getsockname()[1]
        where: dict[str, Any] = {"server_hostname": "plc.example"}
        async with Link(Tls("127.0.0.1", port, context=older, **where)) as link:
            await link.connect()
        async with Link(Tls("127.0.0.1", port, context=strict, **where)) as link:
            with pytest.raises(UnreachableError, match=r"strict checks .* context="):
                await link.connect()


@real_time
async def test_link_local_address_keeps_its_zone(monkeypatch: pytest.MonkeyPatch) -> None:
    connect = AsyncMock(side_effect=ConnectionRefusedError)
    monkeypatch.setattr(asyncio.get_running_loop(), "create_connection", connect)

    with pytest.raises(UnreachableError):
        await Link(Tcp("fe80::1%1")).connect()

    assert connect.call_args.args[1:] == ("fe80::1%1", 502)


@contextmanager
def descriptors_in_use(*, below: int) -> Iterator[None]:
    resource = pytest.importorskip("resource")
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    with ExitStack() as stack:
        try:
            resource.setrlimit(resource.RLIMIT_NOFILE, (2 * below, limits[1]))
        except ValueError:
            pytest.skip("the hard limit on open files is too low")
        stack.callback(resource.setrlimit, resource.RLIMIT_NOFILE, limits)
        while stack.enter_context(Path(os.devnull).open("rb")).fileno() < below - 1:
            pass
        yield


# At 1,023, the port itself is within the range of `select`, but pyserial's pipe is not.
@pytest.mark.parametrize("first_free", [1023, 1100])
@real_time
async def test_serial_port_beyond_the_range_of_select_is_rejected(first_free: int) -> None:
    async with scripted_server([42], over="rtu") as server, Link(server.transport) as link:
        with (
            descriptors_in_use(below=first_free),
            pytest.raises(UnreachableError, match="open files"),
        ):
            await link.unit(1).read("holding_register", 0, 1)

        assert not server.device.requests
