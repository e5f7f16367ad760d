# SPDX-License-Identifier: Apache-2.0
"""Importing a typed module has the same effect on the export as listing its catalog's file."""

from __future__ import annotations

import io
import logging
import multiprocessing
import sys
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from itertools import permutations
from pathlib import Path
from typing import Any

import pytest
from opentelemetry import context, propagate

import heliograph
from heliograph import metrics
from heliograph._core import declared_catalogs
from heliograph._tools.generators import python, standalone
from heliograph.catalog import CatalogError, load, load_document, load_text
from heliograph.catalog._loading import loader
from heliograph.handlers import Console, LogLine
from tests.support.collectors import FakeCollector
from tests.support.exporting import exporting, run_script
from tests.support.known_catalogs import forget_catalogs

SECRET = "rye-and-spelt"
MILL = """\
catalog: mill
version: 0.1.0
brief: A mill
fields:
  grain: {type: string, brief: Grain, attribute: mill.grain.kind}
  weight: {type: int, unit: kg, brief: Weight, attribute: none}
  recipe: {type: string, brief: Recipe, attribute: none}
  blend: {type: string, brief: Blend, attribute: none}
  buyer: {type: string, brief: Buyer, sensitivity: sensitive}
  tenant: {type: string, brief: Tenant, context: baggage}
  shift: {type: string, brief: Shift, context: local, attribute: none}
events:
  mill.filled: {brief: Filled, measurements: [weight], metadata: [grain, recipe], severity: warn}
  mill.packed: {deprecated: {renamed_to: mill.filled}}
spans:
  mill.grind: {brief: Grinding, metadata: [grain, recipe, buyer], stop: {metadata: [blend]}}
  mill.crush: {deprecated: {renamed_to: mill.grind}}
metrics:
  mill.sacks: {brief: Sacks, instrument: counter, event: mill.filled, tags: [grain, tenant]}
  mill.weight:
    {brief: Weight, instrument: last_value, event: mill.filled, measurement: weight, readings: true}
"""
PERMISSIVE_MILL = (
    MILL.replace(", attribute: none", "")
    .replace(", sensitivity: sensitive", "")
    .replace("tags: [grain, tenant]", "tags: [grain, tenant, recipe, shift]")
)
BAKERY = """\
catalog: bakery
version: 0.1.0
brief: A bakery
events:
  bakery.baked: {brief: Baked}
metrics:
  bakery.sacks: {brief: Sacks, instrument: counter, event: mill.filled}
"""

in_either_order = pytest.mark.parametrize("imported", ["before", "after"])


@pytest.fixture(autouse=True)
def deployment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Work in a directory on the import path that has no catalog and no pyproject.toml."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    forget_catalogs()
    yield
    forget_catalogs()


def import_module(text: str) -> None:
    exec(python.render(load_text(text)), {})


def list_file(text: str) -> None:
    Path("mill.yaml").write_text(text)
    entry = 'catalog = "mill.yaml"\npython = "mill_events.py"'
    Path("pyproject.toml").write_text(f"[[tool.heliograph.catalogs]]\n{entry}\n")


def emit(telemetry: heliograph.Telemetry) -> None:
    """Emit each event under its current and its old name."""
    metadata = {"grain": "oat", "recipe": SECRET}
    with heliograph.bind(tenant="north", shift=SECRET):
        for event in "mill.filled", "mill.packed":
            telemetry.execute(event, {"weight": 25}, metadata)
        for name in "mill.grind", "mill.crush":
            with telemetry.span(name, {**metadata, "buyer": SECRET}) as span:
                span.metadata["blend"] = SECRET


def export(module: str = MILL, imported: str = "never", **options: Any) -> FakeCollector:
    """Export the events of `emit`, importing the module before or after the setup."""
    with FakeCollector() as collector:
        if imported == "before":
            import_module(module)
        with exporting(collector, **options) as app:
            if imported == "after":
                import_module(module)
            emit(app.telemetry)
    return collector


