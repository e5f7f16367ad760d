# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from heliograph._tools.drafts.starter import render
from tests.support.cli import RunCli


@pytest.mark.medium
def test_starter_catalog_passes_a_strict_check(run_cli: RunCli, workdir: Path) -> None:
    result = run_cli("catalog", "new", "store")

    assert (result.exit_code, result.stdout) == (0, "store.yaml\n")
    assert (workdir / "store.yaml").read_text("utf-8") == render("store")
    assert run_cli("catalog", "check", "store.yaml", "--strict").exit_code == 0


def test_starter_is_written_to_the_output_directory(run_cli: RunCli, workdir: Path) -> None:
    assert (
        run_cli("catalog", "new", "store", "--output", "catalogs").stdout == "catalogs/store.yaml\n"
    )
    assert (workdir / "catalogs" / "store.yaml").exists()


def test_json_output_has_the_path(run_cli_json: Callable[..., Any]) -> None:
    assert run_cli_json("catalog", "new", "store") == {
        "version": 2,
        "command": "catalog new",
        "path": "store.yaml",
    }


def test_existing_file_is_not_overwritten(run_cli: RunCli, workdir: Path) -> None:
    before = (workdir / "shop.yaml").read_text("utf-8")

    result = run_cli("catalog", "new", "shop")

    assert result.exit_code == 4
    assert "shop.yaml already exists" in result.stderr
    assert (workdir / "shop.yaml").read_text("utf-8") == before


@pytest.mark.parametrize("name", ["Shop", "http", "modboss", "../shop"])
def test_invalid_name_is_a_usage_error(run_cli: RunCli, name: str) -> None:
    result = run_cli("catalog", "new", name)

    assert result.exit_code == 2
    assert "invalid catalog name" in result.stderr


def test_uncreatable_directory_is_an_error(run_cli: RunCli) -> None:
    result = run_cli("catalog", "new", "store", "--output", "shop.yaml/x")

    assert result.exit_code == 4
    assert "shop.yaml" in result.stderr
