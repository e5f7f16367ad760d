# SPDX-License-Identifier: Apache-2.0
"""examples/devices: five devices from five manufacturers, read through their profiles."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.collectors import FakeCollector
from tests.support.ports import free_port
from tests.support.processes import EXAMPLES, background_process, read_line

DIRECTORY = EXAMPLES / "devices"
HARDWARE = """
handlers:
  - id: hardware
    events: [gateway.device.value, gateway.value.ended]
    handler: heliograph.modboss.profiles.hardware:instead
"""


@contextmanager
def exporting(directory: Path, extra_config: str = "") -> Iterator[FakeCollector]:
    """Run the simulated devices and the gateway, and yield the collector."""
    text = (DIRECTORY / "gateway.yaml").read_text("utf-8")
    assert len(text.splitlines()) <= 15
    simulation = [sys.executable, DIRECTORY / "simulate.py", "0"]
    with FakeCollector() as collector, background_process(*simulation, cwd=directory) as devices:
        for port in range(1502, 1507):
            address = re.search(r"127\.0\.0\.1:(\d+)", read_line(devices))
            assert address is not None
            text = text.replace(f"127.0.0.1:{port}", f"127.0.0.1:{address[1]}")
        text = text.replace("otlp: {", f"otlp: {{endpoint: '{collector.http}', ")
        text = text.replace("127.0.0.1:8080", f"127.0.0.1:{free_port()}")
        (directory / "gateway.yaml").write_text(text + extra_config, "utf-8")
        with background_process(
            sys.executable, "-m", "heliograph", "gateway", "gateway.yaml", cwd=directory
        ):
            yield collector


def values(collector: FakeCollector, metric: str, *attributes: str) -> dict[tuple[str, ...], float]:
    """Return the latest values of a metric, keyed by the given attributes."""
    return {
        tuple(point.attributes[name] for name in attributes): point.value
        for received in collector.metrics
        if received.name == metric
        for point in received.points
    }


@pytest.mark.slow
def test_gateway_exports_five_devices_with_standard_value_names(tmp_path: Path) -> None:
    series = ("gateway.device.value", "gateway.device.name", "gateway.device.mapping")
    expected = {
        ("roof", "active_power"),
        ("roof", "voltage_l1"),
        ("charger", "active_power"),
        ("garage", "active_power"),
        ("barn", "active_power"),
        ("cellar", "battery_charge"),
    }
    with exporting(tmp_path) as collector:
        # The values of one device may arrive in several requests.
        collector.wait_until(lambda: values(collector, *series).keys() >= expected)
        latest = values(collector, *series)

    assert 0 < latest["roof", "active_power"] <= 1395  # it follows the clouds
    assert latest["charger", "active_power"] > 11_155
    assert latest["garage", "active_power"] == 831
    assert latest["barn", "active_power"] == 372
    assert latest["cellar", "battery_charge"] == 0.694
    assert latest["roof", "voltage_l1"] == 235.7


@pytest.mark.slow
def test_hardware_handler_replaces_the_device_value_metric(tmp_path: Path) -> None:
    series = ("hw.power", "hw.parent", "hw.name")
    expected = {("garage", "active_power"), ("garage", "grid_active_power")}
    with exporting(tmp_path, HARDWARE) as collector:
        collector.wait_until(lambda: values(collector, *series).keys() >= expected)
        latest = values(collector, *series)
        names = {metric.name for metric in collector.metrics}

    assert latest["garage", "active_power"] == 831
    assert latest["garage", "grid_active_power"] == 110
    assert "gateway.device.value" not in names
