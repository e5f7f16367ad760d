# SPDX-License-Identifier: Apache-2.0
"""The polling schedule and the validation of its settings."""

from __future__ import annotations

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heliograph.partisan.discovery import DiscoveryConfig
from heliograph.partisan.discovery._backoff import PollSchedule


def test_delay_doubles_up_to_the_interval_and_resets_after_a_success() -> None:
    schedule = PollSchedule(DiscoveryConfig(interval=10, backoff=1, jitter=0), random.Random(1))

    failed = [schedule.next_delay(succeeded=False) for _ in range(6)]
    succeeded = [schedule.next_delay(succeeded=True) for _ in range(2)]

    assert failed == [1, 2, 4, 8, 10, 10]
    assert succeeded == [10, 10]
    assert schedule.next_delay(succeeded=False) == 1


@pytest.mark.medium
@given(st.lists(st.booleans(), max_size=100), st.floats(0, 1), st.integers())
def test_delay_stays_between_the_jittered_minimum_and_the_interval(
    outcomes: list[bool], jitter: float, seed: int
) -> None:
    schedule = PollSchedule(
        DiscoveryConfig(interval=60, backoff=0.5, jitter=jitter), random.Random(seed)
    )

    for succeeded in outcomes:
        delay = schedule.next_delay(succeeded=succeeded)
        assert (60 if succeeded else 0.5) * (1 - jitter) <= delay <= 60


@pytest.mark.parametrize("name", ["interval", "backoff", "timeout", "max_addresses", "concurrency"])
def test_non_positive_settings_are_rejected(name: str) -> None:
    with pytest.raises(ValueError, match=f"DiscoveryConfig.{name} is 0; it must be positive"):
        DiscoveryConfig(**{name: 0})


def test_jitter_above_one_is_rejected() -> None:
    with pytest.raises(ValueError, match=r"DiscoveryConfig.jitter is 1\.5"):
        DiscoveryConfig(jitter=1.5)
