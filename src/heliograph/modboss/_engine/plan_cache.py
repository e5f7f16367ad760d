# SPDX-License-Identifier: Apache-2.0
"""A bounded cache of read and write plans, keyed by the requested names."""

from __future__ import annotations

from collections.abc import Hashable
from typing import Final

# More than the number of distinct reads that an application typically makes on one schema. One that
# generates its name lists dynamically overflows the cache, which only costs replanning.
MAX_PLANS: Final = 256


class PlanCache[P]:
    """A dict of plans that is cleared when it reaches its maximum size.

    Plans consist of few objects and the keys are tuples of strings, which keeps garbage collection
    cheap. There is no lock: threads that miss concurrently just build the same plan twice.
    """

    __slots__ = ("_max_size", "_plans", "get")

    def __init__(self, max_size: int = MAX_PLANS) -> None:
        self._max_size = max_size
        self._plans: dict[Hashable, P] = {}
        self.get: Final = self._plans.get

    def put(self, key: Hashable, plan: P) -> P:
        if len(self._plans) >= self._max_size:
            self._plans.clear()
        self._plans[key] = plan
        return plan

    def clear(self) -> None:
        self._plans.clear()

    def __len__(self) -> int:
        return len(self._plans)
