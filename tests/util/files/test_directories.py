# SPDX-License-Identifier: Apache-2.0
"""The recursive search for a project's own files."""

from __future__ import annotations

from pathlib import Path

import pytest

from heliograph._util.files.directories import files_below


def search(root: Path, names: list[str], pattern: str = "*.py") -> list[str]:
    """Create files below `root`, and return those that the search finds."""
    for name in names:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).touch()
    return [path.relative_to(root).as_posix() for path in files_below(root, pattern)]


@pytest.mark.parametrize(
    "names",
    [["build/__init__.py", "build/steps.py"], ["shop/__init__.py", "shop/dist/steps.py"]],
    ids=["package", "directory in a package"],
)
def test_package_named_like_build_output_is_searched(tmp_path: Path, names: list[str]) -> None:
    assert search(tmp_path, names) == names


def test_build_output_dependencies_and_hidden_files_are_skipped(tmp_path: Path) -> None:
    skipped = ["build/lib/a.py", "node_modules/a.py", "env/pyvenv.cfg", "env/a.py", ".tox/a.py"]

    assert search(tmp_path, ["app.py", ".#app.py", *skipped]) == ["app.py"]


def test_conda_environment_is_skipped(tmp_path: Path) -> None:
    assert search(tmp_path, ["app.py", "env/conda-meta/history", "env/lib/os.py"]) == ["app.py"]


def test_pattern_matches_the_whole_name(tmp_path: Path) -> None:
    names = ["shop/pyproject.toml", "template.pyproject.toml"]

    assert search(tmp_path, names, "pyproject.toml") == ["shop/pyproject.toml"]
