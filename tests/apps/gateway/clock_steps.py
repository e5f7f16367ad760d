# SPDX-License-Identifier: Apache-2.0
"""Sets the system clock as an administrator or NTP would, on real or virtual time."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from unittest.mock import patch

DAY_S = 86_400


@contextmanager
def wall_clock_step(seconds: float) -> Iterator[None]:
    """Shift `time.time` and `time.time_ns` during the block, but not the monotonic clocks."""
    read_s = time.time
    read_ns = time.time_ns
    with patch.multiple(
        time, time=lambda: read_s() + seconds, time_ns=lambda: read_ns() + round(seconds * 1e9)
    ):
        yield


def next_midnight() -> AbstractContextManager[None]:
    """Step the wall clock to the start of the next UTC day, when daily write limits are reset."""
    return wall_clock_step(DAY_S - time.time() % DAY_S)
