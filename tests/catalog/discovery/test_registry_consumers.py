# SPDX-License-Identifier: Apache-2.0
"""Every consumer of catalogs works with every source of catalogs, in either import order."""

from __future__ import annotations

import importlib
import io
import os
import subprocess
import sys
from pathlib import Path
from types import ModuleType
from unittest.mock import Mock

import pytest
from click.testing import CliRunner

import heliograph
from heliograph import metrics, otel
from heliograph._cli.root import root
from heliograph._core import declared_catalogs
from heliograph._tools.checks.lint import lint_together
from heliograph._tools.generators import standalone
from heliograph.apps.collect._conformance.expected import of_documents
from heliograph.apps.collect._conformance.validator import Validator
from heliograph.catalog import (
    CatalogError,
    PatternError,
    UnknownCatalogError,
    attach_from_config,
    load,
    load_text,
)
from heliograph.catalog._discovery.registry import OtherLibraries
from heliograph.catalog._find import load_known
from heliograph.handlers import Console, JsonLines, LogLine
from heliograph.web._page.live_page import shown_catalogs
from tests.support.collectors import FakeCollector
from tests.support.timeouts import WAIT_TIMEOUT_S

SECRET = "night-shift-7"
LIBRARY = """\
catalog: NAME
version: 1.0.0
brief: A database client
fields:
  system: {type: string, brief: Product, attribute: db.system.name, examples: [x]}
  login: {type: string, brief: User, sensitivity: sensitive, examples: [x]}
spans:
  NAME.query: {brief: A query, kind: client, metadata: [system, login]}
metrics:
  db.client.operation.duration:
    {brief: Duration of queries, instrument: histogram, event: NAME.query.stop,
     measurement: duration, unit: s, tags: [system]}
"""
WITH_HELIOGRAPH = """\
import heliograph

def QUERY(**metadata):
    return heliograph.span("NAME.query", metadata)
"""
QUERY = f"""
def query(system="NAME"):
    with QUERY(system=system, login={SECRET!r}):
        pass
"""
APPLICATION = """\
catalog: kiosk
version: 1.0.0
brief: A kiosk
fields:
  tenant: {type: string, brief: Customer, context: local, examples: [acme]}
metrics:
  kiosk.query.duration:
    brief: Queries by tenant
    instrument: histogram
    event: larder.query.stop
    measurement: duration
    unit: s
    buckets: [100, 200]
    tags: [tenant, system]
    alert: {above: 100, quantile: 0.99}
"""
SOURCES = ["installed", "project", "environment", "imported module", "module imported later"]


class Site:
    """A working directory, and a directory of packages that is on the import path."""

    def __init__(self, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.directory, self.monkeypatch = directory, monkeypatch

    def write(self, name: str, text: str) -> None:
        path = self.directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, encoding="utf-8")
        importlib.invalidate_caches()

    def add_library(self, source: str, name: str = "larder", package: str = "") -> None:
        package, text = package or name, LIBRARY.replace("NAME", name)
        code = WITH_HELIOGRAPH
        if "module" in source:
            self.write(f"site/{package}/_telemetry.py", standalone.render(load_text(text)))
            code = "from ._telemetry import QUERY\n"
        else:
            self.write(f"site/{package}/events.yaml", text)
        self.write(f"site/{package}/__init__.py", (code + QUERY).replace("NAME", name))
        file = f"site/{package}/events.yaml"
        if source == "installed":
            info = f"site/{package}-1.0.dist-info"
            self.write(f"{info}/METADATA", f"Metadata-Version: 2.1\nName: {package}\nVersion: 1\n")
            entry = f"[heliograph.catalogs]\n{name} = {package}:events.yaml\n"
            self.write(f"{info}/entry_points.txt", entry)
        elif source == "project":
            entry = f'catalog = "{file}"\npython = "generated.py"'
            self.write("pyproject.toml", f"[[tool.heliograph.catalogs]]\n{entry}\n")
        elif source == "environment":
            self.monkeypatch.setenv("HELIOGRAPH_CATALOGS", file)
        elif source == "imported module":
            importlib.import_module(package)

    def run(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        path = [str(self.directory / "site"), os.environ.get("PYTHONPATH", "")]
        return subprocess.run(
            [sys.executable, *arguments],
            env={**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, path))},
            capture_output=True,
            text=True,
            timeout=3 * WAIT_TIMEOUT_S,
            check=False,
        )


