# SPDX-License-Identifier: Apache-2.0
"""With `endpoint="none"`, nothing is exported or buffered."""

from __future__ import annotations

import logging
from pathlib import Path

import pytest

from heliograph import Telemetry, otel
from heliograph.catalog import Catalog, load_text
from heliograph.store._inspection import inspect_buffer
from tests.support.scraping import scrape


def test_endpoint_none_sends_and_logs_nothing(caplog: pytest.LogCaptureFixture) -> None:
    telemetry = Telemetry()
    with (
        caplog.at_level(logging.INFO, "heliograph.otel"),
        otel.configure("none", catalogs="heliograph", telemetry=telemetry) as bridge,
    ):
        telemetry.execute("telemetry.handler.failure", {}, {})
        assert bridge.flush().status == "ok"
        assert not bridge.flush().queued["logs"]
    assert caplog.text == ""


def test_endpoint_none_counts_no_exports() -> None:
    telemetry = Telemetry()
    with otel.configure("none", catalogs="heliograph", telemetry=telemetry) as bridge:
        telemetry.execute("telemetry.handler.failure", {}, {})
        bridge.flush()

        assert scrape("heliograph_otel_queue")
        assert scrape("heliograph_otel_export") == {}


@pytest.mark.medium
def test_endpoint_none_can_be_set_in_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", "none")
    with otel.configure(catalogs="heliograph", telemetry=Telemetry()) as bridge:
        assert bridge.flush().status == "ok"


@pytest.mark.medium
def test_endpoint_none_writes_no_readings_to_the_disk_buffer(tmp_path: Path) -> None:
    text = """{catalog: plant, version: 1.0.0, brief: A plant,
        fields: {level: {type: float, unit: m, brief: Level}},
        events: {plant.read: {brief: A level was read, measurements: [level]}},
        metrics: {plant.level: {brief: Level, unit: m, instrument: last_value, event: plant.read,
            measurement: level, readings: true}}}"""
    telemetry, plant = Telemetry(), Catalog([load_text(text)])
    with otel.configure(
        "none", catalogs=plant, telemetry=telemetry, disk_buffer=tmp_path
    ) as bridge:
        for _ in range(100):
            telemetry.execute("plant.read", {"level": 1.5}, {})
        assert bridge.flush().status == "ok"
    assert not [buffer for buffer in inspect_buffer(tmp_path) if buffer.waiting["metrics"].items]
