# SPDX-License-Identifier: Apache-2.0
"""What handlers are told by a catalog."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from heliograph.catalog import load
from heliograph.handlers.catalog_traits import Declared, Traits


@pytest.mark.parametrize(
    "given",
    [lambda path: path, str, lambda path: [path], load, lambda path: load(path).documents[0]],
    ids=["path", "string", "list", "catalog", "document"],
)
def test_traits_come_from_a_catalog_however_it_is_given(shop_catalog: Path, given: Any) -> None:
    traits = Declared(given(shop_catalog)).of("shop.order.placed")
    assert traits == Traits(
        severity="warn",
        kind="point",
        hidden_measurements=frozenset({"margin"}),
        hidden_metadata=frozenset({"card"}),
        units={"count": "{order}", "wait": "ns", "margin": "1"},
    )


def test_a_spans_exception_is_an_error_and_its_duration_in_nanoseconds(shop_catalog: Path) -> None:
    declared = Declared(shop_catalog)
    exception = declared.of("shop.checkout.exception")
    assert exception.severity == "error"
    assert exception.hidden_metadata == {"card"}
    assert exception.units["duration"] == "ns"
    assert declared.of("shop.checkout.stop").kind == "stop"
    assert declared.of("shop.checkout.exception") is exception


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
def test_an_undeclared_event_is_told_by_its_name(
    shop_catalog: Path, with_catalog: bool, event: str, kind: str, severity: str | None
) -> None:
    traits = Declared(shop_catalog if with_catalog else None).of(event)
    assert (traits.kind, traits.severity) == (kind, severity)
    assert not traits.hidden_measurements | traits.hidden_metadata
