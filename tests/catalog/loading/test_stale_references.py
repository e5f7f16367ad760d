# SPDX-License-Identifier: Apache-2.0
"""A library's new release is an error in `catalog check`, but only costs a metric at run time."""

from __future__ import annotations

import logging
from collections.abc import Callable
from pathlib import Path

import pytest

from heliograph import bind
from heliograph.catalog import CatalogError, load, load_document
from heliograph.catalog._find import load_one
from tests.support.exporting import exporting

MAILER = """\
catalog: mailer
version: 2.0.0
brief: Email delivery
fields:
  size: {type: int, unit: By, brief: Size}
  length: {type: int, unit: By, brief: Size, deprecated: {renamed_to: size}}
  server: {type: string, brief: Server, values: [smtp, lmtp]}
  host: {type: string, brief: Server, deprecated: {renamed_to: server}}
  relay: {type: string, brief: Server, deprecated: {renamed_to: host}}
  recipient: {type: string, brief: Recipient, sensitivity: sensitive}
events:
  mailer.returned: {brief: A message came back, measurements: [size], metadata: [server, recipient]}
  mailer.bounced: {deprecated: {renamed_to: mailer.returned}}
  smtp.closed: {brief: A connection was closed, metadata: [server]}
  mailer.closed: {deprecated: {renamed_to: smtp.closed}}
spans:
  mailer.deliver: {brief: A delivery}
  mailer.send: {deprecated: {renamed_to: mailer.deliver}}
"""

SHOP = """\
catalog: shop
version: 1.0.0
brief: A shop
spans:
  shop.request: {brief: A request}
metrics:
  shop.requests: {brief: Requests, instrument: counter, event: shop.request}
"""
COUNTER = "instrument: counter, event: mailer.returned"

WriteShop = Callable[..., Path]


@pytest.fixture
def write_shop(tmp_path: Path) -> WriteShop:
    """Return a function that writes the shop's catalog with one more metric, `shop.mail`."""
    (tmp_path / "mailer.yaml").write_text(MAILER)

    def write(metric: str, sections: str = "") -> Path:
        path = tmp_path / "shop.yaml"
        path.write_text(f"{SHOP}  shop.mail: {{brief: Mail, {metric}}}\n{sections}")
        return path

    return write


RENAMED = [
    ("instrument: counter, event: mailer.bounced", COUNTER),
    ("instrument: counter, event: [mailer.bounced, mailer.returned]", COUNTER),
    ("instrument: counter, event: [mailer.returned, mailer.bounced]", COUNTER),
    ("instrument: counter, event: mailer.send", "instrument: counter, event: mailer.deliver"),
    (
        "instrument: counter, event: mailer.send.start",
        "instrument: counter, event: mailer.deliver.start",
    ),
    (
        "instrument: sum, event: mailer.send, measurement: under_way",
        "instrument: sum, event: mailer.deliver, measurement: under_way",
    ),
    (
        "instrument: sum, event: mailer.returned, measurement: length",
        "instrument: sum, event: mailer.returned, measurement: size",
    ),
    (f"{COUNTER}, tags: [host]", f"{COUNTER}, tags: [server]"),
    (f"{COUNTER}, tags: [relay]", f"{COUNTER}, tags: [server]"),
    (f"{COUNTER}, keep: {{host: smtp}}", f"{COUNTER}, keep: {{server: smtp}}"),
    (
        f"{COUNTER}, tags: [host], alert: {{above: 0, drop: {{host: smtp}}}}",
        f"{COUNTER}, tags: [server], alert: {{above: 0, drop: {{server: smtp}}}}",
    ),
]

UNRESOLVED = [
    "instrument: counter, event: mailer.removed",
    "instrument: counter, event: uninstalled.event",
    "instrument: counter, event: [shop.request, mailer.removed]",
    "instrument: sum, event: mailer.removed, measurement: under_way",
    "instrument: sum, event: mailer.returned, measurement: removed",
    "instrument: sum, event: mailer.returned, measurement: size, unit: s",
    f"{COUNTER}, tags: [removed, missing]",
    f"{COUNTER}, tags: [recipient]",
    f"{COUNTER}, tags: [error.type]",
    f"{COUNTER}, keep: {{server: uucp}}",
]


