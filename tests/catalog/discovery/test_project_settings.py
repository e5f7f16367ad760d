# SPDX-License-Identifier: Apache-2.0
"""Reading the `[tool.heliograph]` table of pyproject.toml."""

from __future__ import annotations

from pathlib import Path

import pytest

from heliograph.catalog._discovery.project_settings import Project, ProjectError, find
from heliograph.catalog._find import installed


def settings(directory: Path, text: str) -> Project | None:
    (directory / "pyproject.toml").write_text(text, encoding="utf-8")
    return find(directory)


def test_all_settings_are_read(tmp_path: Path) -> None:
    project = settings(
        tmp_path,
        """
        [tool.heliograph]
        ignore = ["metric-total"]
        schema = "schema.json"
        [[tool.heliograph.catalogs]]
        catalog = "shop.yaml"
        python = "events.py"
        licence = "MIT"
        markdown = "events.md"
        weaver = "registry"
        grafana = "shop.json"
        vmui = "vmui.json"
        alerts = "alerts.yaml"
        """,
    )

    assert project is not None
    assert project.file == tmp_path / "pyproject.toml"
    assert project.ignore == ("metric-total",)
    assert project.schema == tmp_path / "schema.json"
    [catalog] = project.catalogs
    assert catalog.catalog == tmp_path / "shop.yaml"
    assert catalog.licence == "MIT"
    assert catalog.outputs == {
        "python": tmp_path / "events.py",
        "markdown": tmp_path / "events.md",
        "weaver": tmp_path / "registry",
        "grafana": tmp_path / "shop.json",
        "vmui": tmp_path / "vmui.json",
        "alerts": tmp_path / "alerts.yaml",
    }


@pytest.mark.medium
def test_installed_catalog_is_resolved_by_name(tmp_path: Path) -> None:
    text = """
        [[tool.heliograph.catalogs]]
        catalog = "gateway"
        [[tool.heliograph.catalogs]]
        catalog = "partisan"
        [[tool.heliograph.catalogs]]
        catalog = "nothing"
    """
    (tmp_path / "gateway").mkdir()  # a package of the project is not a catalog
    (tmp_path / "partisan").write_text("")  # a file of the project comes first

    project = settings(tmp_path, text)

    assert project is not None
    gateway, own, unknown = (each.catalog for each in project.catalogs)
    assert gateway == installed()["gateway"].path
    assert (own, unknown) == (tmp_path / "partisan", tmp_path / "nothing")


def test_settings_are_all_optional(tmp_path: Path) -> None:
    expected = Project(tmp_path / "pyproject.toml", name=tmp_path.name)
    assert settings(tmp_path, "[tool.heliograph]") == expected


@pytest.mark.parametrize(
    "text", ["", "[project]\nname = 'x'", "[tool.other]", "tool = 'heliograph'"]
)
def test_pyproject_without_the_table_is_not_a_project(tmp_path: Path, text: str) -> None:
    assert settings(tmp_path, text) is None


def test_find_uses_the_nearest_file_with_the_table(tmp_path: Path) -> None:
    inner = tmp_path / "inner"
    inner.mkdir()
    (inner / "pyproject.toml").write_text("[project]\nname = 'x'")
    outer = settings(tmp_path, "[tool.heliograph]\nignore = ['outer']")

    assert find(inner) == outer


def test_find_starts_in_the_working_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)

    assert settings(tmp_path, "[tool.heliograph]") == find()


@pytest.mark.parametrize(
    ("text", "faults"),
    [
        ("[tool.heliograph", ["invalid TOML: "]),
        (
            "[tool]\nheliograph = 1",
            ["expected a mapping, got the number 1 in tool.heliograph; its keys are catalogs, "],
        ),
        (
            "[tool.heliograph]\nignroe = []",
            ["unknown key 'ignroe' in tool.heliograph; did you mean 'ignore'?"],
        ),
        (
            "[tool.heliograph]\nzzz = 1",
            ["unknown key 'zzz' in tool.heliograph; the table has catalogs, ignore, schema"],
        ),
        (
            "[tool.heliograph]\nignore = 'x'",
            ["expected a list, got the string 'x' in tool.heliograph.ignore; put it in brackets"],
        ),
        (
            "[tool.heliograph]\nignore = [1]",
            ["expected a string, got the number 1 in tool.heliograph.ignore[0]; quote it"],
        ),
        (
            "[tool.heliograph]\nschema = ''",
            ["expected a string, got the string '' in tool.heliograph.schema; enter a string"],
        ),
        (
            "[tool.heliograph.catalogs]\ncatalog = 'x'",
            [
                (
                    "expected a list, got a mapping in tool.heliograph.catalogs; write "
                    "[[tool.heliograph.catalogs]]"
                )
            ],
        ),
        (
            "[[tool.heliograph.catalogs]]\npyhton = 'x'\nmarkdown = 1",
            [
                "unknown key 'pyhton' in tool.heliograph.catalogs[0]; did you mean 'python'?",
                (
                    "expected a string, got the number 1 in tool.heliograph.catalogs[0].markdown; "
                    "quote"
                ),
                "missing 'catalog' in tool.heliograph.catalogs[0]; add catalog: path, or the",
            ],
        ),
    ],
)
def test_every_invalid_setting_is_reported(tmp_path: Path, text: str, faults: list[str]) -> None:
    with pytest.raises(ProjectError) as caught:
        settings(tmp_path, text)

    lines = str(caught.value).splitlines()
    assert len(lines) == len(faults)
    for line, fault in zip(lines, faults, strict=True):
        assert line.startswith(f"{tmp_path / 'pyproject.toml'}: {fault}")


@pytest.mark.parametrize(
    "text",
    ["[tool]", "dependencies = ['heliograph']", "[tool.uv.sources]\nheliograph = {path = '..'}"],
)
def test_invalid_toml_without_the_table_is_ignored(tmp_path: Path, text: str) -> None:
    assert settings(tmp_path, text + "\n{% endif %}") is None


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize(
    "text",
    [
        "[ 'tool' . \"heliograph\" ]",
        "tool.heliograph.ignore = []",
        "[tool]\nother = 1\nheliograph.ignore = []",
        "tool = {other = 1, heliograph = {}}",
    ],
)
def test_table_is_recognized_in_any_notation(tmp_path: Path, text: str, encoding: str) -> None:
    file = tmp_path / "pyproject.toml"
    file.write_text(text, encoding)
    assert find(tmp_path) == Project(file, name=tmp_path.name)

    file.write_text(text + "\n{% endif %}", encoding)
    with pytest.raises(ProjectError, match="invalid TOML"):
        find(tmp_path)


def test_undecodable_file_raises_project_error(tmp_path: Path) -> None:
    (tmp_path / "pyproject.toml").write_bytes(b"[tool.heliograph]\n\xff")

    with pytest.raises(ProjectError, match="invalid TOML"):
        find(tmp_path)


def test_project_does_not_own_a_catalog_in_its_virtual_environment(tmp_path: Path) -> None:
    (tmp_path / "pyproject.toml").write_text("[tool.heliograph]\n")
    project = find(tmp_path)

    assert project.owns(tmp_path / "shop.yaml")
    assert not project.owns(tmp_path / ".venv/lib/site-packages/warehouse/warehouse.yaml")
