# SPDX-License-Identifier: Apache-2.0
"""Measure Modbus reads, writes, read planning and polling.

The rows marked "sync" compare `Device` with pymodbus's synchronous client, and those marked "async"
compare `AsyncDevice` with its asynchronous one, as do those for polling. A *mapping* is a named
value in a device's schema. Each module describes the method of its cases.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from benchmarks.modboss import exporting, planning, polling, reading, synchronous

if TYPE_CHECKING:
    from benchmarks.harness import Effort, Row

__all__ = ["DISTRIBUTIONS", "TITLE", "rows"]

TITLE = "Modbus"
DISTRIBUTIONS = ("pymodbus", "uvloop", "opentelemetry-sdk")


def rows(effort: Effort) -> Iterator[Row]:
    """Run the Modbus benchmarks and yield their rows in table order."""
    yield from synchronous.rows(effort)
    yield from reading.rows(effort)
    yield from exporting.rows(effort)
    yield from planning.rows(effort)
    yield from polling.rows(effort)
