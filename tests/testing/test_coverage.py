# SPDX-License-Identifier: Apache-2.0
"""Event coverage: which events count, and the text and JSON reports."""

from __future__ import annotations

import json
from collections.abc import Collection

import pytest

from heliograph.catalog import Document, load_text
from heliograph.testing._coverage import Coverage

SHOP = """\
catalog: shop
version: 1.0.0
brief: A shop
fields:
  amount: {type: int, brief: Pieces}
events:
  shop.order.placed: {brief: Placed, measurements: [amount]}
  shop.order.lost: {brief: Lost, measurements: [amount]}
  shop.order.losst: {brief: Old name, deprecated: {renamed_to: shop.order.lost}}
spans:
  shop.checkout: {brief: Paying}
"""
PORT = """\
catalog: port
version: 1.0.0
brief: A port
events:
  port.ship.arrived: {brief: Arrived}
"""
ALL_OF_SHOP = {
    "shop.order.placed",
    "shop.order.lost",
    "shop.checkout.start",
    "shop.checkout.stop",
    "shop.checkout.exception",
}


@pytest.fixture
def documents() -> list[Document]:
    return [load_text(SHOP, file="shop.yaml"), load_text(PORT, file="port.yaml")]


def measure_coverage(
    documents: list[Document], names: Collection[str], *, count_untouched: bool = True
) -> Coverage:
    return Coverage(documents, names, count_untouched=count_untouched)


def test_span_counts_as_three_events_and_aliases_do_not_count(
    documents: list[Document],
) -> None:
    coverage = measure_coverage(
        documents, {"shop.order.losst", "shop.checkout.start", "port.ship.arrived"}
    )

    assert (coverage.emitted, coverage.events) == (2, 6)
    assert coverage.percent == pytest.approx(100 / 3)


def test_undeclared_events_are_ignored(documents: list[Document]) -> None:
    assert measure_coverage(documents, {"a.b"}).emitted == 0


def test_report_has_a_row_per_catalog_and_locates_missing_events(
    documents: list[Document],
) -> None:
    coverage = measure_coverage(documents, ALL_OF_SHOP - {"shop.order.lost"})

    assert list(coverage.lines()) == [
        "catalog  events  emitted  cover",
        "shop          5        4    80%",
        "port          1        0     0%",
        "total         6        4    66%",
        "",
        "no test emitted",
        "  shop.order.lost    shop.yaml:8",
        "  port.ship.arrived  port.yaml:5",
    ]


def test_single_fully_covered_catalog_has_only_its_row(
    documents: list[Document],
) -> None:
    assert list(measure_coverage(documents[:1], ALL_OF_SHOP).lines()) == [
        "catalog  events  emitted  cover",
        "shop          5        5   100%",
    ]


def test_untouched_catalogs_can_be_excluded(documents: list[Document]) -> None:
    coverage = measure_coverage(documents, ALL_OF_SHOP, count_untouched=False)

    assert coverage.percent == 100
    assert list(coverage.lines())[-2:] == [
        "not counted, because none of their events was emitted: port",
        "(set telemetry_catalogs in pytest's configuration to choose the catalogs)",
    ]


def test_coverage_is_zero_without_counted_catalogs(documents: list[Document]) -> None:
    coverage = measure_coverage(documents, (), count_untouched=False)

    assert (coverage.percent, coverage.events) == (0, 0)
    assert list(coverage.lines())[1] == "total         0        0     0%"


def test_file_paths_can_be_shortened(documents: list[Document]) -> None:
    lines = list(measure_coverage(documents[1:], ()).lines(lambda file: file.removesuffix(".yaml")))

    assert lines[-1] == "  port.ship.arrived  port:5"


def test_json_report_lists_emitted_and_missing_events(documents: list[Document]) -> None:
    coverage = measure_coverage(documents, ALL_OF_SHOP - {"shop.order.lost"}, count_untouched=False)

    assert json.loads(coverage.to_json()) == {
        "version": 1,
        "total": {"events": 5, "emitted": 4, "percent": 80.0},
        "catalogs": {
            "shop": {
                "file": "shop.yaml",
                "events": 5,
                "emitted": [
                    "shop.order.placed",
                    "shop.checkout.start",
                    "shop.checkout.stop",
                    "shop.checkout.exception",
                ],
                "missing": [{"event": "shop.order.lost", "file": "shop.yaml", "line": 8}],
            }
        },
        "uncounted": ["port"],
    }
