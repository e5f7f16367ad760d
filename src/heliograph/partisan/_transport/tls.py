# SPDX-License-Identifier: Apache-2.0
"""Mutual TLS (mTLS) between nodes, with automatic reloading of rotated certificates."""

from __future__ import annotations

import logging
import math
import ssl
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from heliograph._util.hosts import explain_tls_error
from heliograph._util.public_classes import set_module

_log: Final = logging.getLogger("heliograph.partisan")
_WARNING_INTERVAL_S: Final = 60.0
"""Minimum time between warnings about a certificate that peers will reject."""
_VALIDITY_PERIOD_ERRORS: Final = frozenset({9, 10})
"""OpenSSL's X509_V_ERR_CERT_NOT_YET_VALID and X509_V_ERR_CERT_HAS_EXPIRED."""

type _Fingerprint = tuple[int, int, int]
"""The modification time, size and inode of a file."""


@set_module("heliograph.partisan")
@dataclass(frozen=True, slots=True)
class Tls:
    """Mutual TLS settings: both sides of every connection present a certificate.

    A running node reloads the files when they change, and uses them for new connections.

    Attributes:
        certificate: Path to a PEM file with the node's certificate and any intermediates.
        key: Path to the private key, or None if the certificate file contains it.
        ca_file: Path to a PEM file of trusted CA certificates.
        password: The password of an encrypted private key.
        bind_names: Whether a peer's node name must appear in its certificate, either as the common
            name or as a subject alternative name of type DNS, URI or email (a name such as
            `n1@127.0.0.1` has the form of an email address).

    Raises:
        ValueError: `certificate` or `ca_file` is empty.
    """

    certificate: Path | str
    ca_file: Path | str
    key: Path | str | None = None
    password: str | None = field(default=None, repr=False)
    bind_names: bool = False

    def __post_init__(self) -> None:
        if not self.certificate or not self.ca_file:
            raise ValueError("TLS needs both a certificate and a CA file, but a path is empty")

    def server_context(self) -> ssl.SSLContext:
        """Create the SSL context for incoming connections.

        Raises:
            OSError: A file cannot be read.
            ssl.SSLError: A certificate or key is invalid.
        """
        return self._context(ssl.PROTOCOL_TLS_SERVER)

    def client_context(self) -> ssl.SSLContext:
        """Create the SSL context for outgoing connections.

        Host name verification is disabled, because nodes connect to the IP addresses in the
        membership. Use `bind_names` to verify a peer's identity.

        Raises:
            OSError: A file cannot be read.
            ssl.SSLError: A certificate or key is invalid.
        """
        return self._context(ssl.PROTOCOL_TLS_CLIENT)

    def _context(self, protocol: int) -> ssl.SSLContext:
        context = ssl.SSLContext(protocol)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.check_hostname = False
        context.verify_mode = ssl.CERT_REQUIRED
        key = self.certificate if self.key is None else self.key
        # The `ssl` module's errors don't include the file name.
        with _annotate_file_errors("certificates", self.ca_file):
            context.load_verify_locations(self.ca_file)
        with _annotate_file_errors("a certificate with its key", self.certificate, key):
            context.load_cert_chain(self.certificate, key, self.password)
        return context


