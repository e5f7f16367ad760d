# SPDX-License-Identifier: Apache-2.0
"""Where the live page stores its data."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest

from heliograph.web import Page
from heliograph.web._page.live_page import live_page
from heliograph.web._routes import WebRequest

TOKEN = "0123456789abcdef-token"
REQUEST = WebRequest("GET", "/", headers={"authorization": f"Bearer {TOKEN}"})


def test_default_directory_is_private_and_depends_on_the_service(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    directory = Page().place()
    assert directory.stat().st_mode & 0o077 == 0
    assert Page().place() == directory
    monkeypatch.setenv("OTEL_SERVICE_NAME", "other")
    assert Page().place() != directory
    monkeypatch.setenv("HELIOGRAPH_MULTIPROCESS_DIR", str(tmp_path / "workers"))
    assert Page().place() == tmp_path / "workers"


@pytest.mark.parametrize("name", ["page-views.sqlite3", "page-20241201.sqlite"])
def test_page_leaves_other_files_in_its_directory(tmp_path: Path, name: str) -> None:
    foreign = tmp_path / name
    foreign.touch()
    os.utime(foreign, (0, 0))
    routes = live_page(Page(directory=tmp_path, token=TOKEN))

    assert routes[""](REQUEST).status == 200
    assert foreign.exists()


def test_first_request_creates_the_directory(tmp_path: Path) -> None:
    """The server that imports the application may run as a different user than its workers."""
    directory = tmp_path / "page"
    routes = live_page(Page(directory=directory, token=TOKEN))
    assert not directory.exists()

    assert routes[""](REQUEST).status == 200
    assert directory.exists()


@pytest.mark.medium
def test_relative_directory_survives_a_change_of_working_directory(tmp_path, monkeypatch):
    elsewhere = tmp_path / "elsewhere"
    elsewhere.mkdir()
    monkeypatch.chdir(tmp_path)
    routes = live_page(Page(directory="page", token=TOKEN))
    assert routes["latest"](REQUEST).status == 200

    monkeypatch.chdir(elsewhere)

    assert routes["latest"](REQUEST).status == 200
    assert list(elsewhere.iterdir()) == []


@pytest.mark.medium
def test_deleted_directory_is_recreated(tmp_path: Path) -> None:
    """A temporary file cleaner may delete the directory while the service is running."""
    directory = tmp_path / "page"
    routes = live_page(Page(directory=directory, token=TOKEN))
    assert routes[""](REQUEST).status == 200
    shutil.rmtree(directory)

    assert routes["latest"](REQUEST).status == 200
    assert directory.exists()


def test_world_writable_directory_disables_the_page(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    tmp_path.chmod(0o777)
    routes = live_page(Page(directory=tmp_path, token=TOKEN))
    response = routes[""](REQUEST)
    assert response.status == 503
    assert b"The live page is off: every user can write to" in response.body
    assert "The live page is off: every user can write to" in caplog.text
