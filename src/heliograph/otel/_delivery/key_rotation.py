# SPDX-License-Identifier: Apache-2.0
"""Distinguishes the rotation of an API key from a switch to another collector or tenant."""

from __future__ import annotations

from base64 import b64decode
from typing import Final

from heliograph._util.lazy_patterns import lazy_pattern
from heliograph.otel._settings.configuration import Destination

# Any other header may select a tenant, as `X-Scope-OrgID` does.
_CREDENTIAL_HEADER: Final = lazy_pattern(r"authorization|.*(?:api|license)[-_]?key|.*token")


def is_same_recipient(old: Destination, new: Destination) -> bool:
    """Return whether both have the same collector and headers, apart from a secret's value."""
    return (
        old.endpoint == new.endpoint
        and old.exporter == new.exporter
        and old.credential_provider == new.credential_provider
        and old.client_certificate_file == new.client_certificate_file
        and _headers_without_secrets(old) == _headers_without_secrets(new)
    )


def _headers_without_secrets(destination: Destination) -> dict[str, str]:
    return {
        name.lower(): _user_name(value) if _CREDENTIAL_HEADER.fullmatch(name.lower()) else value
        for name, value in destination.headers.items()
    }


def _user_name(credentials: str) -> str:
    """Return the user of HTTP Basic credentials, or an empty string for an opaque key."""
    scheme, _, encoded = credentials.partition(" ")
    if scheme.lower() != "basic":
        return ""
    try:
        return b64decode(encoded).decode().partition(":")[0]
    except ValueError:
        return credentials
