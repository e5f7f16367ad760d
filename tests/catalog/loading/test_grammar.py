# SPDX-License-Identifier: Apache-2.0
"""The JSON Schema and the reference page of the catalog format."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

import jsonschema
import pytest

from heliograph._util.files.problems import FileProblems, Where
from heliograph._util.files.yaml_tree import parse, plain
from heliograph.catalog import format_reference, load_text
from heliograph.catalog._loading.grammar import CATALOG, json_schema
from tests.support.processes import REPOSITORY

SHOP = REPOSITORY / "tests" / "data" / "catalogs" / "shop.yaml"
CATALOGS = [*sorted(REPOSITORY.glob("catalogs/*.yaml")), SHOP]


def validator() -> jsonschema.Draft202012Validator:
    return jsonschema.Draft202012Validator(json_schema())


@pytest.mark.medium
def test_schema_conforms_to_draft_2020_12() -> None:
    jsonschema.Draft202012Validator.check_schema(json_schema())


def test_committed_schema_is_up_to_date() -> None:
    stored = REPOSITORY.joinpath("catalogs", "catalog.schema.json").read_text("utf-8")

    assert stored == json.dumps(json_schema(), indent=2) + "\n"


@pytest.mark.medium
@pytest.mark.parametrize("path", CATALOGS, ids=lambda path: path.stem)
def test_schema_accepts_valid_catalogs(path: Path) -> None:
    faults = FileProblems()
    tree = parse(path.read_bytes(), path.name, faults)
    assert tree is not None

    CATALOG.check(tree, Where(path.name, 1, 1, ""), faults)
    validator().validate(plain(tree))

    assert not faults


@pytest.mark.parametrize(
    ("change", "says"),
    [
        ({"feilds": {}}, "'feilds' was unexpected"),
        ({"version": 1.0}, "1.0 is not of type 'string'"),
        ({"version": "1"}, "'1' does not match"),
        ({"fields": {"A": {"type": "int", "brief": "A"}}}, "'A' does not match"),
        ({"fields": {"a": {"type": "integer", "brief": "A"}}}, "'integer' is not one of"),
        ({"fields": {"a": {"type": "int"}}}, "'brief' is a required property"),
        ({"events": {"e": {}}}, "is not valid under any of the given schemas"),
        ({"metrics": {"m": {"brief": "M", "instrument": "counter"}}}, "'event' is a required"),
    ],
)
def test_schema_rejects_invalid_catalogs(change: dict[str, Any], says: str) -> None:
    catalog = {"catalog": "shop", "version": "1.0.0", "brief": "A shop", **change}

    with pytest.raises(jsonschema.ValidationError, match=says):
        validator().validate(catalog)


def test_schema_describes_every_key() -> None:
    pending: list[Any] = [json_schema()]
    explained = 0
    while pending:
        schema = pending.pop()
        for name, described in schema.get("properties", {}).items():
            assert described["description"].strip(), name
            explained += 1
        pending += [each for each in schema.values() if isinstance(each, dict)]
        pending += list(schema.get("properties", {}).values())
        pending += list(schema.get("anyOf", []))

    assert explained > 50


def test_reference_page_has_a_row_for_every_key() -> None:
    page = format_reference()

    for record in CATALOG.records():
        assert f"\n## {record.name.capitalize()}\n" in page
        for key in record.keys:
            assert f"\n| `{key.name}` | " in page


def test_reference_page_example_is_a_valid_catalog() -> None:
    (example,) = re.findall(r"(?ms)^```yaml\n(.*?)^```", format_reference())

    assert len(load_text(example).events) == 4


def test_reference_page_rows_have_four_columns() -> None:
    rows = [line for line in format_reference().splitlines() if line.startswith("|")]

    assert {row.replace("\\|", "").count("|") for row in rows} == {5}