@pytest.fixture
def site(tmp_path, monkeypatch):
    (tmp_path / "site").mkdir()
    monkeypatch.syspath_prepend(tmp_path / "site")
    monkeypatch.chdir(tmp_path)
    handlers = {each.handler_id for each in heliograph.list_handlers()}
    yield Site(tmp_path, monkeypatch)
    for handler_id in {each.handler_id for each in heliograph.list_handlers()} - handlers:
        heliograph.detach(handler_id)
    for name in [*sys.modules]:
        if name.startswith(("larder", "cellar", "acme_db")):
            del sys.modules[name]
    declared_catalogs.declared.clear()


@pytest.fixture(params=SOURCES)
def source(request, site):
    site.add_library(request.param)
    return request.param


@pytest.fixture
def sink():
    with FakeCollector() as receiver:
        yield receiver


def query(package="larder"):
    importlib.import_module(package).query()


def command(*arguments):
    return CliRunner().invoke(root, ["catalog", *arguments], prog_name="heliograph")


def scopes_of(sink, metric):
    return sorted({each.source.scope.name for each in sink.metrics if each.name == metric})


# --- The matrix of consumers and sources ---


def test_load_finds_a_catalog_by_name(source):
    seen = []
    load("larder", "larder").attach("seen", "larder.**", lambda event, *_: seen.append(event))

    assert ("larder" in sys.modules) is (source == "imported module")
    query()
    assert seen == ["larder.query.start", "larder.query.stop"]


@pytest.mark.medium
def test_load_without_names_selects_by_pattern(source):
    if source == "module imported later":
        with pytest.raises(PatternError, match=r"not loaded; use load\('larder'\)"):
            load().select("larder.*.stop")
        importlib.import_module("larder")

    assert load().select("larder.*.stop") == ("larder.query.stop",)


@pytest.mark.medium
@pytest.mark.parametrize("listed", ["", "catalogs: [larder]\n"], ids=["all", "by name"])
def test_handler_file_selects_by_pattern(source, site, listed, capsys):
    handler = '{id: show, events: "larder.*.stop", handler: "heliograph.handlers:console_line"}'
    site.write("handlers.yaml", f"{listed}handlers: [{handler}]\n")
    site.monkeypatch.setattr("heliograph.handlers._console._handlers._cache", {})

    with attach_from_config("handlers.yaml"):
        query()

    output = capsys.readouterr().err
    assert "larder.query.stop" in output
    assert SECRET not in output


@pytest.mark.medium
def test_handler_takes_no_severity_from_a_catalog_that_it_was_not_given(site, caplog):
    caplog.set_level("INFO")
    event = "events: {larder.tick: {brief: X, severity: debug, metadata: [login]}}\nspans:"
    site.write("larder.yaml", LIBRARY.replace("NAME", "larder").replace("spans:", event))
    site.monkeypatch.setenv("HELIOGRAPH_CATALOGS", "larder.yaml")

    LogLine()("larder.tick", {}, {"login": SECRET})

    assert [(each.levelname, each.message) for each in caplog.records] == [("INFO", "larder.tick")]


