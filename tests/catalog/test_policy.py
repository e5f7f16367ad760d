# SPDX-License-Identifier: Apache-2.0
"""A catalog that the process knows protects its fields in every consumer, however it got there."""

from __future__ import annotations

import asyncio
import importlib
import io
import json
import logging
import multiprocessing
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from click.testing import CliRunner
from opentelemetry.propagate import inject

import heliograph
from _heliograph_pytest.telemetry import pytest_configure
from heliograph import metrics, otel
from heliograph._cli.root import root
from heliograph._core import declared_catalogs
from heliograph._core.policy import record
from heliograph._tools.generators import python, standalone
from heliograph.beam import _catalogs as beam_catalogs
from heliograph.catalog import Catalog, attach_from_config, load, load_text
from heliograph.handlers import Console, JsonLines, LogLine, add_context
from heliograph.testing import capture
from heliograph.web._page.live_page import create_redactor
from tests.support.collectors import FakeCollector
from tests.support.exporting import exporting, run_script
from tests.support.threads import run_concurrently

pytestmark = pytest.mark.telemetry_lenient(reason="emits the events of its own catalogs")

SECRET = "night-shift-7"
PUBLIC = "north-wing"
VAULT = """\
catalog: vault
version: 1.0.0
brief: A vault
fields:
  door: {type: string, brief: Door}
  holder: {type: string, brief: Holder, sensitivity: sensitive}
  balance: {type: int, brief: Balance, sensitivity: sensitive}
  visitor: {type: string, brief: Visitor, sensitivity: sensitive, context: local}
  receipt: {type: string, brief: Receipt, sensitivity: sensitive}
events:
  vault.opened: {brief: Opened, measurements: [balance], metadata: [door, holder]}
  vault.unlocked: {deprecated: {renamed_to: vault.opened}}
spans:
  vault.audit:
    brief: An audit
    metadata: [door, holder]
    stop: {metadata: [receipt]}
    expected: [KeyError]
    exceptions: class
"""
OUTDATED_VAULT = (
    VAULT.replace(", sensitivity: sensitive", "").replace("exceptions: class", "exceptions: text")
    + "metrics:\n"
    + "  vault.visits: {brief: Visits, instrument: counter, event: vault.opened,"
    + " tags: [door, holder, visitor]}\n"
)
BALANCE = 987_654_321_987_654_321_987
VAULT_EVENTS = ["vault.opened", "vault.audit.start", "vault.audit.stop", "vault.audit.exception"]


def emit() -> None:
    """Emit `SECRET` or `BALANCE` in every place that `VAULT` protects, and `PUBLIC` beside them."""
    metadata = {"door": PUBLIC, "holder": SECRET}
    with heliograph.bind(visitor=SECRET):
        heliograph.execute("vault.opened", {"balance": BALANCE}, metadata)
        with suppress(ValueError), heliograph.span("vault.audit", metadata) as audit:
            audit.metadata["receipt"] = SECRET
            raise ValueError(SECRET)


def emit_public() -> None:
    """Emit the same events without secrets, so that consumers build and cache their handlers."""
    heliograph.execute("vault.opened", {}, {"door": "lobby"})
    with suppress(ValueError), heliograph.span("vault.audit", {"door": "lobby"}):
        raise ValueError


def assert_redacted(output: str) -> None:
    assert PUBLIC in output
    assert SECRET not in output
    assert str(BALANCE) not in output


@pytest.fixture(autouse=True)
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Work in a directory on the import path that contains `vault.yaml`, but doesn't list it."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    Path("vault.yaml").write_text(VAULT)
    yield
    sys.modules.pop("vault_events", None)
    declared_catalogs.declared.clear()


def list_in_project(*files: str) -> None:
    entries = [
        f'[[tool.heliograph.catalogs]]\ncatalog = "{file}"\npython = "events_{number}.py"\n'
        for number, file in enumerate(files)
    ]
    Path("pyproject.toml").write_text("".join(entries))


