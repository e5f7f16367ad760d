# SPDX-License-Identifier: Apache-2.0
"""Quantiles estimated from received histograms."""

from __future__ import annotations

from typing import Final

from heliograph.apps.collect._model import ExponentialPoint, HistogramPoint
from heliograph.metrics import _quantiles as quantiles

_MIN_SCALE: Final = -10
"""At this scale, one bucket already covers every float above 1."""


def quantile(point: HistogramPoint | ExponentialPoint, q: float) -> float | None:
    """Estimate a quantile from 0 to 1, as `heliograph.metrics._quantiles.quantile` does."""
    if isinstance(point, HistogramPoint):
        buckets = quantiles.explicit(point.bounds, point.bucket_counts)
    elif point.scale < _MIN_SCALE:
        return None
    else:
        buckets = quantiles.exponential(
            point.scale,
            point.zero_count,
            (point.positive_offset, point.positive),
            (point.negative_offset, point.negative),
        )
    return quantiles.quantile(buckets, q, point.min, point.max)