@pytest.mark.medium
@pytest.mark.parametrize("source", ["installed", "project"], indirect=True)
def test_handler_withholds_values_if_catalogs_cannot_be_parsed(source, site, caplog):
    site.monkeypatch.setattr(
        "heliograph.catalog._find.load_document", Mock(side_effect=ImportError)
    )
    console = io.StringIO()

    Console(console)("kiosk.sold", {}, {"till": "north"})
    Console(console)("larder.query.stop", {}, {"login": SECRET})

    assert "larder.query.stop" in console.getvalue()
    assert SECRET not in console.getvalue()
    # Only an installed catalog's name indicates which events it declares.
    assert ("till=north" in console.getvalue()) is (source == "installed")
    assert "withheld" in caplog.text


@pytest.mark.medium
@pytest.mark.parametrize(
    "given", ["all", "another", pytest.param("none", marks=pytest.mark.security)]
)
def test_ready_made_handlers_redact_sensitive_fields(source, site, caplog, given):
    caplog.set_level("INFO")
    catalog = load() if given == "all" else {"another": "hw", "none": None}[given]
    console = io.StringIO()
    with JsonLines("events.jsonl", catalog=catalog) as lines:
        handlers = [Console(console, catalog=catalog), LogLine(catalog=catalog), lines]
        for number, handler in enumerate(handlers):
            heliograph.attach(number, "larder.query.stop", handler)
        query()

    for text in (console.getvalue(), caplog.text, Path("events.jsonl").read_text("utf-8")):
        assert "system" in text
        assert SECRET not in text


@pytest.mark.medium
def test_list_and_show_know_the_events(source):
    named = ["larder"] if "module" in source else []  # a command imports no libraries

    assert "larder.query.stop" in command("list", *named).stdout
    shown = command("show", "larder.query").stdout
    assert "db.client.operation.duration" in shown
    assert 'load("module' not in shown


@pytest.mark.medium
@pytest.mark.parametrize("catalogs", [None, ["heliograph", "larder"]], ids=["all", "by name"])
def test_exporter_live_page_and_ci_check_use_the_catalog(source, sink, catalogs):
    expected = of_documents(load("larder").documents)
    with otel.configure(sink.http, catalogs=catalogs):
        query()
        on_page = [each["name"] for each in shown_catalogs()["entries"]]

    assert sink.span("larder.query").attributes == {"db.system.name": "larder"}
    assert scopes_of(sink, "db.client.operation.duration") == ["larder"]
    assert "larder.query" in on_page
    validator = Validator(expected, libraries=OtherLibraries(besides={"larder"}))
    for batch in sink.batches:
        validator.add(batch)
    assert [each.count for each in expected.metrics.values()] == [1]


@pytest.mark.medium
@pytest.mark.parametrize("catalogs", [None, ["larder"]], ids=["all", "by name"])
def test_environment_variable_disables_a_library(source, site, sink, catalogs, caplog):
    site.monkeypatch.setenv("OTEL_PYTHON_DISABLED_INSTRUMENTATIONS", "flask, larder,heliograph")
    bridge = otel.configure(sink.http, catalogs=catalogs, undeclared="export")
    with bridge, heliograph.bind(login=SECRET), heliograph.span("kiosk.sale"):
        query()
        heliograph.execute("kiosk.sold", {})

    assert [span.name for span in sink.spans] == ["kiosk.sale"]
    assert not scopes_of(sink, "db.client.operation.duration")
    assert SECRET not in repr(sink.logs)
    assert "larder" not in caplog.text
    assert not heliograph.list_handlers("larder")


@pytest.mark.medium
def test_application_exports_its_own_metric_on_a_librarys_event(source, site, sink):
    site.write("kiosk.yaml", APPLICATION)
    listed = ["kiosk.yaml"] + ["site/larder/events.yaml"] * (source in {"project", "environment"})
    site.monkeypatch.setenv("HELIOGRAPH_CATALOGS", ",".join(listed))

    with otel.configure(sink.http), heliograph.bind(tenant="acme"):
        query()

    [point] = sink.metric("kiosk.query.duration").points
    assert point.attributes == {"kiosk.tenant": "acme", "db.system.name": "larder"}
    assert (list(point.bounds), point.count) == ([100, 200], 1)
    assert sink.metric("db.client.operation.duration").points[0].count == 1


