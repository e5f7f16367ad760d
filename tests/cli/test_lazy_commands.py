# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from types import ModuleType

import click
import pytest
from click.testing import CliRunner

from heliograph._cli.lazy_commands import LazyCommand, LazyGroup
from heliograph._cli.root import RootGroup
from heliograph._util.files.problems import FileProblem, Where
from heliograph._util.import_errors import install_hint
from heliograph.catalog._discovery.project_settings import ProjectError
from heliograph.catalog.errors import CatalogError

MODULE_NAME = "heliograph_tests_of_lazy"


@pytest.fixture
def group() -> Iterator[Callable[[BaseException | None], RootGroup]]:
    """A factory of groups whose command `fail` raises the given error."""

    def create_group(error: BaseException | None) -> RootGroup:
        @click.command()
        def fail() -> None:
            if error is not None:
                raise error

        module = ModuleType(MODULE_NAME)
        module.fail = fail  # type: ignore[attr-defined]  # the module is created dynamically
        sys.modules[MODULE_NAME] = module
        return RootGroup(
            "tool",
            lazy={
                "fail": LazyCommand(f"{MODULE_NAME}:fail", "Fails"),
                "never": LazyCommand("heliograph_no_such_module:never", "Cannot be imported"),
            },
        )

    yield create_group
    sys.modules.pop(MODULE_NAME, None)


GroupFactory = Callable[[BaseException | None], RootGroup]


@pytest.mark.parametrize(
    ("error", "code", "stderr"),
    [
        (None, 0, ""),
        (
            CatalogError(
                [
                    FileProblem("bad", Where("a.yaml", 3, 7, "events"), "fix it"),
                    FileProblem("worse"),
                ]
            ),
            3,
            "heliograph: a.yaml:3:7: bad in events; fix it\nheliograph: worse\n",
        ),
        (
            ProjectError("pyproject.toml: bad\npyproject.toml: worse"),
            3,
            "heliograph: pyproject.toml: bad\nheliograph: pyproject.toml: worse\n",
        ),
        (ModuleNotFoundError("no", name="rich"), 3, f"needs rich: {install_hint('cli')}\n"),
        (ImportError("no", name="yaml"), 3, f"needs PyYAML: {install_hint('cli')}\n"),
        (FileNotFoundError(2, "No such file", "a.yaml"), 4, "heliograph: No such file: a.yaml\n"),
        (OSError("weird"), 4, "heliograph: weird\n"),
        (ConnectionRefusedError(111, "Refused"), 4, "heliograph: Refused\n"),
        (TimeoutError("no answer in 3 s"), 5, "heliograph: no answer in 3 s\n"),
        (TimeoutError(), 5, "heliograph: timed out\n"),
        (KeyboardInterrupt(), 130, ""),
        (click.Abort(), 130, ""),
        (click.UsageError("wrong"), 2, "Error: wrong\n"),
        (click.exceptions.Exit(1), 1, ""),
    ],
)
def test_known_error_has_its_exit_code_and_message(
    group: GroupFactory, error: BaseException | None, code: int, stderr: str
) -> None:
    result = CliRunner().invoke(group(error), ["fail"])

    assert result.exit_code == code
    assert result.stderr.endswith(stderr)
    assert result.stdout == ""


@pytest.mark.parametrize("error", [RuntimeError("ours"), ImportError("ours"), ValueError("ours")])
def test_unexpected_exception_propagates(group: GroupFactory, error: Exception) -> None:
    result = CliRunner().invoke(group(error), ["fail"])

    assert result.exception is error


def test_help_imports_no_command(group: GroupFactory) -> None:
    result = CliRunner().invoke(group(None), ["--help"])

    assert result.exit_code == 0
    assert "never  Cannot be imported" in result.output


@pytest.mark.parametrize(
    ("name", "words"),
    [("fial", "no command 'fial'; did you mean 'fail'?"), ("xyz", "choose from fail, never")],
)
def test_unknown_command_suggests_alternatives(group: GroupFactory, name: str, words: str) -> None:
    result = CliRunner().invoke(group(None), [name])

    assert result.exit_code == 2
    assert words in result.stderr


def test_unknown_option_is_not_treated_as_a_command(group: GroupFactory) -> None:
    result = CliRunner().invoke(group(None), ["--fial"])

    assert result.exit_code == 2
    assert "No such option" in result.stderr


def test_get_command_returns_none_for_an_unknown_name() -> None:
    empty = LazyGroup("tool", lazy={})

    assert empty.get_command(click.Context(empty), "x") is None
