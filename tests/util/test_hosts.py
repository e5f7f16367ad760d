# SPDX-License-Identifier: Apache-2.0
"""Addresses, loopback detection, and explanations of TLS errors."""

from __future__ import annotations

import ssl

import pytest
from urllib3.exceptions import SSLError

from heliograph._util.hosts import (
    explain_strict_verification,
    explain_tls_error,
    format_address,
    is_loopback,
    split_address,
)
from heliograph.otel._delivery.http_transport import _classify_exception


def verification_error(code: int) -> ssl.SSLCertVerificationError:
    error = ssl.SSLCertVerificationError(1, "certificate verify failed")
    error.verify_code = code
    return error


@pytest.mark.parametrize(
    ("error", "strict"),
    [
        (verification_error(89), True),
        (verification_error(10), False),
        (ssl.SSLError(1, "eof"), False),
        (None, False),
    ],
    ids=["not critical", "expired", "no certificate", "nothing"],
)
def test_only_strict_verification_errors_mention_the_strict_checks(
    error: BaseException | None, strict: bool
) -> None:
    assert ("strict" in explain_strict_verification(error)) == strict


@pytest.mark.parametrize(
    ("code", "reason"),
    [(10, "has expired, or its CA"), (20, "unknown CA"), (64, "another host"), (89, "strict")],
)
def test_rejection_of_the_peer_certificate_is_explained(code: int, reason: str) -> None:
    assert reason in explain_tls_error(verification_error(code))


def test_rejection_of_the_local_certificate_is_explained() -> None:
    error = ssl.SSLError(1, "alert")
    error.reason = "SSLV3_ALERT_CERTIFICATE_EXPIRED"

    assert "the local certificate has expired" in explain_tls_error(error)
    assert "eof" in explain_tls_error(ssl.SSLError(1, "eof"))


def test_failed_export_explains_strict_verification() -> None:
    result = _classify_exception(SSLError(verification_error(89)))

    assert "certificate verify failed" in result.text
    assert "VERIFY_X509_STRICT" in result.text


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("127.0.0.1", True),
        ("[::1]", True),
        ("LocalHost", True),
        ("::ffff:127.0.0.1", True),
        ("::ffff:10.0.0.1", False),
        ("10.0.0.1", False),
        ("a", False),
    ],
)
def test_only_localhost_and_loopback_addresses_are_loopback(text: str, *, expected: bool) -> None:
    assert is_loopback(text) is expected


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("plc.example:502", ("plc.example", 502)),
        ("127.0.0.1:0", ("127.0.0.1", 0)),
        (":80", ("", 80)),
        ("[::1]:80", ("::1", 80)),
        ("[fe80::1%eth0]:80", ("fe80::1%eth0", 80)),
        ("::1:80", ("::1", 80)),
        (":::80", ("::", 80)),
    ],
)
@pytest.mark.parametrize("default_port", [None, 53])
def test_split_address_returns_the_host_and_the_port(
    text: str, default_port: int | None, expected: tuple[str, int]
) -> None:
    assert split_address(text, default_port) == expected


@pytest.mark.parametrize("host", ["plc", "10.0.0.1", "::1", "[::1]", "2001:db8:0:0:0:0:0:1"])
def test_split_address_uses_the_default_port(host: str) -> None:
    assert split_address(host, 53) == (host.strip("[]"), 53)


@pytest.mark.parametrize("text", ["", "80", "plc", "plc:", "plc:http", "plc:-1", "plc:²", "[::1]"])
def test_split_address_rejects_a_missing_port(text: str) -> None:
    with pytest.raises(ValueError, match="host:port"):
        split_address(text)


@pytest.mark.parametrize("text", ["plc:502", "10.0.0.1:502", "[::1]:502"])
def test_format_address_reverses_split_address(text: str) -> None:
    assert format_address(*split_address(text)) == text
