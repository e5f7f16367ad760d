# SPDX-License-Identifier: Apache-2.0
"""A lifetime total of 0 is missing, because a database would take it for a counter reset."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from heliograph.testing import capture
from tests.support.gateway import gateway_with_device
from tests.support.virtual_time import virtual_time

GROUPS = {"all": {"every": 1, "repeat": 2}}


async def export_totals(directory: Path, name: str, options: str, *totals: int) -> list[float]:
    """Let a device report the totals in turn, and return the distinct values that are exported."""
    schema = f"holding_registers: {{{name}: {{address: 0, {options}}}}}"
    with capture("gateway.device.value") as events:
        async with gateway_with_device(directory, schema, {name: totals[0]}, groups=GROUPS) as (
            _,
            device,
        ):
            for total in totals:
                device[name] = total
                await asyncio.sleep(5)
    return list(dict.fromkeys(event.measurements["value"] for event in events))


@pytest.mark.parametrize(
    ("name", "options"),
    [
        ("energy_produced", "codec: uint32"),
        ("grid_energy_import_l1", "codec: float32"),
        ("energy", "codec: uint32"),
        ("yield_total", "codec: uint32, meaning: energy_produced"),
    ],
)
@virtual_time
async def test_zero_is_missing_but_a_lower_total_is_exported(
    tmp_path: Path, name: str, options: str
) -> None:
    with capture("gateway.value.missing") as missing:
        assert await export_totals(tmp_path, name, options, 8000, 0, 7600) == [8000, 7600]

    assert "`kind`" in missing.one("gateway.value.missing").metadata["reason"]


@virtual_time
async def test_total_that_has_always_been_zero_is_not_reported(tmp_path: Path) -> None:
    with capture("gateway.value.missing") as missing:
        assert await export_totals(tmp_path, "energy_export", "codec: uint32", 0, 0, 3) == [3]

    assert not missing


@pytest.mark.parametrize(
    ("name", "options"),
    [
        ("energy_today", "codec: uint32"),
        ("active_power", "codec: uint32"),
        ("energy_charged", "codec: uint32, kind: total_increasing"),
        ("energy_charged", "codec: uint32, mode: rw"),
    ],
)
@virtual_time
async def test_zero_of_other_values_is_exported(tmp_path: Path, name: str, options: str) -> None:
    assert await export_totals(tmp_path, name, options, 8000, 0) == [8000, 0]
