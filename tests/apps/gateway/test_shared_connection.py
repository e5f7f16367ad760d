# SPDX-License-Identifier: Apache-2.0
"""Reloads that change one of several devices on a connection."""

from __future__ import annotations

from pathlib import Path

import pytest

from heliograph.testing import capture
from tests.support.gateway import run_gateway, serve_device
from tests.support.virtual_time import virtual_time

SCHEMA = "holding_registers: {temp: 0}"
SETTINGS = {"timeout": 0.2, "attempts": 1, "groups": {"all": {"every": 1}}}


@pytest.mark.parametrize("change", ["corrected", "removed"])
@virtual_time
async def test_reload_replaces_the_connection_that_a_misconfigured_device_opened(
    tmp_path: Path, change: str
) -> None:
    async with serve_device(tmp_path, SCHEMA, **SETTINGS) as (_, config):
        devices = config["devices"]
        devices["boiler"] = {
            **devices["pump"],
            "address": f"rtu+{devices['pump']['address']}",
            "unit": 2,
        }
        async with run_gateway(tmp_path, config) as gateway:
            await gateway.wait_for_device("pump", "failing")
            if change == "corrected":
                devices["boiler"] = {**devices["pump"], "schema": "pump.yaml"}
            else:
                del devices["boiler"]
            gateway.reload()
            for name in devices:
                await gateway.wait_for_device(name)


@pytest.mark.medium
@pytest.mark.parametrize("option", ["", "?timeout=5"])
@virtual_time
async def test_reload_does_not_interrupt_a_device_with_the_same_connection_settings(
    tmp_path: Path, option: str
) -> None:
    async with serve_device(tmp_path, SCHEMA) as (_, config):
        devices = config["devices"]
        devices["boiler"] = {**devices["pump"], "address": devices["pump"]["address"] + option}
        async with run_gateway(tmp_path, config) as gateway:
            await gateway.wait_for_device("pump")
            with capture("gateway.device.given_up", "gateway.reloaded") as events:
                del devices["boiler"]
                gateway.reload()
                await events.until("gateway.reloaded")
    assert events.names == ["gateway.device.given_up", "gateway.reloaded"]
