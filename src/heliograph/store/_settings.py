# SPDX-License-Identifier: Apache-2.0
"""Settings of the disk buffer: its directory, maximum size, retention period and durability."""

from __future__ import annotations

import math
import os
from dataclasses import dataclass
from typing import Final, Literal, TypeAlias, get_args

from heliograph._util.public_classes import set_module

Signal: TypeAlias = Literal["traces", "metrics", "logs"]
type Order = Literal["live", "time"]

SIGNALS: Final[tuple[Signal, ...]] = get_args(Signal)


@set_module("heliograph.store")
@dataclass(frozen=True, slots=True)
class DiskBuffer:
    """Settings for the disk buffer, which holds telemetry until it has been delivered.

        otel.configure(disk_buffer=DiskBuffer("/var/lib/shop", size=500_000_000))

    Attributes:
        directory: The buffer's directory. Processes that export to the same destination can share
            it. Each uses its own subdirectory, and takes over the data of those that have exited,
            for the signals that it exports.
        size: Maximum size per process in bytes (often called `max_size`), at least 1 MiB. Beyond
            it, the oldest data is evicted: spans first, then log records, then metrics.
        age: Maximum age in seconds. Older data is dropped.
        sync: Interval between fsyncs during an outage, in seconds, which is how much data a power
            failure can lose. Frequent syncs wear out flash storage. Surviving a killed process does
            not depend on this setting.
        batch: Maximum time in seconds that a reading waits to be batched with others.
        rate: Maximum number of backlog items per second that are sent alongside live data. If None,
            the backlog gets half of the time.
        order: `"live"` sends new data before the backlog. `"time"` sends the oldest data first, for
            databases that reject out-of-order writes. For Prometheus, set its
            `out_of_order_time_window` instead.
        resend_window: How many seconds of delivered data are resent after a connection failure. A
            collector acknowledges data that is only in its memory, and loses it if it is killed. 30
            is enough for most collectors. The database then receives some points twice. A resend
            that gets HTTP status 400 counts as delivered.
        journal: Directory for data that has not been written to disk yet, ideally on an in-memory
            file system. Defaults to one that outlives the process: a systemd service's
            `RuntimeDirectory` (which needs `RuntimeDirectoryPreserve=yes`) or `/dev/shm`. Where
            those are deleted with the process, as in a container, the journal is inside
            `directory`.
    """

    directory: str | os.PathLike[str]
    size: int = 2 * 1024**3
    age: float = 30 * 86400.0
    sync: float = 1.0
    batch: float = 1.0
    rate: float | None = None
    order: Order = "live"
    resend_window: float = 0.0
    journal: str | os.PathLike[str] | None = None

    def __post_init__(self) -> None:
        if not os.fspath(self.directory):
            raise ValueError("`directory` is empty; specify a directory")
        minimums = {"size": 1024**2, "age": 1, "sync": 0, "batch": 0.01, "resend_window": 0}
        if self.rate is not None:
            minimums["rate"] = 1
        for name, minimum in minimums.items():
            value = getattr(self, name)
            if isinstance(value, bool) or not isinstance(value, (int, float)):
                raise TypeError(f"`{name}` is {value!r}; pass a number")
            if not minimum <= value < math.inf:
                raise ValueError(f"`{name}` is {value!r}; pass a number of at least {minimum}")
        if self.order not in {"live", "time"}:
            raise ValueError(f"`order` is {self.order!r}; choose live or time")
