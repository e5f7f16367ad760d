# SPDX-License-Identifier: Apache-2.0
"""Starting a bridge twice doesn't export anything twice."""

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
from opentelemetry.sdk.trace.sampling import ParentBased, TraceIdRatioBased

from heliograph.otel import (
    Backoff,
    Bridge,
    ConfigurationError,
    configure,
    instrument,
)
from heliograph.otel._process import bridge_registry
from tests.support.bakery import bakery_catalog
from tests.support.exporting import NEVER_S, run_script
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


def test_same_settings_return_the_same_bridge(telemetry, receiver):
    url = receiver.endpoint()
    bridges = [configure(url, catalogs=bakery_catalog(), telemetry=telemetry) for _ in range(3)]
    bake(telemetry)
    assert bridges[0].flush(WAIT_TIMEOUT_S)

    assert bridges[0] is bridges[1] is bridges[2]
    assert counted(receiver) == (1, 1)


@pytest.mark.medium
@pytest.mark.parametrize("more", [{"service_name": "b"}, {"delay": 7}, {"headers": {"a": "b"}}])
def test_different_settings_replace_the_bridge_without_loss(telemetry, more, receiver):
    url = receiver.endpoint()
    first = configure(url, catalogs=bakery_catalog(), telemetry=telemetry, exit_timeout=120)
    bake(telemetry)
    second = configure(url, catalogs=bakery_catalog(), telemetry=telemetry, **more)
    bake(telemetry)
    assert second.flush(WAIT_TIMEOUT_S)

    assert first is not second
    assert repr(first).endswith("off>")
    assert counted(receiver) == (2, 2)


@pytest.mark.medium
def test_changed_otel_variable_replaces_the_bridge(telemetry, monkeypatch, receiver):
    url = receiver.endpoint()
    first = configure(url, catalogs=bakery_catalog(), telemetry=telemetry)
    monkeypatch.setenv("OTEL_SERVICE_NAME", "other")

    assert configure(url, catalogs=bakery_catalog(), telemetry=telemetry) is not first


@pytest.mark.medium
def test_setup_that_would_lose_data_is_rejected_with_the_reason(telemetry, receiver):
    url = receiver.endpoint()
    first = configure(url, catalogs=bakery_catalog(), telemetry=telemetry)

    with pytest.raises(ConfigurationError, match=r"traces of bakery a second time.*shutdown"):
        configure(url, catalogs=bakery_catalog(), telemetry=telemetry, signals=["traces"])

    bake(telemetry)
    assert first.flush(WAIT_TIMEOUT_S)
    assert counted(receiver) == (1, 1)


@pytest.mark.medium
def test_bridges_for_disjoint_data_coexist(telemetry, receiver):
    url = receiver.endpoint()
    one = configure(url, catalogs=bakery_catalog(), telemetry=telemetry, signals=["traces"])
    two = configure(url, catalogs=bakery_catalog(), telemetry=telemetry, signals=["logs"])
    other = configure(url, catalogs="modboss", telemetry=telemetry, signals=["traces"])
    bake(telemetry)
    assert one.flush(WAIT_TIMEOUT_S)
    assert two.flush(WAIT_TIMEOUT_S)
    assert other.flush(WAIT_TIMEOUT_S)

    assert counted(receiver) == (1, 1)


@pytest.mark.medium
def test_blocks_may_be_nested(telemetry, receiver):
    url = receiver.endpoint()
    with configure(url, catalogs=bakery_catalog(), telemetry=telemetry, exit_timeout=120):
        with configure(url, catalogs=bakery_catalog(), telemetry=telemetry, exit_timeout=120):
            bake(telemetry)
        bake(telemetry)

    assert counted(receiver) == (2, 2)


@pytest.mark.medium
def test_new_provider_replaces_the_previous_bridge(telemetry):
    exporter = InMemorySpanExporter()
    for _ in range(2):
        provider = TracerProvider()
        provider.add_span_processor(SimpleSpanProcessor(exporter))
        instrument(
            bakery_catalog(), tracer_provider=provider, signals=["traces"], telemetry=telemetry
        )
    bake(telemetry)

    assert len(exporter.get_finished_spans()) == 1


