# SPDX-License-Identifier: Apache-2.0
"""Workers that are killed at random moments lose nothing that they had counted."""

from __future__ import annotations

import itertools
import mmap
import random
from pathlib import Path

import pytest

from heliograph.metrics import Definition
from heliograph.metrics._series.values_without_events import VALUE, scalars
from tests.metrics.support import FakeWorker
from tests.support.processes import fork_child, kill_child
from tests.support.waiting import wait_until

LIVING = 4


@pytest.mark.medium
@pytest.mark.parametrize("kills", [6, pytest.param(150, marks=pytest.mark.slow)])
def test_killed_workers_lose_no_confirmed_event(kills: int, tmp_path: Path) -> None:
    confirmed = memoryview(mmap.mmap(-1, 8 * (kills + LIVING))).cast("q")
    reader = FakeWorker(tmp_path)
    # OpenTelemetry's instruments use the same storage.
    recorded = Definition("shop.pages", "sum", (), VALUE, tagging=scalars)
    add = reader.aggregate.recorder(recorded)
    children: dict[int, int] = {}

    def count_forever(number: int) -> None:  # pragma: no cover - a child reports no coverage
        for count in itertools.count(1):
            reader.emit(count % 7, country=str(count % 20))
            add(1, {"path": str(count % 20)})
            confirmed[number] = count

    def start(number: int) -> None:
        children[number] = fork_child(lambda: count_forever(number))

    def wait_for_progress() -> None:
        target = sum(confirmed) + 50
        wait_until(lambda: sum(confirmed) >= target, interval=0.001)

    def totals() -> tuple[int, int, int]:
        found = reader.read()
        orders, pages = (
            sum(value for (name, *_), value in found.items() if name == counted)
            for counted in ("shop.orders", "shop.pages")
        )
        return orders, found.get(("shop.time",), (0,))[0], pages

    before = (0, 0, 0)
    try:
        for number in range(LIVING):
            start(number)
        for number in range(LIVING, LIVING + kills):
            wait_for_progress()
            known = sum(confirmed)
            now = totals()
            assert min(now) >= known
            assert all(later >= earlier for later, earlier in zip(now, before, strict=True))
            before = now
            killed = random.choice(list(children))
            kill_child(children.pop(killed))
            start(number)
    finally:
        for child in children.values():
            kill_child(child)
    counted = totals()

    # A worker may have counted one event that it had not confirmed.
    for total in counted:
        assert 0 <= total - sum(confirmed) <= kills + LIVING
    assert len(list(tmp_path.glob("*.cells"))) <= LIVING + 1
