# SPDX-License-Identifier: Apache-2.0
"""Emit an event and handle it, in one small program."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import heliograph


# The application decides what to do with events.
def warn_when_slow(
    event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any], config: Any
) -> None:
    """Print operations that took longer than `limit_ns`."""
    if measurements["duration"] > config["limit_ns"]:
        duration_ms = measurements["duration"] / 1e6
        print(f"{event} took {duration_ms:.1f} ms for order {metadata['order_id']}")


heliograph.attach("slow", "shop.checkout.stop", warn_when_slow, {"limit_ns": 1_000_000})

# The library emits them, and does not know the handler.
with heliograph.span("shop.checkout", {"order_id": "A-17"}) as checkout:
    total = sum(range(1_000_000))
    checkout.measurements["total"] = total
