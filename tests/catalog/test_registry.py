# SPDX-License-Identifier: Apache-2.0
"""Finding the application's project when it runs in another directory."""

import sys

import pytest

from heliograph.catalog.registry import own_files


@pytest.mark.parametrize(("script", "is_found"), [("serve.py", True), ("env/bin/uvicorn", False)])
def test_project_of_the_main_script_is_used_unless_it_is_a_launcher(
    tmp_path, monkeypatch, script, is_found
):
    project, elsewhere = tmp_path / "shop", tmp_path / "elsewhere"
    (project / "env" / "bin").mkdir(parents=True)
    elsewhere.mkdir()
    (project / "shop.yaml").touch()
    (project / "pyproject.toml").write_text('[[tool.heliograph.catalogs]]\ncatalog = "shop.yaml"\n')
    monkeypatch.chdir(elsewhere)
    monkeypatch.delenv("HELIOGRAPH_CATALOGS", raising=False)
    monkeypatch.setattr(sys, "prefix", str(project / "env"))
    monkeypatch.setattr(sys.modules["__main__"], "__file__", str(project / script), raising=False)

    assert own_files() == ([project / "shop.yaml"] if is_found else [])
