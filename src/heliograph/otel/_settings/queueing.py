# SPDX-License-Identifier: Apache-2.0
"""Default queue sizes, batch sizes and export intervals for each signal."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

_DEFAULT_QUEUE_SIZE: Final = 20_000
# With the default size, this allows 6.7 kB per item, so it only affects unusually large ones.
_MIN_QUEUE_BYTES: Final = 128 * 1024 * 1024


class Queueing(NamedTuple):
    """The maximum queue size, the maximum batch size and the export interval of one signal."""

    size: int
    batch: int
    delay: float
    """Interval in seconds between exports, or for metrics between collections."""

    @property
    def max_bytes(self) -> int:
        """The memory budget of a queue of spans or log records while its sender is stalled."""
        return _MIN_QUEUE_BYTES * max(self.size, _DEFAULT_QUEUE_SIZE) // _DEFAULT_QUEUE_SIZE


# These are the specification's defaults for batch processors, except for the queue size. Its 2,048
# spans last two seconds in a busy service, which is less than a collector restart takes. 20,000
# spans with eight attributes each use about 24 MB, and only during an outage.
DEFAULT_QUEUEING: Final[Mapping[str, Queueing]] = {
    "traces": Queueing(_DEFAULT_QUEUE_SIZE, 512, 5.0),
    "logs": Queueing(_DEFAULT_QUEUE_SIZE, 512, 1.0),
    # A batch of this many points stays well within the default 4 MiB limit of gRPC servers.
    "metrics": Queueing(0, 4000, 60.0),
}
READINGS: Final = Queueing(250_000, 4000, 60.0)
"""The limits for readings if there is no disk buffer. A full queue uses about 45 MB."""

MAX_WAIT_S: Final = 1_000_000.0
"""Longer timeouts and intervals are reduced to this, because Python's timers would overflow.

Four times this value, the longest final export, is within `threading.TIMEOUT_MAX` on Windows.
"""
