# SPDX-License-Identifier: Apache-2.0
"""Human-readable durations and sizes."""

import pytest

from heliograph._util.formatting import format_duration, format_size


@pytest.mark.parametrize(
    ("seconds", "expected"),
    [
        (0.0072, "7.20 ms"),
        (47 * 3600 + 59 * 60, "47 h 59 min"),
        (48 * 3600, "2 d 0 h"),
        (30 * 86400 - 120, "29 d 23 h"),
    ],
)
def test_format_duration_accepts_floats_and_counts_days(seconds: float, expected: str) -> None:
    assert format_duration(seconds * 1e9) == expected


@pytest.mark.parametrize(
    ("size", "expected"),
    [
        (0, "0 B"),
        (999, "999 B"),
        (1000, "1 kB"),
        (1536, "1.54 kB"),
        (999_499, "999 kB"),
        (999_500, "1 MB"),
        (2 * 10**9, "2 GB"),
        (2**41, "2.2 TB"),
        (10**16, "10000 TB"),
    ],
)
def test_format_size_uses_decimal_units(size: int, expected: str) -> None:
    assert format_size(size) == expected
