# SPDX-License-Identifier: Apache-2.0
"""A component's catalog is only loaded when it is used, which doesn't change what is exported."""

from __future__ import annotations

import io
import os
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader

from heliograph import Ok, Telemetry, metrics, otel, web
from heliograph._core.policy import record
from heliograph._util.components import (
    COMPONENTS,
    METRIC_NAMESPACES,
    component_listeners,
    use_component,
    used_components,
)
from heliograph.catalog import CatalogError, _document_cache, load, load_text
from heliograph.catalog._find import _discover_once
from heliograph.handlers import Console
from heliograph.otel._conversion.spans import SpanBridge
from heliograph.testing import capture
from tests.support.collectors import FakeCollector
from tests.support.exporting import configure_app, exporting, run_script
from tests.support.known_catalogs import forget_catalogs
from tests.support.processes import run_in_child
from tests.support.timeouts import WAIT_TIMEOUT_S

SECRET = "rye-and-spelt"
CONNECTED = "modboss.link.connected"
CONNECTIONS = "modbus.client.connections.made"
LINK = {"link": "pump", "server_address": "192.0.2.7", "network_transport": "tcp"}
RIVAL = "{catalog: mill, version: 1.0.0, brief: A mill, events: {modboss.poll.cycle: {brief: Run}}}"
PRIVATE_ADDRESS = """\
catalog: mill
version: 1.0.0
brief: A mill
fields:
  host: {type: string, brief: Host, attribute: server.address, sensitivity: sensitive}
events:
  mill.called: {brief: Called, metadata: [host]}
"""


