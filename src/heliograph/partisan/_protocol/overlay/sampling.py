# SPDX-License-Identifier: Apache-2.0
"""Random sampling from small lists, several times faster than `random.Random.sample`.

The bias is less than one in 2**40, which doesn't matter for selecting neighbors.
"""

from __future__ import annotations

lazy from random import Random


def draw[T](random: Random, items: list[T], count: int) -> list[T]:
    """Return up to `count` items in random order, using a partial Fisher-Yates shuffle.

    Args:
        random: The random number generator.
        items: The population, which is shuffled and truncated in place.
        count: The sample size.
    """
    length = len(items)
    count = min(count, length)
    uniform = random.random
    for index in range(count):
        other = index + int(uniform() * (length - index))
        items[index], items[other] = items[other], items[index]
    del items[count:]
    return items