def summarize(collector: FakeCollector) -> dict[str, list[Any]]:
    return {
        "spans": [(span.source.scope, span.name, span.attributes) for span in collector.spans],
        "logs": [(log.event_name, log.severity, log.attributes) for log in collector.logs],
        "points": [
            (metric.name, point.attributes, point.value)
            for metric in sorted(collector.metrics, key=lambda metric: metric.name)
            for point in metric.points
            if metric.name.startswith("mill.")
        ],
    }


def total(collector: FakeCollector, metric: str) -> int:
    return sum(point.value for point in collector.metric(metric).points)


@pytest.mark.medium
@in_either_order
@pytest.mark.parametrize("dispatcher", [heliograph.default, heliograph.Telemetry])
def test_module_exports_the_same_data_as_its_file(imported, dispatcher, caplog):
    deployed = export(MILL, imported, telemetry=dispatcher())
    assert not caplog.text
    forget_catalogs()
    list_file(MILL)

    assert summarize(deployed) == summarize(export())
    assert total(deployed, "mill.sacks") == 2
    attributes = {"mill.grain.kind": "oat", "mill.tenant": "north"}
    assert [item.attributes for item in (*deployed.spans, *deployed.logs)] == [attributes] * 4


@pytest.mark.medium
@in_either_order
@pytest.mark.parametrize("stricter", ["file", "module"])
@pytest.mark.parametrize(
    "options",
    [
        pytest.param({}, marks=pytest.mark.security),
        {"catalogs": "heliograph", "undeclared": "export"},
    ],
)
def test_file_wins_but_either_copy_withholds_a_field(imported, stricter, options):
    file, module = (MILL, PERMISSIVE_MILL) if stricter == "file" else (PERMISSIVE_MILL, MILL)
    list_file(file.replace("mill.sacks", "mill.bags"))

    collector = export(module, imported, **options)

    assert total(collector, "mill.bags") == 2
    assert "mill.sacks" not in repr(collector.batches)
    assert SECRET not in repr(collector.batches)
    assert "mill.weight" not in collector.logs[0].attributes
    assert collector.metric("mill.weight").points[0].value == 25


@pytest.mark.medium
def test_module_stands_in_for_an_invalid_file():
    list_file("catalog: [")

    assert total(export(MILL, "before"), "mill.sacks") == 2


def test_unusable_embedded_catalog_still_withholds_its_fields(collector, caplog):
    exec(python.render(load_text(MILL)).replace('"instrument"', '"gadget"'), {})

    with exporting(collector) as app:
        emit(app.telemetry)
        with suppress(ValueError), app.telemetry.span("mill.grind") as span:
            span.metadata["blend"] = SECRET
            raise ValueError

    assert "regenerate" in caplog.text
    assert len(collector.spans) == 3
    assert SECRET not in repr(collector.batches)


@pytest.mark.medium
@in_either_order
def test_catalogs_argument_is_the_complete_list(imported, caplog):
    collector = export(MILL, imported, catalogs="heliograph")

    assert summarize(collector) == {"spans": [], "logs": [], "points": []}
    assert "omits 'mill'" in caplog.text


@pytest.mark.medium
def test_omitted_installed_catalog_is_not_exported_as_undeclared():
    Path("mill").mkdir()
    Path("mill/mill.yaml").write_text(MILL)
    info = Path("mill-1.0.dist-info")
    info.mkdir()
    (info / "METADATA").write_text("Metadata-Version: 2.1\nName: mill\nVersion: 1.0\n")
    (info / "entry_points.txt").write_text("[heliograph.catalogs]\nmill = mill:mill.yaml")

    assert export(MILL, "before", catalogs="heliograph", undeclared="export").spans == []


@pytest.mark.medium
def test_catalog_is_found_by_name_before_its_package_is_imported():
    Path("mill").mkdir()
    Path("mill/events.py").write_text(python.render(load_text(MILL)))

    assert total(export(MILL, "after", catalogs="mill"), "mill.sacks") == 2


@pytest.mark.medium
def test_disabled_catalog_exports_nothing(monkeypatch):
    monkeypatch.setenv("OTEL_PYTHON_DISABLED_INSTRUMENTATIONS", "mill")

    assert summarize(export(MILL, "after")) == {"spans": [], "logs": [], "points": []}


