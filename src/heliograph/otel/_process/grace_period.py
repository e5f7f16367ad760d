# SPDX-License-Identifier: Apache-2.0
"""The grace period after a swap, in which other threads finish their calls to the old handlers.

Emitting an event takes no lock, and tracking the calls in flight would slow down every event.
However, a thread holds a reference to whatever it is executing, so the reference count reveals it.

The wait is bounded, because a handler may be waiting for the thread that swaps.
"""

from __future__ import annotations

import sys
import time
from typing import Any, Final

_GRACE_PERIOD_S: Final = 1.0
_POLL_INTERVAL_S: Final = 0.001


def wait_until_unused(objects: list[Any]) -> bool:
    """Empty a list, and wait until nothing else refers to its items. Return False on a timeout."""
    unique = {id(item): item for item in (object(), *objects)}
    objects.clear()
    deadline = time.monotonic() + _GRACE_PERIOD_S
    while hasattr(sys, "getrefcount") and time.monotonic() < deadline:
        # The count of an unused object depends on the Python version, so it is measured too.
        unused, *counts = map(sys.getrefcount, unique.values())
        if all(count <= unused for count in counts):
            return True
        time.sleep(_POLL_INTERVAL_S)
    return False