@pytest.mark.medium
def test_check_validates_a_metric_against_the_other_catalog(source, site):
    site.add_library("imported module", "cellar")  # an unrelated library
    site.write("kiosk.yaml", APPLICATION)
    assert command("check", "--strict", "kiosk.yaml").exit_code == 0

    site.write("kiosk.yaml", APPLICATION.replace("system]", "login]"))
    assert "tag 'login' is sensitive" in command("check", "kiosk.yaml").stdout
    site.write("kiosk.yaml", APPLICATION.replace("query.stop", "qeury.stop"))
    assert "did you mean 'larder.query.stop'" in command("check", "kiosk.yaml").stdout


@pytest.mark.medium
def test_check_rejects_a_modules_high_cardinality_field_as_a_tag(site):
    text = LIBRARY.replace("sensitivity: sensitive", "cardinality: high").replace("NAME", "larder")
    site.write("site/larder/__init__.py", standalone.render(load_text(text)))
    site.write("kiosk.yaml", APPLICATION.replace("system]", "login]"))

    result = command("check", "kiosk.yaml")

    assert result.exit_code != 0
    assert "catalog that owns the field" in result.stdout


@pytest.mark.medium
def test_check_suggests_renaming_a_catalog_that_is_named_after_a_standard_namespace(site):
    site.add_library("installed")
    site.write("app.yaml", APPLICATION.replace("kiosk", "app"))

    assert "do not define it; rename the catalog" in command("check", "app.yaml").stdout


@pytest.mark.thorough
@pytest.mark.parametrize("source", SOURCES[:3] + SOURCES[4:], indirect=True)
def test_draft_omits_declared_events(source, site):
    site.write("app.py", "import heliograph as h, larder\nlarder.query()\nh.execute('till.x', {})")

    site.run("-m", "heliograph", "catalog", "draft", "app.py")

    assert [each.name for each in site.directory.glob("*.yaml")] == ["till.yaml"]


@pytest.mark.thorough
@pytest.mark.parametrize("source", SOURCES[:3] + SOURCES[4:], indirect=True)
def test_strict_tests_validate_against_the_catalog(source, site):
    tests = "def test_valid(): larder.query()\ndef test_invalid(): larder.query(5)\n"
    site.write("test_app.py", f"import larder\n{tests}")
    site.write("kiosk.yaml", "catalog: kiosk\nversion: 1.0.0\nbrief: A kiosk\n")
    site.monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    options = ["-p", "_heliograph_pytest.telemetry", "--telemetry-strict"]
    if source not in {"project", "environment"}:
        options += ["-o", "telemetry_catalogs=kiosk.yaml"]

    output = site.run("-m", "pytest", "test_app.py", *options).stdout

    assert "FAILED test_app.py::test_invalid" in output
    assert "1 failed, 1 passed" in output


# --- Standalone modules ---


@pytest.mark.medium
def test_handler_without_a_catalog_redacts_a_module_that_is_imported_later(site):
    site.add_library("module imported later")
    console = io.StringIO()
    heliograph.attach_many("show", ["kiosk.opened", "larder.query.stop"], Console(console))
    heliograph.execute("kiosk.opened", {})

    query()

    assert "system=larder" in console.getvalue()
    assert SECRET not in console.getvalue()


@pytest.mark.thorough
def test_disabled_module_does_not_fall_back_to_the_global_providers(site, sink):
    site.add_library("module imported later")
    site.monkeypatch.setenv("OTEL_PYTHON_DISABLED_INSTRUMENTATIONS", "larder")
    setup = (
        f"otel.configure({sink.http!r}, auto_instrument=True, disabled_hooks=['instrumentations'])"
    )
    work = "with span('kiosk.sale'): larder.query()"

    site.run("-c", f"import larder\nfrom heliograph import otel, span\n{setup}\n{work}")

    assert [span.name for span in sink.spans] == ["kiosk.sale"]