@pytest.mark.medium
@pytest.mark.parametrize(("has_file", "expected"), [(True, 0), (False, 1)])
def test_embedded_catalog_is_validated_at_most_once(has_file, expected, monkeypatch):
    if has_file:
        list_file(MILL)
    files = []
    validate = loader._validate

    def record_file(tree, file, *arguments):
        files.append(file)
        return validate(tree, file, *arguments)

    monkeypatch.setattr(loader, "_validate", record_file)
    export(MILL, "before")

    assert files.count("module mill") == expected


@pytest.mark.medium
def test_late_module_sends_and_accepts_baggage(collector):
    headers = {}
    with exporting(collector) as app:
        import_module(MILL)
        with heliograph.bind(tenant="north", shift=SECRET):
            propagate.inject(headers)
        token = context.attach(propagate.extract(headers))
        app.telemetry.execute("mill.filled", {"weight": 25}, {"grain": "oat"})
        context.detach(token)

    assert headers == {"baggage": "tenant=north"}
    assert collector.log("mill.filled").attributes["mill.tenant"] == "north"


@pytest.mark.medium
def test_events_that_precede_the_import_are_not_exported_twice_afterward(collector, caplog):
    duration = "{brief: Time, instrument: histogram, event: mill.grind, measurement: duration}"
    with exporting(collector) as app:
        emit(app.telemetry)
        import_module(f"{MILL}  mill.grind.duration: {duration}")
        emit(app.telemetry)

    assert len(collector.spans) == len(collector.logs) == 4
    assert total(collector, "mill.sacks") == 2
    assert "mill.grind.duration" in caplog.text


def render_dependent_modules() -> list[str]:
    """Return two modules, each of which has a metric on an event of the other."""
    loaves = "  mill.loaves: {brief: Loaves, instrument: counter, event: bakery.baked}"
    files = {Path("bakery.yaml"): BAKERY, Path("mill.yaml"): MILL + loaves}
    for file, text in files.items():
        file.write_text(text)
    sources = [python.render(load_document(file)) for file in files]
    for file in files:
        file.unlink()
    return sources


@pytest.mark.medium
def test_metric_may_use_the_event_of_a_module_that_is_imported_later(collector, caplog):
    with exporting(collector) as app:
        for source in render_dependent_modules():
            exec(source, {})
        emit(app.telemetry)
        app.telemetry.execute("bakery.baked", {})

    assert total(collector, "bakery.sacks") == total(collector, "mill.sacks") == 2
    assert total(collector, "mill.loaves") == 1
    assert "bakery.sacks" in app.bridge.catalog.metrics
    assert not caplog.text


@pytest.mark.medium
@pytest.mark.parametrize("order", [*map(" ".join, permutations(["bakery", "mill", "configure"]))])
@pytest.mark.parametrize("is_installed", [False, True], ids=["modules", "package"])
def test_metric_counts_the_former_name_of_another_modules_event(order, is_installed, collector):
    sources = dict(zip(["bakery", "mill"], render_dependent_modules(), strict=True))
    if is_installed:  # the bakery's metric finds its event before that module is imported
        Path("mill").mkdir()
        Path("mill/events.py").write_text(sources["mill"])
    with ExitStack() as stack:
        for step in order.split():
            if step == "configure":
                app = stack.enter_context(exporting(collector, signals=["metrics"]))
            else:
                exec(sources[step], {})
        emit(app.telemetry)

    assert total(collector, "bakery.sacks") == total(collector, "mill.sacks") == 2
    assert app.telemetry.list_handlers() == []


@pytest.mark.medium
def test_metric_whose_event_stays_unknown_is_logged(collector, caplog):
    with exporting(collector):
        exec(render_dependent_modules()[0], {})

    assert "disabled: bakery.sacks" in caplog.text


