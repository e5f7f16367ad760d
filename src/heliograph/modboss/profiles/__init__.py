# SPDX-License-Identifier: Apache-2.0
"""Device profiles: bundled register maps for common meters, inverters and batteries."""

from __future__ import annotations

from typing import TYPE_CHECKING

from heliograph.modboss.profiles.lookup import (
    Profile,
    format_reference,
    named_schema,
    profile,
    profiles,
)

if TYPE_CHECKING:
    from heliograph.modboss.profiles.identification import (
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


def __getattr__(name: str) -> object:
    # Import lazily, so that looking up a profile doesn't load the Modbus client.
    if name == "format_reference":
        from heliograph.modboss.profiles.lookup import format_reference

        return format_reference
    if name in __all__:
        from heliograph.modboss.profiles import identification as identifying

        return getattr(identifying, name)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
