# SPDX-License-Identifier: Apache-2.0
"""A gateway that sends to Prometheus's OTLP receiver."""

from __future__ import annotations

from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from heliograph.apps.gateway import _export_settings as export_settings
from heliograph.apps.gateway import load
from tests.support.fake_backends import FakePrometheus
from tests.support.gateway import run_gateway, serve_device
from tests.support.scripted_collector import serve_otlp_http
from tests.support.virtual_time import real_time
from tests.support.waiting import async_wait_until

PUMP = "holding_registers: {speed: {address: 0, codec: int16}}"
VALUE = "gateway.device.value"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("window_s", "settings"),
    [(3600, {}), (0, {}), (0, {"disk_buffer": {"order": "time"}})],
    ids=["defaults", "defaults without a window", "in order without a window"],
)
@real_time
async def test_export_recovers_from_an_outage_without_loss(window_s, settings, tmp_path: Path):
    prometheus = FakePrometheus(window_s)

    async def wait_for_speed(speed: int) -> None:
        await async_wait_until(lambda: speed in prometheus.values(VALUE), interval=0.05)

    with serve_otlp_http(receiver=prometheus):
        async with serve_device(tmp_path, PUMP) as (device, config):
            config["otlp"] = {"endpoint": prometheus.endpoint(), "signals": ["metrics"]}
            async with run_gateway(tmp_path, config | settings) as gateway:
                for speed in range(6):
                    device["speed"] = speed
                    await wait_for_speed(speed)
                prometheus.is_down = True
                device["speed"] = 6
                await gateway.wait_for_health(lambda health: "error" in health["export"]["metrics"])
                prometheus.is_down = False
                await wait_for_speed(6)
                device["speed"] = 7
                await wait_for_speed(7)
                health = await gateway.wait_for_health(
                    lambda health: health["export"]["metrics"]["queued"] == 0
                )

    assert not health["export"]["metrics"]["dropped"]
    has_rejected_resends = any(request.response.status == 400 for request in prometheus.received)
    assert has_rejected_resends == (window_s == 0)


@pytest.mark.medium
@real_time
async def test_values_of_a_dead_device_are_marked_stale(tmp_path: Path):
    prometheus = FakePrometheus(window_s=3600)
    with serve_otlp_http(receiver=prometheus):
        otlp = {
            "endpoint": prometheus.endpoint(),
            "signals": ["metrics"],
            "staleness_markers": True,
        }
        async with AsyncExitStack() as device:
            _, config = await device.enter_async_context(serve_device(tmp_path, PUMP, {"speed": 5}))
            async with run_gateway(tmp_path, {**config, "otlp": otlp}) as gateway:
                await gateway.wait_for_device("pump")
                await device.aclose()
                await async_wait_until(lambda: None in prometheus.values(VALUE), interval=0.05)

    assert prometheus.values(VALUE)[-2:] == [5, None]


@pytest.mark.parametrize(("otlp", "enabled"), [("{}", True), ("{staleness_markers: false}", False)])
def test_staleness_markers_key_overrides_the_environment(otlp, enabled, tmp_path, monkeypatch):
    monkeypatch.setenv("HELIOGRAPH_STALENESS_MARKERS", "true")
    path = tmp_path / "gateway.yaml"
    path.write_text(f"devices: {{}}\notlp: {otlp}\n")

    assert export_settings.settings(load(path)).staleness_markers is enabled
