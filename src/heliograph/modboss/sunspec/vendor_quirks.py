# SPDX-License-Identifier: Apache-2.0
"""Vendor-specific deviations from the usual SunSpec sign conventions."""

from __future__ import annotations


def counts_exports_down(maker: str | None) -> bool:
    """Return whether this vendor's meters count exported energy down from 0."""
    return maker is not None and maker.lower().startswith("kostal")


def exports_positive(maker: str | None) -> bool:
    """Return whether this vendor's meters report export, instead of import, as positive power."""
    return maker is not None and maker.lower().startswith("solaredge")
