# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heliograph.apps.collect._quantiles import quantile
from tests.support.otlp_samples import build_exponential_point, build_histogram_point


@pytest.mark.parametrize(
    ("point", "q", "expected"),
    [
        (build_histogram_point((), ()), 0.5, None),
        (build_histogram_point((0, 0), (1.0,)), 0.5, None),
        (build_histogram_point((0, 4, 0), (1.0, 3.0)), 0.5, 2.0),
        (build_histogram_point((0, 4, 0), (1.0, 3.0)), 0.0, 1.0),
        (build_histogram_point((0, 4, 0), (1.0, 3.0)), 1.0, 3.0),
        (build_histogram_point((0, 2, 2, 0), (1.0, 3.0, 7.0)), 0.75, 5.0),
        # An unbounded bucket yields its finite edge.
        (build_histogram_point((4, 0), (1.0,)), 0.5, 1.0),
        (build_histogram_point((0, 4), (1.0,)), 0.5, 1.0),
        (build_histogram_point((4,), ()), 0.5, None),
        # The minimum and maximum bound the bucket.
        (build_histogram_point((4,), (), min=1.0, max=3.0), 0.5, 2.0),
        (build_histogram_point((0, 4), (1.0,), max=3.0), 0.5, 2.0),
        (build_histogram_point((0, 4, 0), (0.0, 100.0), min=10.0, max=20.0), 0.5, 15.0),
        (build_exponential_point(), 0.5, None),
        (build_exponential_point(positive=(2, 2)), 0.5, 2.0),
        (build_exponential_point(positive=(2, 2)), 1.0, 4.0),
        (build_exponential_point(positive_offset=1, positive=(4,), max=3.0), 1.0, 3.0),
        (build_exponential_point(zero_count=3), 0.5, 0.0),
        (build_exponential_point(negative=(2, 2), zero_count=4), 0.25, -2.0),
        (build_exponential_point(negative_offset=1, negative=(4,)), 0.0, -4.0),
        (build_exponential_point(scale=1, positive_offset=2, positive=(4,)), 0.0, 2.0),
        # These bucket bounds overflow a float.
        (build_exponential_point(positive_offset=5000, positive=(1,), max=7.0), 1.0, 7.0),
        (build_exponential_point(positive_offset=5000, positive=(1,)), 1.0, None),
    ],
)
def test_quantiles_are_estimated_within_their_bucket(
    point: Any, q: float, expected: float | None
) -> None:
    assert quantile(point, q) == pytest.approx(expected)


@pytest.mark.medium
@given(st.lists(st.floats(0.001, 1000), min_size=1), st.floats(0, 1))
def test_estimate_is_between_the_minimum_and_maximum(values: list[float], q: float) -> None:
    bounds = (0.0, 0.01, 0.1, 1.0, 10.0, 100.0)
    counts = [0] * 7
    for value in values:
        counts[sum(value > bound for bound in bounds)] += 1
    point = build_histogram_point(tuple(counts), bounds, min=min(values), max=max(values))

    estimate = quantile(point, q)

    assert estimate is not None
    assert min(values) <= estimate <= max(values)
