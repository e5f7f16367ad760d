# SPDX-License-Identifier: Apache-2.0
"""examples/devices: five devices of five makers, read by their names."""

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

FOLDER = EXAMPLES / "devices"
HARDWARE = """
handlers:
  - id: hardware
    events: [gateway.device.value, gateway.value.ended]
    handler: heliograph.modboss.profiles.hardware:instead
"""


@contextmanager
def exporting(folder: Path, more: str = "") -> Iterator[FakeCollector]:
    """The devices, the gateway, and what it exports."""
    text = (FOLDER / "gateway.yaml").read_text("utf-8")
    assert len(text.splitlines()) <= 15
    simulation = [sys.executable, FOLDER / "simulate.py", "0"]
    with FakeCollector() as collector, background_process(*simulation, cwd=folder) as devices:
        for port in range(1502, 1507):
            found = re.search(r"127\.0\.0\.1:(\d+)", read_line(devices))
            assert found is not None
            text = text.replace(f"127.0.0.1:{port}", f"127.0.0.1:{found[1]}")
        text = text.replace("otlp: {", f"otlp: {{endpoint: '{collector.http}', ")
        text = text.replace("127.0.0.1:8080", f"127.0.0.1:{free_port()}")
        (folder / "gateway.yaml").write_text(text + more, "utf-8")
        with background_process(
            sys.executable, "-m", "heliograph", "gateway", "gateway.yaml", cwd=folder
        ):
            yield collector


def values(collector: FakeCollector, metric: str, *attributes: str) -> dict[tuple[str, ...], float]:
    """The latest values of a metric, by some attributes."""
    return {
        tuple(point.attributes[name] for name in attributes): point.value
        for each in collector.metrics
        if each.name == metric
        for point in each.points
    }


@pytest.mark.slow
def test_a_gateway_exports_five_devices_by_the_same_names(tmp_path: Path) -> None:
    about = ("gateway.device.value", "gateway.device.name", "gateway.device.mapping")
    with exporting(tmp_path) as collector:
        collector.wait_until(lambda: len({device for device, _ in values(collector, *about)}) == 5)
        found = values(collector, *about)

    assert 0 < found["roof", "active_power"] <= 1395  # it follows the clouds
    assert found["charger", "active_power"] > 11_155
    assert found["garage", "active_power"] == 831
    assert found["barn", "active_power"] == 372
    assert found["cellar", "battery_charge"] == 0.694
    assert found["roof", "voltage_l1"] == 235.7


@pytest.mark.slow
def test_the_names_of_opentelemetry_may_be_chosen_instead(tmp_path: Path) -> None:
    about = ("hw.power", "hw.parent", "hw.name")
    with exporting(tmp_path, HARDWARE) as collector:
        collector.wait_until(lambda: ("garage", "grid_active_power") in values(collector, *about))
        found = values(collector, *about)
        names = {metric.name for metric in collector.metrics}

    assert found["garage", "active_power"] == 831
    assert found["garage", "grid_active_power"] == 110
    assert "gateway.device.value" not in names
