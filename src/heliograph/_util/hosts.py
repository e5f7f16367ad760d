# SPDX-License-Identifier: Apache-2.0
"""What can be a host, where one that listens is reached, and why its certificate is refused."""

from __future__ import annotations

import re
from ipaddress import ip_address
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    import ssl

_LABEL: Final = r"\w(?:[\w-]*\w)?"
# A last part of digits alone is that of an IP address with a mistake, such as 192.168.1.
_NAME: Final = re.compile(rf"(?:{_LABEL}\.)*(?![0-9]+\.?$){_LABEL}\.?")
# OpenSSL's codes (x509_vfy.h) of what it checks only with VERIFY_X509_STRICT, which Python sets by
# default since 3.13.
_STRICT: Final = range(80, 95)


def is_host(text: str) -> bool:
    """Return whether the text has the form of a host. An IPv6 address may stand in brackets."""
    bracketed = text.startswith("[") and text.endswith("]")
    try:
        found = ip_address(text[1:-1] if bracketed else text)
    except ValueError:
        return _NAME.fullmatch(text) is not None
    return found.version == 6 or not bracketed


def is_loopback(text: str) -> bool:
    """Return whether a host is this machine, which no other one can reach by that name."""
    try:
        return ip_address(text.strip("[]")).is_loopback
    except ValueError:
        return text.lower() == "localhost"


def why_refused(error: BaseException | None) -> str:
    """Say that a certificate is refused for its form, which Python 3.12 accepts; else nothing."""
    import ssl  # here, because it is slow

    if not isinstance(error, ssl.SSLCertVerificationError) or error.verify_code not in _STRICT:
        return ""
    return "Python 3.13 and later refuse this certificate (ssl.VERIFY_X509_STRICT), 3.12 accepts it"


# OpenSSL's codes of what is wrong with the peer's certificate.
_THEIRS: Final = {
    9: "its certificate is not valid yet; is a clock wrong?",
    10: "its certificate has expired",
    **dict.fromkeys((2, 18, 19, 20, 21), "its certificate is of an unknown authority"),
    **dict.fromkeys((62, 63, 64), "its certificate is for another host"),
}
# What the peer answers if it refuses the certificate of this side.
_OURS: Final = {
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": "the certificate of this side has expired",
    "TLSV1_ALERT_UNKNOWN_CA": "the certificate of this side is of an authority unknown there",
    "SSLV3_ALERT_BAD_CERTIFICATE": "it refuses the certificate of this side",
    "SSLV3_ALERT_CERTIFICATE_UNKNOWN": "it refuses the certificate of this side",
    "TLSV13_ALERT_CERTIFICATE_REQUIRED": "it requires a certificate of this side",
}


def why_no_tls(error: ssl.SSLError) -> str:
    """Return why a TLS connection failed: whose certificate was refused, and the reason."""
    code = getattr(error, "verify_code", None)  # only of a certificate that this side refuses
    reason = getattr(error, "reason", None)  # only of what OpenSSL says
    known = _OURS.get(reason or "") if code is None else _THEIRS.get(code)
    return known or why_refused(error) or str(error)


_ANY: Final = {"": "127.0.0.1", "0.0.0.0": "127.0.0.1", "::": "::1"}  # noqa: S104 - nothing listens here


def reachable(host: str) -> str:
    """Return the host to connect to, for the host that a server listens at."""
    return _ANY.get(host, host)
