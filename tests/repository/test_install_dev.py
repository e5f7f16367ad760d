# SPDX-License-Identifier: Apache-2.0
"""The installation of the development environment, when some packages have no wheel."""

from __future__ import annotations

import tomllib
from pathlib import Path

import pytest

from scripts import install_dev

PROJECT = Path(__file__).parents[2]


@pytest.fixture
def index(monkeypatch, tmp_path):
    """Replace pip with an index that has everything except the arguments in `lacking`."""

    class Index:
        def __init__(self):
            self.lacking = set()
            self.installed = set()

        def run_pip(self, arguments, *, quiet):
            if self.lacking.intersection(arguments) or (self.lacking and "--group" in arguments):
                return False
            self.installed.update(arguments)
            return True

    index = Index()
    monkeypatch.chdir(PROJECT)
    monkeypatch.delenv("HELIOGRAPH_REQUIRE_ALL", raising=False)
    monkeypatch.setattr(install_dev, "_run_pip", index.run_pip)
    monkeypatch.setattr(install_dev, "OMITTED_PACKAGES", tmp_path / "omitted-packages.txt")
    return index


def test_packages_without_wheels_are_omitted_and_listed(index, capsys):
    index.lacking = {"numpy", "gevent"}

    assert install_dev.main() == 0

    assert install_dev.OMITTED_PACKAGES.read_text().split() == ["numpy", "gevent"]
    assert "numpy, gevent" in capsys.readouterr().err
    pyproject = tomllib.loads((PROJECT / "pyproject.toml").read_text(encoding="utf-8"))
    assert set(install_dev.list_requirements(pyproject)) - index.installed == index.lacking
    assert {"mypy", "hypothesis", "dnspython>=2.7,<3"} <= index.installed


def test_complete_installation_removes_an_earlier_list(index):
    install_dev.OMITTED_PACKAGES.write_text("numpy\n")

    assert install_dev.main() == 0
    assert not install_dev.OMITTED_PACKAGES.exists()


def test_missing_wheel_is_an_error_in_ci(index, monkeypatch):
    index.lacking = {"numpy"}
    monkeypatch.setenv("HELIOGRAPH_REQUIRE_ALL", "1")

    assert install_dev.main() == 1


def test_missing_test_runner_is_an_error(index):
    index.lacking = {"pytest"}

    assert install_dev.main() == 1
