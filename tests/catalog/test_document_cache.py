# SPDX-License-Identifier: Apache-2.0
"""The build-time cache of the built-in catalogs, and lazy loading of the catalog package."""

from __future__ import annotations

import shutil
from pathlib import Path
from unittest.mock import Mock

import pytest

from heliograph import catalog
from heliograph._core.policy import record
from heliograph.catalog._document_cache import read_cached, write_cache
from heliograph.catalog._find import _read_installed_file, builtin_folder
from heliograph.catalog._loading import loader
from heliograph.catalog._policy import register
from tests.support.processes import run_python

NAMES = sorted(path.stem for path in builtin_folder().glob("*.yaml"))


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    for name in NAMES:
        shutil.copy(builtin_folder() / f"{name}.yaml", tmp_path)
    write_cache(tmp_path, catalog.load_document)
    return tmp_path


@pytest.mark.medium
@pytest.mark.parametrize("name", NAMES)
def test_cached_document_equals_the_loaded_one_in_any_directory(
    name: str, directory: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    elsewhere = shutil.copytree(directory, tmp_path_factory.mktemp("installed") / "catalogs")
    file = elsewhere / f"{name}.yaml"

    assert read_cached(file) == catalog.load_document(file)


def test_edited_copy_of_a_cached_catalog_declares_its_own_sensitive_fields(depot):
    register([read_cached(depot / "depot.yaml")])
    assert "depot.sent" in record.policy.events
    assert not record.policy.hidden_metadata("depot.sent")
    common = depot / "common.yaml"
    common.write_text(common.read_text().replace("Order", "Order, sensitivity: sensitive"))

    register([catalog.load_document(depot / "depot.yaml")])

    assert record.policy.hidden_metadata("depot.sent") == {"order"}


def test_builtin_catalog_is_read_from_the_cache(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    expected = catalog.load_document(directory / "hw.yaml")
    monkeypatch.delattr("heliograph.catalog._loading.loader.load_document")

    assert _read_installed_file(directory / "hw.yaml", is_built_in=True) == expected


@pytest.fixture
def depot(tmp_path: Path) -> Path:
    """Return a directory in which one catalog imports fields from another."""
    (tmp_path / "common.yaml").write_text(
        "catalog: common\nversion: 1.0.0\nbrief: X\nfields: {order: {type: string, brief: Order}}\n"
    )
    (tmp_path / "depot.yaml").write_text(
        "catalog: depot\nversion: 1.0.0\nbrief: X\nfields: {from: common.yaml}\n"
        "events: {depot.sent: {brief: X, metadata: [order]}}\n"
    )
    write_cache(tmp_path, catalog.load_document)
    return tmp_path


def test_cached_document_keeps_imported_fields_and_their_locations(
    depot: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    elsewhere = shutil.copytree(depot, tmp_path_factory.mktemp("installed") / "catalogs")

    found = read_cached(elsewhere / "depot.yaml")

    assert found is not None
    assert found == catalog.load_document(elsewhere / "depot.yaml")
    assert str(found.fields["order"].where).startswith(str(elsewhere / "common.yaml"))


@pytest.mark.parametrize("changed", ["depot.yaml", "common.yaml"])
def test_changed_catalog_invalidates_the_cache(
    changed: str, depot: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    elsewhere = shutil.copytree(depot, tmp_path_factory.mktemp("installed") / "catalogs")
    with (elsewhere / changed).open("a", encoding="utf-8") as file:
        file.write("# another line\n")

    assert read_cached(elsewhere / "depot.yaml") is None


@pytest.mark.medium
def test_catalog_loads_without_a_cache(directory: Path) -> None:
    (directory / "hw.pickle").unlink()

    assert read_cached(directory / "hw.yaml") is None


@pytest.mark.parametrize("is_built_in", [True, False])
def test_imported_catalog_is_only_read_from_the_cache_if_built_in(depot, monkeypatch, is_built_in):
    expected = catalog.load_document(depot / "depot.yaml")
    read = Mock(wraps=loader.read)
    monkeypatch.setattr(loader, "read", read)
    if is_built_in:
        monkeypatch.setattr(loader, "builtin_folder", lambda: depot)

    assert catalog.load_document(depot / "depot.yaml") == expected
    assert read.call_count == (1 if is_built_in else 2)


def test_dir_lists_lazy_names_and_unknown_names_raise() -> None:
    assert {*catalog.__all__} <= {*dir(catalog)}
    assert not hasattr(catalog, "load_documents")


@pytest.mark.medium
def test_importing_the_exporter_does_not_import_the_loader():
    program = "import sys, heliograph.otel._bridge, heliograph.otel._setup; print(*sys.modules)"
    loaded = run_python("-c", program).split()

    assert "heliograph.otel._catalogs.module_catalogs" in loaded
    assert "heliograph.catalog._loading.loader" not in loaded
