# SPDX-License-Identifier: Apache-2.0
"""Finding the application's project when it runs in another directory."""

import errno
import os
import sys

import pytest

from heliograph.catalog._discovery.registry import own_files
from heliograph.catalog._find import load_known


@pytest.fixture
def project(tmp_path, monkeypatch):
    """A project that lists `shop.yaml`, outside of the working directory."""
    project = tmp_path / "shop"
    project.mkdir()
    (project / "shop.yaml").write_text("{catalog: shop, version: 1.0.0, brief: A shop}")
    (project / "pyproject.toml").write_text('[[tool.heliograph.catalogs]]\ncatalog = "shop.yaml"\n')
    (tmp_path / "elsewhere").mkdir()
    monkeypatch.chdir(tmp_path / "elsewhere")
    monkeypatch.delenv("HELIOGRAPH_CATALOGS", raising=False)
    set_main_script(monkeypatch, project / "serve.py")
    return project


def set_main_script(monkeypatch, path):
    monkeypatch.setattr(sys.modules["__main__"], "__file__", str(path), raising=False)


@pytest.mark.parametrize("prefix", ["shop/env", "shop", "."])
def test_project_of_the_main_script_is_used_wherever_python_is(project, monkeypatch, prefix):
    monkeypatch.setattr(sys, "prefix", str(project.parent / prefix))

    assert own_files() == [project / "shop.yaml"]


@pytest.mark.parametrize("script", ["bin/uvicorn", "lib/site-packages/uvicorn/__main__.py"])
def test_project_around_a_launcher_is_ignored(project, monkeypatch, script):
    monkeypatch.setattr(sys, "prefix", str(project / "env"))
    set_main_script(monkeypatch, project / "env" / script)

    assert own_files() == []


def test_project_is_found_through_a_symlink_to_the_main_script(project, monkeypatch):
    link = project.parent / "serve"
    link.symlink_to(project / "serve.py")
    set_main_script(monkeypatch, link)

    assert own_files() == [project / "shop.yaml"]


@pytest.mark.medium
def test_project_is_loaded_if_the_working_directory_was_deleted(project):
    (project.parent / "elsewhere").rmdir()

    assert load_known()[0].name == "shop"


def test_no_project_is_found_without_a_main_script(project, monkeypatch):
    monkeypatch.delattr(sys.modules["__main__"], "__file__")

    assert own_files() == []


@pytest.mark.medium
def test_inaccessible_working_directory_is_skipped(project, monkeypatch, caplog):
    stat = os.stat

    def deny(path, **options):  # permissions don't apply to root
        if str(path).startswith(str(project.parent / "elsewhere")):
            raise PermissionError(errno.EACCES, "Permission denied")
        return stat(path, **options)

    monkeypatch.setattr(os, "stat", deny)

    assert load_known()[0].name == "shop"
    assert not caplog.text
