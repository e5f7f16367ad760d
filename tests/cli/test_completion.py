# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

import shutil
import sys
from pathlib import Path

import pytest
from click.shell_completion import ShellComplete

from heliograph._cli.root import root
from tests.support.cli import RunCli
from tests.support.processes import run_process


def complete(*words: str) -> list[str]:
    """Return the completions of the last word."""
    completer = ShellComplete(root, {}, "heliograph", "_HELIOGRAPH_COMPLETE")
    return [item.value for item in completer.get_completions(list(words[:-1]), words[-1])]


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_script_is_printed_for_each_shell(run_cli: RunCli, shell: str) -> None:
    result = run_cli("completion", shell)

    assert result.exit_code == 0
    assert f"_HELIOGRAPH_COMPLETE={shell}_complete" in result.stdout
    assert result.stderr == ""


@pytest.mark.medium
@pytest.mark.parametrize(
    ("words", "expected"), [("catalog che", "check"), ("catalog check modb", "modboss")]
)
def test_bash_script_completes_a_word(run_cli, workdir, words, expected):
    bash = shutil.which("bash")
    assert bash is not None
    (workdir / "heliograph").write_text(f'#!/bin/sh\nexec "{sys.executable}" -m heliograph "$@"\n')
    (workdir / "heliograph").chmod(0o755)
    script = run_cli("completion", "bash").stdout
    session = (
        f"PATH={workdir}:$PATH\n{script}\n"
        "compopt() { :; }\n"  # the builtin fails unless Bash itself is completing
        f"COMP_WORDS=(heliograph {words})\nCOMP_CWORD={len(words.split())}\n"
        'COMPREPLY=()\n_heliograph_completion heliograph\necho "${COMPREPLY[@]}"\n'
    )

    result = run_process(bash, "-c", session)

    assert (result.stdout, result.stderr) == (f"{expected}\n", "")


def test_unsupported_shell_is_a_usage_error(run_cli: RunCli) -> None:
    result = run_cli("completion", "csh")

    assert result.exit_code == 2
    assert "'bash', 'zsh', 'fish'" in result.stderr


def test_commands_are_completed(workdir: Path) -> None:
    assert complete("cat") == ["catalog"]
    assert {*complete("catalog", "s")} == {"show", "scan", "schema"}


def test_names_of_installed_catalogs_and_files_are_completed(workdir: Path) -> None:
    assert complete("catalog", "check", "mod") == ["mod", "modboss"]


@pytest.mark.medium
def test_names_of_events_and_spans_are_completed(workdir: Path) -> None:
    assert complete("catalog", "show", "modboss.read.") == [
        "modboss.read.exception",
        "modboss.read.start",
        "modboss.read.stop",
    ]
    assert "modboss.read" in complete("catalog", "show", "modboss.re")


@pytest.mark.medium
def test_events_of_the_project_are_completed(workdir: Path) -> None:
    (workdir / "pyproject.toml").write_text('[[tool.heliograph.catalogs]]\ncatalog = "shop.yaml"\n')

    assert complete("catalog", "show", "shop.order") == ["shop.order.made", "shop.order.placed"]


def test_invalid_catalog_has_no_completions(workdir: Path) -> None:
    (workdir / "shop.yaml").write_text("[]")
    (workdir / "pyproject.toml").write_text('[[tool.heliograph.catalogs]]\ncatalog = "shop.yaml"\n')

    assert complete("catalog", "show", "shop") == []


@pytest.mark.medium
def test_events_are_completed_with_their_briefs(workdir: Path) -> None:
    completer = ShellComplete(root, {}, "heliograph", "_HELIOGRAPH_COMPLETE")

    items = completer.get_completions(["catalog", "show"], "telemetry.")

    assert [(item.value, item.help) for item in items] == [
        (
            "telemetry.handler.failure",
            "A handler raised an exception; the emitter and the other handlers were not affected",
        )
    ]


@pytest.mark.parametrize("words", [["unknown", "x"], ["catalog", "unknown", "x"]])
def test_unknown_command_has_no_completions(workdir, words):
    assert complete(*words) == []


def test_catalog_option_of_collect_is_completed(workdir):
    assert "modboss" in complete("collect", "--catalog", "modb")
