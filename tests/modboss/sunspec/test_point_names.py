# SPDX-License-Identifier: Apache-2.0
"""Standard names of SunSpec chains that describe several devices."""

from __future__ import annotations

from typing import Any

import pytest

from heliograph.modboss import AsyncDevice
from heliograph.modboss.sunspec import SunSpec
from heliograph.modboss.virtual import VirtualServer
from tests.support.sunspec import COMMON_MODEL, model_block, sunspec_device
from tests.support.virtual_time import virtual_time

COMMON = model_block(1, **COMMON_MODEL)
INVERTER = model_block(103, W=5000, W_SF=0)


def integer_meter(power: int, length: int | None = None) -> list[int]:
    return model_block(203, length, W=power, W_SF=0)


def float_meter(power: float) -> list[int]:
    return model_block(213, W=power, TotWhExp=9000.0)


async def read_chain(*blocks: list[int]) -> Any:
    async with (
        VirtualServer(sunspec_device(COMMON, *blocks)) as server,
        AsyncDevice(SunSpec, server.transport) as device,
    ):
        return await device.read()


@virtual_time
async def test_meters_with_separate_common_models_are_not_merged() -> None:
    values = await read_chain(INVERTER, COMMON, integer_meter(100), COMMON, float_meter(777.0))

    assert (values["grid_active_power"], values["grid_energy_export"]) == (100, None)
    assert (values["meter_2_active_power"], values["meter_2_energy_export"]) == (777, 9000)


@pytest.mark.parametrize("order", [(0, 1, 2, 3), (0, 2, 1, 3)], ids=["by_meter", "by_model"])
@virtual_time
async def test_meter_has_at_most_one_integer_and_one_float_model(order: tuple[int, ...]) -> None:
    blocks = [integer_meter(100), float_meter(100.0), integer_meter(777), float_meter(777.0)]

    values = await read_chain(INVERTER, COMMON, *[blocks[index] for index in order])

    assert (values["grid_active_power"], values["grid_energy_export"]) == (100, 9000)
    assert values["meter_2_active_power"] == 777
    assert "meter_3_active_power" not in values


@virtual_time
async def test_second_meter_keeps_its_names_if_the_first_is_unreadable() -> None:
    values = await read_chain(
        INVERTER, COMMON, integer_meter(100, length=103), COMMON, integer_meter(777)
    )

    assert "grid_active_power" not in values
    assert values["meter_2_active_power"] == 777


@virtual_time
async def test_meter_does_not_take_the_names_of_an_unreadable_inverter() -> None:
    values = await read_chain(model_block(103, 40), COMMON, integer_meter(100))

    assert "active_power" not in values
    assert values["grid_active_power"] == 100


@virtual_time
async def test_second_inverter_does_not_fill_in_points_of_the_first() -> None:
    values = await read_chain(INVERTER, COMMON, model_block(113, W=777.0, Hz=50.0))

    assert (values["active_power"], values["frequency"]) == (5000, None)
    assert values["113.W"] == 777


@virtual_time
async def test_inverter_model_after_a_meter_belongs_to_the_first_inverter() -> None:
    values = await read_chain(
        INVERTER, COMMON, integer_meter(100), model_block(701, Hz=50, Hz_SF=0)
    )

    assert (values["active_power"], values["frequency"]) == (5000, 50)
