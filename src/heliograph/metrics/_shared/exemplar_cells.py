# SPDX-License-Identifier: Apache-2.0
"""The shared cells for a row's exemplar, which is a recent observation in a sampled span.

They hold the timestamp, both halves of the trace ID, the span ID, one value per metric, and a
checksum, which lets a reader detect a copy taken during a write.
"""

from __future__ import annotations

import struct
from array import array
from collections.abc import Sequence
from functools import lru_cache
from typing import Final

EXEMPLAR_INTERVAL_NS: Final = 1_000_000_000
"""Minimum time between two exemplars of a row. Writing one costs as much as the event itself."""
_LOW_64_BITS: Final = (1 << 64) - 1


@lru_cache(maxsize=256)  # tables differ little in their number of metrics
def _build_struct(metrics: int) -> struct.Struct:
    return struct.Struct(f"=dQQQ{metrics}dQ")


def width_of(metrics: int) -> int:
    """Return the number of cells that an exemplar needs for this many metrics."""
    return 5 + metrics


def write_exemplar(
    cells: memoryview[float], at: int, time: int, span: tuple[int, int], values: Sequence[float]
) -> None:
    """Write an exemplar with one value per metric to a row's cells, starting at offset `at`."""
    trace, span_id = span
    high = trace >> 64
    low = trace & _LOW_64_BITS
    now = float(time)
    checksum = high ^ low ^ span_id ^ int(now)
    _build_struct(len(values)).pack_into(cells, at * 8, now, high, low, span_id, *values, checksum)


def read_exemplar(
    cells: array[float], at: int, metrics: int
) -> tuple[int, int, int, Sequence[float]] | None:
    """Return the timestamp, trace ID, span ID and values, or None if the checksum is wrong."""
    now, high, low, span_id, *values, checksum = _build_struct(metrics).unpack_from(cells, at * 8)
    if checksum != high ^ low ^ span_id ^ int(now):
        return None
    return int(now), high << 64 | low, span_id, values
