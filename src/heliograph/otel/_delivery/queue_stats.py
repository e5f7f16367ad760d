# SPDX-License-Identifier: Apache-2.0
"""The interface through which a sender reads the statistics of its queue."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol


class QueueStats(Protocol):
    """Statistics about one signal's queued and dropped items."""

    @property
    def capacity(self) -> int:
        """The maximum number of queued items, or 0 if the limit is not an item count."""
        ...

    def queued(self) -> int:
        """Return the number of queued items."""
        ...

    def dropped(self) -> Mapping[str, int]:
        """Return the number of dropped items by reason."""
        ...