def install(text: str) -> None:
    """Install a distribution that registers `text` as the catalog `vault`."""
    Path("vault_package").mkdir()
    Path("vault_package/__init__.py").touch()
    Path("vault_package/vault.yaml").write_text(text)
    info = Path("vault-1.0.dist-info")
    info.mkdir()
    (info / "METADATA").write_text("Metadata-Version: 2.1\nName: vault\nVersion: 1.0\n")
    (info / "entry_points.txt").write_text(
        "[heliograph.catalogs]\nvault = vault_package:vault.yaml"
    )
    importlib.invalidate_caches()


def import_generated(source: str) -> None:
    Path("vault_events.py").write_text(source)
    importlib.invalidate_caches()
    importlib.import_module("vault_events")


# -- Ways to supply a catalog ----------------------------------------------------------------------

Supply = Callable[[pytest.MonkeyPatch], object]


def by_catalogs_argument(_: pytest.MonkeyPatch) -> None:
    otel.configure("none", catalogs="vault.yaml", telemetry=heliograph.Telemetry()).shutdown(0)


def by_pytest_setting(_: pytest.MonkeyPatch) -> None:
    config = SimpleNamespace(
        rootpath=Path.cwd(),
        addinivalue_line=lambda *_: None,
        getoption=lambda _: None,
        getini=lambda _: ["vault.yaml"],
    )
    pytest_configure(config)


def by_handler_file(_: pytest.MonkeyPatch) -> None:
    Path("handlers.yaml").write_text("catalogs: [vault.yaml]\nhandlers: []\n")
    attach_from_config("handlers.yaml").close()


def by_module_imported_before_heliograph(monkeypatch: pytest.MonkeyPatch) -> None:
    source = standalone.render(load_text(VAULT))
    with monkeypatch.context() as before_import:
        before_import.delitem(sys.modules, "heliograph")
        import_generated(source)


IN_CODE: dict[str, Supply] = {
    "load": lambda _: load("vault.yaml"),
    "typed module": lambda _: import_generated(python.render(load_text(VAULT))),
    "standalone module": lambda _: import_generated(standalone.render(load_text(VAULT))),
    "catalogs argument": by_catalogs_argument,
    "telemetry_catalogs": by_pytest_setting,
    "handler file": by_handler_file,
    "handler argument": lambda _: Console(io.StringIO(), catalog=Catalog([load_text(VAULT)])),
}
LISTED: dict[str, Supply] = {
    "environment": lambda monkeypatch: monkeypatch.setenv("HELIOGRAPH_CATALOGS", "vault.yaml"),
    "pyproject.toml": lambda _: list_in_project("vault.yaml"),
    "entry point": lambda _: install(VAULT),
}
SUPPLIES = IN_CODE | LISTED


# -- Consumers, each of which writes what arrives at its far end to `output` -----------------------


@contextmanager
def attached(handler: Callable[..., None]) -> Iterator[None]:
    heliograph.attach_many("consumer", VAULT_EVENTS, handler)
    try:
        yield
    finally:
        heliograph.detach("consumer")


@contextmanager
def export(output: io.StringIO, catalogs: str | None = None) -> Iterator[None]:
    with FakeCollector() as collector:
        with exporting(collector, catalogs, telemetry=heliograph.default()):
            yield
        assert [span.name for span in collector.spans] == ["vault.audit"] * 2
        assert len([log for log in collector.logs if "vault.opened" in repr(log)]) == 2
        output.write(repr(collector.batches))


@contextmanager
def instrumented_sdk(output: io.StringIO) -> Iterator[None]:
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import ConsoleSpanExporter, SimpleSpanProcessor

    provider = TracerProvider(shutdown_on_exit=False)
    provider.add_span_processor(SimpleSpanProcessor(ConsoleSpanExporter(out=output)))
    with otel.instrument(tracer_provider=provider):
        yield


