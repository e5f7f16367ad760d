# SPDX-License-Identifier: Apache-2.0
"""Recording counters every hour, and backfilling Home Assistant's statistics from them."""

from __future__ import annotations

import asyncio
import json
import time
from pathlib import Path

import pytest

from heliograph.apps.gateway._mqtt.missed_hours import MissedHours, Row, Total, backfill_rows
from tests.apps.gateway.clock_steps import wall_clock_step
from tests.support.ports import free_port
from tests.support.virtual_time import virtual_time

HOUR_S = 3600


def test_backfill_tolerates_rounding_errors_while_a_counter_stands_still() -> None:
    """An inverter's counter stops at dusk, and Home Assistant comes back during the night."""
    rows = [Row(0, 1234.1, 0.1), Row(3 * HOUR_S, 1236.4, 2.4)]
    recorded = {2 * HOUR_S: 1236.4, 3 * HOUR_S: 1236.4000000000003}

    filled = backfill_rows(rows, recorded)

    assert [(row.start, row.sum) for row in filled] == [(HOUR_S, 2.4), (2 * HOUR_S, 2.4)]


@virtual_time(timeout=3 * HOUR_S)
async def test_unexpected_response_is_reported_and_recording_continues(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fill(_: MissedHours) -> int:
        raise KeyError("unique_id")

    monkeypatch.setattr(MissedHours, "fill", fill)
    file = tmp_path / "hours"
    hours = MissedHours("http://127.0.0.1:9", "token", file, lambda: {"pump": Total(7, "Wh")})
    with wall_clock_step(3590 - time.time()):
        task = asyncio.create_task(hours.run())
        await asyncio.sleep(1.5 * HOUR_S)
        task.cancel()
    assert "unique_id" in str(hours.failure)
    assert list(json.loads(file.read_text())["pump"]) == ["3600", "7200"]


@virtual_time
async def test_unwritable_state_file_is_reported_after_a_successful_backfill(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(MissedHours, "fill", lambda _: asyncio.sleep(0))
    hours = MissedHours("http://127.0.0.1:9", "token", tmp_path / "missing" / "hours", dict)
    with wall_clock_step(3590 - time.time()):
        task = asyncio.create_task(hours.run())
        await asyncio.sleep(600)
        task.cancel()
    assert isinstance(hours.failure, FileNotFoundError)


def test_only_hours_between_existing_rows_are_backfilled() -> None:
    hour, recorded = 3600, {hour * 3600: 100.0 + 10 * hour for hour in range(20)}
    rows = [Row(0, 110, 10), Row(hour, 120, 20), Row(4 * hour, 150, 50), Row(6 * hour, 170, 5)]

    assert backfill_rows(rows, recorded) == [Row(2 * hour, 130, 30), Row(3 * hour, 140, 40)]
    assert backfill_rows(rows, {}) == []


@pytest.mark.parametrize(("minutes", "recorded_at"), [(-25, "3600"), (25, "7200")])
@virtual_time
async def test_counters_are_only_recorded_on_the_hour_after_a_clock_step(
    tmp_path: Path, minutes: int, recorded_at: str
) -> None:
    file = tmp_path / "hours"
    url = f"http://127.0.0.1:{free_port()}"
    hours = MissedHours(url, "token", file, lambda: {"pump": Total(7, "Wh")})
    with wall_clock_step(3590 - time.time()):  # ten seconds before a full hour
        task = asyncio.create_task(hours.run())
        await asyncio.sleep(5)
        with wall_clock_step(60 * minutes):
            await asyncio.sleep(10)
            assert not file.exists()
            await asyncio.sleep(40 * 60)
            task.cancel()
    assert json.loads(file.read_text()) == {"pump": {recorded_at: [7, "Wh"]}}
