# SPDX-License-Identifier: Apache-2.0
"""Workers that are killed at random moments lose nothing that they had counted."""

from __future__ import annotations

import mmap
import os
import random
import signal
from pathlib import Path

import pytest

from heliograph.metrics import Definition
from heliograph.metrics.series.values_without_events import VALUE, scalars
from tests.metrics.shared.service import Worker

LIVING = 4


@pytest.mark.medium
@pytest.mark.parametrize("kills", [6, pytest.param(150, marks=pytest.mark.slow)])
def test_no_confirmed_event_is_missing_and_no_total_goes_back(kills: int, tmp_path: Path) -> None:
    confirmed = memoryview(mmap.mmap(-1, 8 * (kills + LIVING))).cast("q")
    reader = Worker(tmp_path)
    # What OpenTelemetry's instruments record is kept in the same way.
    recorded = Definition("shop.pages", "sum", (), VALUE, tagging=scalars)
    add = reader.aggregate.recorder(recorded)
    children: dict[int, int] = {}

    def start(number: int) -> None:
        child = os.fork()
        if not child:  # pragma: no cover - a child reports no coverage
            for count in range(1, 1 << 40):
                reader.sell(count % 7, country=str(count % 20))
                add(1, {"path": str(count % 20)})
                confirmed[number] = count
        children[number] = child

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
            known = sum(confirmed)
            while sum(confirmed) < known + 50:  # all goes on
                pass
            known = sum(confirmed)
            now = totals()
            assert min(now) >= known
            assert all(later >= earlier for later, earlier in zip(now, before, strict=True))
            before = now
            killed = random.choice(list(children))
            os.kill(children[killed], signal.SIGKILL)
            os.waitpid(children.pop(killed), 0)
            start(number)
    finally:
        for child in children.values():
            os.kill(child, signal.SIGKILL)
            os.waitpid(child, 0)
    counted = totals()

    # A worker may have counted one event that it had not confirmed.
    for total in counted:
        assert 0 <= total - sum(confirmed) <= kills + LIVING
    assert len(list(tmp_path.glob("*.cells"))) <= LIVING + 1