@contextmanager
def json_lines(output: io.StringIO) -> Iterator[None]:
    with JsonLines("events.jsonl") as handler, attached(handler):
        yield
    lines = Path("events.jsonl").read_text()
    assert len([json.loads(line) for line in lines.splitlines()]) == 6
    output.write(lines)


@contextmanager
def log_lines(output: io.StringIO) -> Iterator[None]:
    logger = logging.Logger("vault")  # noqa: LOG001 - not shared with other tests
    logger.addHandler(logging.StreamHandler(output))
    with attached(LogLine(logger, traceback=True)):
        yield


@contextmanager
def live_page(output: io.StringIO) -> Iterator[None]:
    secrets = create_redactor()
    yield
    output.write(repr(secrets.record({"attributes": {"vault.holder": SECRET, "door": PUBLIC}})))


@contextmanager
def failed_assertion(output: io.StringIO) -> Iterator[None]:
    with capture("vault.**") as events:
        yield
    events.assert_event("vault.opened", {"balance": BALANCE}, {"holder": SECRET})
    with pytest.raises(AssertionError, match="holder: differs") as failure:
        events.assert_event("vault.opened", {"balance": BALANCE}, {"holder": "Ada"})
    output.write(f"{failure.value} {list(events)!r}")


CONSUMERS = {
    "export": export,
    "instrument": instrumented_sdk,
    "Console": lambda output: attached(Console(output)),
    "JsonLines": json_lines,
    "LogLine": log_lines,
    "live page": live_page,
    "failed assertion": failed_assertion,
}


# `tests/privacy` crosses the sources with the outputs. Here, each consumer gets one catalog from
# the code and one that it has to discover, and each other source is tried with one consumer.
@pytest.mark.parametrize("order", ["catalog first", "consumer first"])
@pytest.mark.parametrize(
    ("supply", "consumer"),
    [
        pytest.param(
            supply,
            consumer,
            marks=pytest.mark.security if supply == "typed module" else pytest.mark.medium,
        )
        for supply in SUPPLIES
        for consumer in (CONSUMERS if supply in {"typed module", "environment"} else ["Console"])
    ],
)
def test_known_catalog_protects_its_fields(supply, consumer, order, monkeypatch):
    output = io.StringIO()
    if order == "catalog first":
        SUPPLIES[supply](monkeypatch)
    with CONSUMERS[consumer](output):
        emit_public()
        if order == "consumer first":
            SUPPLIES[supply](monkeypatch)
            if supply in LISTED:
                load()  # a list is only read when a consumer starts, or by `load`
        emit()

    assert_redacted(output.getvalue())


@pytest.mark.parametrize("consumer", ["export", "Console"])
def test_module_that_was_imported_before_heliograph_protects_its_fields(consumer, monkeypatch):
    by_module_imported_before_heliograph(monkeypatch)
    output = io.StringIO()
    with CONSUMERS[consumer](output):
        emit_public()
        emit()

    assert_redacted(output.getvalue())


def test_embedded_catalog_of_an_earlier_release_protects_its_fields():
    legacy = {
        "catalog": "vault",
        "version": "1.0.0",
        "schema_url": None,
        "fields": {
            "owner": {"type": "int", "attribute": None, "sensitivity": "sensitive", "key": "holder"}
        },
        "events": {"vault.opened": {"measurements": ["duration", "owner"]}},
        "spans": {
            "vault.audit": {"metadata": ["owner"], "exceptions": "class", "expected": ["KeyError"]}
        },
        "metrics": {},
    }

    heliograph.declare(legacy)

    assert record.policy.hidden_measurements("vault.opened") == {"holder"}
    assert record.policy.hidden_metadata("vault.audit.stop") == {"holder"}
    assert record.policy.hides_messages("vault.audit.exception")
    assert record.policy.expected == {"vault.audit": {"KeyError"}}


@pytest.mark.medium
@pytest.mark.parametrize("consumer", [name for name in CONSUMERS if name != "failed assertion"])
def test_fields_of_an_unknown_catalog_are_shown(consumer):
    output = io.StringIO()
    with CONSUMERS[consumer](output):
        emit_public()
        emit()

    assert SECRET in output.getvalue()


