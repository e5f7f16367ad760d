# SPDX-License-Identifier: Apache-2.0
"""Test helpers: capture events and freeze the clock.

    with capture("shop.order.*") as events:
        place_order(amount=5)

    events.assert_event("shop.order.placed", measurements={"count": 1})

With pytest, these are available as the fixtures `telemetry_events` and `telemetry_clock`, and
`--telemetry-strict` validates every event against the catalogs.
"""

from __future__ import annotations

from heliograph.testing._capture import Captured, CapturedSpan, capture
from heliograph.testing._clock import FrozenClock, frozen_clock

__all__ = ["Captured", "CapturedSpan", "FrozenClock", "capture", "frozen_clock"]
