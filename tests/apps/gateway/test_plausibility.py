# SPDX-License-Identifier: Apache-2.0
"""A gateway reports implausible values until they recover, and exports them unchanged."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from heliograph.modboss.profiles import profile
from heliograph.modboss.virtual import VirtualDevice, VirtualServer
from heliograph.testing import capture
from tests.support.gateway import run_gateway
from tests.support.virtual_time import virtual_time

DOUBT = (
    "frequency is 500 Hz: a grid has 50 or 60 Hz; with a scale 10 times smaller it would be 50 Hz "
    "(`scale: 1`)"
)


@pytest.mark.medium
@virtual_time
async def test_implausible_value_is_reported_as_an_event_in_health_and_on_the_page(
    tmp_path: Path,
) -> None:
    meter = profile("eastron/sdm120")
    text = meter.path.read_text("utf-8")
    wrong = text.replace("codec: float32, unit: Hz", "codec: float32, scale: 10, unit: Hz")
    (tmp_path / "meter.yaml").write_text(wrong, "utf-8")
    values = {"active_power": 1200, "voltage": 230, "current": 6, "frequency": 50}
    groups = {"all": {"every": 2}}

    device, started = VirtualDevice(meter.schema, values), time.time()
    with capture("gateway.value.doubted") as events:
        async with VirtualServer(device) as server:
            devices = {
                "meter": {"address": server.url, "schema": "meter.yaml", "groups": groups},
                "right": {"address": server.url, "schema": "eastron/sdm120", "groups": groups},
            }
            async with run_gateway(
                tmp_path, {"devices": devices, "page": "127.0.0.1:0"}
            ) as gateway:
                doubted = await events.until("gateway.value.doubted", timeout=60)
                assert doubted.metadata == {
                    "device": "meter",
                    "mapping": "frequency",
                    "doubt": DOUBT,
                }
                state = (await gateway.health())["devices"]
                assert state["meter"]["doubts"] == {"frequency": DOUBT}
                assert "doubts" not in state["right"]
                assert "frequency" in await gateway.metric("gateway_device_value")
                page = await gateway.page()
                assert [entry.get("doubt") for entry in page["devices"]] == [DOUBT, None]
                assert started <= state["meter"]["doubts_since"] <= time.time()
                assert page["devices"][0]["doubted_since"] / 1000 >= started

                device["frequency"] = 5
                await gateway.wait_for_page(lambda page: "doubt" not in page["devices"][0])
                assert "doubts" not in (await gateway.health())["devices"]["meter"]
