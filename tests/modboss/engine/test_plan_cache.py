# SPDX-License-Identifier: Apache-2.0
"""The bounded plan cache."""

from __future__ import annotations

from heliograph.modboss._engine.plan_cache import MAX_PLANS, PlanCache


def test_cache_returns_plan_until_cleared() -> None:
    cache: PlanCache[str] = PlanCache()

    assert cache.get(("a",)) is None
    assert cache.put(("a",), "plan") == "plan"
    assert cache.get(("a",)) == "plan"
    cache.clear()
    assert cache.get(("a",)) is None


def test_cache_stays_bounded_and_returns_the_latest_plan() -> None:
    cache: PlanCache[int] = PlanCache()

    for number in range(3 * MAX_PLANS):
        cache.put(number, number)

        assert cache.get(number) == number
        assert len(cache) <= MAX_PLANS
