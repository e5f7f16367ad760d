# SPDX-License-Identifier: Apache-2.0
"""A metric that names a span aggregates both of the span's endings."""

from __future__ import annotations

import pytest

from heliograph.catalog import load_text
from tests.catalog.loading.support import load_error

SHOP = """\
catalog: shop
version: 1.0.0
brief: A shop
events:
  shop.refund: {brief: A refund}
spans:
  shop.checkout: {brief: A checkout}
  shop.sale: {deprecated: {renamed_to: shop.checkout}}
metrics:
"""
ENDINGS = ("shop.checkout.stop", "shop.checkout.exception")


def with_counter(options: str) -> str:
    return f"{SHOP}  shop.calls: {{brief: Calls, instrument: counter, {options}}}\n"


@pytest.mark.parametrize(
    ("event", "expected"),
    [
        ("shop.checkout", ENDINGS),
        ("[shop.refund, shop.checkout]", ("shop.refund", *ENDINGS)),
        ("modboss.read", ("modboss.read.stop", "modboss.read.exception")),
    ],
)
def test_span_name_expands_to_stop_and_exception(event: str, expected: tuple[str, ...]) -> None:
    document = load_text(with_counter(f"event: {event}"))

    assert document.metrics["shop.calls"].events == expected


def test_span_without_a_result_can_be_tagged_with_error_type() -> None:
    document = load_text(with_counter("event: shop.checkout, tags: [error.type]"))

    assert document.metrics["shop.calls"].error_type


def test_error_type_on_a_stop_event_that_cannot_fail_suggests_the_span() -> None:
    error = load_error(with_counter("event: shop.checkout.stop, tags: [error.type]"))

    assert "use event: shop.checkout," in error


def test_span_and_one_of_its_endings_are_a_duplicate() -> None:
    error = load_error(with_counter("event: [shop.checkout, shop.checkout.stop]"))

    assert "'shop.checkout.stop' is listed twice" in error


def test_old_name_of_an_own_span_is_one_error() -> None:
    [error] = load_error(with_counter("event: shop.sale")).splitlines()

    assert error.endswith("use shop.checkout")


@pytest.mark.medium
def test_misspelled_span_name_gets_a_suggestion() -> None:
    assert "did you mean 'shop.checkout'" in load_error(with_counter("event: shop.chekout"))


def test_invalid_span_causes_no_error_in_its_metric() -> None:
    text = with_counter("event: shop.checkout").replace("{brief: A checkout}", "3")

    assert "metrics" not in load_error(text)


def test_event_takes_precedence_over_a_span_of_the_same_name() -> None:
    text = with_counter("event: shop.checkout").replace("shop.refund", "shop.checkout")

    assert load_text(text).metrics["shop.calls"].events == ("shop.checkout",)
