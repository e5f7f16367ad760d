# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

import io
import json
from pathlib import Path

import pytest

from heliograph._cli.cluster import simulate as module
from tests.support.cli import RunCli

SCENARIO = """
kind = "failures"
nodes = 60
stabilization_cycles = 3
levels = [50]
broadcasts = 12
"""


@pytest.fixture
def scenario(workdir: Path) -> Path:
    path = workdir / "half.toml"
    path.write_text(SCENARIO, encoding="utf-8")
    return path


def test_scenario_prints_a_row_and_a_summary(run_cli: RunCli, scenario: Path) -> None:
    result = run_cli("cluster", "simulate", "half.toml")

    assert result.exit_code == 0
    (row,) = result.stdout.splitlines()
    assert row.split("\t")[:2] == ["50", "30"]
    assert result.stderr.startswith("half: 60 nodes, seed 1, ")


@pytest.mark.medium
def test_json_report_is_reproducible(run_cli: RunCli, scenario: Path) -> None:
    one = run_cli("cluster", "simulate", "half.toml", "--json", "--set", "seed=7")
    two = run_cli("cluster", "simulate", "half.toml", "--json", "--set", "seed=7")

    assert one.stdout == two.stdout
    report = json.loads(one.stdout)
    assert (report["version"], report["command"]) == (2, "cluster simulate")
    assert report["scenario"]["seed"] == 7
    assert report["rows"][0]["living"] == 30


@pytest.mark.medium
def test_json_report_has_the_former_keys(run_cli: RunCli, scenario: Path) -> None:
    change = "overlay.sweep_passive_view=false"

    result = run_cli("cluster", "simulate", "half.toml", "--json", "--set", change)

    reported = json.loads(result.stdout)["scenario"]
    assert reported["settle"] == 3
    assert reported["overlay"]["look_over"] is False
    assert reported["tree"]["exchanged"] == 2


@pytest.mark.medium
def test_plot_option_writes_an_svg_file(run_cli: RunCli, scenario: Path, workdir: Path) -> None:
    run_cli("cluster", "simulate", "half.toml", "--plot", "half.svg")

    assert (workdir / "half.svg").read_text(encoding="utf-8").startswith("<svg ")


def test_terminal_output_has_column_headers(
    run_cli: RunCli, scenario: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("FORCE_COLOR", "1")

    result = run_cli("cluster", "simulate", "half.toml")

    assert "failed_percent" in result.stdout


@pytest.mark.medium
def test_progress_is_shown_on_a_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    class Terminal(io.StringIO):
        def isatty(self) -> bool:
            return True

    terminal = Terminal()
    monkeypatch.setattr("sys.stderr", terminal)
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setenv("COLUMNS", "80")
    with module._progress() as progress:
        assert progress is not None
        progress("join", 0, 2)
        progress("join", 2, 2)

    assert "join" in terminal.getvalue()
    assert "100%" in terminal.getvalue()


@pytest.mark.parametrize(
    ("arguments", "code", "message"),
    [
        (("none.toml",), 4, "No such file or directory: none.toml"),
        (
            ("half.toml", "--set", "nodes=1"),
            3,
            "half.toml: nodes: expected an integer from 2 to 99999",
        ),
        (("half.toml", "--set", "nodes"), 3, "half.toml: nodes: is not KEY=VALUE"),
        (("half.toml", "--set", "seed=-1"), 3, "half.toml: seed: expected an integer from 0"),
        ((), 2, "Missing argument 'SCENARIO'"),
    ],
    ids=["missing", "nodes", "change", "seed", "nothing"],
)
def test_errors_are_reported_in_one_line(
    run_cli: RunCli, scenario: Path, arguments: tuple[str, ...], code: int, message: str
) -> None:
    result = run_cli("cluster", "simulate", *arguments)

    assert result.exit_code == code
    assert message in result.stderr
    assert "Traceback" not in result.stderr
