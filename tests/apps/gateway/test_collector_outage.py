# SPDX-License-Identifier: Apache-2.0
"""Readings from a collector outage arrive later, with their timestamps and values."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path

import pytest

from benchmarks.gateway import drain
from heliograph.modboss import Schema
from heliograph.modboss.virtual import VirtualDevice, VirtualServer
from heliograph.testing import capture
from tests.support.collectors import FakeCollector
from tests.support.gateway import run_gateway
from tests.support.ports import free_port


@pytest.mark.thorough
def test_readings_from_an_outage_arrive_with_their_timestamps(tmp_path: Path) -> None:
    (tmp_path / "pump.yaml").write_text("holding_registers: {speed: {address: 0, codec: int16}}")
    device = VirtualDevice(Schema.from_file(tmp_path / "pump.yaml"), {"speed": 0})

    async def main() -> None:
        port = free_port()
        with VirtualServer(device) as server:
            document = {
                "devices": {
                    "pump": {
                        "address": server.url,
                        "schema": "pump.yaml",
                        "groups": {"all": {"every": 0.05}},
                    }
                },
                "otlp": {"endpoint": f"http://127.0.0.1:{port}"},
            }
            async with run_gateway(tmp_path, document) as gateway:
                for speed in range(1, 11):
                    device["speed"] = speed
                    await events.until("gateway.device.value", {"value": speed})
                assert (await gateway.health())["export"]["metrics"]["queued"] >= 10
                collector = FakeCollector(port)
                await asyncio.to_thread(collector.wait_until, lambda: len(arrived(collector)) >= 10)
        emitted = [event.measurements for event in events]
        assert [(item["system_time"], item["value"]) for item in emitted] == sorted(
            arrived(collector)
        )
        collector.close()

    with capture("gateway.device.value") as events:
        asyncio.run(main())


def arrived(collector: FakeCollector) -> list[tuple[int, float]]:
    """Return the timestamp and value of each reading that the collector has received."""
    values = [metric for metric in collector.metrics if metric.name == "gateway.device.value"]
    return [(point.time, point.value) for item in values for point in item.points]


@pytest.mark.slow
def test_live_readings_arrive_while_a_backlog_drains(foreign_tool: Callable[..., Path]) -> None:
    foreign_tool("victoria-metrics", "victoria-metrics")

    live, _, old = drain.measure(100_000, 1.0)
    assert old >= 100_000
    assert live
