# SPDX-License-Identifier: Apache-2.0
"""Files that a command writes at its end have their folder from its beginning on."""

from __future__ import annotations

from pathlib import Path

import click
from click.testing import CliRunner

from heliograph.cli.new_files import NewFile


@click.command()
@click.option("--report", type=NewFile(path_type=Path))
def work(report: Path) -> None:
    report.write_text("done")


def test_the_folder_is_made_before_the_work_begins(tmp_path: Path) -> None:
    ended = CliRunner().invoke(work, ["--report", str(tmp_path / "build" / "ci" / "report.xml")])

    assert ended.exit_code == 0, ended.output
    assert (tmp_path / "build" / "ci" / "report.xml").read_text() == "done"


def test_a_folder_that_cannot_be_made_is_refused_before_the_work_begins(tmp_path: Path) -> None:
    (tmp_path / "build").write_text("a file")

    ended = CliRunner().invoke(work, ["--report", str(tmp_path / "build" / "report.xml")])

    assert ended.exit_code == 2
    assert "cannot create the directory" in ended.output
