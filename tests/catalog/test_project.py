# SPDX-License-Identifier: Apache-2.0
"""The catalogs that a project's own table names."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from heliograph.catalog import CatalogError
from heliograph.catalog.find import catalogs, load_all
from heliograph.catalog.project_settings import shorten

SHOP = "catalog: shop\nversion: 1.0.0\nbrief: A shop\nevents:\n  shop.sold: {brief: Sold}\n"
TABLE = '[[tool.heliograph.catalogs]]\ncatalog = "shop.yaml"\n'


@pytest.fixture
def folder(tmp_path, monkeypatch):
    (tmp_path / "shop.yaml").write_text(SHOP)
    monkeypatch.chdir(tmp_path)
    return tmp_path


def test_without_names_they_come_before_those_installed(folder):
    (folder / "pyproject.toml").write_text(TABLE)

    first, *others = [each.name for each in catalogs().documents]
    assert first == "shop"
    assert "modboss" in others


def test_without_a_project_there_are_those_installed(folder, monkeypatch):
    (folder / "pyproject.toml").write_text("[tool.heliograph]\n")

    assert "shop" not in {each.name for each in catalogs().documents}


def test_names_and_files_are_those_given(folder):
    assert [each.name for each in catalogs(["shop.yaml", "modboss"]).documents] == [
        "shop",
        "modboss",
    ]


def test_the_faults_of_all_are_named(folder):
    for name in ("a.yaml", "b.yaml"):
        (folder / name).write_text("catalog: 7\n")

    with pytest.raises(CatalogError) as refused:
        load_all([folder / "a.yaml", folder / "shop.yaml", folder / "b.yaml"])

    assert "a.yaml" in str(refused.value)
    assert "b.yaml" in str(refused.value)


def test_unreadable_catalog_raises_os_error(folder, monkeypatch):
    with pytest.raises(FileNotFoundError):
        load_all([folder / "none.yaml"])
    (folder / "folder.yaml").mkdir()
    with pytest.raises(IsADirectoryError):
        load_all([folder / "folder.yaml"])
    monkeypatch.setattr(os, "access", lambda *_: False)
    with pytest.raises(PermissionError):
        load_all([folder / "shop.yaml"])


def test_paths_are_shown_as_seen_from_here(folder):
    assert shorten(folder / "shop.yaml") == "shop.yaml"
    assert shorten(Path("/etc/hosts")) == "/etc/hosts"