@pytest.mark.parametrize(("old", "new"), RENAMED)
def test_load_silently_follows_a_rename_in_another_catalog(
    write_shop: WriteShop, caplog: pytest.LogCaptureFixture, old: str, new: str
) -> None:
    expected = load_document(write_shop(new)).metrics["shop.mail"]

    assert load(write_shop(old)).metrics["shop.mail"] == expected
    assert caplog.records == []


@pytest.mark.medium
def test_ended_by_follows_a_rename_to_another_namespace(write_shop: WriteShop) -> None:
    gauge = "instrument: last_value, event: mailer.returned, measurement: size, tags: [host]"

    metric = load(write_shop(f"{gauge}, ended_by: mailer.closed")).metrics["shop.mail"]

    assert metric.ended_by == ("smtp.closed",)


@pytest.mark.medium
@pytest.mark.parametrize("metric", UNRESOLVED)
def test_unresolved_reference_disables_one_metric_with_one_warning(
    write_shop: WriteShop, caplog: pytest.LogCaptureFixture, metric: str
) -> None:
    path = write_shop(metric)

    load(path)
    catalog = load(path)

    assert list(catalog.metrics) == ["shop.requests"]
    assert list(catalog.spans) == ["shop.request"]
    [record] = caplog.records
    assert record.levelno == logging.WARNING
    assert "disabled: shop.mail" in record.getMessage()
    assert "shop.yaml:8:" in record.getMessage()


@pytest.mark.medium
@pytest.mark.parametrize("load_strictly", [load_document, load_one])
@pytest.mark.parametrize("metric", [*UNRESOLVED, *dict(RENAMED)])
def test_strict_loading_rejects_a_stale_reference(
    write_shop: WriteShop, metric: str, load_strictly: Callable[[str], object]
) -> None:
    with pytest.raises(CatalogError, match=r"in metrics\.shop\.mail"):
        load_strictly(str(write_shop(metric)))


@pytest.mark.parametrize(
    "metric",
    [
        "instrument: counter, event: shop.requst",
        "instrument: counter, event: shop.request, tags: [removed]",
    ],
)
def test_mistake_within_the_catalog_is_an_error_at_run_time(
    write_shop: WriteShop, metric: str
) -> None:
    with pytest.raises(CatalogError):
        load(write_shop(metric))


def test_imported_field_that_became_sensitive_disables_its_metric(write_shop: WriteShop) -> None:
    path = write_shop(
        "instrument: counter, event: shop.sent, tags: [recipient]",
        "fields: {from: mailer.yaml}\nevents: {shop.sent: {brief: Sent, metadata: [recipient]}}",
    )

    assert list(load(path).metrics) == ["shop.requests"]


def test_field_that_an_import_no_longer_declares_is_not_exported(
    write_shop: WriteShop, caplog: pytest.LogCaptureFixture, collector
) -> None:
    path = write_shop(
        "instrument: sum, event: shop.sent, measurement: weight",
        "fields: {from: mailer.yaml}\n"
        "events: {shop.sent: {brief: Sent, measurements: [weight], metadata: [server, sender]}}",
    )

    with exporting(collector, path) as app:
        app.telemetry.execute("shop.sent", {"weight": 3}, {"server": "smtp", "sender": "Ada"})

    assert collector.log("shop.sent").attributes == {"mailer.server": "smtp"}
    [warning] = caplog.messages
    assert "'sender'" in warning
    assert "disabled: shop.mail" in warning
    with pytest.raises(CatalogError, match="unknown field 'sender'"):
        load_document(path)


def test_stale_metric_of_an_imported_catalog_does_not_affect_the_importer(
    write_shop: WriteShop, tmp_path: Path
) -> None:
    write_shop("instrument: counter, event: mailer.removed")
    billing = tmp_path / "billing.yaml"
    billing.write_text("{catalog: billing, version: 1.0.0, brief: B, fields: {from: shop.yaml}}")

    assert load_document(billing).name == "billing"