@pytest.mark.medium
@pytest.mark.parametrize("order", ["catalog first", "consumer first"])
def test_known_catalog_overrides_an_exported_one_that_is_outdated(order):
    output = io.StringIO()
    if order == "catalog first":
        load("vault.yaml")
    with export(output, OUTDATED_VAULT):
        emit_public()
        load("vault.yaml")
        emit()

    assert "vault.visits" in output.getvalue()
    assert_redacted(output.getvalue())


@pytest.mark.security
@pytest.mark.medium
def test_sensitive_attribute_is_omitted_from_another_catalogs_events(collector):
    lobby = """\
catalog: lobby
version: 1.0.0
brief: A lobby
fields:
  guest: {type: string, brief: Guest, attribute: vault.holder}
  host: {type: string, brief: Host, attribute: vault.receipt, context: local}
  holder: {type: string, brief: Shares only its key with a sensitive field}
events:
  lobby.entered: {brief: Entered, metadata: [guest, holder]}
metrics:
  lobby.guests: {brief: Guests, instrument: counter, event: lobby.entered, tags: [guest, holder]}
"""
    with exporting(collector, lobby) as app, heliograph.bind(host=SECRET):
        load("vault.yaml")
        app.telemetry.execute("lobby.entered", {}, {"guest": SECRET, "holder": PUBLIC})

    assert collector.log("lobby.entered").attributes == {"lobby.holder": PUBLIC}
    [point] = collector.metric("lobby.guests").points
    assert (point.attributes, point.value) == ({"lobby.holder": PUBLIC}, 1)


@pytest.mark.medium
def test_undeclared_event_keeps_a_field_that_only_shares_its_key(collector):
    load("vault.yaml")
    with exporting(collector) as app:
        app.telemetry.execute("lobby.entered", {}, {"holder": PUBLIC})
        app.telemetry.execute("vault.undeclared", {}, {"holder": SECRET})  # as `vault.holder`

    assert collector.log("lobby.entered").attributes == {"lobby.holder": PUBLIC}
    assert collector.log("vault.undeclared").attributes == {}


@pytest.mark.medium
def test_alias_and_bound_key_of_an_unexported_catalog_are_redacted(collector, caplog):
    load("vault.yaml")
    with exporting(collector) as app, heliograph.bind(holder=SECRET):
        app.telemetry.execute("vault.unlocked", {}, {"door": PUBLIC})

    assert collector.log("vault.unlocked").attributes == {"vault.door": PUBLIC}
    assert "not among the exported catalogs" in caplog.text
    assert "draft" not in caplog.text


@pytest.mark.security
@pytest.mark.medium
def test_sensitive_context_field_is_redacted_in_logs_and_baggage(collector, caplog):
    headers: dict[str, str] = {}
    with exporting(collector), heliograph.bind(visitor=SECRET, door=PUBLIC, baggage=True):
        load("vault.yaml")
        inject(headers)
        logging.getLogger("vault").warning("opened")
        structlog_fields = add_context(None, "info", {})

    assert_redacted(headers["baggage"])
    assert_redacted(repr(vars(caplog.records[0])))
    assert_redacted(repr(structlog_fields))


@pytest.mark.medium
def test_snapshot_repr_omits_a_field_bound_under_a_sensitive_attribute():
    load("vault.yaml")
    with capture() as events, heliograph.bind({"vault.holder": SECRET}):
        heliograph.execute("vault.opened", {}, {"door": PUBLIC})

    assert_redacted(repr(list(events)))


@pytest.mark.medium
def test_snapshot_repr_omits_undeclared_bound_fields_if_a_catalog_is_unreadable():
    load("vault.yaml")
    list_in_project("missing.yaml")
    with capture() as events, heliograph.bind(guest=SECRET):
        heliograph.execute("vault.opened", {}, {"door": PUBLIC})

    assert_redacted(repr(list(events)))