@pytest.mark.medium
def test_outdated_module_does_not_restore_an_event_that_its_file_has_removed():
    import_module(MILL)
    list_file(MILL.replace("mill.filled", "mill.loaded"))

    assert "mill.filled" not in load().events
    with pytest.raises(CatalogError, match="unknown event"):
        load_text(BAKERY)


@pytest.mark.medium
def test_import_does_not_make_a_repeated_setup_replace_the_bridge(
    collector, telemetry, start_export
):
    first = start_export(collector, telemetry=telemetry)
    import_module(MILL)

    assert start_export(collector, telemetry=telemetry) is first


def test_replacing_bridge_exports_the_module(collector, telemetry, start_export):
    import_module(MILL)
    start_export(collector, telemetry=telemetry)
    with exporting(collector, telemetry=telemetry, service_name="other") as app:
        emit(app.telemetry)

    assert total(collector, "mill.sacks") == 2


@pytest.mark.medium
def test_module_is_left_to_the_bridge_that_lists_its_catalog(collector):
    import_module(MILL)
    with exporting(collector, "mill") as app, exporting(collector, telemetry=app.telemetry):
        emit(app.telemetry)

    assert len(collector.spans) == 2


@pytest.mark.medium
@in_either_order
def test_later_bridge_that_lists_the_catalog_exports_it_until_its_shutdown(imported, collector):
    if imported == "before":
        import_module(MILL)
    with exporting(collector, service_name="first") as app:
        import_module(MILL)
        with exporting(collector, "mill", telemetry=app.telemetry, service_name="second"):
            emit(app.telemetry)
        emit(app.telemetry)

    for items in collector.spans, collector.logs:
        services = [item.source.resource["service.name"] for item in items]
        assert services == ["second", "second", "first", "first"]
    sacks = [metric for metric in collector.metrics if metric.name == "mill.sacks"]
    assert [point.value for metric in sacks for point in metric.points] == [2, 2]
    assert SECRET not in repr(collector.batches)
    assert app.telemetry.list_handlers() == []


@pytest.mark.medium
@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no multiprocess metrics")
def test_two_bridges_do_not_count_a_module_in_one_multiprocess_directory(collector):
    import_module(MILL)
    with (
        FakeCollector() as other,
        exporting(collector, multiprocess_dir="metrics") as app,
        exporting(other, "mill", telemetry=app.telemetry, multiprocess_dir="metrics"),
    ):
        emit(app.telemetry)

    assert total(collector, "mill.sacks") == total(other, "mill.sacks") == 2


@pytest.mark.medium
def test_bridge_that_shuts_down_during_an_import_leaves_no_handlers(collector, monkeypatch):
    source = python.render(load_text(MILL))
    validate = loader._validate

    def shut_down_and_validate(*arguments):
        app.bridge.detach()
        return validate(*arguments)

    with exporting(collector) as app:
        monkeypatch.setattr(loader, "_validate", shut_down_and_validate)
        exec(source, {})

    assert app.telemetry.list_handlers() == []


@pytest.mark.medium
@in_either_order
def test_shared_fields_apply_to_undeclared_events(imported, collector):
    fields_only = MILL.partition("events:")[0]
    if imported == "before":
        import_module(fields_only)
    with exporting(collector) as app:
        app.telemetry.execute("farm.sold", {}, {"grain": "oat", "buyer": "early"})
        import_module(fields_only)
        for event in "farm.sold", "market.sold":
            app.telemetry.execute(event, {}, {"grain": "oat", "buyer": SECRET, "recipe": SECRET})

    assert [log.attributes for log in collector.logs[1:]] == [{"mill.grain.kind": "oat"}] * 2


@pytest.mark.medium
def test_module_changes_neither_a_handlers_level_nor_its_public_fields(caplog):
    import_module(MILL)
    output = io.StringIO()
    with caplog.at_level(logging.INFO):
        for handler in LogLine(), Console(output):
            handler("mill.filled", {}, {"recipe": "plain"}, None)

    assert [line.levelname for line in caplog.records] == ["INFO"]
    assert "recipe=plain" in output.getvalue()


