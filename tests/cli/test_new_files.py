# SPDX-License-Identifier: Apache-2.0
"""`NewFile` creates an output file's directory before the command runs."""

from __future__ import annotations

from pathlib import Path

import click
from click.testing import CliRunner

from heliograph._cli.new_files import NewFile


@click.command()
@click.option("--report", type=NewFile(path_type=Path))
def write_report(report: Path) -> None:
    report.write_text("done")


def test_parent_directory_is_created_before_the_command_runs(tmp_path: Path) -> None:
    result = CliRunner().invoke(
        write_report, ["--report", str(tmp_path / "build" / "ci" / "report.xml")]
    )

    assert result.exit_code == 0, result.output
    assert (tmp_path / "build" / "ci" / "report.xml").read_text() == "done"


def test_uncreatable_parent_directory_is_a_usage_error(tmp_path: Path) -> None:
    (tmp_path / "build").write_text("a file")

    result = CliRunner().invoke(write_report, ["--report", str(tmp_path / "build" / "report.xml")])

    assert result.exit_code == 2
    assert "cannot create the directory" in result.output
