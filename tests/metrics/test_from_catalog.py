# SPDX-License-Identifier: Apache-2.0
"""A catalog's metrics as definitions."""

from __future__ import annotations

from collections.abc import Mapping
from fractions import Fraction
from pathlib import Path
from typing import Any

import pytest

from heliograph import Error, Ok, Telemetry
from heliograph._tools.checks.lint import lint
from heliograph.catalog import Catalog, CatalogError, load, load_text
from heliograph.catalog._find import load_installed
from heliograph.catalog._mapping.exported import metric_attributes, otel_instrument, value_type
from heliograph.catalog._metric_defaults import BYTES, default_buckets
from heliograph.metrics import (
    Aggregate,
    Condition,
    Definition,
    Scope,
    Tag,
    from_catalog,
)
from heliograph.metrics._aggregate import instrument_of

SHOP = """
catalog: shop
version: 1.2.3
brief: A shop
schema_url: https://shop.example/1.2.3
fields:
  country: {type: string, brief: Where}
  level: {key: lvl, type: int, brief: How high}
  ratio: {type: number, brief: How much, attribute: shop.part}
  paid: {type: bool, brief: Whether}
  secret: {type: result, brief: What came of it, sensitivity: sensitive, attribute: none}
  gone: {type: exception, brief: What went wrong}
  size: {type: int, unit: By, brief: How big}
  weight: {type: float, unit: kg, brief: How heavy}
events:
  shop.sold:
    brief: Sold
    measurements: [size, weight]
    metadata: [country, level?, ratio, paid, secret, gone?]
spans:
  shop.stocktaking: {brief: Stocktaking, metadata: [country]}
metrics:
  shop.sales:
    brief: Sales
    instrument: counter
    event: shop.sold
    unit: "{sale}"
    tags: [country, level, error.type]
    keep: {paid: true}
    cardinality_limit: 7
  shop.io:
    {brief: Size, instrument: sum, event: shop.sold, measurement: size, unit: KiBy,
     tags: [ratio, paid]}
  shop.size:
    {brief: Size, instrument: sum, event: shop.sold, measurement: size, monotonic: false}
  shop.weight: {brief: Weight, instrument: last_value, event: shop.sold, measurement: weight}
  shop.heaviest:
    {brief: Heaviest, instrument: last_value, event: shop.sold, measurement: weight,
     tags: [country, paid], ended_by: shop.stocktaking.stop, readings: true}
  shop.sizes:
    {brief: Sizes, instrument: histogram, event: shop.sold, measurement: size,
     drop: {country: [de, at]}}
  shop.some:
    {brief: Some, instrument: histogram, event: shop.sold, measurement: size, buckets: [1, 2]}
  shop.grown:
    {brief: Grown, instrument: histogram, event: shop.sold, measurement: size,
     buckets: exponential}
  shop.range: {brief: Range, instrument: summary, event: shop.sold, measurement: weight}
  shop.ends:
    {brief: Ends, instrument: counter, event: [shop.sold, shop.stocktaking.stop],
     tags: [country, error.type]}
  shop.faults:
    {brief: Faults, instrument: counter, event: shop.stocktaking.exception, tags: [kind]}
"""


@pytest.fixture
def shop(tmp_path: Path) -> Catalog:
    path = tmp_path / "shop.yaml"
    path.write_text(SHOP)
    return load(path)


def by_name(definitions: tuple[Definition, ...]) -> dict[str, Definition]:
    return {each.name: each for each in definitions}


def test_definitions_match_the_catalog(shop: Catalog) -> None:
    definitions = by_name(from_catalog(shop))
    assert list(definitions) == list(shop.metrics)
    sales = definitions["shop.sales"]
    assert sales.scope == Scope("shop", "1.2.3", "https://shop.example/1.2.3")
    assert (sales.unit, sales.description, sales.measurement) == ("{sale}", "Sales", None)
    assert sales.tags == (
        Tag("country", "shop.country", "string", required=True),
        Tag("lvl", "shop.lvl", "int", required=False),
    )
    assert sales.errors == {"shop.sold": (("secret", True), ("gone", False), ("result", True))}
    assert (sales.keep, sales.inverted) == ((Condition("paid", (True,)),), False)
    assert sales.cardinality_limit == 7
    io = definitions["shop.io"]
    assert (io.measurement, io.factor) == ("size", Fraction(1, 1024))
    assert (io.whole, io.double) == (True, True)
    assert [tag.type for tag in io.tags] == ["number", "bool"]
    size, weight = definitions["shop.size"], definitions["shop.weight"]
    assert (size.monotonic, size.whole, size.double) == (False, True, False)
    assert definitions["shop.heaviest"].ended_by == ("shop.stocktaking.stop",)
    assert (definitions["shop.heaviest"].readings, weight.readings) == (True, False)
    assert (weight.monotonic, weight.whole, weight.double) == (False, False, True)
    sizes = definitions["shop.sizes"]
    assert (sizes.keep, sizes.inverted) == ((Condition("country", ("de", "at")),), True)
    assert sizes.buckets == default_buckets(sizes.unit) == BYTES
    assert not sizes.exponential
    assert list(definitions["shop.some"].buckets) == [1, 2]
    assert definitions["shop.grown"].exponential
    assert definitions["shop.range"].buckets == ()
    # A field without an attribute name doesn't become a tag.
    assert definitions["shop.faults"].tags == ()


