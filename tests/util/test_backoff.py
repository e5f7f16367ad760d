# SPDX-License-Identifier: Apache-2.0
"""Capped exponential backoff."""

from __future__ import annotations

import pytest

from heliograph._util.backoff import exponential_backoff


def test_delay_doubles_up_to_the_maximum():
    assert [exponential_backoff(0.5, retries, 5) for retries in range(6)] == [0.5, 1, 2, 4, 5, 5]


@pytest.mark.parametrize(("multiplier", "expected"), [(1, 2), (1.5, 4.5), (3, 18)])
def test_multiplier_sets_the_growth(multiplier, expected):
    assert exponential_backoff(2, 2, 100, multiplier) == expected


@pytest.mark.parametrize("retries", [1023, 1024, 10**9])
@pytest.mark.parametrize(("initial", "expected"), [(4, 30), (0, 0)])
def test_long_outage_does_not_overflow(retries, initial, expected):
    assert exponential_backoff(initial, retries, 30, 2) == expected


@pytest.mark.parametrize("initial_ns", [1, 250_000_000, 333_333_333, 86_400 * 10**9 + 1])
def test_integer_nanoseconds_are_exact(initial_ns):
    maximum_ns = 365 * 86_400 * 10**9 + 1
    for retries in range(64):
        expected = min(initial_ns << retries, maximum_ns)
        assert int(exponential_backoff(initial_ns, retries, maximum_ns)) == expected
