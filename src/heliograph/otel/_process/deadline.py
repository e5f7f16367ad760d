# SPDX-License-Identifier: Apache-2.0
"""The time limit of a flush or a shutdown."""

from __future__ import annotations

import time


class Deadline:
    """The deadline of a flush, on the monotonic clock.

    Each successful delivery extends it to `grace` seconds from then, but never beyond the time
    `most`. A collector that keeps accepting data therefore gets more time than one that hangs.
    """

    def __init__(self, at: float, *, grace: float = 0.0, most: float = 0.0) -> None:
        self.at: float = at
        self._grace = grace
        self._latest = most

    def extend(self) -> None:
        """Extend the deadline because there is progress, unless it has already expired."""
        now = time.monotonic()
        if now < self.at:
            self.at = max(self.at, min(now + self._grace, self._latest))
