# SPDX-License-Identifier: Apache-2.0
"""Vendor-specific deviations from the usual SunSpec sign conventions."""

from __future__ import annotations


def counts_exports_down(manufacturer: str | None) -> bool:
    """Return whether this vendor's meters count exported energy down from 0."""
    return manufacturer is not None and manufacturer.lower().startswith("kostal")


def exports_positive(manufacturer: str | None) -> bool:
    """Return whether this vendor's meters report export, instead of import, as positive power."""
    return manufacturer is not None and manufacturer.lower().startswith("solaredge")