def test_every_histogram_can_be_made_exponential(shop: Catalog) -> None:
    definitions = from_catalog(shop, exponential=True)
    assert {each.name for each in definitions if each.exponential} == {
        "shop.sizes",
        "shop.some",
        "shop.grown",
    }


def test_catalog_metrics_aggregate_their_events(shop: Catalog) -> None:
    telemetry = Telemetry()
    with Aggregate(from_catalog(shop), telemetry=telemetry) as aggregate:
        for secret in (Ok(1), Error("secret"), Error(KeyError("secret"))):
            telemetry.execute(
                "shop.sold",
                {"size": 512, "weight": 2},
                {"country": "de", "lvl": 3, "ratio": 1, "paid": True, "secret": secret},
            )
    found: Mapping[str, Any] = {each.name: each.points for each in aggregate.collect()}
    assert [point.attributes for point in found["shop.sales"]] == [
        {"shop.country": "de", "shop.lvl": 3},
        {"shop.country": "de", "shop.lvl": 3, "error.type": "_OTHER"},
        {"shop.country": "de", "shop.lvl": 3, "error.type": "KeyError"},
    ]
    [io] = found["shop.io"]
    assert (repr(io.attributes), repr(io.value)) == ("{'shop.part': 1.0, 'shop.paid': True}", "1.5")
    [weight] = found["shop.weight"]
    assert repr(weight.value) == "2.0"
    [size] = found["shop.size"]
    assert repr(size.value) == "1536"
    assert "shop.sizes" not in found
    assert aggregate.skipped == {}


def test_event_that_cannot_fail_has_no_error_type(shop: Catalog) -> None:
    telemetry = Telemetry()
    with Aggregate(from_catalog(shop), telemetry=telemetry) as aggregate:
        telemetry.execute("shop.stocktaking.stop", {"duration": 1}, {"country": "de"})
        telemetry.execute("shop.sold", {}, {"country": "de", "secret": Error(1)})
    found: Mapping[str, Any] = {each.name: each.points for each in aggregate.collect()}
    assert [(point.attributes, point.value) for point in found["shop.ends"]] == [
        ({"shop.country": "de"}, 1),
        ({"shop.country": "de", "error.type": "_OTHER"}, 1),
    ]


@pytest.mark.medium
def test_installed_catalogs_match_their_documented_export() -> None:
    catalog = Catalog(load_installed())
    definitions = by_name(from_catalog(catalog))
    assert list(definitions) == list(catalog.metrics)
    for document in catalog.documents:
        for metric in document.metrics.values():
            definition = definitions[metric.name]
            names = {attribute.name for attribute in metric_attributes(metric, document)}
            assert {tag.attribute for tag in definition.tags} == names - {"error.type"}
            assert definition.error_type is ("error.type" in names)
            assert instrument_of(definition) == otel_instrument(metric)
            assert definition.double is (value_type(metric) == "double")
            assert definition.scope.name == document.name


def test_result_field_splits_series_by_error_type(tmp_path: Path) -> None:
    path = tmp_path / "shop.yaml"
    path.write_text("""
catalog: shop
version: 1.0.0
brief: A shop
fields: {outcome: {type: result, brief: How it went}}
events: {shop.paid: {brief: A payment, metadata: [outcome]}}
metrics:
  shop.payments: {brief: Payments, instrument: counter, event: shop.paid, tags: [error.type]}
""")
    telemetry = Telemetry()
    with Aggregate(from_catalog(load(path)), telemetry=telemetry) as aggregate:
        for outcome in (Ok(1), None, Error(ValueError("no")), Ok(2)):
            telemetry.execute("shop.paid", {}, {"outcome": outcome})
        [metric] = aggregate.collect()

    assert [(point.attributes, point.value) for point in metric.points] == [
        ({}, 3),
        ({"error.type": "ValueError"}, 1),
    ]


