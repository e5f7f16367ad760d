# SPDX-License-Identifier: Apache-2.0
"""Spans and log records as the history takes them."""

from __future__ import annotations

from typing import Any

from heliograph.web.history import Worker
from heliograph.web.panels import display_data as shapes

__all__ = ["NOW", "log", "span", "worker"]

NOW = 1_800_000_000_000_000_000


def span(span_id: str, parent_id: str | None = None, **given: Any) -> dict[str, Any]:
    defaults: dict[str, Any] = {
        "name": span_id,
        "kind": "internal",
        "sender": "shop:1",
        "start": NOW,
        "end": NOW + 1_000_000,
        "status": "unset",
        "attributes": {},
    }
    return shapes.span(span_id, parent_id, **{**defaults, **given})


def log(**given: Any) -> dict[str, Any]:
    defaults: dict[str, Any] = {
        "time": NOW,
        "severity": 9,
        "name": "",
        "body": None,
        "sender": "shop:1",
        "attributes": {},
        "trace_id": None,
        "span_id": None,
    }
    return shapes.log(**{**defaults, **given})


def worker(name: str = "shop:1") -> Worker:
    return Worker(name, name, 0)
