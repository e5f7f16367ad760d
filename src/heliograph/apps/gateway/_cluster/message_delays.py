# SPDX-License-Identifier: Apache-2.0
"""Measures how long another gateway's message was delayed, which would otherwise look like skew.

The offset between two monotonic clocks is nearly constant, and a delay can only make it appear
larger. The smallest recent offset is therefore the baseline for a message that wasn't delayed.
"""

from __future__ import annotations

import time
from collections import deque
from typing import Final

_MAX_SAMPLES: Final = 12
"""A minute's worth, which outlasts any stall that a connection survives, but not clock drift."""


class MessageDelays:
    """The timing of one gateway's messages. Each `sent_at` is on that gateway's monotonic clock."""

    def __init__(self) -> None:
        self._offsets_s: deque[float] = deque(maxlen=_MAX_SAMPLES)

    def add_sample(self, sent_at: float) -> None:
        """Update the baseline with a periodic message that has just arrived."""
        self._offsets_s.append(time.monotonic() - sent_at)

    def measure(self, sent_at: float) -> float:
        """Return the delay in seconds of a message that has just arrived, or 0 if it is unknown."""
        offset_s = time.monotonic() - sent_at
        return offset_s - min([offset_s, *self._offsets_s])
