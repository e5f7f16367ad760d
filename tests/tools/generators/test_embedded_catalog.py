# SPDX-License-Identifier: Apache-2.0
"""A generated module's embedded catalog equals the one that the module was generated from."""

from __future__ import annotations

import ast
import sys
from dataclasses import replace
from types import ModuleType
from typing import TYPE_CHECKING, Any

import pytest

from heliograph._tools.generators import python, standalone
from heliograph._util.files.shapes import Either, ListOf, MapOf, Record
from heliograph.catalog._discovery.installed_catalogs import built_in_catalogs
from heliograph.catalog._loading.grammar import CATALOG
from heliograph.catalog._loading.loader import (
    load_document,
    load_module_data,
    load_text,
)
from heliograph.catalog.errors import CatalogError
from tests.support.catalog_values import load_values
from tests.support.processes import REPOSITORY
from tests.tools.generators.random_catalogs import QUICK_SEEDS, generate_catalog

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from heliograph._util.files.scalar_shapes import Shape
    from heliograph.catalog._model import Document


def read_embedded(source: str) -> Document:
    """Load a module's catalog without importing the module, as heliograph may."""
    (assignment,) = ast.parse(
        source[source.index("\n_CATALOG") :].split("\n\n", maxsplit=1)[0]
    ).body
    assert isinstance(assignment, ast.AnnAssign)
    assert assignment.value is not None
    return load_module_data(ast.literal_eval(assignment.value))


def read_typed(source: str) -> Document:
    return load_module_data(eval(source[source.index("\ndeclare(") :], {"declare": dict}))


def assert_round_trip(document: Document) -> None:
    copies = [read_embedded(standalone.render(document))]
    if document.name not in built_in_catalogs():
        copies.append(read_typed(python.render(document)))

    for embedded in copies:
        assert replace(embedded, file=document.file) == document
        assert list(embedded.events) == list(document.events)


@pytest.mark.medium
@pytest.mark.parametrize("seed", QUICK_SEEDS)
def test_random_catalog_round_trips(seed: int) -> None:
    assert_round_trip(load_values(generate_catalog(seed), "random"))


@pytest.mark.thorough
def test_many_random_catalogs_round_trip() -> None:
    for seed in range(QUICK_SEEDS.stop, 300):
        assert_round_trip(load_values(generate_catalog(seed), f"seed {seed}"))


def find_keys(shape: Shape, value: Any = None) -> Iterator[tuple[str, str]]:
    """Yield each record and key that `value` uses, or without a value, all that `shape` has."""
    if isinstance(shape, MapOf):
        for item in [None] if value is None else value.values():
            yield from find_keys(shape.value, item)
    elif isinstance(shape, Either):
        yield from find_keys(shape.first, value)
        yield from find_keys(shape.second, value)
    elif isinstance(shape, ListOf) and isinstance(value, list | None):
        for item in [None] if value is None else value:
            yield from find_keys(shape.item, item)
    elif isinstance(shape, Record) and isinstance(value, dict | None):
        for key in shape.keys:
            if value is None or key.name in value:
                yield shape.name, key.name
                yield from find_keys(key.shape, None if value is None else value[key.name])


def test_random_catalogs_use_every_key_of_the_format() -> None:
    """When the format gains a key, add it to `random_catalogs` and to `catalog_values`."""
    used = {key for seed in QUICK_SEEDS for key in find_keys(CATALOG, generate_catalog(seed))}

    assert used == set(find_keys(CATALOG))


@pytest.mark.medium
@pytest.mark.parametrize("file", ["tests/data/everything.yaml", "catalogs/modboss.yaml"])
def test_catalog_file_round_trips(file: str) -> None:
    assert_round_trip(load_document(REPOSITORY / file))


def test_imported_fields_round_trip_without_their_catalog(tmp_path: Path) -> None:
    common = tmp_path / "common.yaml"
    common.write_text(
        "{catalog: common, version: 1.0.0, brief: Shared, stability: stable, fields: {"
        "tenant: {type: string, brief: Tenant, context: local},"
        "email: {type: string, brief: Address, sensitivity: sensitive}}}"
    )
    shop = "{catalog: shop, version: 1.0.0, brief: Shop, fields: {from: common.yaml}}"
    document = load_text(shop, beside=common)
    source = standalone.render(document)
    common.unlink()

    assert read_embedded(source).fields == document.fields


@pytest.mark.medium
def test_field_may_be_imported_from_its_catalog_and_from_a_modules_copy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    common = tmp_path / "common.yaml"
    common.write_text(
        "{catalog: common, version: 1.0.0, brief: Shared,"
        " fields: {tenant: {type: string, brief: Tenant, context: local}}}"
    )
    importing = "{catalog: %s, version: 1.0.0, brief: Imports, fields: {from: [%s]}}"
    library = ModuleType("depot")
    source = standalone.render(load_text(importing % ("depot", "common.yaml"), beside=common))
    exec(source, vars(library))
    monkeypatch.setitem(sys.modules, "depot", library)

    application = load_text(importing % ("app", "common.yaml, depot"), beside=common)

    assert list(application.fields) == ["tenant"]


EXAMPLES = (
    "{catalog: a, version: 1.0.0, brief: A, fields: {x: {type: float, brief: X, examples: %s}}}"
)


def test_infinite_values_round_trip() -> None:
    assert_round_trip(load_text(EXAMPLES % "[.inf, -.inf]"))


def test_nan_is_rejected() -> None:
    with pytest.raises(ValueError, match="nan"):
        standalone.render(load_text(EXAMPLES % "[.nan]"))


def test_legacy_catalog_is_upgraded() -> None:
    data = ast.literal_eval((REPOSITORY / "tests/data/legacy_embedded_catalog.txt").read_text())

    document = load_module_data(data)

    instruments = {
        name: (metric.instrument, metric.monotonic, metric.exponential)
        for name, metric in document.metrics.items()
    }
    assert instruments == {
        "lib.count": ("counter", True, False),
        "lib.total": ("sum", True, False),
        "lib.active": ("sum", False, False),
        "lib.last": ("last_value", True, False),
        "lib.sizes": ("histogram", True, False),
        "lib.spread": ("histogram", True, True),
        "lib.summary": ("summary", True, False),
    }
    assert document.schema_url == "https://example.org/1.0.0"
    assert document.fields["email"].sensitive
    assert document.spans["lib.send"].expected == ("KeyError",)
    assert document.events["lib.hidden"].class_only
    assert not document.events["lib.sent"].log
    assert [use.key for use in document.events["lib.failed"].metadata] == ["reason", "stacktrace"]
    assert "result" not in [use.key for use in document.events["lib.send.start"].metadata]


def test_metric_without_a_unit_does_not_become_a_ratio() -> None:
    document = load_text(
        "catalog: mail\nversion: 1.0.0\nbrief: B\n"
        "fields: {depth: {type: int, brief: D}}\n"
        "events: {mail.queued: {brief: Q, measurements: [depth]}}\n"
        "metrics:\n"
        "  mail.depth: {brief: D, instrument: last_value, event: mail.queued, measurement: depth}"
    )

    assert not read_embedded(standalone.render(document)).metrics["mail.depth"].has_unit


def test_embedded_data_in_an_unknown_format_is_rejected() -> None:
    with pytest.raises(CatalogError, match="unsupported catalog data"):
        load_module_data({"catalog": "mail", "format": 3})
