# SPDX-License-Identifier: Apache-2.0
"""The gateway exports through the SDK exporters that `OTEL_*_EXPORTER` names."""

from __future__ import annotations

import pytest

from heliograph.apps.gateway import load
from heliograph.apps.gateway._export_settings import is_exported, settings
from tests.apps.doctor.support import diagnose, write_config
from tests.support.gateway import gateway_with_device
from tests.support.sdk_exporters import RecordingExporter, install_exporter
from tests.support.virtual_time import real_time


@pytest.fixture
def exporter(tmp_path, monkeypatch):
    exporter = RecordingExporter()
    install_exporter(lambda: exporter, tmp_path, monkeypatch)
    return exporter


@pytest.mark.medium
@real_time
async def test_readings_reach_the_named_exporter(tmp_path, monkeypatch, exporter):
    monkeypatch.setenv("OTEL_METRICS_EXPORTER", "vendor")
    async with gateway_with_device(
        tmp_path, "holding_registers: {flow: {address: 0}}", {"flow": 7}
    ):
        pass

    metric = exporter.items[exporter.names.index("gateway.device.value")]
    assert metric.data.data_points[0].value == 7


@pytest.mark.usefixtures("exporter")
@pytest.mark.parametrize(("name", "endpoint"), [("vendor", "vendor"), ("console", "none")])
def test_named_exporter_does_not_enable_otlp(tmp_path, monkeypatch, name, endpoint):
    monkeypatch.setenv("OTEL_TRACES_EXPORTER", name)
    destinations = settings(load(write_config(tmp_path))).destinations
    (finding,) = diagnose(tmp_path, "collector")

    assert list(destinations) == ["traces"]
    assert destinations["traces"].endpoint == endpoint
    assert finding.status not in {"ok", "failed"}


@pytest.mark.parametrize("name", ["otlp", "prometheus", "not_installed"])
def test_other_names_do_not_enable_the_export(tmp_path, monkeypatch, name):
    monkeypatch.setenv("OTEL_METRICS_EXPORTER", name)

    assert not is_exported(load(write_config(tmp_path)))
