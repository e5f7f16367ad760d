# SPDX-License-Identifier: Apache-2.0
"""In-memory history of each value, for the page's charts. The caller decides when to sample."""

from __future__ import annotations

import math
from array import array
from collections.abc import Mapping
from typing import Final

MAX_POINTS: Final = 72
"""The maximum number of points per series, which is about as many as a sparkline can show."""
_MAX_STEP_S: Final = 300.0
"""The final sampling interval, at which a full series covers six hours."""
_INITIAL_STEP_S: Final = _MAX_STEP_S / 256


class ValueHistory:
    """Stores a downsampled time series for each value.

    The sampling interval starts short, so that charts appear soon after startup. Whenever the
    series are full, every other point is dropped and the interval doubles, until they cover six
    hours.

    Attributes:
        step: The current sampling interval, in seconds.
    """

    def __init__(self) -> None:
        self.step: float = _INITIAL_STEP_S
        self._series: dict[str, dict[str, array[float]]] = {}
        """Points by device and value name, oldest first. All series end at the same time."""
        self._count = 0

    def add(self, sample: Mapping[str, Mapping[str, float]]) -> None:
        """Append a sample of all values. A missing value is a gap; a missing device is evicted."""
        if self._count == MAX_POINTS:
            if self.step < _MAX_STEP_S:
                self.step *= 2
                self._count //= 2
                for values in self._series.values():
                    for name, points in values.items():
                        values[name] = points[::-2][::-1]
            else:
                self._count -= 1
        self._count += 1
        self._series = {device: self._series.get(device, {}) for device in sample}
        for device, numbers in sample.items():
            values = self._series[device]
            for name in numbers.keys() - values.keys():
                values[name] = array("d")
            for name, points in values.items():
                points.append(numbers.get(name, math.nan))
                del points[: -self._count]

    def points(self, device: str, name: str) -> list[float | None] | None:
        """Return a value's points, with None for gaps, or None if it was never sampled."""
        points = self._series.get(device, {}).get(name)
        if points is None:
            return None
        json_points = [_to_json(point) for point in points]
        return [*[None] * (self._count - len(json_points)), *json_points]


def _to_json(point: float) -> float | None:
    """Round a point to shorten the response, and convert a gap to None."""
    if math.isnan(point):
        return None
    return float(f"{point:.4g}") if abs(point) < 0.1 else round(point, 4)
