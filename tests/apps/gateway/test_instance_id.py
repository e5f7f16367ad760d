# SPDX-License-Identifier: Apache-2.0
"""`OTEL_RESOURCE_ATTRIBUTES` sets the gateway's instance ID."""

from __future__ import annotations

import pytest

from heliograph.apps.gateway import load
from heliograph.apps.gateway._export_settings import settings
from tests.support.gateway import run_gateway
from tests.support.virtual_time import real_time


@pytest.mark.parametrize(
    ("attributes", "expected"),
    [
        ("site=north, service.instance.id = boiler%2Chouse", "boiler,house"),
        ("service.instance.id=first,service.instance.id=last", "last"),
        ("service.instance.id=", "g1@a"),
        ("site=north", "g1@a"),
    ],
)
def test_nonempty_id_overrides_the_cluster_name(attributes, expected, tmp_path, monkeypatch):
    monkeypatch.setenv("OTEL_RESOURCE_ATTRIBUTES", attributes)
    path = tmp_path / "gateway.yaml"
    path.write_text("devices: {}\ncluster: {name: g1@a, listen: '127.0.0.1:7200'}")

    assert settings(load(path)).resource.attributes["service.instance.id"] == expected


@pytest.mark.medium
@real_time
async def test_id_is_exported_and_scraped(collector, tmp_path, monkeypatch):
    monkeypatch.setenv("OTEL_RESOURCE_ATTRIBUTES", "service.instance.id=boiler-house")
    config = {"devices": {}, "otlp": {"endpoint": collector.http}}
    async with run_gateway(tmp_path, config) as gateway:
        assert 'service_instance_id="boiler-house"' in await gateway.get("/metrics")

    resources = [item.source.resource for item in (*collector.metrics, *collector.logs)]
    assert {resource["service.instance.id"] for resource in resources} == {"boiler-house"}
