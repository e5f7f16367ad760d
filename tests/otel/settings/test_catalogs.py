# SPDX-License-Identifier: Apache-2.0
"""An application's own catalog is exported without being named in the code.

tests/otel/conversion/test_undeclared.py has what happens to events that no catalog declares; here
they are dropped.
"""

from __future__ import annotations

from pathlib import Path
from unittest.mock import patch

import pytest

from heliograph import Telemetry
from heliograph.catalog import load_text
from heliograph.otel import configure
from tests.support.exporting import NEVER_S, exporting, run_script
from tests.support.scripted_collector import serve_otlp_http

SHOP = Path(__file__).parents[1] / "process" / "shop.yaml"
SECRET = """
catalog: ferry
version: 1.0.0
brief: A ferry
fields:
  port: {type: string, brief: Where it goes}
  captain: {type: string, brief: Name of the captain, sensitivity: sensitive}
events:
  ferry.left: {brief: A ferry left, metadata: [port, captain]}
"""
SERVICE = """
from heliograph import execute, otel

with otel.configure(service_name="ferry", exit_timeout=120):
    execute("ferry.left", {}, {"port": "north", "captain": "Ada"})
"""
TABLE = '[[tool.heliograph.catalogs]]\ncatalog = "own.yaml"\n'


@pytest.fixture
def project(tmp_path, monkeypatch):
    (tmp_path / "pyproject.toml").write_text("[project]\nname = 'shop'\n")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HELIOGRAPH_UNDECLARED", "drop")
    return tmp_path


def exported_event_names(**options):
    telemetry = Telemetry()
    with serve_otlp_http() as receiver:
        with exporting(receiver, telemetry=telemetry, **options):
            for _ in range(3):
                telemetry.execute("shop.order.placed", {"count": 1}, {"order": "A-1"})
                telemetry.execute("mail.sent", {"count": 1})
            telemetry.execute("heliograph.catalog.violation", {"count": 1}, {"event_name": "x"})
        return [each.event_name for each in receiver.accepted("logs")]


@pytest.mark.medium
def test_catalog_is_selected_by_pyproject(project):
    (project / "own.yaml").write_text(SHOP.read_text())
    (project / "pyproject.toml").write_text(TABLE)

    assert sorted(set(exported_event_names())) == [
        "heliograph.catalog.violation",
        "shop.order.placed",
    ]


@pytest.mark.medium
def test_project_catalog_is_found_from_any_working_directory(project, tmp_path_factory, receiver):
    (project / "pyproject.toml").write_text(TABLE + 'python = "own_events.py"\n')
    (project / "own.yaml").write_text(SECRET)
    (project / "app").mkdir()
    service = project / "app" / "service.py"
    service.write_text(SERVICE)

    elsewhere = tmp_path_factory.mktemp("elsewhere")
    run_script(service, export_to=receiver, cwd=elsewhere, HELIOGRAPH_UNDECLARED="export")
    (event,) = receiver.accepted("logs")

    assert [each.key for each in event.attributes] == ["ferry.port"]


@pytest.mark.medium
def test_catalog_is_selected_by_the_environment(project, monkeypatch):
    monkeypatch.setenv("HELIOGRAPH_CATALOGS", f"{SHOP}, ")

    assert sorted(set(exported_event_names())) == [
        "heliograph.catalog.violation",
        "shop.order.placed",
    ]


@pytest.mark.medium
def test_events_that_are_dropped_on_purpose_are_not_logged(project, caplog):
    assert set(exported_event_names()) == {"heliograph.catalog.violation"}

    assert not caplog.messages


@pytest.mark.medium
def test_misspelled_event_is_logged_even_if_undeclared_events_are_dropped(caplog):
    telemetry = Telemetry()
    with configure("none", telemetry=telemetry, catalogs=SHOP, undeclared="drop"):
        telemetry.execute("shop.order.plcaed", {"count": 1})
        telemetry.execute("mail.sent", {"count": 1})

    (line,) = caplog.messages
    assert "not exported: shop.order.plcaed." in line


@pytest.mark.medium
def test_missing_project_catalog_does_not_prevent_startup(project, caplog):
    (project / "pyproject.toml").write_text(TABLE)

    assert set(exported_event_names()) == {"heliograph.catalog.violation"}
    assert "Ignoring a catalog of the project" in caplog.text
    assert "own.yaml" in caplog.text


