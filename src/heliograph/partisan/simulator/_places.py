# SPDX-License-Identifier: Apache-2.0
"""Node coordinates for link costs: uniformly distributed in the unit square, seeded by name."""

from __future__ import annotations

import random
from collections.abc import Callable

from heliograph.partisan.wire import Atom, NodeSpec


class Places:
    """The coordinates of one cluster's nodes.

    Args:
        seed: Determines each node's position, together with its name.
    """

    def __init__(self, seed: int) -> None:
        self._seed = seed
        self._positions: dict[Atom, complex] = {}

    def distance(self, one: NodeSpec, other: NodeSpec) -> float:
        """Return the Euclidean distance between two nodes."""
        return abs(self._position_of(one.name) - self._position_of(other.name))

    def distance_from(self, one: NodeSpec) -> Callable[[NodeSpec], float]:
        """Return a function that computes the distance from `one` to another node."""
        return lambda other: self.distance(one, other)

    def _position_of(self, name: Atom) -> complex:
        position = self._positions.get(name)
        if position is None:
            # String seeds are stable across machines.
            rng = random.Random(f"{self._seed}/place/{name}")  # noqa: S311 - simulation
            position = self._positions[name] = complex(rng.random(), rng.random())
        return position
