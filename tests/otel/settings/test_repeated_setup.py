# SPDX-License-Identifier: Apache-2.0
"""A bridge that is turned on twice counts everything once."""

from __future__ import annotations

import dataclasses
from functools import partial

import pytest
from opentelemetry.metrics import MeterProvider as AnyMeterProvider
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from heliograph.otel import Bridge, ConfigurationError, OpenSpanLimits, configure, instrument
from heliograph.otel.process import bridge_registry
from tests.support.bakery import bakery_catalog
from tests.support.timeouts import WAIT_TIMEOUT_S


@pytest.fixture
def telemetry(telemetry):
    """Shut down every bridge after the test, and check that no handler is left."""
    yield telemetry
    for each in bridge_registry.running_bridges():
        if isinstance(each, Bridge):
            each.shutdown(0)
    assert telemetry.list_handlers() == []


def bake(telemetry):
    with telemetry.span("bakery.bake", {"oven": "stone"}):
        telemetry.execute("bakery.door.opened", {"count": 1}, {"oven": "stone"})


def counted(receiver):
    return len(receiver.accepted("traces")), len(receiver.accepted("logs"))


def test_the_same_settings_give_the_same_bridge(telemetry, receiver):
    url = receiver.endpoint()
    bridges = [configure(url, catalogs=bakery_catalog(), telemetry=telemetry) for _ in range(3)]
    bake(telemetry)
    assert bridges[0].flush(WAIT_TIMEOUT_S)

    assert bridges[0] is bridges[1] is bridges[2]
    assert counted(receiver) == (1, 1)


@pytest.mark.parametrize("start", [partial(configure, "none"), instrument])
def test_former_and_current_argument_names_return_the_same_bridge(start, telemetry):
    common = {"catalogs": bakery_catalog(), "telemetry": telemetry}
    bridge = start(open_spans=OpenSpanLimits(size=5), **common)

    assert start(open_span_limits=OpenSpanLimits(size=5), **common) is bridge


@pytest.mark.parametrize("more", [{"service_name": "b"}, {"delay": 7}, {"headers": {"a": "b"}}])
def test_other_settings_replace_it_and_nothing_is_lost(telemetry, more, receiver):
    url = receiver.endpoint()
    first = configure(url, catalogs=bakery_catalog(), telemetry=telemetry, exit_timeout=120)
    bake(telemetry)
    second = configure(url, catalogs=bakery_catalog(), telemetry=telemetry, **more)
    bake(telemetry)
    assert second.flush(WAIT_TIMEOUT_S)

    assert first is not second
    assert repr(first).endswith("off>")
    assert counted(receiver) == (2, 2)


def test_a_variable_that_changed_is_another_setting(telemetry, monkeypatch, receiver):
    url = receiver.endpoint()
    first = configure(url, catalogs=bakery_catalog(), telemetry=telemetry)
    monkeypatch.setenv("OTEL_SERVICE_NAME", "other")

    assert configure(url, catalogs=bakery_catalog(), telemetry=telemetry) is not first


def test_setup_that_would_lose_data_is_rejected_with_the_reason(telemetry, receiver):
    url = receiver.endpoint()
    first = configure(url, catalogs=bakery_catalog(), telemetry=telemetry)

    with pytest.raises(ConfigurationError, match=r"traces of bakery a second time.*shutdown"):
        configure(url, catalogs=bakery_catalog(), telemetry=telemetry, signals=["traces"])

    bake(telemetry)
    assert first.flush(WAIT_TIMEOUT_S)
    assert counted(receiver) == (1, 1)


def test_bridges_for_different_data_stand_side_by_side(telemetry, receiver):
    url = receiver.endpoint()
    one = configure(url, catalogs=bakery_catalog(), telemetry=telemetry, signals=["traces"])
    two = configure(url, catalogs=bakery_catalog(), telemetry=telemetry, signals=["logs"])
    other = configure(url, catalogs="modboss", telemetry=telemetry, signals=["traces"])
    bake(telemetry)
    assert one.flush(WAIT_TIMEOUT_S)
    assert two.flush(WAIT_TIMEOUT_S)
    assert other.flush(WAIT_TIMEOUT_S)

    assert counted(receiver) == (1, 1)


def test_blocks_may_be_nested(telemetry, receiver):
    url = receiver.endpoint()
    with configure(url, catalogs=bakery_catalog(), telemetry=telemetry, exit_timeout=120):
        with configure(url, catalogs=bakery_catalog(), telemetry=telemetry, exit_timeout=120):
            bake(telemetry)
        bake(telemetry)

    assert counted(receiver) == (2, 2)


def test_a_cell_that_makes_a_new_provider_each_time(telemetry):
    exporter = InMemorySpanExporter()
    for _ in range(2):
        provider = TracerProvider()
        provider.add_span_processor(SimpleSpanProcessor(exporter))
        instrument(
            bakery_catalog(), tracer_provider=provider, signals=["traces"], telemetry=telemetry
        )
    bake(telemetry)

    assert len(exporter.get_finished_spans()) == 1


def test_configure_replaces_what_a_launcher_turned_on(telemetry, receiver):
    launched = instrument(bakery_catalog(), telemetry=telemetry)
    url = receiver.endpoint()
    with configure(url, catalogs=bakery_catalog(), telemetry=telemetry, exit_timeout=120):
        assert repr(launched).endswith("off>")


@pytest.mark.thorough
@pytest.mark.parametrize("signals", [None, ["traces"]])
def test_code_replaces_all_that_a_launcher_turned_on(telemetry, signals, receiver):
    launched = instrument(telemetry=telemetry)
    launched.launched = True
    options = {"catalogs": bakery_catalog(), "telemetry": telemetry, "signals": signals}
    with configure(receiver.endpoint(), exit_timeout=120, **options):
        bake(telemetry)

    assert repr(launched).endswith("off>")
    assert counted(receiver)[0] == 1


def test_a_provider_of_the_applications_own_stands_beside(telemetry, receiver):
    exporter = InMemorySpanExporter()
    provider = TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    instrument(bakery_catalog(), tracer_provider=provider, signals=["traces"], telemetry=telemetry)
    url = receiver.endpoint()
    with configure(url, catalogs=bakery_catalog(), telemetry=telemetry, exit_timeout=120):
        bake(telemetry)

    assert counted(receiver) == (1, 1)
    assert len(exporter.get_finished_spans()) == 1


class _Slots:
    """A provider that is neither hashable nor weakly referable."""

    __slots__ = ("get_meter",)
    __hash__ = None

    def __init__(self, provider):
        self.get_meter = provider.get_meter


@dataclasses.dataclass
class _Dataclass(AnyMeterProvider):
    provider: MeterProvider

    def get_meter(self, *args, **kwargs):
        return self.provider.get_meter(*args, **kwargs)


@pytest.mark.parametrize("wrapper", [_Slots, _Dataclass])
def test_providers_of_any_class_work(telemetry, wrapper):
    reader = InMemoryMetricReader()
    provider = wrapper(MeterProvider([reader]))
    for _ in range(2):
        with instrument(
            "modboss", meter_provider=provider, signals=["metrics"], telemetry=telemetry
        ):
            with telemetry.span("modboss.read", {"schema": "pump", "names": ["a"]}):
                pass
            assert "modboss.read.duration" in reader.get_metrics_data().to_json()
