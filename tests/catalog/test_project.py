# SPDX-License-Identifier: Apache-2.0
"""Loading the catalogs that a project's pyproject.toml lists."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from heliograph.catalog import CatalogError
from heliograph.catalog._discovery.project_settings import shorten
from heliograph.catalog._find import catalogs, load_all

SHOP = "catalog: shop\nversion: 1.0.0\nbrief: A shop\nevents:\n  shop.sold: {brief: Sold}\n"
TABLE = '[[tool.heliograph.catalogs]]\ncatalog = "shop.yaml"\n'


@pytest.fixture
def directory(tmp_path, monkeypatch):
    (tmp_path / "shop.yaml").write_text(SHOP)
    monkeypatch.chdir(tmp_path)
    return tmp_path


def test_project_catalogs_precede_installed_ones(directory):
    (directory / "pyproject.toml").write_text(TABLE)

    first, *others = [each.name for each in catalogs().documents]
    assert first == "shop"
    assert "modboss" in others


@pytest.mark.medium
def test_only_installed_catalogs_are_loaded_outside_a_project(directory, monkeypatch):
    (directory / "pyproject.toml").write_text("[tool.heliograph]\n")

    assert "shop" not in {each.name for each in catalogs().documents}


@pytest.mark.medium
def test_explicit_names_and_paths_replace_the_defaults(directory):
    assert [each.name for each in catalogs(["shop.yaml", "modboss"]).documents] == [
        "shop",
        "modboss",
    ]


def test_errors_of_all_catalogs_are_reported(directory):
    for name in ("a.yaml", "b.yaml"):
        (directory / name).write_text("catalog: 7\n")

    with pytest.raises(CatalogError) as caught:
        load_all([directory / "a.yaml", directory / "shop.yaml", directory / "b.yaml"])

    assert "a.yaml" in str(caught.value)
    assert "b.yaml" in str(caught.value)


def test_unreadable_catalog_raises_os_error(directory, monkeypatch):
    with pytest.raises(FileNotFoundError):
        load_all([directory / "none.yaml"])
    (directory / "directory.yaml").mkdir()
    with pytest.raises(IsADirectoryError):
        load_all([directory / "directory.yaml"])
    monkeypatch.setattr(os, "access", lambda *_: False)
    with pytest.raises(PermissionError):
        load_all([directory / "shop.yaml"])


def test_paths_are_shown_relative_to_the_working_directory(directory):
    assert shorten(directory / "shop.yaml") == "shop.yaml"
    assert shorten(Path("/etc/hosts")) == "/etc/hosts"
