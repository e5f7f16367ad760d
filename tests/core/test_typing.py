# SPDX-License-Identifier: Apache-2.0
"""What mypy and Pyright accept and reject in code that uses heliograph."""

from __future__ import annotations

import inspect
import json
import re
import sys
from pathlib import Path
from typing import get_type_hints

import pytest

import heliograph.typing
from tests.support.processes import REPOSITORY, run_process


@pytest.mark.parametrize(
    ("function", "protocol"),
    [
        (heliograph.execute, heliograph.typing.Execute),
        (heliograph.span, heliograph.typing.OpenSpan),
    ],
    ids=["execute", "span"],
)
def test_protocol_docstring_matches_the_function(function, protocol) -> None:
    assert inspect.getdoc(protocol.__call__) == inspect.getdoc(function)


USAGES = sorted((Path(__file__).parents[1] / "data" / "typing").glob("*.py"))


def mypy(usage: Path, directory: Path) -> dict[int, str]:
    """Return mypy's errors by line number."""
    process = run_process(
        *(sys.executable, "-m", "mypy", "--config-file=", "--strict", "--no-error-summary"),
        *("--cache-dir", str(REPOSITORY / ".mypy_cache" / "typing"), "--hide-error-context"),
        str(usage),
        cwd=directory,
    )
    assert process.returncode in {0, 1}, process.stdout + process.stderr
    errors = re.findall(r"^\S+:(\d+): error: (.*)$", process.stdout, re.MULTILINE)
    return {int(line): message for line, message in errors}


def pyright(usage: Path, directory: Path) -> dict[int, str]:
    """Return Pyright's errors by line number."""
    process = run_process(
        *(sys.executable, "-m", "pyright", "--pythonpath", sys.executable, "--outputjson"),
        str(usage),
        cwd=directory,
        PYRIGHT_PYTHON_IGNORE_WARNINGS="1",
    )
    assert process.returncode in {0, 1}, process.stdout + process.stderr
    return {
        diagnostic["range"]["start"]["line"] + 1: diagnostic["message"]
        for diagnostic in json.loads(process.stdout)["generalDiagnostics"]
        if diagnostic["severity"] == "error"
    }


@pytest.mark.thorough
@pytest.mark.timeout(180)
@pytest.mark.parametrize("usage", USAGES, ids=lambda path: path.stem)
@pytest.mark.parametrize("checker", [mypy, pyright], ids=["mypy", "Pyright"])
def test_type_checker_reports_exactly_the_marked_lines(
    checker: object, usage: Path, tmp_path: Path
) -> None:
    assert callable(checker)
    lines = usage.read_text().splitlines()
    expected = {number for number, line in enumerate(lines, 1) if line.endswith("# error")}
    assert len(expected) > 15

    errors = checker(usage, tmp_path)

    assert {line: errors[line] for line in errors.keys() - expected} == {}
    assert {line: lines[line - 1] for line in expected - errors.keys()} == {}


@pytest.mark.parametrize("call", [heliograph.typing.Execute, heliograph.typing.OpenSpan])
def test_protocol_type_hints_resolve_at_run_time(call: type) -> None:
    assert get_type_hints(call.__call__)
