# SPDX-License-Identifier: Apache-2.0
"""The severities, units and sensitive keys that handlers take from a catalog."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from heliograph.catalog import load
from heliograph.handlers._catalog_traits import TraitResolver, Traits


@pytest.mark.parametrize(
    "convert",
    [lambda path: path, str, lambda path: [path], load, lambda path: load(path).documents[0]],
    ids=["path", "string", "list", "catalog", "document"],
)
def test_traits_are_equal_for_every_form_of_the_catalog_argument(
    shop_catalog: Path, convert: Any
) -> None:
    traits = TraitResolver(convert(shop_catalog)).resolve("shop.order.placed")
    assert replace(traits, declared_keys=None) == Traits(
        severity="warn",
        kind="point",
        hidden_measurements=frozenset({"margin"}),
        hidden_metadata=frozenset({"card"}),
        units={"count": "{order}", "wait": "ns", "margin": "1"},
    )


@pytest.mark.medium
def test_span_exception_has_error_severity_and_a_duration_in_nanoseconds(
    shop_catalog: Path,
) -> None:
    resolver = TraitResolver(shop_catalog)
    exception = resolver.resolve("shop.checkout.exception")
    assert exception.severity == "error"
    assert exception.hidden_metadata == {"card"}
    assert exception.units["duration"] == "ns"
    assert resolver.resolve("shop.checkout.stop").kind == "stop"
    assert resolver.resolve("shop.checkout.exception") is exception


@pytest.mark.medium
@pytest.mark.parametrize("with_catalog", [True, False])
@pytest.mark.parametrize(
    ("event", "kind", "severity"),
    [
        ("other.event", "point", None),
        ("other.span.start", "start", None),
        ("other.span.stop", "stop", None),
        ("other.span.exception", "exception", "error"),
    ],
)
def test_undeclared_event_traits_are_inferred_from_its_name(
    shop_catalog: Path, with_catalog: bool, event: str, kind: str, severity: str | None
) -> None:
    traits = TraitResolver(shop_catalog if with_catalog else None).resolve(event)
    assert (traits.kind, traits.severity) == (kind, severity)
    assert not traits.hidden_measurements | traits.hidden_metadata
