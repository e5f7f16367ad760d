# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

from contextlib import suppress
from pathlib import Path

import pytest

from heliograph import Ok
from heliograph._tools.checks.lint import lint
from heliograph._tools.drafts.starter import render, write
from heliograph.catalog._loading.loader import load_text
from tests.support.exporting import exporting


@pytest.mark.parametrize(
    "name", ["shop", "x", "night_train_2", "a" * 60, "null", "acme_us", "total_energy"]
)
def test_starter_loads_without_lint_findings(name: str) -> None:
    document = load_text(render(name), f"{name}.yaml")

    assert document.name == name
    assert lint(document) == ()


def test_starter_has_every_kind_of_entry() -> None:
    document = load_text(render("shop"), "shop.yaml")

    assert {event.kind for event in document.events.values()} == {
        "point",
        "start",
        "stop",
        "exception",
    }
    assert document.events["shop.order.created"].alias_of == "shop.order.placed"
    assert {metric.instrument for metric in document.metrics.values()} == {
        "sum",
        "last_value",
        "histogram",
    }
    assert any(metric.alert is not None for metric in document.metrics.values())
    alerts = [alert for metric in document.metrics.values() for alert in metric.alerts]
    assert any(alert.when == "failing" for alert in alerts)
    assert any(metric.error_type for metric in document.metrics.values())
    assert any(field.sensitive for field in document.fields.values())
    assert any(field.high_cardinality for field in document.fields.values())
    assert any(field.values for field in document.fields.values())
    assert any(not use.required for use in document.events["shop.order.placed"].metadata)


@pytest.mark.parametrize(
    ("name", "words"),
    [
        ("Shop", "try 'shop'"),
        ("my-shop", "try 'my_shop'"),
        ("my__shop", "try 'my_shop'"),
        ("2shop", "try 'shop'"),
        ("shop.events", "try 'shop_events'"),
        ("../shop", "try 'shop'"),
        ("", "starting with a letter"),
        ("12", "starting with a letter"),
        ("class", "a Python keyword; try 'my_class'"),
        ("http", "semantic conventions reserve http"),
        ("otel", "semantic conventions reserve otel"),
        ("modboss", "is already installed; try 'my_modboss'"),
    ],
)
def test_invalid_catalog_name_is_rejected_with_a_hint(name: str, words: str) -> None:
    with pytest.raises(ValueError, match="invalid catalog name") as caught:
        render(name)

    assert words in str(caught.value)


def test_starter_is_written_to_a_new_file(tmp_path: Path) -> None:
    path = write("shop", tmp_path / "catalogs")

    assert path == tmp_path / "catalogs" / "shop.yaml"
    assert path.read_text(encoding="utf-8") == render("shop")


def test_existing_file_is_not_overwritten(tmp_path: Path) -> None:
    (tmp_path / "shop.yaml").write_text("mine", encoding="utf-8")

    with pytest.raises(FileExistsError, match="already exists"):
        write("shop", tmp_path)

    assert (tmp_path / "shop.yaml").read_text(encoding="utf-8") == "mine"


def test_invalid_name_creates_no_directory(tmp_path: Path) -> None:
    with pytest.raises(ValueError, match="invalid catalog name"):
        write("Shop", tmp_path / "catalogs")

    assert list(tmp_path.iterdir()) == []


@pytest.mark.medium
def test_starter_histogram_counts_successes_and_exceptions(collector) -> None:
    order = {"order_id": "A-1", "method": "card"}
    with exporting(collector, render("shop"), signals=["metrics"]) as app:
        with app.telemetry.span("shop.checkout", order) as span:
            span.fill({"lines": 1}, {"result": Ok()})
        for _ in range(9):
            with suppress(TimeoutError), app.telemetry.span("shop.checkout", order):
                raise TimeoutError

    points = collector.metric("shop.checkout.duration").points
    counts = {point.attributes.get("error.type"): point.count for point in points}
    assert counts == {None: 1, "TimeoutError": 9}