@pytest.mark.security
@pytest.mark.medium
def test_handler_redacts_the_urls_of_a_typed_module():
    text = VAULT.replace("brief: Door", "brief: Door, attribute: url.full")
    import_generated(python.render(load_text(text)))
    output = io.StringIO()

    Console(output)("vault.opened", {}, {"door": f"https://{PUBLIC}/?token={SECRET}"})

    assert_redacted(output.getvalue())


@pytest.mark.parametrize("is_known", [True, False])
def test_batch_of_readings_omits_a_sensitive_tag(telemetry, is_known):
    text = OUTDATED_VAULT.replace(", visitor]", "], measurement: balance, readings: true")
    text = text.replace("balance", "weight")  # a measurement that the current catalog doesn't hide
    definitions = metrics.from_catalog(Catalog([load_text(text.replace("counter", "last_value"))]))
    series = []

    def start_series(_definition, attributes):
        series.append(dict(attributes))
        return lambda *_: None

    start_series.together = lambda _: None
    with metrics.Aggregate(definitions, telemetry=telemetry, readings=start_series):
        if is_known:
            load("vault.yaml")
        batch = [({"weight": 1}, {"door": PUBLIC, "holder": SECRET})]
        telemetry.event("vault.opened").execute_many(batch)

    assert PUBLIC in repr(series)
    assert (SECRET in repr(series)) is not is_known


@pytest.mark.medium
def test_failure_of_a_handler_reveals_no_sensitive_value(telemetry, caplog):
    def fail(_event, _measurements, metadata, _config):
        raise RuntimeError(metadata["holder"])

    load("vault.yaml")
    telemetry.attach("failing", "vault.audit.stop", fail)
    with capture(telemetry=telemetry) as events:
        telemetry.execute("vault.audit.stop", {}, {"holder": SECRET})

    assert "RuntimeError" in caplog.text
    assert SECRET not in caplog.text + repr(events.one("telemetry.handler.failure"))


@pytest.mark.medium
def test_observer_of_a_node_can_opt_out_of_redaction(collector):
    catalog = asyncio.run(beam_catalogs.load(None, "vault.yaml", sensitive=True))
    output = io.StringIO()
    with exporting(collector, catalog) as app:
        app.telemetry.attach("console", "vault.opened", Console(output, catalog=catalog))
        app.telemetry.execute("vault.opened", {}, {"holder": SECRET})

    assert collector.log("vault.opened").attributes == {"vault.holder": SECRET}
    assert SECRET in output.getvalue()


# -- Catalogs that can't be read -------------------------------------------------------------------

BROKEN = VAULT + "nonsense: 1\n"


@pytest.mark.medium
@pytest.mark.parametrize("consumer", ["Console", "JsonLines", "LogLine"])
@pytest.mark.parametrize(
    "supply",
    [pytest.param("environment", marks=pytest.mark.security), "pyproject.toml", "missing file"],
)
def test_handlers_withhold_the_values_of_an_unreadable_catalog(supply, consumer, monkeypatch):
    Path("vault.yaml").write_text(BROKEN)
    LISTED.get(supply, lambda _: list_in_project("missing.yaml"))(monkeypatch)
    output = io.StringIO()
    with CONSUMERS[consumer](output):
        emit_public()
        emit()

    assert "vault.audit.exception" in output.getvalue()
    assert "ValueError" in output.getvalue()
    assert SECRET not in output.getvalue()
    assert str(BALANCE) not in output.getvalue()


@pytest.mark.medium
def test_handler_withholds_a_mapping_that_cannot_be_read():
    list_in_project("missing.yaml")
    output = io.StringIO()

    Console(output)("vault.opened", {}, SECRET)

    assert output.getvalue().split()[1:] == ["vault.opened"]


