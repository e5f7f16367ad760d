# SPDX-License-Identifier: Apache-2.0
"""Why a connection could not be made: certificates that only newer versions of Python refuse."""

from __future__ import annotations

import asyncio
import ssl
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from heliograph.modboss import Link, Tls, UnreachableError
from tests.support.virtual_time import real_time


@pytest.fixture
def lenient(tmp_path: Path) -> Path:
    """A server's certificate, and an authority whose constraints are not marked critical."""
    now = datetime.now(UTC)
    names = [
        x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, each)]) for each in ("plant", "plc")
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
    none = serialization.NoEncryption()
    secret = keys[1].private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, none
    )
    (tmp_path / "plc.pem").write_bytes(secret + pems[1])
    return tmp_path


@real_time
async def test_a_certificate_that_is_refused_since_python_3_13_says_so(lenient: Path) -> None:
    served = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    served.load_cert_chain(lenient / "plc.pem")
    strict = ssl.create_default_context(cafile=str(lenient / "plant.pem"))
    strict.verify_flags |= ssl.VERIFY_X509_STRICT  # the default since Python 3.13
    older = ssl.create_default_context(cafile=str(lenient / "plant.pem"))
    older.verify_flags &= ~ssl.VERIFY_X509_STRICT

    async def serve(_reader: Any, writer: asyncio.StreamWriter) -> None:
        writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0, ssl=served)
    async with server:
        port = server.sockets[0].getsockname()[1]
        where: dict[str, Any] = {"server_hostname": "plc.example"}
        async with Link(Tls("127.0.0.1", port, context=older, **where)) as link:
            await link.connect()
        async with Link(Tls("127.0.0.1", port, context=strict, **where)) as link:
            with pytest.raises(UnreachableError, match=r"Python 3\.13 and later .* context="):
                await link.connect()