@pytest.fixture(autouse=True)
def no_components(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Behave like a process that has imported no component, outside of any project."""
    monkeypatch.chdir(tmp_path)
    imported = used_components.copy()
    used_components.clear()
    forget_catalogs()
    yield
    used_components.clear()
    used_components.update(imported)
    _discover_once.cache_clear()


@pytest.fixture
def collector() -> Iterator[FakeCollector]:
    with FakeCollector() as running:
        yield running


def connect(telemetry: Telemetry) -> None:
    telemetry.execute(CONNECTED, {"connect_time": 5, "tries": 1}, LINK)


def read(telemetry: Telemetry) -> None:
    metadata = {"schema": "Pump", "names": ["flow"], "context": {"user": SECRET}}
    with telemetry.span("modboss.read", metadata) as span:
        span.metadata["result"] = Ok({"flow": 1})


def handled_namespaces(telemetry: Telemetry) -> set[str]:
    return {info.event.partition(".")[0] for info in telemetry.list_handlers()} & {*COMPONENTS}


def count_connections(collector: FakeCollector) -> int:
    return sum(point.value for point in collector.metric(CONNECTIONS).points)


def list_catalog(text: str, monkeypatch: pytest.MonkeyPatch) -> None:
    Path("mill.yaml").write_text(text)
    monkeypatch.setenv("HELIOGRAPH_CATALOGS", "mill.yaml")


def test_unused_catalogs_are_neither_unpickled_nor_handled(collector, monkeypatch):
    unpickled = set()
    unpickle = _document_cache._unpickle

    def record_name(*arguments):
        document = unpickle(*arguments)
        unpickled.add(document.name)
        return document

    monkeypatch.setattr(_document_cache, "_unpickle", record_name)

    with exporting(collector) as app, capture():
        Console(io.StringIO())("mill.ran", {}, {})
        with app.telemetry.span("mill.grind"):
            web.scrape()
        assert not handled_namespaces(app.telemetry)

    assert unpickled == {"heliograph"}


def test_using_a_component_attaches_only_its_handlers(collector):
    with exporting(collector) as app:
        use_component("modboss")

        assert handled_namespaces(app.telemetry) == {"modboss"}


def test_catalog_of_the_bridge_is_complete(collector):
    with exporting(collector) as app:
        assert app.bridge.catalog.documents == load().documents
        assert app.bridge.catalog is app.bridge.catalog
        assert not handled_namespaces(app.telemetry)


@pytest.mark.parametrize("used", ["before", "after", "never"])
def test_events_are_exported_once_whenever_the_component_is_used(collector, used, caplog):
    if used == "before":
        use_component("modboss")
    with exporting(collector) as app:
        if used == "after":
            use_component("modboss")
        for _ in range(2):
            read(app.telemetry)
            connect(app.telemetry)

    assert [span.name for span in collector.spans] == ["modboss.read"] * 2
    assert [log.event_name for log in collector.logs] == [CONNECTED] * 2
    assert [point.count for point in collector.metric("modboss.read.duration").points] == [2]
    assert count_connections(collector) == 2
    assert SECRET not in repr(collector.batches)
    assert not caplog.records


def test_first_event_may_have_a_former_name(collector):
    with exporting(collector) as app:
        metadata = {"node": "a", "peer": "b", "channel": "default", "partition": 0}
        app.telemetry.execute("partisan.connection.client.hearbeat", {"latency": 5}, metadata)

    counts = [point.count for point in collector.metric("partisan.connection.latency").points]
    assert counts == [1]


def test_guarded_event_is_enabled_before_its_catalog_is_loaded(collector):
    with exporting(collector) as app:
        app.bridge._parts.undeclared.detach()  # as it does after too many names

        assert app.telemetry.event(CONNECTED).handlers
        assert not app.telemetry.event("mill.ran").handlers


def test_event_is_exported_once_while_another_thread_attaches_the_handlers(collector, monkeypatch):
    has_arrived = threading.Event()
    add_spans = SpanBridge.add
    with exporting(collector) as app:
        emitter = threading.Thread(target=connect, args=[app.telemetry])
        app.telemetry.attach("arrival", CONNECTED, lambda *_: has_arrived.set())

        def emit_and_add(bridge, document):  # the handlers of logs and metrics are already attached
            emitter.start()
            assert has_arrived.wait(WAIT_TIMEOUT_S)
            add_spans(bridge, document)

        monkeypatch.setattr(SpanBridge, "add", emit_and_add)
        use_component("modboss")
        emitter.join()

    assert has_arrived.is_set()
    assert [log.event_name for log in collector.logs] == [CONNECTED]
    assert count_connections(collector) == 1


def test_event_of_a_signal_handler_that_interrupts_the_loading_is_exported(collector, monkeypatch):
    add_spans = SpanBridge.add
    with exporting(collector) as app:

        def interrupt_and_add(bridge, document):
            if document.name == "modboss":
                connect(app.telemetry)
                use_component("partisan")
            add_spans(bridge, document)

        monkeypatch.setattr(SpanBridge, "add", interrupt_and_add)
        use_component("modboss")

        assert app.telemetry.list_handlers("partisan")

    assert count_connections(collector) == 1


def test_event_in_flight_is_exported_if_an_earlier_handler_imports_the_component(collector):
    with exporting(collector) as app:
        app.telemetry.attach("import", CONNECTED, lambda *_: use_component("modboss"))
        connect(app.telemetry)

    assert count_connections(collector) == 1


@pytest.mark.medium
@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
def test_forked_child_loads_a_catalog_by_itself(collector):
    with exporting(collector) as app:

        def work():
            use_component("modboss")
            read(app.telemetry)
            app.flush()

        assert run_in_child(work) == 0
        assert not handled_namespaces(app.telemetry)

    assert [span.name for span in collector.spans] == ["modboss.read"]


def test_stopped_bridge_attaches_nothing(collector):
    listeners = component_listeners.copy()
    with exporting(collector) as app:
        pass

    connect(app.telemetry)
    use_component("modboss")

    assert not app.telemetry.list_handlers()
    assert not app.telemetry.event(CONNECTED).handlers
    assert component_listeners == listeners


@pytest.mark.medium
def test_replacement_exports_a_component_once(collector):
    first = configure_app(collector, service_name="first")
    with exporting(collector, telemetry=first.telemetry, service_name="second") as second:
        use_component("modboss")
        read(second.telemetry)

    assert collector.span("modboss.read").source.resource["service.name"] == "second"


@pytest.mark.medium
def test_same_call_returns_the_same_bridge_after_an_import(collector, monkeypatch):
    list_catalog(PRIVATE_ADDRESS, monkeypatch)
    with exporting(collector) as app:
        use_component("modboss")

        assert configure_app(collector, telemetry=app.telemetry).bridge is app.bridge


def test_providers_receive_the_first_event():
    telemetry = Telemetry()
    reader = InMemoryMetricReader()
    provider = MeterProvider([reader], shutdown_on_exit=False)
    with otel.instrument(telemetry=telemetry, meter_provider=provider, signals=["metrics"]):
        assert not handled_namespaces(telemetry)
        connect(telemetry)
        [resource] = reader.get_metrics_data().resource_metrics

    by_name = {metric.name: metric for scope in resource.scope_metrics for metric in scope.metrics}
    assert [point.value for point in by_name[CONNECTIONS].data.data_points] == [1]


def test_failing_provider_does_not_fail_the_import(monkeypatch, caplog):
    provider = MeterProvider(shutdown_on_exit=False)
    with otel.instrument(telemetry=Telemetry(), meter_provider=provider, signals=["metrics"]):
        monkeypatch.setattr(provider, "get_meter", None)
        use_component("modboss")

    assert "modboss" in caplog.records[0].message


@pytest.mark.security
def test_sensitive_fields_are_redacted_without_the_component():
    output = io.StringIO()

    Console(output)("modboss.read.start", {}, {"schema": "Pump", "context": {"user": SECRET}})

    assert record.policy.hidden_metadata("modboss.read.start") == {"context"}
    assert "Pump" in output.getvalue()
    assert SECRET not in output.getvalue()


@pytest.mark.security
def test_attribute_that_another_catalog_declares_sensitive_is_withheld(collector, monkeypatch):
    list_catalog(PRIVATE_ADDRESS, monkeypatch)
    with exporting(collector) as app:
        connect(app.telemetry)

    assert count_connections(collector) == 1
    assert LINK["server_address"] not in repr(collector.batches)


def test_disabled_catalog_exports_nothing(collector, monkeypatch):
    monkeypatch.setenv("OTEL_PYTHON_DISABLED_INSTRUMENTATIONS", "modboss")
    with exporting(collector) as app:
        read(app.telemetry)
        connect(app.telemetry)

    assert not collector.spans
    assert not collector.logs


def test_listed_catalog_that_conflicts_with_a_deferred_one_is_ignored(
    collector, monkeypatch, caplog
):
    list_catalog(RIVAL, monkeypatch)
    with exporting(collector) as app:
        assert app.bridge.catalog.events["modboss.poll.cycle"].catalog == "modboss"

    assert "already declared" in caplog.text


def test_added_catalog_that_conflicts_with_a_deferred_one_is_rejected(collector):
    with exporting(collector) as app, pytest.raises(CatalogError, match="already declared"):
        app.bridge.add(load_text(RIVAL))


def test_adding_a_deferred_catalog_loads_it(collector):
    with exporting(collector) as app:
        app.bridge.add(*load("modboss").documents)

        assert handled_namespaces(app.telemetry) == {"modboss"}


def test_metric_in_code_cannot_repeat_one_of_a_component(collector):
    with pytest.raises(otel.ConfigurationError, match="modboss"):
        configure_app(collector, metrics=[metrics.counter(CONNECTIONS, event="mill.ran")])


def test_metric_in_code_counts_the_first_event_of_a_component_once(collector):
    with exporting(collector, metrics=[metrics.counter("mill.links", event=CONNECTED)]) as app:
        connect(app.telemetry)

    assert [point.value for point in collector.metric("mill.links").points] == [1]
    assert count_connections(collector) == 1


@pytest.mark.parametrize("name", COMPONENTS)
def test_catalog_has_nothing_that_applies_before_it_is_loaded(name):
    [document] = load(name).documents

    assert all(event.startswith(f"{name}.") for event in document.events)
    assert all(metric.startswith(METRIC_NAMESPACES) for metric in document.metrics)
    assert not document.foreign_events
    for field in document.fields.values():
        assert not field.context
        assert not (field.sensitive and field.attribute)


@pytest.mark.medium
def test_scrape_is_the_same_before_and_after_loading():
    def scrape_names():
        return {line.split()[2] for line in web.scrape().splitlines() if line.startswith("# TYPE")}

    with exporting("none"):
        before = scrape_names()
        for name in COMPONENTS:
            use_component(name)

        assert scrape_names() == before  # only the application's series start at zero


@pytest.mark.thorough
@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
def test_worker_serves_the_series_of_a_component_that_only_its_sibling_uses(tmp_path):
    with exporting("none", multiprocess_dir=tmp_path / "metrics") as app:

        def work():
            use_component("modboss")
            connect(app.telemetry)

        assert run_in_child(work) == 0
        assert "\nmodbus_client_connections_made_total{" in web.scrape()
        # The definitions are also what drops the sensitive tags of an earlier version's workers.
        assert CONNECTIONS in [metric.name for metric in app.bridge.aggregate.definitions]


@pytest.mark.thorough
def test_each_package_attaches_its_handlers_on_import():
    script = """
import importlib, heliograph
from heliograph import otel
otel.configure("none")
for module in "modboss", "modboss.profiles.hardware", "partisan", "apps.gateway":
    before = {info.event.partition(".")[0] for info in heliograph.list_handlers()}
    importlib.import_module(f"heliograph.{module}")
    print(*{info.event.partition(".")[0] for info in heliograph.list_handlers()} - before)
"""
    assert run_script(script).stdout.splitlines() == ["modboss", "hw", "partisan", "gateway"]


@pytest.mark.thorough
@pytest.mark.parametrize(
    "setup", ["configure(exit_timeout=20)", "configure('none')", "instrument()"]
)
def test_first_event_neither_imports_nor_opens_anything(collector, setup):
    script = f"""
import sys, threading, heliograph
from heliograph import otel
otel.{setup}
events = sorted(heliograph._core.policy.record.policy.events)
thread = threading.get_ident()
accesses = []
def audit(name, arguments):
    if name in ("import", "open", "os.listdir", "os.scandir") and threading.get_ident() == thread:
        accesses.append(arguments[0])
sys.addaudithook(audit)
for event in events:
    if event.startswith({COMPONENTS}) and not event.endswith((".start", ".stop", ".exception")):
        heliograph.execute(event)
with heliograph.span("modboss.read", {{"schema": "Pump"}}):
    pass
print(accesses, *sorted({{info.event.partition(".")[0] for info in heliograph.list_handlers()}}))
"""
    output = run_script(script, export_to=collector).stdout

    assert output == "[] gateway heliograph hw modboss partisan telemetry\n"