@pytest.mark.security
@pytest.mark.medium
@pytest.mark.parametrize("supply", ["telemetry_catalogs", "entry point"])
def test_failed_assertion_withholds_the_values_of_an_unreadable_catalog(supply, monkeypatch):
    Path("vault.yaml").write_text(BROKEN)
    if supply == "entry point":
        install(BROKEN)
    else:
        by_pytest_setting(monkeypatch)
    with capture() as events:
        emit()

    with pytest.raises(AssertionError, match=r"vault\.opened") as failure:
        events.assert_none()
    assert SECRET not in str(failure.value)


@pytest.mark.medium
@pytest.mark.parametrize("source", ["environment", "pyproject.toml"])
@pytest.mark.parametrize(
    "problem",
    [BROKEN, VAULT.replace("vault.opened", "modboss.read.stop")],
    ids=["invalid", "conflict"],
)
def test_unusable_catalog_does_not_discard_the_others(collector, monkeypatch, source, problem):
    Path("vault.yaml").write_text(problem)
    Path("lobby.yaml").write_text(VAULT.replace("vault", "lobby").replace("visitor", "guest"))
    if source == "environment":
        monkeypatch.setenv("HELIOGRAPH_CATALOGS", "vault.yaml,lobby.yaml,./lobby.yaml")
    else:
        list_in_project("vault.yaml", "lobby.yaml")

    with exporting(collector) as app, heliograph.bind(visitor=SECRET):
        app.telemetry.execute("vault.opened", {}, {"holder": SECRET})
        app.telemetry.execute("lobby.opened", {}, {"door": PUBLIC, "holder": SECRET})

    assert collector.log("lobby.opened").attributes == {"lobby.door": PUBLIC}
    assert SECRET not in repr(collector.batches)


@pytest.mark.medium
def test_values_are_shown_again_after_the_catalog_is_repaired(monkeypatch, tmp_path_factory):
    list_in_project("vault.yaml")
    Path("vault.yaml").write_text(BROKEN)
    load()
    with monkeypatch.context() as elsewhere:
        elsewhere.chdir(tmp_path_factory.mktemp("elsewhere"))
        load()
    assert record.policy.withholds("lobby.entered")

    Path("vault.yaml").write_text(VAULT)
    load()

    assert not record.policy.withholds("lobby.entered")


@pytest.mark.medium
@pytest.mark.parametrize("supply", ["environment", "pyproject.toml"])
@pytest.mark.parametrize("has_namesake", [False, True])
def test_catalog_is_still_loaded_after_a_change_of_directory(
    supply, has_namesake, monkeypatch, tmp_path_factory, caplog
):
    LISTED[supply](monkeypatch)
    load()
    monkeypatch.chdir(tmp_path_factory.mktemp("job"))
    if has_namesake:
        Path("vault.yaml").write_text(BROKEN)

    Console(io.StringIO())

    assert "vault.opened" in load().events
    assert "vault.opened" in load("vault").events
    assert not record.policy.withholds("lobby.entered")
    assert not caplog.text


@pytest.mark.medium
def test_catalog_that_was_read_withholds_nothing_after_its_deletion():
    list_in_project("vault.yaml")
    load()
    Path("vault.yaml").unlink()

    load()

    assert not record.policy.withholds("lobby.entered")
    assert "holder" in record.policy.hidden_metadata("vault.opened")


@pytest.mark.medium
def test_unread_catalog_still_withholds_after_another_project_is_read(monkeypatch):
    list_in_project("missing.yaml")
    load()
    Path("job").mkdir()
    monkeypatch.chdir("job")
    list_in_project("../vault.yaml")

    assert "vault.opened" in load().events
    assert record.policy.withholds("lobby.entered")


@pytest.mark.medium
@pytest.mark.parametrize(("text", "withholds"), [("[project", False), ("[tool.heliograph", True)])
def test_invalid_toml_only_withholds_values_if_it_has_heliograph_settings(text, withholds):
    Path("pyproject.toml").write_text(text)

    load()

    assert record.policy.withholds("lobby.entered") is withholds


@pytest.mark.medium
def test_invalid_project_settings_withhold_undeclared_values():
    Path("pyproject.toml").write_text("[tool.heliograph]\ncatalogs = 1\n")

    load()

    assert record.policy.withholds("vault.opened")


