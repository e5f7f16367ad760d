# SPDX-License-Identifier: Apache-2.0
"""Cluster messaging benchmarks.

`messages` measures latency and throughput between two nodes on loopback, `recovery` throughput
after a consumer's pause, `broadcasts` a full mesh, `blocking` the cost of a blocking inbox,
`blocking_calls` that of a blocking node's methods, and `codec` serialization. Their docstrings
describe the method.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from benchmarks.partisan import blocking, blocking_calls, broadcasts, codec, messages, recovery

if TYPE_CHECKING:
    from collections.abc import Iterator

    from benchmarks.harness import Effort, Row

__all__ = ["DISTRIBUTIONS", "TITLE", "rows"]

TITLE = "Cluster messaging"
DISTRIBUTIONS = (*codec.DISTRIBUTIONS, "uvloop", "anyio", "pyzmq", "nats-py")


def rows(effort: Effort) -> Iterator[Row]:
    """Yield the rows in table order."""
    yield from messages.rows(effort)
    yield from recovery.rows(effort)
    yield from broadcasts.rows(effort)
    yield from blocking.rows(effort)
    yield from blocking_calls.rows(effort)
    yield from codec.rows(effort)