@pytest.mark.medium
def test_configure_returns_the_same_bridge_after_a_library_is_imported(site, sink):
    with otel.configure(sink.http) as bridge:
        site.add_library("imported module")
        query()
        assert otel.configure(sink.http) is bridge


@pytest.mark.medium
def test_package_with_another_name_is_found_by_that_name(site):
    site.add_library("module imported later", package="acme_db")
    site.write("site/acme_db/broken.py", "# --standalone\n(")
    site.write("site/acme_db/other.py", "# --standalone\n_CATALOG = {}\n")
    site.write("kiosk.yaml", APPLICATION.replace("fields:\n", "fields:\n  from: acme_db\n"))

    assert load("acme_db").documents[0].name == "larder"
    assert load("kiosk.yaml").metrics["kiosk.query.duration"].events == ("larder.query.stop",)
    with pytest.raises(UnknownCatalogError):
        load("larder")
    importlib.import_module("acme_db")
    assert load("larder").documents[0].name == "larder"


@pytest.mark.medium
def test_module_that_cannot_be_used_is_skipped_with_a_warning(site, caplog):
    site.add_library("imported module")
    future = ModuleType("cellar")
    future._CATALOG = sys.modules["larder._telemetry"]._CATALOG | {"catalog": "cellar"}
    sys.modules["cellar"] = future

    assert "cellar" not in [each.name for each in load().documents]
    assert "span 'larder.query' is already declared" in caplog.text
    future._CATALOG |= {"fields": None}
    assert "cellar" not in [each.name for each in load().documents]
    assert "upgrade heliograph" in caplog.text


@pytest.mark.medium
def test_module_that_conflicts_is_not_exported_as_undeclared(site, sink, caplog):
    site.add_library("module imported later")
    text = LIBRARY.replace("NAME", "larder").replace(
        "spans:", "events: {till.x: {brief: X}}\nspans:"
    )
    site.write("site/larder/_telemetry.py", standalone.render(load_text(text)))
    site.write("till.yaml", "catalog: till\nversion: 1.0.0\nbrief: X\nevents: {till.x: {brief: X}}")

    with otel.configure(sink.http, catalogs="till.yaml", undeclared="export"):
        query()

    assert "Ignoring the catalog of a generated module" in caplog.text
    assert SECRET not in repr(sink.spans)


@pytest.mark.medium
def test_module_with_the_name_of_an_unrelated_catalog_is_reported(site, sink, caplog):
    site.add_library("imported module", "gateway", package="cellar")

    load()
    assert "catalog 'gateway' is already declared" in caplog.text
    caplog.clear()
    with otel.configure(sink.http):
        query("cellar")
    assert "catalog 'gateway' is already declared" in caplog.text


@pytest.mark.medium
def test_project_catalog_takes_precedence_over_the_module(site):
    site.add_library("imported module")
    site.write("larder.yaml", LIBRARY.replace("NAME", "larder"))
    site.monkeypatch.setenv("HELIOGRAPH_CATALOGS", "missing.yaml,larder.yaml")
    assert load("larder").documents[0].file == "larder.yaml"

    site.monkeypatch.setenv("HELIOGRAPH_CATALOGS", "larder.yaml")
    assert [each.file for each in load().documents if each.name == "larder"] == ["larder.yaml"]


@pytest.mark.medium
def test_second_of_two_conflicting_project_catalogs_is_skipped_with_a_warning(site, caplog):
    site.write("a.yaml", LIBRARY.replace("NAME", "larder"))
    site.write("b.yaml", LIBRARY.replace("NAME", "larder"))
    listed = 'catalogs = [{catalog = "a.yaml"}, {catalog = "b.yaml"}]'
    site.write("pyproject.toml", f"[tool.heliograph]\n{listed}\n")

    assert [each.file for each in load().documents if each.name == "larder"] == ["a.yaml"]
    assert "catalog 'larder' is already declared" in caplog.text


