# SPDX-License-Identifier: Apache-2.0
"""`otlp.quiet_spans` omits the traces of successful operations."""

from __future__ import annotations

from contextlib import AsyncExitStack

import pytest

from heliograph.apps.gateway import load
from heliograph.apps.gateway._export_settings import beam_export_config
from heliograph.catalog import ConfigError
from tests.support.gateway import run_gateway, serve_device
from tests.support.virtual_time import real_time

PUMP = "holding_registers: {speed: {address: 0, codec: uint16, mode: rw}}"


@pytest.mark.medium
@pytest.mark.parametrize(
    ("settings", "successful"),
    [
        ({}, {"modboss.read", "modboss.write"}),
        ({"quiet_spans": ["modboss.read"]}, {"modboss.write"}),
        ({"quiet_spans": ["modboss.read", "modboss.write"]}, set()),
    ],
)
@real_time
async def test_quiet_spans_are_only_exported_if_they_fail(
    settings, successful, collector, tmp_path
):
    async with AsyncExitStack() as device:
        _, config = await device.enter_async_context(
            serve_device(tmp_path, PUMP, writes={"speed": {}})
        )
        config["otlp"] = {"endpoint": collector.http, **settings}
        async with run_gateway(tmp_path, config) as gateway:
            await gateway.wait_for_device("pump")
            await gateway.write("pump", speed=5)
            await device.aclose()
            await gateway.wait_for_device("pump", "failing")

    failed_traces = {span.trace_id for span in collector.spans if span.status == "error"}
    roots = [span for span in collector.spans if not span.parent_id]
    assert {span.name for span in roots if span.trace_id in failed_traces} == {"modboss.read"}
    assert {span.name for span in roots if span.trace_id not in failed_traces} == successful
    assert "modboss.write.duration" in {metric.name for metric in collector.metrics}


def test_unknown_span_is_reported_with_its_line(tmp_path):
    path = tmp_path / "gateway.yaml"
    path.write_text("devices: {}\notlp: {quiet_spans: [modbus.read]}")

    with pytest.raises(ConfigError, match=r"gateway.yaml:2:.*modboss\.read"):
        load(path)


def test_beam_nodes_do_not_inherit_the_setting(tmp_path):
    path = tmp_path / "gateway.yaml"
    path.write_text("devices: {}\notlp: {quiet_spans: [modboss.read]}")

    assert "tail_sampling" not in beam_export_config(load(path)).otlp
