# SPDX-License-Identifier: Apache-2.0
"""The files and the program in the BEAM observer's guide work with a real node."""

from __future__ import annotations

import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from heliograph._cli.root import root
from heliograph.apps._beam import DEFAULT, load
from tests.beam.erlang_nodes import AWAIT_HANDLER_REMOVAL, COOKIE, ErlangNode
from tests.beam.recordings import replay
from tests.docs.page_runner import CODE_BLOCK, FILE_NAME_COMMENT
from tests.support.processes import REPOSITORY, clean_environment

GUIDE = (REPOSITORY / "docs" / "applications" / "beam-observer.md").read_text(encoding="utf-8")


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """A directory with the guide's files and a cookie file."""
    for _, block in CODE_BLOCK.findall(GUIDE):
        if file_name := FILE_NAME_COMMENT.fullmatch(block.partition("\n")[0]):
            (tmp_path / file_name[1]).write_text(block, encoding="utf-8")
    (tmp_path / "cookie").write_text(COOKIE)
    (tmp_path / "cookie").chmod(0o600)
    return tmp_path


def test_exporter_file_is_valid(directory: Path) -> None:
    config = load(directory / "nodes.yaml")

    assert config.disk_buffer == directory / "buffer"
    for node in config.nodes.values():
        node.check()


@pytest.mark.medium
def test_export_commands_and_the_starter_file_are_valid(directory: Path) -> None:
    commands = re.findall(r"beam export (shop@.*)", GUIDE.replace("\\\n", ""))
    starter_file = directory / "starter.yaml"
    starter_file.write_text(DEFAULT)
    runner = CliRunner(env={"HELIOGRAPH_BEAM_COOKIE": COOKIE})

    assert commands
    for arguments in [*map(shlex.split, commands), ["--file", str(starter_file)]]:
        result = runner.invoke(root, ["beam", "export", *arguments, "--check"])
        assert result.exit_code == 0, result.output


@pytest.mark.thorough
@pytest.mark.parametrize("program", ["checkouts.py", "reads.py"])
def test_program_prints_the_documented_output(
    directory: Path, shop: ErlangNode, program: str
) -> None:
    with subprocess.Popen(
        [sys.executable, "-u", program],
        cwd=directory,
        env=clean_environment(ERL_EPMD_PORT=str(shop.epmd_port)),
        stdout=subprocess.PIPE,
        text=True,
    ) as process:
        assert process.stdout is not None
        try:
            output = process.stdout.readline()
            shop.evaluate('shop:checkout(<<"tea">>, 1)')
            replay(shop, "modboss", "one")
            output += process.stdout.readline()
        finally:
            process.kill()

    assert f"$ python {program}\n{output}```" in GUIDE
    assert shop.evaluate(AWAIT_HANDLER_REMOVAL) == "gone"
