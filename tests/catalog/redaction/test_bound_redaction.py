# SPDX-License-Identifier: Apache-2.0
"""Bound fields are redacted alike in log lines and the export, however their catalog is known."""

from __future__ import annotations

import io
import logging
from collections.abc import Iterator
from pathlib import Path

import pytest
from opentelemetry.propagate import inject

import heliograph
from heliograph._core import declared_catalogs
from heliograph.catalog import Catalog, load_text
from heliograph.catalog._redaction.bound_rules import (
    RuleCache,
    is_masked_binding,
    shared_rules,
)
from heliograph.handlers import Console, LogLine, add_context
from tests.support.catalog_sources import SOURCES, make_known
from tests.support.exporting import exporting, run_script

pytestmark = pytest.mark.telemetry_lenient(reason="emits the events of its own catalogs")

DEPOT = """\
catalog: depot
version: 1.0.0
brief: A depot
fields:
  driver: {type: string, brief: Driver, context: local, sensitivity: sensitive}
  note: {key: memo, type: string, brief: Memo, context: local, attribute: none}
  origin: {type: string, brief: Origin, context: local, attribute: url.full}
  route: {type: string, brief: Route, context: local, attribute: http.route}
events:
  depot.opened: {brief: Opened}
"""
URL = "https://ann:hunter2@depot.example/"
REDACTED_URL = "https://***@depot.example/"
FIELDS = {"driver": "Ada", "memo": "late again", "origin": URL, "gate": "north"}
UNDECLARED = {**FIELDS, "origin": REDACTED_URL}
MASKED = {"driver": "***", "memo": "***", "origin": REDACTED_URL, "gate": "north"}


@pytest.fixture(autouse=True)
def empty_project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.chdir(tmp_path)
    yield
    declared_catalogs.declared.clear()


def masked(fields: dict[str, object]) -> dict[str, object]:
    with heliograph.bind(fields):
        return dict(add_context(None, "info", {}))


@pytest.mark.medium
@pytest.mark.parametrize("source", SOURCES)
def test_log_lines_mask_bound_fields(source, caplog):
    handler = LogLine(level="warn")
    with heliograph.bind(FIELDS):
        assert add_context(None, "info", {}) == UNDECLARED
        make_known(source, DEPOT)

        assert add_context(None, "info", {}) == MASKED
        handler("mail.sent", {}, {})

    assert caplog.messages == [f"mail.sent origin={REDACTED_URL} gate=north"]


@pytest.mark.medium
@pytest.mark.parametrize("source", SOURCES)
def test_export_and_logging_records_redact_bound_fields(source, collector, caplog):
    with exporting(collector) as app, heliograph.bind(FIELDS):
        app.telemetry.execute("mail.queued", {})
        make_known(source, DEPOT)
        with app.telemetry.span("mail.send"):
            app.telemetry.execute("mail.sent", {})
        logging.getLogger("depot").warning("sent")

    assert collector.log("mail.queued").attributes == UNDECLARED
    for item in collector.span("mail.send"), collector.log("mail.sent"):
        assert sorted(item.attributes.values()) == [REDACTED_URL, "north"]
    [record] = [record for record in caplog.records if record.name == "depot"]
    assert {name: vars(record)[name] for name in FIELDS} == MASKED


def test_exported_catalog_names_the_redacted_url(collector):
    with exporting(collector, DEPOT) as app, heliograph.bind(FIELDS):
        app.telemetry.execute("depot.opened", {})

    assert collector.log("depot.opened").attributes == {"url.full": REDACTED_URL, "gate": "north"}


@pytest.mark.medium
def test_exported_catalog_decides_about_a_key_that_another_catalog_does_not_export(collector):
    office = """\
catalog: office
version: 1.0.0
brief: An office
fields: {memo: {type: string, brief: Memo, context: local}}
events: {office.opened: {brief: Opened}}
"""
    make_known("loaded", DEPOT)
    with exporting(collector, office) as app, heliograph.bind(memo="lunch"):
        app.telemetry.execute("office.opened", {})

    assert collector.log("office.opened").attributes == {"office.memo": "lunch"}


@pytest.mark.medium
def test_console_shows_a_field_with_attribute_none():
    make_known("loaded", DEPOT)
    output = io.StringIO()

    with heliograph.bind(FIELDS):
        Console(output, width=200)("mail.sent", {}, {})

    assert output.getvalue().split(maxsplit=2)[2].strip() == (
        f'memo="late again"  origin={REDACTED_URL}  gate=north'
    )


