# SPDX-License-Identifier: Apache-2.0
"""Control the `random` module's generator and heliograph's private one."""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import contextmanager

from heliograph._util.randomness import rng


@contextmanager
def seeded() -> Iterator[None]:
    """Seed both generators for a block, which makes heliograph's jitter repeatable."""
    global_state = random.getstate()
    private_state = rng.getstate()
    random.seed(0)
    rng.seed(0)
    try:
        yield
    finally:
        random.setstate(global_state)
        rng.setstate(private_state)


@contextmanager
def global_random_untouched() -> Iterator[None]:
    """Assert that a block draws no number from the `random` module's generator."""
    state = random.getstate()
    yield
    is_untouched = random.getstate() == state
    assert is_untouched, "the block has used the global random generator"
