# SPDX-License-Identifier: Apache-2.0
"""Recorded ModBoss definitions, valid and invalid, and those that only heliograph rejects."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from heliograph.modboss import Schema
from tests.modboss.schemas.recorded_definitions import (
    ACCEPTED_BY_ACCIDENT,
    SCHEMA_BUILDERS,
    check_definition,
    load_definitions,
    main,
)

RECORDED = Path(__file__).parents[2] / "data" / "modboss" / "schema_errors.jsonl"
ROWS = list(load_definitions(RECORDED))
DEMANDED = [each for each in ROWS if each["demand"] == "strict"]
SchemaBuilder = Callable[[dict[str, Any]], type[Schema]]


def test_recording_is_complete() -> None:
    assert (len(ROWS), len(DEMANDED)) == (93, 86)


def test_extra_rejections_are_definitions_the_original_accepted_by_accident() -> None:
    noted = {each["id"] for each in DEMANDED if each.get("note", "").startswith("accident")}

    assert set(ACCEPTED_BY_ACCIDENT) == noted - {"name.nil", "ok.local.private_function"}


@pytest.mark.thorough
@pytest.mark.parametrize("build", SCHEMA_BUILDERS, ids=lambda build: build.__name__)
@pytest.mark.parametrize("row", DEMANDED, ids=lambda row: row["id"])
def test_definition_is_accepted_or_rejected_as_recorded(
    row: dict[str, Any], build: SchemaBuilder
) -> None:
    assert check_definition(row, build) is None


@pytest.mark.medium
def test_runner_counts_passing_definitions(capsys: pytest.CaptureFixture[str]) -> None:
    assert main([str(RECORDED)]) == 0
    assert capsys.readouterr().out.startswith("86 passed, 0 failed")


def test_runner_detects_a_different_outcome(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    right = {each["id"]: each for each in DEMANDED}
    ok = right["ok_mode.coil.rw"]["result"]
    other_mode = json.loads(json.dumps(ok).replace('"rw"', '"w"'))
    wrong = [
        right["ok_mode.coil.rw"] | {"result": right["range.step2"]["result"]},
        right["ok_mode.coil.rw"] | {"result": other_mode},
        right["range.step2"] | {"result": ok},
        right["range.step2"] | {"result": right["opts.unknown"]["result"]},
        right["opts.unknown"]
        | {"result": {"error": {"code": "unknown_mapping_option", "option": "x"}}},
        right["range.empty"] | {"schema": right["range.single"]["schema"]},
        right["range.empty"] | {"schema": right["range.step2"]["schema"]},
    ]
    file = tmp_path / "wrong.jsonl"
    file.write_text("\n".join(map(json.dumps, wrong)))

    assert main([str(file)]) == 1
    assert capsys.readouterr().out.startswith(f"0 passed, {len(wrong)} failed")
