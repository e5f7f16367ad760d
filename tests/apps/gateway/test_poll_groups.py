# SPDX-License-Identifier: Apache-2.0
"""Devices whose poll groups have different intervals, and values that several groups read."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest

from heliograph.modboss.virtual import Refuse, Silence
from heliograph.testing import capture
from tests.apps.gateway.clock_steps import DAY_S, wall_clock_step
from tests.support.gateway import gateway_with_device
from tests.support.virtual_time import virtual_time

VALUE = "gateway_device_value"
SCHEMA = """
holding_registers:
  power: {address: 0, codec: uint16, missing: 65535}
  state: {address: 1, enum: {0: run, 1: fault}}
  hours: {address: 200, codec: uint16}
"""
VALUES = {"power": 20, "state": "run", "hours": 7}
FAST = {"every": 10, "names": ["power", "state"]}


@pytest.mark.medium
@pytest.mark.parametrize("fault", [Silence(), Refuse(11)])
@pytest.mark.parametrize("slow", [{"every": 3600, "names": ["hours"]}, {"every": 3600}])
@virtual_time
async def test_slow_group_follows_an_outage_that_the_fast_group_detects(
    tmp_path: Path, slow: dict[str, Any], fault: Any
) -> None:
    groups = {"fast": FAST, "slow": slow}
    async with gateway_with_device(tmp_path, SCHEMA, VALUES, groups=groups) as (gateway, device):
        await gateway.wait_for_metric(VALUE, {"power": 20, "hours": 7})

        with device.inject(fault):
            await asyncio.sleep(45)
            assert await gateway.metric(VALUE) == {}

        await asyncio.sleep(35)
        assert await gateway.metric(VALUE) == {"power": 20, "hours": 7}


@virtual_time
async def test_slow_group_recovers_as_soon_as_the_fast_group_does(tmp_path: Path) -> None:
    groups = {"fast": {**FAST, "every": 1}, "slow": {"every": 3600, "names": ["hours"]}}
    async with gateway_with_device(tmp_path, SCHEMA, VALUES, groups=groups) as (gateway, device):
        await asyncio.sleep(1)
        with device.inject(Refuse(4)):
            await asyncio.sleep(2)
            assert await gateway.metric(VALUE) == {}

        await asyncio.sleep(3)
        assert await gateway.metric(VALUE) == {"power": 20, "hours": 7}


@pytest.mark.medium
@pytest.mark.parametrize("power", [99, None])
@virtual_time
async def test_fast_group_corrects_what_only_the_slow_group_saw(
    tmp_path: Path, power: int | None
) -> None:
    settings = {
        "groups": {"fast": FAST, "slow": {"every": 65}},
        "alarms": {"power": {"above": 80, "for": 30}},
    }
    with capture("gateway.alarm.*") as alarms, capture("gateway.device.changed") as changes:
        async with gateway_with_device(tmp_path, SCHEMA, VALUES, **settings) as (gateway, device):
            await asyncio.sleep(63)
            device["power"] = power
            device["state"] = "fault"
            await asyncio.sleep(4)
            device["power"] = 20
            device["state"] = "run"
            await asyncio.sleep(40)

            assert await gateway.metric(VALUE) == {"power": 20, "hours": 7}

    assert [event.metadata["present"] for event in changes] == ["run", "fault", "run"]
    assert not list(alarms)


@pytest.mark.medium
@virtual_time
async def test_slow_group_does_not_replace_a_newer_reading_of_a_counter(tmp_path: Path) -> None:
    schema = """
    holding_registers:
      energy: {address: 0, codec: uint16, counter: true}
      hours: {address: 200, codec: uint16}
    """
    groups = {"fast": {"every": 1, "names": ["energy"]}, "slow": {"every": 10}}
    with capture("gateway.device.value") as events:
        async with gateway_with_device(
            tmp_path, schema, {"energy": 100}, groups=groups, spacing=0.7
        ) as (_, device):
            for energy in range(101, 200):
                device["energy"] = energy
                await asyncio.sleep(0.5)

    totals = [
        event.measurements["value"] for event in events if event.metadata["mapping"] == "energy"
    ]
    assert len(totals) > 30
    assert totals == sorted(totals)


@pytest.mark.medium
@virtual_time
async def test_shared_value_is_updated_after_the_clock_is_set_back(tmp_path: Path) -> None:
    groups = {"fast": FAST, "slow": {"every": 3600}}
    async with gateway_with_device(tmp_path, SCHEMA, VALUES, groups=groups) as (gateway, device):
        await gateway.wait_for_metric(VALUE, {"power": 20, "hours": 7})
        with wall_clock_step(-DAY_S):
            device["power"] = 30
            await gateway.wait_for_metric(VALUE, {"power": 30, "hours": 7})