ACTIVE = """
catalog: shop
version: 1.0.0
brief: A shop
fields:
  country: {type: string, brief: Where}
spans:
  shop.checkout: {brief: Paying, metadata: [country]}
events:
  shop.sold: {brief: Sold}
metrics:
  shop.checkout.active: {brief: Open, EVENT, measurement: under_way, tags: [country]}
"""


def test_spans_are_counted_while_in_flight(tmp_path: Path) -> None:
    (tmp_path / "shop.yaml").write_text(
        ACTIVE.replace("EVENT", "instrument: sum, event: shop.checkout"), "utf-8"
    )
    telemetry = Telemetry()
    before = telemetry.span("shop.checkout", {"country": "de"})
    with before:
        aggregate = Aggregate(from_catalog(load(tmp_path / "shop.yaml")), telemetry=telemetry)
        aggregate.attach()

    def present() -> dict[Any, Any]:
        return {
            point.attributes["shop.country"]: point.value
            for metric in aggregate.collect()
            for point in metric.points
        }

    with telemetry.span("shop.checkout", {"country": "de"}):
        try:
            with telemetry.span("shop.checkout", {"country": "fr"}):
                assert present() == {"de": 1, "fr": 1}
                raise ValueError("no money")
        except ValueError:
            assert present() == {"de": 1, "fr": 0}
    assert present() == {"de": 0, "fr": 0}


@pytest.mark.parametrize("condition", ["keep: {country: de}", "drop: {country: fr}"])
def test_span_that_changes_a_field_ends_in_its_starting_series(
    condition: str, tmp_path: Path
) -> None:
    metric = f"instrument: sum, event: shop.checkout, {condition}"
    (tmp_path / "shop.yaml").write_text(ACTIVE.replace("EVENT", metric), "utf-8")
    telemetry = Telemetry()
    aggregate = Aggregate(from_catalog(load(tmp_path / "shop.yaml")), telemetry=telemetry)
    aggregate.attach()

    for first, last in (("de", "fr"), ("fr", "de")):
        with telemetry.span("shop.checkout", {"country": first}) as checkout:
            checkout.metadata["country"] = last

    ((point,),) = [metric.points for metric in aggregate.collect()]
    assert (point.attributes, point.value) == ({"shop.country": "de"}, 0)


@pytest.mark.parametrize(
    ("event", "problem"),
    [
        ("instrument: sum, event: shop.sold", "'under_way' requires a span"),
        ("instrument: sum, event: [shop.checkout]", "'under_way' requires a span"),
        ("instrument: counter, event: shop.checkout", "a non-monotonic sum"),
        ("instrument: sum, monotonic: true, event: shop.checkout", "a non-monotonic sum"),
    ],
)
def test_under_way_requires_a_span_and_a_non_monotonic_sum(
    event: str, problem: str, tmp_path: Path
) -> None:
    (tmp_path / "shop.yaml").write_text(ACTIVE.replace("EVENT", event), "utf-8")
    with pytest.raises(CatalogError, match=problem):
        load(tmp_path / "shop.yaml")


def test_histogram_with_negative_bounds_is_not_made_exponential() -> None:
    catalog = Catalog([load_text(SHOP.replace("buckets: [1, 2]", "buckets: [-1, 2]"))])
    definitions = from_catalog(catalog, exponential=True)
    exponential = {definition.name for definition in definitions if definition.exponential}
    assert exponential == {"shop.sizes", "shop.grown"}


def test_counter_with_a_measurement_logs_the_linters_advice_once(
    caplog: pytest.LogCaptureFixture,
) -> None:
    text = """
    catalog: billing
    version: 0.1.0
    brief: Billing
    fields:
      amount: {type: int, unit: "{cent}", brief: Amount paid}
    events:
      billing.paid: {brief: A payment, measurements: [amount]}
    metrics:
      billing.revenue: {brief: Money, instrument: counter, event: billing.paid, measurement: amount}
      billing.payments: {brief: Payments, instrument: counter, event: billing.paid}
      billing.amount: {brief: Money, instrument: sum, event: billing.paid, measurement: amount}
    """
    document = load_text(text)
    (advice,) = [finding.message for finding in lint(document) if finding.rule == "metric-counter"]

    from_catalog(Catalog([document]))
    revenue, _, _ = from_catalog(Catalog([load_text(text)]))

    (record,) = caplog.records
    assert record.levelname == "WARNING"
    assert advice in record.getMessage()
    assert revenue.instrument == "counter"
