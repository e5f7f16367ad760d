# SPDX-License-Identifier: Apache-2.0
"""A declaration that would export a sensitive or wrong value loads, but is disabled or redacted."""

from __future__ import annotations

from pathlib import Path

import pytest

from heliograph._tools.checks.lint import lint
from heliograph.catalog import load, load_document
from tests.support.exporting import exporting

MAIL = """\
catalog: mail
version: 1.0.0
brief: Email delivery
fields:
  size: {type: int, unit: KiBy, brief: Size}
  parts: {type: int, unit: "{part}", brief: Parts}
  recipient: {type: string, brief: Address, sensitivity: sensitive}
  channel: {type: string, key: transport, brief: Channel}
  priority: {type: int, brief: Priority}
  topic: {type: string, brief: Topic, cardinality: high}
  region: {type: string, brief: Region}
events:
  mail.sent:
    brief: Sent
    measurements: [size, parts]
    metadata: [recipient, channel, priority, topic, region]
"""

SHOP = """\
catalog: shop
version: 1.0.0
brief: A shop
fields:
  size: {type: int, unit: By, brief: Size}
  parts: {type: int, unit: "{attachment}", brief: Parts}
  salary: {type: int, unit: "{euro}", brief: Salary, sensitivity: sensitive}
  recipient: {type: string, brief: Team}
  channel: {type: string, brief: Channel}
  priority: {type: string, brief: Priority}
  topic: {type: string, brief: Topic}
  region: {type: string, brief: Region}
  account: {type: string, brief: Plan, context: local, attribute: shop.plan}
  iban: {type: string, key: account, brief: IBAN, sensitivity: sensitive}
  login: {type: string, key: user, brief: Login, sensitivity: sensitive, attribute: shop.login}
  role: {type: string, key: user, brief: Role, attribute: shop.role}
events:
  shop.notified:
    brief: Notified
    measurements: [size, parts]
    metadata: [recipient, channel, priority, topic, region]
  shop.paid: {brief: Paid, measurements: [salary], metadata: [iban]}
"""
BOTH_EVENTS = "event: [mail.sent, shop.notified]"


def write_shop(directory: Path, metric: str, sections: str = "") -> Path:
    """Write both catalogs, with the metric `shop.m`, and return the path of the shop's."""
    (directory / "mail.yaml").write_text(MAIL)
    path = directory / "shop.yaml"
    path.write_text(f"{SHOP}metrics: {{shop.m: {{brief: M, {metric}}}}}\n{sections}")
    return path


def unsafe_subjects(path: Path) -> list[str]:
    findings = lint(load_document(path))
    return [finding.subject for finding in findings if finding.rule == "unsafe-declaration"]


@pytest.mark.medium
@pytest.mark.parametrize(
    "metric",
    [
        "instrument: last_value, event: shop.paid, measurement: salary",
        "instrument: histogram, event: shop.paid, measurement: salary",
        "instrument: counter, event: shop.paid, tags: [account]",
        f"instrument: sum, {BOTH_EVENTS}, measurement: size",
        f"instrument: counter, {BOTH_EVENTS}, tags: [recipient]",
        f"instrument: counter, {BOTH_EVENTS}, tags: [channel]",
        f"instrument: counter, {BOTH_EVENTS}, tags: [priority]",
        f"instrument: counter, {BOTH_EVENTS}, tags: [topic]",
        f"instrument: counter, {BOTH_EVENTS}, keep: {{channel: sms}}",
    ],
)
def test_unsafe_metric_is_disabled_with_one_warning_and_fails_the_check(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, metric: str
) -> None:
    path = write_shop(tmp_path, metric)

    load(path)
    catalog = load(path)

    assert not catalog.metrics
    [warning] = caplog.messages
    assert "'shop.m' is disabled" in warning
    assert unsafe_subjects(path) == ["shop.m"]


@pytest.mark.parametrize(
    "metric",
    [
        "instrument: counter, event: shop.paid, measurement: salary",
        "instrument: counter, event: shop.notified, tags: [account]",
        f"instrument: sum, {BOTH_EVENTS}, measurement: parts, tags: [region]",
        f"instrument: counter, {BOTH_EVENTS}, keep: {{recipient: sales, topic: news}}",
    ],
)
def test_metric_with_compatible_fields_is_enabled(tmp_path: Path, metric: str) -> None:
    path = write_shop(tmp_path, metric)

    assert list(load(path).metrics) == ["shop.m"]
    assert unsafe_subjects(path) == []


@pytest.mark.medium
def test_stop_field_with_the_key_of_a_sensitive_start_field_is_redacted(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, collector
) -> None:
    path = write_shop(
        tmp_path,
        "instrument: counter, event: shop.auth, tags: [role]",
        'spans: {shop.auth: {brief: A, start: {metadata: [login]}, stop: {metadata: ["role?"]}}}',
    )

    with exporting(collector, path) as app, app.telemetry.span("shop.auth", {"user": "ada"}):
        pass

    assert collector.span("shop.auth").attributes == {}
    assert len(caplog.messages) == 1
    assert unsafe_subjects(path) == ["role", "shop.m"]


def test_metric_is_disabled_if_another_catalog_marks_its_measurement_as_sensitive(
    tmp_path: Path,
) -> None:
    shop = write_shop(tmp_path, "instrument: last_value, event: shop.notified, measurement: size")
    privacy = tmp_path / "privacy.yaml"
    privacy.write_text(
        "catalog: privacy\nversion: 1.0.0\nbrief: P\n"
        "fields: {size: {type: int, brief: S, attribute: shop.size, sensitivity: sensitive}}"
    )

    assert not load(shop, privacy).metrics


@pytest.mark.parametrize("names", [("crm", "news"), ("news", "crm")])
def test_sensitivity_propagates_in_any_order_of_catalogs(
    tmp_path: Path, names: tuple[str, str]
) -> None:
    email = "type: string, brief: Email, attribute: user.email"
    fields = {
        "crm": f"email: {{{email}}}, private: {{{email}, sensitivity: sensitive}}",
        "news": f"to: {{{email}}}",
    }
    for name in names:
        text = f"catalog: {name}\nversion: 1.0.0\nbrief: B\nfields: {{{fields[name]}}}"
        (tmp_path / f"{name}.yaml").write_text(text)

    catalog = load(*(tmp_path / f"{name}.yaml" for name in names))

    assert all(
        field.sensitive for document in catalog.documents for field in document.fields.values()
    )
