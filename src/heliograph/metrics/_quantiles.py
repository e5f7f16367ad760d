# SPDX-License-Identifier: Apache-2.0
"""Quantile estimation from histogram buckets. Its accuracy depends on the bucket width."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Sequence

type Bucket = tuple[float, float, int]
"""The lower bound, the upper bound, and the number of observations between them."""


def quantile(
    buckets: Iterable[Bucket], q: float, least: float | None = None, greatest: float | None = None
) -> float | None:
    """Estimate a quantile by linear interpolation within its bucket.

    `buckets` must be in ascending order. `least` and `greatest` are the observed minimum and
    maximum, if known. The result is None if there are no observations, or if the bucket has no
    finite edge.
    """
    ordered = list(buckets)
    total = sum(count for _, _, count in ordered)
    rank = q * total
    cumulative = 0
    for lower, upper, count in ordered:
        if count and cumulative + count >= rank:
            # The observed minimum and maximum narrow the bucket.
            low = lower if least is None else max(lower, least)
            high = upper if greatest is None else min(upper, greatest)
            if not (math.isfinite(low) and math.isfinite(high)):
                return low if math.isfinite(low) else high if math.isfinite(high) else None
            # Rounding errors could exceed the bound.
            return min(high, low + (high - low) * (max(0.0, rank - cumulative) / count))
        cumulative += count
    return None


def explicit(bounds: Sequence[float], counts: Sequence[int]) -> Iterator[Bucket]:
    """Yield the buckets for explicit upper bounds. The last bucket is unbounded."""
    edges = (-math.inf, *bounds, math.inf)
    yield from zip(edges, edges[1:], counts, strict=False)


def exponential(
    scale: int,
    zero_count: int,
    positive: tuple[int, Sequence[int]],
    negative: tuple[int, Sequence[int]] = (0, ()),
) -> Iterator[Bucket]:
    """Yield exponential buckets, whose bounds grow by the factor `2 ** 2 ** -scale`.

    `positive` and `negative` each hold the index of the first bucket and the bucket counts.
    `zero_count` is the number of observations too close to zero for any bucket.
    """
    exponent = 2.0**-scale

    def bound(index: int) -> float:
        try:
            return float(2.0 ** (index * exponent))
        except OverflowError:
            return math.inf

    offset, counts = negative
    for position in reversed(range(len(counts))):
        yield -bound(offset + position + 1), -bound(offset + position), counts[position]
    yield 0.0, 0.0, zero_count
    offset, counts = positive
    for position, count in enumerate(counts):
        yield bound(offset + position), bound(offset + position + 1), count