@pytest.mark.medium
def test_missing_parser_withholds_nothing_if_no_catalog_is_listed(monkeypatch, caplog):
    monkeypatch.setattr("heliograph.catalog._find.read_cached", lambda *_, **__: None)
    monkeypatch.setattr("heliograph.catalog._find.load_document", Mock(side_effect=ImportError))
    output = io.StringIO()

    Console(output)("lobby.entered", {}, {"door": PUBLIC})

    assert PUBLIC in output.getvalue()
    assert not caplog.text


@pytest.mark.medium
def test_typed_module_stands_in_for_its_unreadable_catalog():
    import_generated(python.render(load_text(VAULT)))
    list_in_project("missing.yaml")
    output = io.StringIO()
    with attached(Console(output)):
        emit()

    assert_redacted(output.getvalue())


def test_values_of_an_edited_standalone_module_are_withheld():
    heliograph.declare({"catalog": "vault", "fields": None, "events": {}, "spans": None})

    assert record.policy.withholds("vault.opened")


# -- attribute: none -------------------------------------------------------------------------------

UNEXPORTED = """\
catalog: vault
version: 1.0.0
brief: A vault
fields:
  cause: {type: exception, brief: Cause, attribute: none}
  frames: {type: stacktrace, brief: Frames, attribute: none}
  jam: {type: exception, brief: Jam}
  basket: {type: string, brief: Basket, context: local, attribute: none}
events:
  vault.refused: {brief: Refused, metadata: [cause, frames]}
  vault.jammed: {brief: Jammed, metadata: [jam]}
"""


@pytest.mark.parametrize("is_embedded", [False, True])
def test_exception_with_attribute_none_is_exported_as_its_class(collector, is_embedded):
    if is_embedded:
        import_generated(standalone.render(load_text(UNEXPORTED)))
    with exporting(collector, load("vault") if is_embedded else UNEXPORTED) as app:
        with pytest.raises(ValueError, match=SECRET) as raised:
            raise ValueError(SECRET)
        app.telemetry.execute("vault.refused", {}, {"cause": raised.value, "frames": raised.tb})
        app.telemetry.execute("vault.jammed", {}, {"jam": ValueError(PUBLIC)})

    assert collector.log("vault.refused").attributes == {"exception.type": "ValueError"}
    assert_redacted(repr(collector.batches))


@pytest.mark.medium
def test_bound_field_with_attribute_none_is_masked_in_lines_that_may_be_exported(collector):
    console = io.StringIO()
    with exporting(collector, UNEXPORTED), heliograph.bind(basket=SECRET, door=PUBLIC):
        line = add_context(None, "info", {})
        Console(console)("lobby.entered", {}, {})

    assert_redacted(repr(line))
    assert SECRET in console.getvalue()


# -- Expected exceptions ---------------------------------------------------------------------------


@pytest.mark.medium
@pytest.mark.parametrize("supply", SUPPLIES)
def test_expected_exception_stops_the_span(supply, monkeypatch):
    SUPPLIES[supply](monkeypatch)
    with capture() as events, suppress(KeyError), heliograph.span("vault.audit"):
        raise KeyError

    assert events.names == ["vault.audit.start", "vault.audit.stop"]


@pytest.mark.thorough
@pytest.mark.parametrize("options", [[], ["--telemetry-coverage"]], ids=["plain", "coverage"])
def test_pytest_run_applies_the_catalog_from_its_first_test(pytester, options):
    pytester.makefile(".yaml", vault=VAULT)
    pytester.makefile(".toml", pyproject='[tool.pytest]\ntelemetry_catalogs = ["vault.yaml"]')
    pytester.makepyfile(
        f"""
        import heliograph, pytest

        SECRET = {SECRET!r}

        def test_expected(telemetry_events):
            with pytest.raises(KeyError), heliograph.span("vault.audit"):
                raise KeyError
            assert telemetry_events.names[-1] == "vault.audit.stop"

        def test_failing(telemetry_events):
            heliograph.execute("vault.opened", {{}}, {{"door": {PUBLIC!r}, "holder": SECRET}})
            assert telemetry_events.one("vault.opened").metadata["holder"] == SECRET
            telemetry_events.assert_none()
        """
    )

    result = pytester.runpytest_subprocess(*options)

    result.assert_outcomes(passed=1, failed=1)
    assert "expected no event" in result.stdout.str()
    assert_redacted(result.stdout.str())


