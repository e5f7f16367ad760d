# SPDX-License-Identifier: Apache-2.0
"""Builds sample spans and log records in the format that the live page's history stores.

Keyword arguments override their fields.
"""

from __future__ import annotations

from typing import Any

from heliograph.web._history import Worker
from heliograph.web._panels import display_data

NOW_NS = 1_800_000_000_000_000_000
"""The default timestamp of all samples."""


def build_span(span_id: str, parent_id: str | None = None, **overrides: Any) -> dict[str, Any]:
    """Return a span of one millisecond, which is named after its ID."""
    defaults: dict[str, Any] = {
        "name": span_id,
        "kind": "internal",
        "sender": "shop:1",
        "start": NOW_NS,
        "end": NOW_NS + 1_000_000,
        "status": "unset",
        "attributes": {},
    }
    return display_data.span(span_id, parent_id, **(defaults | overrides))


def build_log(**overrides: Any) -> dict[str, Any]:
    """Return an INFO record without a trace context."""
    defaults: dict[str, Any] = {
        "time": NOW_NS,
        "severity": 9,
        "name": "",
        "body": None,
        "sender": "shop:1",
        "attributes": {},
        "trace_id": None,
        "span_id": None,
    }
    return display_data.log(**(defaults | overrides))


def build_worker(name: str = "shop:1") -> Worker:
    """Return a worker process whose ID is its name."""
    return Worker(name, name, 0)
