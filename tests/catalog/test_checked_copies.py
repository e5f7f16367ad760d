# SPDX-License-Identifier: Apache-2.0
"""The catalogs that come with the package are the same with and without their copies."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from heliograph import catalog
from heliograph.catalog.document_cache import read_cached, write_cache
from heliograph.catalog.find import _read, builtin_folder
from tests.support.processes import run_python

NAMES = sorted(path.stem for path in builtin_folder().glob("*.yaml"))


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    for name in NAMES:
        shutil.copy(builtin_folder() / f"{name}.yaml", tmp_path)
    write_cache(tmp_path)
    return tmp_path


@pytest.mark.medium
@pytest.mark.parametrize("name", NAMES)
def test_a_copy_says_what_its_catalog_says_wherever_it_lies(
    name: str, folder: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    elsewhere = shutil.copytree(folder, tmp_path_factory.mktemp("installed") / "catalogs")
    file = elsewhere / f"{name}.yaml"

    assert read_cached(file) == catalog.load_document(file)


def test_a_program_reads_the_copy_alone(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    expected = catalog.load_document(folder / "hw.yaml")
    monkeypatch.delattr("heliograph.catalog.loading.loader.load_document")

    assert _read(folder / "hw.yaml", own=True) == expected


@pytest.fixture
def depot(tmp_path: Path) -> Path:
    """A folder where one catalog takes fields from another one."""
    (tmp_path / "common.yaml").write_text(
        "catalog: common\nversion: 1.0.0\nbrief: X\nfields: {order: {type: string, brief: Order}}\n"
    )
    (tmp_path / "depot.yaml").write_text(
        "catalog: depot\nversion: 1.0.0\nbrief: X\nfields: {from: common.yaml}\n"
        "events: {depot.sent: {brief: X, metadata: [order]}}\n"
    )
    write_cache(tmp_path)
    return tmp_path


def test_a_copy_has_the_fields_of_other_catalogs_with_their_places(
    depot: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    elsewhere = shutil.copytree(depot, tmp_path_factory.mktemp("installed") / "catalogs")

    found = read_cached(elsewhere / "depot.yaml")

    assert found is not None
    assert found == catalog.load_document(elsewhere / "depot.yaml")
    assert str(found.fields["order"].where).startswith(str(elsewhere / "common.yaml"))


@pytest.mark.parametrize("changed", ["depot.yaml", "common.yaml"])
def test_a_catalog_that_has_changed_is_read_itself(
    changed: str, depot: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    elsewhere = shutil.copytree(depot, tmp_path_factory.mktemp("installed") / "catalogs")
    with (elsewhere / changed).open("a", encoding="utf-8") as file:
        file.write("# another line\n")

    assert read_cached(elsewhere / "depot.yaml") is None


def test_a_package_without_copies_reads_its_catalogs(folder: Path) -> None:
    (folder / "hw.pickle").unlink()

    assert read_cached(folder / "hw.yaml") is None


def test_names_that_are_imported_late_are_listed_and_others_are_not_there() -> None:
    assert {*catalog.__all__} <= {*dir(catalog)}
    assert not hasattr(catalog, "load_documents")


@pytest.mark.medium
def test_the_export_is_imported_without_the_code_that_checks_catalogs():
    program = "import sys, heliograph.otel.bridge, heliograph.otel.setup; print(*sys.modules)"
    loaded = run_python("-c", program).split()

    assert "heliograph.otel.module_catalogs" in loaded
    assert "heliograph.catalog.loading.loader" not in loaded
