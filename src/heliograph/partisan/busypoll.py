# SPDX-License-Identifier: Apache-2.0
"""No-op remnants of the removed busy polling feature, retained for backward compatibility."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

__all__ = ["BUSY_POLL", "BusyPoll"]

BUSY_POLL: Final = 0.0
"""The default of `Node(busy_poll=)`, which has no effect."""


class BusyPoll:
    """A no-op, retained for backward compatibility."""

    polling: bool = False

    def __init__(
        self,
        call_soon: Callable[[Callable[[], object]], object],
        longest: int,
        now: Callable[[], int] = time.monotonic_ns,
        used: Callable[[], int] = time.thread_time_ns,
    ) -> None:
        pass

    def read(self) -> None:
        """Do nothing."""
