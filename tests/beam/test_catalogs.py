# SPDX-License-Identifier: Apache-2.0
"""The bundled catalogs, tested with events in the form that their libraries emit."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

import jsonschema
import pytest
import yaml
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from heliograph import otel
from heliograph._tools.checks.lint import lint
from heliograph.beam import _catalogs as catalogs
from heliograph.catalog import load
from heliograph.catalog._loading.loader import load_document
from heliograph.catalog.errors import UnknownCatalogError
from heliograph.testing import capture
from tests.beam.erlang_nodes import SHOP_CATALOG
from tests.beam.recordings import replay
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import async_wait_until

CATALOG_DIRECTORY = Path(__file__).parents[2] / "catalogs" / "beam"
CATALOG_FILES = sorted(CATALOG_DIRECTORY.glob("*.yaml"))


@pytest.mark.thorough
@pytest.mark.parametrize("path", CATALOG_FILES, ids=lambda path: path.stem)
def test_bundled_catalog_passes_the_schema_and_lint(path: Path) -> None:
    text = path.read_text("utf-8")
    document = load_document(path)
    schema = json.loads((CATALOG_DIRECTORY.parent / "catalog.schema.json").read_text("utf-8"))

    jsonschema.validate(yaml.safe_load(text), schema, cls=jsonschema.Draft202012Validator)
    assert text.startswith("# yaml-language-server: $schema=../catalog.schema.json\n")
    assert [finding for finding in lint(document) if finding.level != "info"] == []
    assert document.schema_url.endswith(f"/{document.name}/{document.version}")


@pytest.mark.anyio
async def test_phoenix_ecto_oban_and_finch_events_become_traces(shop) -> None:
    exporter = InMemorySpanExporter()
    provider = TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    async with shop.connect() as node:
        catalog = await node.catalog(["phoenix", "ecto", "oban", "finch"])
        bridge = otel.instrument(
            catalog, tracer_provider=provider, signals=["traces"], telemetry=node.telemetry
        )
        async with node.events(catalog):
            with (
                capture(telemetry=node.telemetry) as events,
                catalog.enforce("report", telemetry=node.telemetry),
            ):
                replay(shop, "phoenix", "GET /orders/1", "GET /out/200", "GET /job/error")
                await events.until("oban.job.exception", timeout=WAIT_TIMEOUT_S)
        bridge.shutdown()

    assert not [event for event in events if event.event == "heliograph.catalog.violation"]
    finished = exporter.get_finished_spans()
    spans = {span.name: span for span in reversed(finished)}  # the first of each name
    names = {span.context.span_id: span.name for span in finished}
    parents = {name: span.parent and names.get(span.parent.span_id) for name, span in spans.items()}
    assert parents.items() >= {
        ("ecto.query", "phoenix.router_dispatch"),
        ("phoenix.router_dispatch", "phoenix.endpoint"),
        ("phoenix.endpoint", None),
        ("oban.job", None),
        ("finch.send", "finch.request"),
        ("finch.recv", "finch.request"),
        ("finch.request", "phoenix.router_dispatch"),
    }
    assert dict(spans["phoenix.endpoint"].attributes) == {
        "http.request.method": "GET",
        "http.route": "/orders/:id",
        "url.scheme": "http",
        "server.address": "127.0.0.1",
        "server.port": 34000,
        "http.response.status_code": 200,
    }
    query = spans["ecto.query"]
    assert query.end_time - query.start_time == 5_862_657
    assert query.attributes["db.collection.name"] == "orders"
    assert query.attributes["ecto.queue_time"] == 5_094_216
    assert spans["oban.job"].attributes["error.type"] == "Oban.PerformError"
    assert spans["oban.job"].attributes["oban.job.state"] == "discard"
    assert spans["finch.recv"].attributes["http.response.status_code"] == 200
    for secret in ("SECRET", "/orders/1", "/status/200"):
        assert secret not in repr(list(events)), secret


@pytest.mark.medium
@pytest.mark.anyio
async def test_nil_query_source_is_omitted_and_plug_exception_is_unwrapped(shop) -> None:
    async with shop.connect() as node:
        catalog = await node.catalog(["phoenix", "ecto"])
        with (
            capture(telemetry=node.telemetry) as events,
            catalog.enforce("report", telemetry=node.telemetry),
        ):
            async with node.events(catalog):
                replay(shop, "phoenix", "GET /boom", "GET /exits", "GET /slow", "GET /pipe")
                failed = await events.until(
                    "phoenix.router_dispatch.exception", timeout=WAIT_TIMEOUT_S
                )

    assert not [event for event in events if event.event == "heliograph.catalog.violation"]
    [query] = [event for event in events if event.event == "ecto.query.start"]
    assert "source" not in query.metadata
    assert type(failed.metadata["reason"]).__name__ == "RuntimeError"


@pytest.mark.anyio
@pytest.mark.parametrize(
    "repositories",
    [
        "['Elixir.Shop.Repo', replica]",
        "[replica]",
        "[self()]",
        "[stopped, misconfigured, 'Elixir.Shop.Repo']",
    ],
)
async def test_ecto_queries_are_detected_under_any_repository_name(shop, repositories) -> None:
    shop.evaluate(f"persistent_term:put(running_repositories, {repositories})")
    try:
        async with shop.connect() as node:
            libraries = await node.libraries()
    finally:
        shop.evaluate("persistent_term:erase(running_repositories)")

    assert "shop.repo.query" in libraries


@pytest.mark.anyio
async def test_ecto_prefix_from_start_options_is_detected(shop) -> None:
    shop.evaluate("persistent_term:put(running_repositories, ['Elixir.Shop.Repo', archive])")
    try:
        async with shop.connect() as node:
            libraries = await node.libraries()
    finally:
        shop.evaluate("persistent_term:erase(running_repositories)")

    assert {"shop.repo.query", "shop.archive.query"} <= libraries


@pytest.mark.medium
@pytest.mark.anyio
async def test_live_view_params_that_are_not_a_map_are_passed_on(shop) -> None:
    async with shop.connect() as node:
        catalog = await node.catalog(["phoenix"], sensitive=True)
        with capture(telemetry=node.telemetry) as events:
            async with node.events(catalog, sensitive=True):
                # A nested live view has no URL parameters, and a client may push a JSON array.
                shop.evaluate("""
                    [telemetry:execute([phoenix, live_view, Span, Stage], #{}, #{params => Params})
                     || {Span, Params} <- [{mount, not_mounted_at_router}, {handle_event, [3, 1, 2]}],
                        Stage <- [start, stop]]
                """)
                await events.until("phoenix.live_view.handle_event.stop", timeout=WAIT_TIMEOUT_S)

    params = [event.metadata["params"] for event in events if event.event.endswith(".start")]
    assert params == ["not_mounted_at_router", [3, 1, 2]]


@pytest.mark.medium
@pytest.mark.anyio
async def test_misspelled_catalog_name_gets_a_suggestion(shop) -> None:
    async with shop.connect() as node:
        with pytest.raises(UnknownCatalogError, match=r"no catalog 'phoenx'.*'phoenix'"):
            await node.catalog("phoenx")
        with pytest.raises(
            UnknownCatalogError, match=r"available catalogs: ecto, .*, modboss, oban"
        ):
            await node.catalog(["none"])


@pytest.mark.thorough
@pytest.mark.anyio
async def test_sensitive_values_are_exported_on_request(shop) -> None:
    async with shop.connect() as node:
        catalog = await node.catalog("oban", sensitive=True)
        async with node.events(catalog, sensitive=True):
            with capture(telemetry=node.telemetry) as events:
                replay(shop, "phoenix", "GET /job/error")
                failed = await events.until("oban.job.exception", timeout=WAIT_TIMEOUT_S)

    assert any("SECRET" in value for value in failed.metadata["job__args"].values())
    assert "SECRET" in str(failed.metadata["reason"])


@pytest.mark.medium
@pytest.mark.anyio
async def test_vm_statistics_are_emitted_without_telemetry_poller(shop) -> None:
    async with shop.connect() as node:
        with capture("vm.*", telemetry=node.telemetry) as events:
            async with node.events("vm"):
                memory = await events.until("vm.memory", timeout=WAIT_TIMEOUT_S)
                queues = await events.until("vm.total_run_queue_lengths", timeout=WAIT_TIMEOUT_S)
                counts = await events.until("vm.system_counts", timeout=WAIT_TIMEOUT_S)
                terms = await events.until("vm.persistent_term", timeout=WAIT_TIMEOUT_S)

    assert memory.measurements["total"] > memory.measurements["processes"] > 0
    assert queues.measurements.keys() == {"total", "cpu", "io"}
    assert counts.measurements["process_limit"] > counts.measurements["process_count"] > 0
    assert terms.measurements["count"] > 0


@pytest.mark.medium
@pytest.mark.anyio
async def test_vm_alerts_fire_below_the_nodes_default_limits(shop) -> None:
    async with shop.connect() as node:
        with capture("vm.*", telemetry=node.telemetry) as events:
            async with node.events("vm"):
                counts = await events.until("vm.system_counts", timeout=WAIT_TIMEOUT_S)
    metrics = load_document(CATALOG_DIRECTORY / "vm.yaml").metrics

    assert metrics["vm.processes"].alert.threshold < counts.measurements["process_limit"]
    assert metrics["vm.atoms"].alert.threshold < counts.measurements["atom_limit"]


def test_loaded_catalog_is_extended_with_the_observers_events() -> None:
    catalog = catalogs.read(load(SHOP_CATALOG))

    assert {"shop.order.placed", "beam.events.dropped"} <= catalog.events.keys()
    assert catalogs.read(catalog) is catalog


@pytest.mark.medium
@pytest.mark.anyio
async def test_polling_stops_at_the_end_of_the_events_block(shop) -> None:
    async with shop.connect() as node:
        tasks_before = asyncio.all_tasks()
        async with node.events("vm"):
            polling_tasks = asyncio.all_tasks() - tasks_before

        assert polling_tasks
        await async_wait_until(lambda: all(task.done() for task in polling_tasks))


@pytest.mark.security
@pytest.mark.parametrize(("text", "stays_sensitive"), [("false", True), ("true", False)])
def test_string_as_the_sensitive_flag_is_parsed(text: str, stays_sensitive: bool) -> None:
    event = catalogs.read("phoenix", sensitive=text).events["phoenix.live_view.mount.start"]

    assert any(use.field.sensitive for use in event.metadata) is stays_sensitive