@pytest.mark.medium
def test_invalid_catalog_in_the_environment_is_logged_unless_strict(site, caplog):
    site.monkeypatch.setenv("HELIOGRAPH_CATALOGS", "missing.yaml")

    assert "modboss" in [each.name for each in load().documents]
    assert "HELIOGRAPH_CATALOGS can't be used" in caplog.text
    with pytest.raises(CatalogError):
        load_known(strict=True)


@pytest.mark.medium
def test_ci_check_ignores_the_scopes_of_other_libraries(site):
    site.add_library("installed")
    site.add_library("module imported later", "cellar")
    libraries = OtherLibraries(besides={"modboss"})

    scopes = ["larder", "cellar", "partisan", "modboss", "kiosk", "", "../cellar"]
    assert [each for each in scopes if each in libraries] == ["larder", "cellar", "partisan"]


# --- Metrics ---


@pytest.mark.medium
@pytest.mark.parametrize("second", ["installed", "project", "module imported later"])
def test_standard_metric_of_two_catalogs_is_exported_in_both_scopes(site, sink, second):
    site.add_library("installed")
    site.add_library(second, "cellar")
    expected = of_documents(load("larder", "cellar").documents)

    with otel.configure(sink.http):
        query("larder")
        query("cellar")

    assert sorted(span.name for span in sink.spans) == ["cellar.query", "larder.query"]
    assert scopes_of(sink, "db.client.operation.duration") == ["cellar", "larder"]
    validator = Validator(expected)
    for batch in sink.batches:
        validator.add(batch)
    assert [each.count for each in expected.metrics.values()] == [1, 1]


def test_check_rejects_one_metric_name_with_two_units():
    larder, cellar = (LIBRARY.replace("NAME", name) for name in ("larder", "cellar"))

    assert not lint_together([load_text(larder), load_text(cellar)])
    other_unit = load_text(cellar.replace("unit: s", "unit: ms"))
    [finding] = lint_together([load_text(larder), other_unit])
    assert finding.rule == "metric-collision"


@pytest.mark.medium
def test_outputs_include_a_metric_on_a_built_in_event(site):
    text = APPLICATION.replace("larder.query", "modboss.read").replace(", system]", "]")
    in_flight = "{brief: Reads, instrument: sum, event: modboss.read, measurement: under_way}"
    site.write("kiosk.yaml", f"{text}  kiosk.read.active: {in_flight}\n")
    kinds = ("grafana", "vmui", "alerts", "markdown", "weaver", "python")
    outputs = "".join(f'{kind} = "out/{kind}"\n' for kind in kinds)
    site.write("pyproject.toml", f'[[tool.heliograph.catalogs]]\ncatalog = "kiosk.yaml"\n{outputs}')

    assert command("generate").exit_code == 0

    for kind in kinds[:3]:
        output = Path("out", kind).read_text("utf-8")
        assert "kiosk_query_duration" in output
        assert "kiosk_tenant" in output
    assert "kiosk.query.duration" in command("show", "modboss.read.stop").stdout
    rejected = command("python", "--standalone", "kiosk.yaml")
    assert "which is another catalog's event" in rejected.output


@pytest.mark.medium
def test_metric_on_another_catalogs_span_counts_its_http_errors(site):
    status = "  status: {type: int, brief: Status, attribute: http.response.status_code}\nspans:"
    text = LIBRARY.replace("spans:", status).replace("login]", "status]")
    site.write("larder.yaml", text.replace("NAME", "larder"))
    site.write("kiosk.yaml", APPLICATION.replace("tenant, system", "error.type"))

    with metrics.Aggregate(metrics.from_catalog(load("kiosk.yaml"))) as aggregate:
        with heliograph.span("larder.query", {"system": "x", "status": 404}):
            pass
        [collected] = aggregate.collect()

    assert [point.attributes for point in collected.points] == [{"error.type": "404"}]


