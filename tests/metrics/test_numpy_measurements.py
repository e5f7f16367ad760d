# SPDX-License-Identifier: Apache-2.0
"""NumPy's scalars are recorded like the built-in numbers with the same values."""

from __future__ import annotations

from dataclasses import replace
from decimal import Decimal

import numpy as np
import pytest

from heliograph import Telemetry, metrics
from heliograph.metrics._series.series_table import Table
from heliograph.testing import frozen_clock

EVENT = "mill.weighed"
DEFINITIONS = [
    replace(metrics.counter("mill.sacks", event=EVENT), measurement="mass"),
    metrics.sum("mill.total", event=EVENT, measurement="mass"),
    metrics.gauge("mill.last", event=EVENT, measurement="mass"),
    metrics.histogram("mill.grams", event=EVENT, measurement="mass", buckets=[1, 100]),
    metrics.histogram(
        "mill.kilos",
        event=EVENT,
        measurement="mass",
        measurement_unit="g",
        unit="kg",
        buckets=[0.1],
    ),
]
INTEGER_TYPES = [np.dtype(code).type for code in "bhilqBHILQ"]
FLOAT_TYPES = [np.float16, np.float32, np.float64, np.longdouble]


def record(*values):
    """Return the points, as text that tells 1 from 1.0, and the skipped observations."""
    telemetry = Telemetry()
    with frozen_clock(), metrics.Aggregate(DEFINITIONS, telemetry=telemetry) as aggregate:
        for value in values:
            telemetry.execute(EVENT, {"mass": value})
        return [repr(metric.points) for metric in aggregate.collect()], dict(aggregate.skipped)


@pytest.mark.parametrize("cls", INTEGER_TYPES)
def test_integers_do_not_wrap_around(cls):
    values = [np.iinfo(cls).max, np.iinfo(cls).max, 100, np.iinfo(cls).min]

    assert record(*map(cls, values)) == record(*values)


@pytest.mark.parametrize("cls", FLOAT_TYPES)
def test_floats_are_added_in_double_precision(cls):
    values = [cls(value) for value in (0.1, 60_000, 60_000, 100, -1, np.nan, np.inf)]

    assert record(*values) == record(*map(float, values))


@pytest.mark.parametrize("cls", [*INTEGER_TYPES, *FLOAT_TYPES])
def test_valid_scalars_stay_on_the_fast_path(cls, monkeypatch):
    monkeypatch.delattr(Table, "observe")

    assert record(cls(7)) == record(cls(7).item())


@pytest.mark.parametrize("value", [np.True_, np.timedelta64(5, "ms"), np.complex64(1), np.str_(1)])
def test_other_scalars_are_skipped(value):
    assert record(value) == record("not a number")


@pytest.mark.parametrize("value", [np.array(7), Decimal(7)])
def test_other_numbers_are_still_recorded(value):
    assert record(value) == record(7)
