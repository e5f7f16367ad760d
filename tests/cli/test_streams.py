# SPDX-License-Identifier: Apache-2.0
"""Commands work even if the caller has closed standard streams, or they can't be written."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from heliograph._cli import ExitCode
from tests.support.processes import clean_environment, run_process


def run(command: str, closed: str, cwd: Path) -> subprocess.CompletedProcess[str]:
    script = f'exec "$0" -m heliograph {command} {closed}'
    return run_process("sh", "-c", script, sys.executable, cwd=cwd)


@pytest.mark.slow
@pytest.mark.parametrize("closed", ["<&-", ">&-", "2>&-", "<&- >&- 2>&-"])
def test_output_for_a_closed_stream_does_not_reach_a_file(tmp_path: Path, closed: str) -> None:
    # The new file could reuse the closed stream's descriptor and receive its output.
    created = run("catalog new shop", closed, tmp_path)

    assert created.returncode == 0
    assert "Traceback" not in created.stderr
    assert (tmp_path / "shop.yaml").read_text("utf-8").startswith("#")
    checked = run("catalog check shop.yaml", closed, tmp_path)
    assert (checked.returncode, "Traceback" in checked.stderr) == (0, False)


@pytest.mark.medium
def test_collect_runs_with_all_streams_closed(tmp_path: Path) -> None:
    listen = "--http 127.0.0.1:0 --grpc off --duration 0.1"

    assert run(f"collect {listen}", "<&- >&- 2>&-", tmp_path).returncode == 0


def test_main_only_replaces_closed_streams(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    from heliograph._cli import main

    before = sys.stdout
    monkeypatch.setattr(sys, "stdin", None)
    assert main(["--version"]) == 0
    assert sys.stdout is before
    assert capsys.readouterr().out.startswith("heliograph ")
    assert sys.stdin.read() == ""
    assert os.get_inheritable(sys.stdin.fileno())
    sys.stdin.close()


def exit_code_with_output_to(descriptor: int, command: str, cwd: Path) -> int:
    return subprocess.call(
        [sys.executable, "-m", "heliograph", *command.split()],
        stdout=descriptor,
        stderr=descriptor,
        cwd=cwd,
        env=clean_environment(PYTHONUNBUFFERED=""),
    )


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("collect --http 127.0.0.1:0 --grpc off --duration 0.1", ExitCode.OK),
        ("search --directory .", ExitCode.UNREACHABLE),
    ],
)
def test_broken_pipe_on_stderr_does_not_change_the_exit_code(tmp_path, command, expected):
    read_end, write_end = os.pipe()
    os.close(read_end)
    try:
        assert exit_code_with_output_to(write_end, command, tmp_path) == expected
    finally:
        os.close(write_end)


@pytest.mark.thorough
@pytest.mark.skipif(sys.platform != "linux", reason="needs /dev/full")
@pytest.mark.parametrize("command", ["completion bash", "completion bash --json"])
def test_full_disk_is_reported_as_a_file_that_cannot_be_written(tmp_path, command):
    with Path("/dev/full").open("wb") as full:
        assert exit_code_with_output_to(full.fileno(), command, tmp_path) == ExitCode.UNREACHABLE