@pytest.mark.medium
def test_two_catalogs_can_use_each_others_events(site):
    for name, other in (("larder", "cellar"), ("cellar", "larder")):
        text = LIBRARY.replace("event: NAME", f"event: {other}").replace("NAME", name)
        site.write(f"{name}.yaml", text)

    larder, cellar = load("larder.yaml", "cellar.yaml").documents

    assert (list(larder.foreign_events), list(cellar.foreign_events)) == (
        ["cellar.query.stop"],
        ["larder.query.stop"],
    )


@pytest.mark.medium
def test_metric_cannot_use_an_event_of_another_version_of_its_catalog(site):
    site.add_library("installed")
    site.write("new.yaml", APPLICATION.replace("catalog: kiosk", "catalog: larder"))

    with pytest.raises(CatalogError, match=r"unknown event 'larder\.query\.stop'"):
        load("new.yaml")


@pytest.mark.medium
def test_exporter_reports_an_omitted_library_but_not_its_events(site, sink, caplog):
    site.add_library("installed")

    with otel.configure(sink.http, catalogs="heliograph"):
        query()
        heliograph.execute("till.opened", {})

    assert "till.opened" in caplog.text
    assert "'larder'" in caplog.text
    assert "larder." not in caplog.text


@pytest.mark.medium
def test_bound_field_cannot_expose_another_catalogs_sensitive_key(site):
    site.add_library("installed")
    site.write("kiosk.yaml", APPLICATION.replace("context: local", "context: local, key: login"))

    assert not load("kiosk.yaml").metrics
    assert "has no metadata 'tenant'" in command("check", "kiosk.yaml").stdout


def test_aggregate_counts_an_event_for_metrics_that_are_added_later():
    telemetry = heliograph.Telemetry()
    first, second = (metrics.counter(name, event="kiosk.sold") for name in ("k.a", "k.b"))
    aggregate = metrics.Aggregate([first], telemetry=telemetry)

    with aggregate:
        aggregate.extend([second])
        telemetry.execute("kiosk.sold", {})
    assert not telemetry.list_handlers()
    with aggregate:
        telemetry.execute("kiosk.sold", {})

    assert [each.points[0].value for each in aggregate.collect()] == [2, 2]


@pytest.mark.thorough
@pytest.mark.parametrize("auto_instrument", [False, True])
def test_metric_defined_in_code_is_exported_or_reported(site, sink, auto_instrument):
    site.write(
        "app.py",
        f"""\
from heliograph import execute, metrics, otel
from heliograph.otel.metrics import MeterBridge
from opentelemetry.metrics import get_meter_provider
MeterBridge([metrics.counter("kiosk.sales", event="kiosk.sold")], get_meter_provider()).attach()
otel.configure({sink.http!r}, auto_instrument={auto_instrument},
               disabled_hooks=["instrumentations"])
execute("kiosk.sold", {{}})
""",
    )

    log = site.run("app.py").stderr

    assert bool(scopes_of(sink, "kiosk.sales")) is auto_instrument
    assert log.count("no global MeterProvider is set: kiosk.sales") == (not auto_instrument)


def test_check_prints_one_line_for_a_name_with_a_line_break(site):
    event = r'"kiosk.x\nother.yaml:7:1: error: forged"'
    text = f"catalog: kiosk\nversion: 1.0.0\nbrief: A kiosk\nevents: {{{event}: {{brief: X}}}}\n"
    site.write("kiosk.yaml", text)

    assert len(command("check", "kiosk.yaml").stdout.splitlines()) == 1
    with pytest.raises(CatalogError) as caught:
        load("kiosk.yaml")
    assert len(str(caught.value).splitlines()) == 1
