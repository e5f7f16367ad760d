# SPDX-License-Identifier: Apache-2.0
"""Runs the `heliograph` command, either in this process or in a new one.

The fixtures are available everywhere below `tests/cli`. Other directories import them.
"""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from heliograph._cli.root import root
from tests.support.processes import run_process

SHOP_CATALOG = """
catalog: shop
version: 1.0.0
brief: A shop
fields:
  order: {type: string, brief: Order, attribute: shop.order.id, examples: [A1]}
  items: {type: int, unit: "{item}", brief: Items ordered}
  result: {type: result, brief: How it ended}
events:
  shop.order.placed: {brief: An order came in, measurements: [items], metadata: [order]}
  shop.order.made: {deprecated: {renamed_to: shop.order.placed}}
spans:
  shop.payment: {brief: An order is paid, stop: {metadata: [result]}}
metrics:
  shop.orders: {brief: Orders, instrument: counter, event: shop.order.placed, unit: "{order}"}
"""

RunCli = Callable[..., Result]
"""The type of the `run_cli` fixture."""


@pytest.fixture
def workdir(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The working directory, which contains a valid catalog named shop.yaml."""
    for name in ("FORCE_COLOR", "NO_COLOR"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.chdir(tmp_path)
    (tmp_path / "shop.yaml").write_text(SHOP_CATALOG, encoding="utf-8")
    return tmp_path


@pytest.fixture
def run_cli(workdir: Path) -> RunCli:
    """Run the command in `workdir` and return its result: `run_cli("catalog", "list")`."""

    def run(*arguments: str, **kwargs: Any) -> Result:
        result = CliRunner().invoke(root, arguments, prog_name="heliograph", **kwargs)
        if result.exception is not None and not isinstance(result.exception, SystemExit):
            raise result.exception
        return result

    return run


@pytest.fixture
def run_cli_json(run_cli: RunCli) -> Callable[..., Any]:
    """Run the command with --json, assert that it exits with `code`, and return the document."""

    def run(*arguments: str, code: int = 0) -> Any:
        result = run_cli(*arguments, "--json")
        assert result.exit_code == code
        document = json.loads(result.stdout)
        assert document["version"] == 2
        return document

    return run


def run_cli_process(
    *arguments: str, cwd: Path | None = None, **variables: str
) -> subprocess.CompletedProcess[str]:
    """Run the command in a new process, with additional environment variables."""
    return run_process(sys.executable, "-m", "heliograph", *arguments, cwd=cwd, **variables)
