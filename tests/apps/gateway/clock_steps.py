# SPDX-License-Identifier: Apache-2.0
"""Sets the system clock as an administrator or NTP would, on real or virtual time."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from unittest.mock import patch

DAY_S = 86_400
# What `adjtimex` returns if the clock is synchronized, and if it is not.
TIME_OK = 0
TIME_ERROR = 5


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


def change_stored_boot(path: Path) -> None:
    """Make a state file of leases look as if it was saved before a reboot, if it has a boot ID."""
    document = json.loads(path.read_text())
    if "boot" in document:
        path.write_text(json.dumps({**document, "boot": "an earlier one"}))
