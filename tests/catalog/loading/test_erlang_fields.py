# SPDX-License-Identifier: Apache-2.0
"""A field's `erlang` key, which describes how an observed node emits the field."""

from __future__ import annotations

import pytest

from heliograph._tools.checks.diff import diff
from heliograph.catalog import CatalogError, Document, ErlangField, load_text
from heliograph.catalog._embedding.catalog_values import serialize_catalog


def load_field(options: str) -> Document:
    """Load a catalog whose only field, `wait`, has the given options."""
    field = f"{{type: int, brief: Time spent waiting, {options}}}"
    return load_text(f"{{catalog: shop, version: 1.0.0, brief: Shop, fields: {{wait: {field}}}}}")


def test_erlang_options_are_loaded_and_serialized() -> None:
    document = load_field("unit: ns, erlang: {key: wait_ms, unit: ms, nullable: false}")

    assert document.fields["wait"].erlang == ErlangField("wait_ms", "ms", nullable=False)
    serialized = serialize_catalog(document)["fields"]["wait"]
    assert serialized["erlang"] == {"key": "wait_ms", "unit": "ms", "nullable": False}


def test_default_erlang_options_are_not_serialized() -> None:
    assert "erlang" not in serialize_catalog(load_field("unit: ns"))["fields"]["wait"]


def test_erlang_unit_requires_a_field_in_nanoseconds() -> None:
    with pytest.raises(CatalogError, match="converted to ns"):
        load_field("unit: s, erlang: {unit: ms}")


def test_changed_erlang_option_is_a_patch() -> None:
    [change] = diff(load_field("unit: ns"), load_field("unit: ns, erlang: {unit: ms}")).changes

    assert change.impact == "patch"


def test_erlang_type_is_loaded_and_serialized() -> None:
    serialized = serialize_catalog(load_field("erlang: {type: integer}"))

    assert serialized["fields"]["wait"]["erlang"] == {"type": "integer"}


def test_erlang_type_requires_a_scalar_field() -> None:
    field = "{type: map, brief: Options, erlang: {type: atom}}"

    with pytest.raises(CatalogError, match="scalar field"):
        load_text(f"{{catalog: shop, version: 1.0.0, brief: Shop, fields: {{options: {field}}}}}")