class Certificates:
    """A node's SSL contexts, which are reloaded when the certificate files change.

    Args:
        tls: The TLS settings.
        node: The node name, for log messages.

    Raises:
        OSError: A file cannot be read.
        ssl.SSLError: A certificate or key is invalid.
    """

    def __init__(self, tls: Tls, node: str) -> None:
        self._tls = tls
        self._node = node
        self._loaded_fingerprints = self._fingerprints()
        self._failed_fingerprints: list[_Fingerprint] | None = None
        self._client = tls.client_context()
        self._newest_server = tls.server_context()
        self._inspect()
        self._warn_at = 0.0
        self._warn_if_invalid()
        self.server: ssl.SSLContext = tls.server_context()
        """The listener's context, which switches each connection to the latest certificate."""
        self.server.sni_callback = self._accept

    @property
    def client(self) -> ssl.SSLContext:
        """The context for the next outgoing connection."""
        self._reload_if_changed()
        return self._client

    @property
    def refusal(self) -> str:
        """A hint at why a peer closed a connection, since the peer doesn't report a reason."""
        detail = f", as this node would: {self._verify_error}" if self._verify_error else ""
        return f"it rejects this node's certificate{detail}"

    def _accept(self, connection: ssl.SSLObject, name: str | None, _: ssl.SSLContext) -> None:  # noqa: ARG002 - as `ssl` calls it
        self._reload_if_changed()
        connection.context = self._newest_server

    def _reload_if_changed(self) -> None:
        fingerprints = self._fingerprints()
        if fingerprints != self._loaded_fingerprints:
            self._reload(fingerprints)
        self._warn_if_invalid()

    def _reload(self, fingerprints: list[_Fingerprint]) -> None:
        try:
            client = self._tls.client_context()
            server = self._tls.server_context()
        except OSError as error:
            # The key may not have been replaced yet, or not be readable yet. The next connection
            # retries, because correcting a file's permissions doesn't change its fingerprint.
            if fingerprints != self._failed_fingerprints:
                self._failed_fingerprints = fingerprints
                _log.warning("%s keeps using its previous certificate: %s", self._node, error)
            return
        self._loaded_fingerprints = fingerprints
        self._client = client
        self._newest_server = server
        self._inspect()
        self._warn_at = 0.0
        _log.info("%s uses the renewed certificate in %s", self._node, self._tls.certificate)

    def _inspect(self) -> None:
        self._expires_at, self._names, self._verify_error = inspect_certificate(
            self._client, self._newest_server
        )

    def _warn_if_invalid(self) -> None:
        """Warn if peers will reject the certificate, because they can't tell this node why."""
        now = time.time()
        if now < self._warn_at:
            return
        if not self._expires_at:
            self._inspect()  # a certificate that was not valid yet may be valid by now
        if now >= self._expires_at:
            problem = "has expired, or is not valid yet"
        elif self._tls.bind_names and self._names and self._node not in self._names:
            problem = f"is for {' and '.join(sorted(self._names))}"
        else:
            return
        self._warn_at = now + _WARNING_INTERVAL_S
        _log.warning(
            "%s: the certificate in %s %s. Other nodes will reject new connections with this node."
            " Replace the file; a running node reloads it automatically",
            self._node,
            self._tls.certificate,
            problem,
        )

    def _fingerprints(self) -> list[_Fingerprint]:
        fingerprints = []
        for file in (self._tls.certificate, self._tls.key, self._tls.ca_file):
            with suppress(OSError):  # the file is being replaced
                if file is not None:
                    status = Path(file).stat()
                    fingerprints.append((status.st_mtime_ns, status.st_size, status.st_ino))
        return fingerprints


def inspect_certificate(
    client: ssl.SSLContext, server: ssl.SSLContext
) -> tuple[float, frozenset[str], str]:
    """Return the expiry time, the names and the verification error of a node's own certificate.

    The expiry time is a Unix timestamp, or 0 if the certificate is outside its validity period.
    The names are empty if the node cannot verify the certificate.

    `ssl` only exposes a peer's certificate, so the node performs a handshake with itself in memory.
    An issuer that this node doesn't trust is not necessarily an error, because peers may trust it.
    """
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    client_side = client.wrap_bio(to_client, to_server)
    server_side = server.wrap_bio(to_server, to_client, server_side=True)
    try:
        for side in (client_side, server_side) * 3:
            with suppress(ssl.SSLWantReadError):
                side.do_handshake()
    except ssl.SSLCertVerificationError as error:
        expires_at = 0.0 if error.verify_code in _VALIDITY_PERIOD_ERRORS else math.inf
        return expires_at, frozenset(), explain_tls_error(error).replace("its certificate", "it")
    except ssl.SSLError:
        return math.inf, frozenset(), ""
    certificate = client_side.getpeercert() or {}
    expires_at = ssl.cert_time_to_seconds(str(certificate["notAfter"]))
    return expires_at, certified_names(certificate), ""


@contextmanager
def _annotate_file_errors(expected_content: str, *files: Path | str) -> Iterator[None]:
    """Add the file names to errors from loading them."""
    for file in files:
        Path(file).open("rb").close()
    try:
        yield
    except ssl.SSLError as error:
        names = " and ".join(dict.fromkeys(map(str, files)))
        text = f"{names}: not {expected_content} in PEM: {error.reason or error.strerror}"
        raise ssl.SSLError(error.errno, text) from error


def certified_names(certificate: Any) -> frozenset[str]:
    """Return the common and alternative names in the result of `ssl.SSLSocket.getpeercert`."""
    if not certificate:
        return frozenset()
    names = [
        value
        for part in certificate.get("subject", ())
        for key, value in part
        if key == "commonName"
    ]
    names += [
        value
        for kind, value in certificate.get("subjectAltName", ())
        if kind in {"DNS", "URI", "email"}
    ]
    return frozenset(names)
