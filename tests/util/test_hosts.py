# SPDX-License-Identifier: Apache-2.0
"""Loopback detection, and explanations of TLS errors."""

from __future__ import annotations

import ssl

import pytest
from urllib3.exceptions import SSLError

from heliograph._util.hosts import explain_strict_verification, explain_tls_error, is_loopback
from heliograph.otel.delivery.http_transport import _classify_exception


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