@pytest.mark.medium
def test_export_survives_a_rename_and_a_removal(write_shop: WriteShop, collector) -> None:
    path = write_shop(
        "instrument: counter, event: mailer.bounced, tags: [host]",
        "  shop.lost: {brief: Lost mail, instrument: counter, event: mailer.removed}",
    )

    with exporting(collector, path) as app, app.telemetry.span("shop.request"):
        app.telemetry.execute("mailer.returned", {"size": 1}, {"server": "smtp"})

    assert collector.span("shop.request")
    [point] = collector.metric("shop.mail").points
    assert (point.value, point.attributes) == (1, {"mailer.server": "smtp"})


def test_missing_field_that_no_metric_uses_disables_nothing(
    write_shop: WriteShop, caplog: pytest.LogCaptureFixture
) -> None:
    path = write_shop(
        COUNTER, "fields: {from: mailer.yaml}\nevents: {shop.sent: {brief: S, metadata: [sender]}}"
    )

    assert list(load(path).metrics) == ["shop.requests", "shop.mail"]
    [warning] = caplog.messages
    assert "disabled" not in warning


def test_strict_loading_accepts_current_references(write_shop: WriteShop) -> None:
    assert "shop.mail" in load_one(str(write_shop(COUNTER))).metrics


@pytest.mark.medium
@pytest.mark.parametrize(
    "sections",
    [
        pytest.param(
            "fields: {from: mailer.yaml, to: {type: int, brief: T, deprecated: {renamed_to: x}}}",
            id="removed target of a rename",
        ),
        pytest.param(
            "fields: {from: mailer.yaml}\nevents: {shop.sent: {brief: S, measurements: [server]}}",
            id="measurement that is no longer numeric",
        ),
    ],
)
def test_changed_import_is_only_an_error_in_strict_loading(
    write_shop: WriteShop, caplog: pytest.LogCaptureFixture, sections: str
) -> None:
    path = write_shop(COUNTER, sections)

    assert list(load(path).metrics) == ["shop.requests", "shop.mail"]
    assert len(caplog.messages) == 1
    with pytest.raises(CatalogError):
        load_document(path)


def write_bound_field(path: Path, name: str, key: str) -> None:
    """Write a catalog that only declares one bound field."""
    field = f"{name}: {{type: string, key: {key}, brief: B, context: local}}"
    path.write_text(f"{{catalog: {path.stem}, version: 1.0.0, brief: B, fields: {{{field}}}}}")


@pytest.mark.medium
def test_bound_field_that_a_second_import_declares_is_not_exported(
    write_shop: WriteShop, tmp_path: Path, collector
) -> None:
    write_bound_field(tmp_path / "common.yaml", "server", key="server")
    path = write_shop(COUNTER, "fields: {from: [common.yaml, mailer.yaml]}")

    with exporting(collector, path) as app, bind(server="a"), app.telemetry.span("shop.request"):
        pass

    assert collector.span("shop.request").attributes == {}
    with pytest.raises(CatalogError, match="both declare 'server'"):
        load_document(path)


def test_imported_bound_fields_with_one_name_and_two_keys_are_an_error_at_run_time(
    write_shop: WriteShop, tmp_path: Path
) -> None:
    write_bound_field(tmp_path / "common.yaml", "user", key="user")
    write_bound_field(tmp_path / "auth.yaml", "user", key="login")

    with pytest.raises(CatalogError, match="both declare 'user'"):
        load(write_shop(COUNTER, "fields: {from: [common.yaml, auth.yaml]}"))


@pytest.mark.parametrize("imports", ["crm.yaml, ledger.yaml", "ledger.yaml, crm.yaml"])
def test_sensitive_key_stays_hidden_if_a_second_import_declares_the_fields_name(
    tmp_path: Path, imports: str
) -> None:
    sections = {
        "crm": "fields: {customer: {type: string, key: name, brief: C, sensitivity: sensitive}}",
        "ledger": "fields: {customer: {type: int, brief: C}}",
        "till": f"fields: {{from: [{imports}]}}\n"
        "events: {till.paid: {brief: P, metadata: [customer]}}",
    }
    for name, text in sections.items():
        header = f"catalog: {name}\nversion: 1.0.0\nbrief: B\n"
        (tmp_path / f"{name}.yaml").write_text(header + text)

    event = load(tmp_path / "till.yaml").events["till.paid"]

    assert [(use.key, use.field.sensitive) for use in event.metadata] == [("name", True)]
