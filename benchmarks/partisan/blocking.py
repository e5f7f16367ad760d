# SPDX-License-Identifier: Apache-2.0
"""Measure how much CPU time a blocking inbox needs for each buffered message.

One node sends acknowledged messages to another in the same process. Once they are all in the inbox,
the main thread receives them. The result is the CPU time of all threads during that drain.
"""

from __future__ import annotations

import time
from statistics import median
from typing import TYPE_CHECKING

from benchmarks.harness import Row
from heliograph.partisan import Node

if TYPE_CHECKING:
    from collections.abc import Iterator

    from benchmarks.harness import Effort

__all__ = ["rows"]

_MESSAGE_COUNT = 6_000
_PAYLOAD = bytes(64)
_ROUNDS_DIVISOR = 6
"""Filling the inbox takes up to a second, so the number of rounds is divided by this."""


def rows(effort: Effort) -> Iterator[Row]:
    """Yield the median CPU time per message."""
    rounds = max(1, effort.rounds // _ROUNDS_DIVISOR)
    results = [_measure_drain(effort.times(_MESSAGE_COUNT)) for _ in range(rounds)]
    case = "CPU time per buffered message received from a blocking inbox, 64 B"
    yield Row(case, median(results), None, None, None, None)


def _measure_drain(count: int) -> float:
    """Fill an inbox with `count` messages and drain it. Return nanoseconds per message."""
    with Node("sender@127.0.0.1") as sender, Node("receiver@127.0.0.1") as receiver:
        inbox = receiver.register("sink")
        sender.sync_join(receiver.name, *receiver.listen_addrs)

        async def fill_inbox() -> None:
            for _ in range(count):
                await sender.node.send(receiver.name, "sink", _PAYLOAD, ack=True)

        sender.run(fill_inbox)
        sender.flush(timeout=60)
        started_at = time.process_time_ns()
        for _ in range(count):
            inbox.receive()
        return (time.process_time_ns() - started_at) / count
