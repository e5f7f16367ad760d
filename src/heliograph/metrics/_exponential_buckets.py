# SPDX-License-Identifier: Apache-2.0
"""Base-2 exponential histograms, which adapt their bounds to the data.

The algorithm is OpenTelemetry's: start with the finest scale, and downscale whenever the values no
longer fit into the maximum number of buckets
(https://opentelemetry.io/docs/specs/otel/metrics/data-model/#exponentialhistogram and
https://opentelemetry.io/docs/specs/otel/metrics/sdk/#base2-exponential-bucket-histogram-aggregation).
Only zero and the positive range are stored, because histograms reject negative values.

With multiprocess metrics, a worker also writes the buckets to shared memory cells that other
processes read. A change of scale moves every bucket, so the cells are double-buffered in two banks.
The writer fills the inactive bank and then switches to it, so a worker that is killed halfway
leaves the old bank intact. Each bank starts and ends with a generation number. The writer updates
the last cell first and the reader copies it last, so the reader detects a torn copy.
"""

from __future__ import annotations

from array import array
from collections.abc import Sequence
from math import floor, frexp, ldexp, log
from sys import float_info
from typing import Final

MAX_SIZE: Final = 160
"""Maximum number of buckets; the specification's default."""
MAX_SCALE: Final = 9
"""The finest scale. The specification's default is 20, but VictoriaMetrics rounds bounds to four
digits, and shows no quantile for a bucket whose two bounds then look equal."""

_MIN_NORMAL_FLOAT: Final = float_info.min  # subnormal values are counted as this value
# Covers scales up to 20, because stored files may use a finer scale than `MAX_SCALE`.
_SCALE_FACTORS: Final = [ldexp(1 / log(2), scale) for scale in range(21)]

# Cell layout of a series: the generation, the zero count, then two banks.
_GENERATION_CELL, _ZERO_COUNT_CELL, _FIRST_BANK_CELL = 0, 1, 2
# Cell layout of a bank: the generation, scale, lowest index, bucket counts, the generation again.
_SCALE_OFFSET, _LOW_INDEX_OFFSET, _COUNTS_OFFSET = 1, 2, 3
_BANK_SIZE: Final = _COUNTS_OFFSET + MAX_SIZE + 1
CELL_COUNT: Final = _FIRST_BANK_CELL + 2 * _BANK_SIZE
"""The number of cells that the buckets of one series occupy."""


def bucket_index(value: float, scale: int) -> int:
    """Return the bucket index of a finite, positive value.

    Bucket `i` covers the range `(base ** i, base ** (i + 1)]`. Powers of two, which are bounds at
    every scale, are mapped exactly. Other bounds are subject to the precision of `log`, as the
    specification allows.
    """
    value = max(value, _MIN_NORMAL_FLOAT)
    fraction, exponent = frexp(value)
    if fraction == 0.5:
        exponent -= 1
        return (exponent << scale) - 1 if scale > 0 else (exponent - 1) >> -scale
    if scale <= 0:
        return (exponent - 1) >> -scale
    # For a value just below 2 ** 1024, rounding may yield an index that is too high by one.
    return min(floor(log(value) * _SCALE_FACTORS[scale]), (1024 << scale) - 1)


