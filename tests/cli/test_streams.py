# SPDX-License-Identifier: Apache-2.0
"""Commands do their work whichever standard streams the caller has closed."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.processes import run_process


def run(command: str, closed: str, cwd: Path) -> subprocess.CompletedProcess[str]:
    script = f'exec "$0" -m heliograph {command} {closed}'
    return run_process("sh", "-c", script, sys.executable, cwd=cwd)


@pytest.mark.slow
@pytest.mark.parametrize("closed", ["<&-", ">&-", "2>&-", "<&- >&- 2>&-"])
def test_a_file_is_written_and_nothing_else_gets_into_it(tmp_path: Path, closed: str) -> None:
    # The file would get the number of the closed stream, and what is printed there.
    done = run("catalog new shop", closed, tmp_path)

    assert done.returncode == 0
    assert "Traceback" not in done.stderr
    assert (tmp_path / "shop.yaml").read_text("utf-8").startswith("#")
    checked = run("catalog check shop.yaml", closed, tmp_path)
    assert (checked.returncode, "Traceback" in checked.stderr) == (0, False)


@pytest.mark.medium
def test_a_receiver_listens_and_ends(tmp_path: Path) -> None:
    listen = "--http 127.0.0.1:0 --grpc off --duration 0.1"

    assert run(f"collect {listen}", "<&- >&- 2>&-", tmp_path).returncode == 0


def test_a_program_that_calls_the_command_keeps_its_streams(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    from heliograph.cli import main

    before = sys.stdout
    monkeypatch.setattr(sys, "stdin", None)
    assert main(["--version"]) == 0
    assert sys.stdout is before
    assert capsys.readouterr().out.startswith("heliograph ")
    assert sys.stdin.read() == ""
    assert os.get_inheritable(sys.stdin.fileno())
    sys.stdin.close()
