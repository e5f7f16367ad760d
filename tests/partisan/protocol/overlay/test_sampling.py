# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

import random
from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heliograph.partisan._protocol.overlay.sampling import draw


@pytest.mark.medium
@given(st.lists(st.integers(), unique=True, max_size=20), st.integers(0, 25), st.integers(0, 99))
def test_sample_has_the_requested_size_and_no_duplicates(
    items: list[int], count: int, seed: int
) -> None:
    drawn = draw(random.Random(seed), [*items], count)

    assert len(drawn) == len(set(drawn)) == min(count, len(items))
    assert set(drawn) <= set(items)


def test_sampling_is_uniform() -> None:
    rng = random.Random(1)
    pairs = Counter(tuple(draw(rng, [1, 2, 3, 4], 2)) for _ in range(12_000))

    assert len(pairs) == 12
    assert all(880 < count < 1_120 for count in pairs.values())  # four standard deviations