# -- The record ------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "command",
    [["check"], ["list"], ["show", "vault.opened"], ["python"], ["diff", "vault.yaml"]],
    ids=lambda command: command[0],
)
def test_inspecting_a_catalog_does_not_make_it_known(command):
    result = CliRunner().invoke(root, ["catalog", *command, "vault.yaml"])

    assert result.exit_code == 0, result.output
    assert "vault.opened" not in record.policy.events


def test_command_rejects_conflicting_project_catalogs():
    Path("copy.yaml").write_text(VAULT)
    list_in_project("vault.yaml", "copy.yaml")

    result = CliRunner().invoke(root, ["catalog", "list"])

    assert result.exit_code != 0
    assert "already declared" in result.output


def test_loading_a_known_catalog_keeps_the_policy_object():
    load("vault.yaml")
    policy = record.policy

    load("vault.yaml")
    heliograph.declare_policy({"key_of_a_later_release": 1})

    assert record.policy is policy


@pytest.mark.usefixtures("frequent_thread_switches")
def test_concurrent_declarations_are_all_recorded():
    def declare(thread: int) -> None:
        for number in range(50):
            heliograph.declare_policy({"class_only": [f"vault.{thread}.{number}"]})

    run_concurrently(*[partial(declare, thread) for thread in range(4)])

    assert len(record.policy.class_only) == 200


@pytest.mark.thorough
@pytest.mark.parametrize(
    "method",
    [
        pytest.param(method, marks=pytest.mark.security if method == "spawn" else ())
        for method in multiprocessing.get_all_start_methods()
    ],
)
def test_child_process_inherits_a_catalog_that_was_loaded_in_code(collector, method):
    Path("app.py").write_text(
        f"""\
import contextlib, multiprocessing, heliograph
from heliograph import catalog, otel

def work():
    heliograph.execute("vault.opened", {{}}, {{"door": {PUBLIC!r}, "holder": {SECRET!r}}})
    for name in "vault.audit", "cellar.audit":
        with contextlib.suppress(OSError), heliograph.span(name):
            raise OSError

if __name__ == "__main__":
    otel.configure()
    catalog.load("vault.yaml")
    child = multiprocessing.get_context({method!r}).Process(target=work)
    child.start()
    child.join()
"""
    )

    run_script(Path("app.py"), export_to=collector, cwd=Path.cwd())

    assert collector.log("vault.opened").attributes == {"vault.door": PUBLIC}
    assert collector.log("vault.audit.exception").attributes == {"exception.type": "OSError"}
    assert "in work" in collector.log("cellar.audit.exception").attributes["exception.stacktrace"]


def test_metric_defined_in_code_skips_a_sensitive_measurement():
    payroll = load_text(
        """
        catalog: payroll
        version: 1.0.0
        brief: Payroll
        fields:
          salary: {type: int, brief: Salary, sensitivity: sensitive}
          days: {type: int, brief: Days worked}
        events:
          payroll.paid: {brief: Paid, measurements: [salary, days]}
        """
    )
    definitions = [
        metrics.last_value("payroll.paid.salary"),
        metrics.last_value("payroll.paid.days"),
    ]

    with metrics.Aggregate(definitions) as aggregate:
        Catalog([payroll]).govern(heliograph.default())
        heliograph.execute("payroll.paid", {"salary": 987654, "days": 20})
        values = [point.value for metric in aggregate.collect() for point in metric.points]

    assert values == [20]