@pytest.mark.medium
def test_explicit_catalogs_exclude_all_others(caplog):
    assert set(exported_event_names(catalogs=SHOP)) == {"shop.order.placed"}
    (line,) = [each for each in caplog.messages if "No catalog declares" in each]
    assert "not exported: mail.sent. Declare them" in line  # heliograph.catalog is left out


@pytest.mark.medium
def test_undeclared_event_is_logged_on_first_occurrence(caplog):
    telemetry = Telemetry()
    returned = telemetry.event("shop.order.returned")
    # Each scheduled export would also log the names seen so far.
    with configure("none", telemetry=telemetry, catalogs=SHOP, delay=NEVER_S) as bridge:
        for number in range(12):
            telemetry.execute(f"mail.sent.{number}", {"count": 1})
        bridge.flush()
        bridge.flush()
        assert returned.handlers  # it may be guarded, and occur an hour after the start
        returned.execute({"count": 1})
        assert not returned.handlers
        bridge.flush()

    early, late = [each for each in caplog.messages if "No catalog declares" in each]
    assert all(f"mail.sent.{number}" in early for number in range(12))
    assert "not exported: shop.order.returned." in late


@pytest.mark.medium
def test_dynamic_event_names_are_tracked_up_to_a_limit(caplog):
    telemetry = Telemetry()
    with configure("none", telemetry=telemetry, catalogs=SHOP):
        for number in range(1100):
            telemetry.execute(f"mail.sent.{number}", {"count": 1})
        assert not telemetry.event("mail.received").handlers
    named = [each for each in caplog.messages if "No catalog declares" in each]
    assert sum(each.count("mail.sent.") for each in named) >= 990


@pytest.mark.medium
def test_misspelled_events_and_fields_are_logged(caplog):
    telemetry = Telemetry()
    with configure("none", telemetry=telemetry, catalogs=SHOP, delay=NEVER_S):
        for _ in range(3):
            telemetry.execute("shop.order.plcaed", {"count": 1}, {"order": "A-1"})
            telemetry.execute("shop.order.placed", {"count": 1, "lins": 2}, {"ordr": "A-1"})
            telemetry.execute("mail.sent", {"count": 1})

    events, values = caplog.messages
    assert "so they are not exported: mail.sent, shop.order.plcaed. Declare them" in events
    named = "shop.order.placed measurements.lins, shop.order.placed metadata.ordr"
    assert f"values, so they are not exported: {named}. Declare them" in values


FERRY = """
catalog: ferry
version: 2.0.0
brief: A ferry
fields:
  count: {type: int, unit: "{ticket}", brief: Tickets}
events:
  ferry.ticket.sold: {brief: Tickets were sold, measurements: [count]}
  ferry.ticket.bought: {deprecated: {renamed_to: ferry.ticket.sold}}
spans:
  ferry.cross: {brief: A crossing}
  ferry.trip: {deprecated: {renamed_to: ferry.cross}}
metrics:
  ferry.sold:
    {brief: Sold, instrument: sum, event: ferry.ticket.sold, measurement: count, unit: "{ticket}"}
"""


def test_added_catalog_only_scans_the_handlers_if_it_uses_a_renamed_event(project, receiver):
    (project / "ferry.yaml").write_text(FERRY)
    unrelated = load_text(SECRET.replace("ferry", "barge"))
    with (
        exporting(receiver, "ferry.yaml", telemetry=Telemetry()) as app,
        patch.object(Telemetry, "list_handlers", return_value=[]) as list_handlers,
    ):
        app.bridge.add(unrelated)

    assert list_handlers.call_count == 0


def test_renamed_event_is_exported_under_its_current_name(project, caplog, receiver):
    (project / "ferry.yaml").write_text(FERRY)
    telemetry = Telemetry()
    with exporting(receiver, "ferry.yaml", telemetry=telemetry):
        telemetry.execute("ferry.ticket.sold", {"count": 1})
        with telemetry.span("ferry.trip"), telemetry.span("ferry.cross"):
            telemetry.execute("ferry.ticket.bought", {"count": 10})
    logs, spans = receiver.accepted("logs"), receiver.accepted("traces")
    _zero, sold = [each for each in receiver.accepted("metrics") if each.name == "ferry.sold"]

    assert [each.event_name for each in logs] == ["ferry.ticket.sold"] * 2
    assert sold.sum.data_points[0].as_int == 11
    assert [each.name for each in spans] == ["ferry.cross"] * 2
    assert spans[0].parent_span_id == spans[1].span_id
    assert logs[1].span_id == spans[0].span_id
    assert telemetry.list_handlers() == []
    assert caplog.messages == []