@pytest.mark.medium
def test_known_catalogs_include_an_imported_module():
    import_module(MILL)

    assert "mill.sacks" in load().metrics
    assert declared_catalogs.is_embedded_event("mill.grind.stop")
    assert not declared_catalogs.is_embedded_event("mill.sold")


def test_metric_in_code_may_use_a_field_without_an_attribute(telemetry):
    import_module(MILL)
    definition = metrics.counter("mill.filled.weight", tags=["recipe"])
    with metrics.Aggregate([definition], telemetry=telemetry) as aggregate:
        telemetry.execute("mill.filled", {"weight": 25}, {"recipe": "plain"})

    (metric,) = aggregate.collect()
    assert [point.attributes for point in metric.points] == [{"recipe": "plain"}]


LIBRARY_SCRIPT = f"""
import logging
from opentelemetry import trace
import heliograph
from heliograph import otel
from heliograph.handlers import LogLine

logging.basicConfig(level="INFO")
otel.configure(auto_instrument=True, disabled_hooks=["instrumentations"])
import events

heliograph.attach("log", "mill.filled", LogLine())
with heliograph.bind(tenant="north", shift="{SECRET}"):
    trace.get_tracer("library").start_span("query").end()
    events.FILLED.execute(dict(weight=25), dict(grain="oat", recipe="{SECRET}"))
"""


@pytest.mark.thorough
@pytest.mark.parametrize("imported", ["before", "after"])
def test_log_line_of_a_standalone_event_is_not_exported(imported, collector, tmp_path):
    Path("events.py").write_text(standalone.render(load_text(MILL.partition("metrics:")[0])))
    script = LIBRARY_SCRIPT.replace(f', shift="{SECRET}"', "")
    if imported == "before":
        script = f"import heliograph, events\nevents.FILLED.handlers\n{script}"

    run_script(script, export_to=collector, cwd=tmp_path)

    assert len([log for log in collector.logs if "mill.filled" in log.body]) == 1
    assert SECRET not in repr(collector.batches)


@pytest.mark.thorough
def test_late_module_applies_to_auto_instrumentation(collector, tmp_path):
    Path("events.py").write_text(python.render(load_text(MILL)))

    run_script(LIBRARY_SCRIPT, export_to=collector, cwd=tmp_path)

    assert collector.span("query").attributes == {"mill.tenant": "north"}
    assert len([log for log in collector.logs if "mill.filled" in log.body]) == 1
    assert SECRET not in repr(collector.batches)


PARENT_SCRIPT = f"""
import multiprocessing, sys
import heliograph
from heliograph import catalog, otel

method, source = sys.argv[1:]

def work():
    if source == "child":
        import events
    heliograph.execute("mill.filled", dict(weight=25), dict(grain="oat", recipe="{SECRET}"))

if __name__ == "__main__":
    from_text = catalog.Catalog([catalog.load_text({MILL!r}), *catalog.load("hw").documents])
    otel.configure(catalogs=from_text if source == "text" else None)
    if source == "parent":
        import events
    child = multiprocessing.get_context(method).Process(target=work)
    child.start()
    child.join()
"""


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("method", "source"),
    [
        *[(method, "parent") for method in multiprocessing.get_all_start_methods()],
        ("spawn", "child"),
        ("spawn", "text"),
    ],
)
def test_child_process_exports_a_catalog_without_a_file(method, source, collector, tmp_path):
    Path("events.py").write_text(python.render(load_text(MILL)))
    Path("app.py").write_text(PARENT_SCRIPT)

    run_script(Path("app.py"), method, source, export_to=collector, cwd=tmp_path)

    assert collector.log("mill.filled").attributes == {"mill.grain.kind": "oat"}
    assert total(collector, "mill.sacks") == 1


@pytest.mark.medium
@in_either_order
def test_module_exports_readings_even_if_no_other_catalog_has_any(imported, monkeypatch):
    monkeypatch.setenv("OTEL_PYTHON_DISABLED_INSTRUMENTATIONS", "gateway")
    points = summarize(export(MILL, imported))["points"]

    assert [value for name, _, value in points if name == "mill.weight"] == [25, 25]