class ExponentialBuckets:
    """The buckets of one series."""

    __slots__ = ("counts", "high", "low", "max_size", "scale", "zeros")

    def __init__(self, max_size: int = MAX_SIZE, max_scale: int = MAX_SCALE) -> None:
        self.max_size: int = max_size
        self.scale: int = max_scale
        self.zeros: int = 0
        self.counts: dict[int, int] = {}
        self.low: int = 0
        self.high: int = 0

    def add(self, value: float) -> None:
        """Record a finite, non-negative value."""
        if value == 0:
            self.zeros += 1
            return
        index = bucket_index(value, self.scale)
        counts = self.counts
        if not counts:
            self.low = self.high = index
        elif not self.low <= index <= self.high:
            low = min(self.low, index)
            high = max(self.high, index)
            change = 0
            while (high >> change) - (low >> change) >= self.max_size:
                change += 1
            if change:
                counts = self.counts = self._downscale_counts(change)
                self.scale -= change
                # Shift the index instead of recomputing it. Because of rounding, a recomputed index
                # could disagree with those of neighboring values that were recorded earlier.
                index >>= change
            self.low = low >> change
            self.high = high >> change
        counts[index] = counts.get(index, 0) + 1

    def merge(self, other: ExponentialBuckets) -> None:
        """Merge another histogram's counts, at the finest scale that fits both."""
        self.zeros += other.zeros
        if not other.counts:
            return
        scale = min(self.scale, other.scale)
        counts = self._downscale_counts(self.scale - scale)
        for index, count in other._downscale_counts(other.scale - scale).items():
            counts[index] = counts.get(index, 0) + count
        low = min(counts)
        high = max(counts)
        change = 0
        while (high >> change) - (low >> change) >= self.max_size:
            change += 1
        self.counts = counts
        self.scale = scale
        if change:
            self.counts = self._downscale_counts(change)
            self.scale -= change
        self.low = low >> change
        self.high = high >> change

    def _downscale_counts(self, change: int) -> dict[int, int]:
        merged: dict[int, int] = {}
        for index, count in self.counts.items():
            merged[index >> change] = merged.get(index >> change, 0) + count
        return merged

    def dense(self) -> tuple[int, tuple[int, ...]]:
        """Return the lowest index, and the counts from there to the highest."""
        if not self.counts:
            return 0, ()
        get = self.counts.get
        return self.low, tuple([get(index, 0) for index in range(self.low, self.high + 1)])

    def copy(self) -> ExponentialBuckets:
        copied = ExponentialBuckets(self.max_size, self.scale)
        copied.zeros = self.zeros
        copied.low = self.low
        copied.high = self.high
        copied.counts = self.counts.copy()
        return copied


def write_cells(cells: memoryview[float], buckets: ExponentialBuckets) -> None:
    """Write all buckets to the inactive bank, and switch to it."""
    generation = cells[_GENERATION_CELL] + 1
    bank = _FIRST_BANK_CELL + int(generation) % 2 * _BANK_SIZE
    cells[bank + _BANK_SIZE - 1] = generation
    low, counts = buckets.dense()
    filled = [*counts, *[0] * (MAX_SIZE - len(counts))]
    cells[bank + _SCALE_OFFSET : bank + _BANK_SIZE - 1] = memoryview(
        array("d", [buckets.scale, low, *filled])
    )
    cells[bank] = generation
    cells[_ZERO_COUNT_CELL] = buckets.zeros
    cells[_GENERATION_CELL] = generation


def count_value(cells: memoryview[float], buckets: ExponentialBuckets, value: float) -> None:
    """Update the cells for the value that was just added to `buckets`."""
    if value == 0:
        cells[_ZERO_COUNT_CELL] = buckets.zeros
        return
    bank = _FIRST_BANK_CELL + int(cells[_GENERATION_CELL]) % 2 * _BANK_SIZE
    if (
        cells[bank + _SCALE_OFFSET] == buckets.scale
        and cells[bank + _LOW_INDEX_OFFSET] == buckets.low
    ):
        index = bucket_index(value, buckets.scale)
        cells[bank + _COUNTS_OFFSET + index - buckets.low] = buckets.counts[index]
    else:
        write_cells(cells, buckets)


def read_cells(cells: Sequence[float]) -> ExponentialBuckets | None:
    """Return the buckets, or None if the bank was rewritten while the cells were being copied."""
    generation = cells[_GENERATION_CELL]
    bank = _FIRST_BANK_CELL + int(generation) % 2 * _BANK_SIZE
    if not cells[bank] == cells[bank + _BANK_SIZE - 1] == generation:
        return None
    buckets = ExponentialBuckets(MAX_SIZE, int(cells[bank + _SCALE_OFFSET]))
    buckets.zeros = int(cells[_ZERO_COUNT_CELL])
    low = int(cells[bank + _LOW_INDEX_OFFSET])
    counts = cells[bank + _COUNTS_OFFSET : bank + _BANK_SIZE - 1]
    buckets.counts = {index: int(count) for index, count in enumerate(counts, low) if count}
    if buckets.counts:
        buckets.low = min(buckets.counts)
        buckets.high = max(buckets.counts)
    return buckets


def _blank_cells() -> Sequence[float]:
    cells = memoryview(bytearray(8 * CELL_COUNT)).cast("d")
    write_cells(cells, ExponentialBuckets())
    return tuple(cells)


BLANK_CELLS: Final = _blank_cells()
"""The cell contents of an empty histogram."""