@pytest.mark.medium
def test_configure_replaces_a_bridge_on_global_providers(telemetry, receiver):
    launched = instrument(bakery_catalog(), telemetry=telemetry)
    url = receiver.endpoint()
    with configure(url, catalogs=bakery_catalog(), telemetry=telemetry, exit_timeout=120):
        assert repr(launched).endswith("off>")


@pytest.mark.thorough
@pytest.mark.parametrize("signals", [None, ["traces"]])
def test_configure_replaces_the_launched_bridge_for_any_signals(telemetry, signals, receiver):
    launched = instrument(telemetry=telemetry)
    launched.launched = True
    options = {"catalogs": bakery_catalog(), "telemetry": telemetry, "signals": signals}
    with configure(receiver.endpoint(), exit_timeout=120, **options):
        bake(telemetry)

    assert repr(launched).endswith("off>")
    assert counted(receiver)[0] == 1


@pytest.mark.medium
def test_explicit_provider_coexists_with_configure(telemetry, receiver):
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


@pytest.mark.medium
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


@pytest.mark.medium
def test_mutated_headers_take_effect(telemetry, receiver):
    headers = {"api-key": "old"}
    options = {"catalogs": bakery_catalog(), "telemetry": telemetry, "headers": headers}
    first = configure(receiver.endpoint(), **options)
    headers["api-key"] = "new"

    assert configure(receiver.endpoint(), **options) is not first


@pytest.mark.medium
@pytest.mark.parametrize("start", [partial(configure, "none"), instrument])
def test_mutated_baggage_names_take_effect(start, telemetry):
    names = ["tenant"]
    first = start(catalogs=bakery_catalog(), telemetry=telemetry, baggage=names)
    names.append("region")

    assert start(catalogs=bakery_catalog(), telemetry=telemetry, baggage=names) is not first


@pytest.mark.medium
@pytest.mark.parametrize("start", [partial(configure, "none"), instrument])
def test_changed_heliograph_variable_takes_effect(start, telemetry, monkeypatch):
    first = start(catalogs=bakery_catalog(), telemetry=telemetry)
    monkeypatch.setenv("HELIOGRAPH_UNDECLARED", "export")

    assert start(catalogs=bakery_catalog(), telemetry=telemetry) is not first


@pytest.mark.medium
def test_edited_configuration_file_takes_effect(telemetry, monkeypatch, tmp_path):
    file = tmp_path / "otel.yaml"
    monkeypatch.setenv("OTEL_CONFIG_FILE", str(file))
    bridges = []
    for limit in (5, 5, 6):
        file.write_text(f'file_format: "1.0"\nattribute_limits: {{attribute_count_limit: {limit}}}')
        bridges.append(configure("none", catalogs=bakery_catalog(), telemetry=telemetry))

    assert bridges[0] is bridges[1] is not bridges[2]


@pytest.mark.parametrize(
    ("arguments", "variables"),
    [
        ({"timeout": 10, "backoff": Backoff(), "undeclared": "drop", "baggage": []}, {}),
        ({"service_name": "shop"}, {"OTEL_SERVICE_NAME": "shop"}),
        (
            {"sampler": TraceIdRatioBased(0.5)},
            {"OTEL_TRACES_SAMPLER": "traceidratio", "OTEL_TRACES_SAMPLER_ARG": "0.5"},
        ),
        ({}, {"OTEL_UNRELATED": "1"}),
    ],
)
def test_settings_with_the_same_effect_return_the_same_bridge(
    arguments, variables, telemetry, monkeypatch
):
    first = configure("none", catalogs=bakery_catalog(), telemetry=telemetry, **arguments)
    for name, value in variables.items():
        monkeypatch.setenv(name, value)

    assert configure("none", catalogs=bakery_catalog(), telemetry=telemetry) is first