def test_baggage_only_omits_sensitive_fields(collector):
    headers: dict[str, str] = {}
    with exporting(collector, DEPOT), heliograph.bind(FIELDS, baggage=True):
        inject(headers)

    names = [entry.partition("=")[0] for entry in headers["baggage"].split(",")]
    assert names == ["memo", "origin", "gate"]


class Url:
    """A URL object whose two text forms may differ."""

    def __init__(self, as_str: str, as_repr: str) -> None:
        self._as_str = as_str
        self._as_repr = as_repr

    def __str__(self) -> str:
        return self._as_str

    def __repr__(self) -> str:
        return self._as_repr


class Unprintable:
    def __str__(self) -> str:
        raise RuntimeError


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        pytest.param(Url(URL, "Url()"), REDACTED_URL, id="secret in str"),
        pytest.param(Url("https://depot.example/", URL), "https://depot.example/", id="in repr"),
        pytest.param((URL, "/health"), [REDACTED_URL, "/health"], id="tuple"),
        pytest.param(Unprintable(), "***", id="unprintable"),
    ],
)
def test_url_that_is_not_a_string_is_redacted(value, expected):
    make_known("loaded", DEPOT)

    assert masked({"origin": value}) == {"origin": expected}


def test_url_without_a_secret_stays_the_same_object():
    make_known("loaded", DEPOT)
    url = Url("https://depot.example/", "Url()")

    assert masked({"origin": url})["origin"] is url


def test_bound_route_identifies_the_secret_in_a_bound_url():
    make_known("loaded", DEPOT)

    line = masked({"origin": "https://depot.example/join/hunter2", "route": "/join/{token}"})

    assert line == {"origin": "https://depot.example/join/***", "route": "/join/{token}"}


@pytest.mark.medium
def test_bound_route_identifies_the_secret_in_an_events_url():
    make_known("loaded", DEPOT)
    heliograph.declare_policy({"url_metadata": {"mail.sent": {"link": "url.path"}}})
    output = io.StringIO()

    with heliograph.bind(route="/join/{token}"):
        Console(output)("mail.sent", {}, {"link": "/join/hunter2"})

    assert "link=/join/***" in output.getvalue()


def test_field_bound_under_a_url_attribute_is_redacted_without_a_catalog():
    assert masked({"url.full": URL}) == {"url.full": REDACTED_URL}


def test_consumers_own_catalog_applies_even_if_it_is_not_known():
    rules = RuleCache()
    assert rules.current().visible(FIELDS) == FIELDS

    rules.declare(*Catalog([load_text(DEPOT)]).documents)

    assert rules.current().visible(FIELDS) == {"origin": REDACTED_URL, "gate": "north"}


def test_rules_and_masked_fields_are_reused():
    make_known("loaded", DEPOT)

    assert shared_rules.current().masked(FIELDS) is shared_rules.current().masked(FIELDS)


@pytest.mark.parametrize(
    ("name", "value", "expected"),
    [
        ("origin", REDACTED_URL, True),
        ("memo", "***", True),
        ("origin", "https://other.example/", False),
        ("origin", 7, False),
        ("gate", "south", False),
    ],
)
def test_masked_copy_is_told_apart_from_a_records_own_field(name, value, expected):
    make_known("loaded", DEPOT)

    assert is_masked_binding(name, value, FIELDS) is expected


LOGGING_SCRIPT = f"""
import logging, heliograph
from heliograph import otel

otel.configure(catalogs="depot.yaml", signals=["logs"], auto_instrument=True, exit_timeout=60)
with heliograph.bind({FIELDS!r}):
    logging.getLogger("depot").warning("sent")
"""


@pytest.mark.thorough
def test_exported_logging_record_has_the_url_under_its_declared_attribute(collector, tmp_path):
    Path("depot.yaml").write_text(DEPOT)

    run_script(LOGGING_SCRIPT, export_to=collector, cwd=tmp_path)

    [log] = [log for log in collector.logs if log.body == "sent"]
    fields = {key: value for key, value in log.attributes.items() if not key.startswith("code.")}
    assert fields == {"url.full": REDACTED_URL, "gate": "north"}
