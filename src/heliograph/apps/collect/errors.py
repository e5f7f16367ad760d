# SPDX-License-Identifier: Apache-2.0
"""Exceptions of the OTLP receiver."""

from __future__ import annotations

__all__ = ["BusyError", "MalformedError"]


class BusyError(Exception):
    """Backpressure: the batch cannot be accepted now, and the sender should retry."""


class MalformedError(ValueError):
    """A request that can't be decoded."""