def test_endpoint_argument_may_end_with_a_newline(telemetry, receiver):
    start = partial(configure, catalogs=bakery_catalog(), telemetry=telemetry)
    assert start(f"{receiver.endpoint()}\n") is start(receiver.endpoint())


@pytest.mark.medium
def test_only_builtin_samplers_are_compared_by_their_settings(telemetry):
    class CustomSampler(TraceIdRatioBased):
        pass

    def start(root):
        sampler = ParentBased(root)
        return configure("none", catalogs=bakery_catalog(), telemetry=telemetry, sampler=sampler)

    assert start(TraceIdRatioBased(0.1)) is start(TraceIdRatioBased(0.1))
    assert start(TraceIdRatioBased(0.1)) is not start(TraceIdRatioBased(0.2))
    assert start(CustomSampler(0.1)) is not start(CustomSampler(0.1))


@pytest.mark.medium
@pytest.mark.parametrize("catalog_first", [False, True])
def test_events_of_another_bridges_catalog_are_not_exported_as_undeclared(
    catalog_first, telemetry, collector
):
    start = partial(configure, collector.endpoint(), telemetry=telemetry, delay=NEVER_S)
    setups = [{"catalogs": "modboss", "undeclared": "export"}, {"catalogs": bakery_catalog()}]
    bridges = []
    for options in reversed(setups) if catalog_first else setups:
        bridges.append(start(**options))
        bake(telemetry)
    with telemetry.span("mill.grind"):
        pass
    for bridge in bridges:
        assert bridge.flush(WAIT_TIMEOUT_S)

    assert len(collector.spans) == 3
    assert len(collector.logs) == 2


@pytest.mark.medium
def test_undeclared_export_resumes_when_the_other_bridge_shuts_down(telemetry, collector):
    start = partial(configure, collector.endpoint(), telemetry=telemetry)
    bridge = start(catalogs="modboss", undeclared="export")
    start(catalogs=bakery_catalog()).shutdown(WAIT_TIMEOUT_S)
    bake(telemetry)
    assert bridge.flush(WAIT_TIMEOUT_S)

    assert len(collector.spans) == 1


@pytest.mark.medium
def test_bridge_to_another_collector_still_exports_undeclared_events(telemetry, collector):
    bridge = configure(
        collector.endpoint(), catalogs="modboss", undeclared="export", telemetry=telemetry
    )
    configure("none", catalogs=bakery_catalog(), telemetry=telemetry)
    bake(telemetry)
    assert bridge.flush(WAIT_TIMEOUT_S)

    assert len(collector.spans) == 1


@pytest.mark.medium
def test_second_export_of_undeclared_events_is_rejected(telemetry):
    configure("none", catalogs="modboss", undeclared="export", telemetry=telemetry)

    with pytest.raises(ConfigurationError, match="outside the catalogs"):
        configure("none", catalogs=bakery_catalog(), undeclared="export", telemetry=telemetry)


@pytest.mark.thorough
def test_instrument_under_the_distro_feeds_its_provider_and_reports_ignored_signals(receiver):
    script = """
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from heliograph import otel, span

otel.configure(auto_instrument=True, disabled_hooks=["instrumentations"]).launched = True
provider, exporter = TracerProvider(), InMemorySpanExporter()
provider.add_span_processor(SimpleSpanProcessor(exporter))
for _ in range(2):
    otel.instrument(tracer_provider=provider, signals=["traces", "logs"])
with span("shop.checkout"):
    pass
assert len(exporter.get_finished_spans()) == 1
"""
    completed = run_script(script, export_to=receiver)

    assert "ignores signals" in completed.stderr


@pytest.mark.thorough
def test_instrument_keeps_catalogs_from_an_iterator_under_the_distro(receiver):
    script = """
from heliograph import otel

otel.configure(auto_instrument=True, disabled_hooks=["instrumentations"]).launched = True
names = {document.name for document in otel.instrument(iter(["modboss"])).catalog.documents}
assert "modboss" in names and "partisan" not in names, names
"""
    assert run_script(script, export_to=receiver).returncode == 0
