# SPDX-License-Identifier: Apache-2.0
"""Device profiles: bundled register maps for common meters, inverters and batteries."""

from __future__ import annotations

from heliograph.modboss.profiles._lookup import (
    Profile,
    format_reference,
    named_schema,
    profile,
    profiles,
)

# Looking up a profile doesn't need the Modbus client.
lazy from heliograph.modboss.profiles._identification import (
    UNITS,
    Candidate,
    Identification,
    find_devices,
    identify,
    implausible,
)

__all__ = [
    "UNITS",
    "Candidate",
    "Identification",
    "Profile",
    "find_devices",
    "format_reference",
    "identify",
    "implausible",
    "named_schema",
    "profile",
    "profiles",
]
