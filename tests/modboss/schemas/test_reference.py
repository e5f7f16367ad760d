# SPDX-License-Identifier: Apache-2.0
"""The schema reference lists exactly the codecs, options and error codes that exist."""

from __future__ import annotations

import ast
import re
from pathlib import Path
from typing import Final, get_args

import pytest

from heliograph.modboss._schemas import csv_files, files, mapping_options
from heliograph.modboss._schemas.likely_mistakes import AMBIGUOUS
from heliograph.modboss.codecs._codec_lookup import CODEC_OPTIONS, NAMES
from heliograph.modboss.codecs._numbers import FloatName, IntName

ROOT: Final = Path(__file__).parents[3]
PAGE: Final = (ROOT / "docs" / "reference" / "modbus-schemas.md").read_text(encoding="utf-8")
SOURCE: Final = ROOT / "src" / "heliograph" / "modboss"


def section(title: str) -> str:
    """Return the text under a heading, up to the next heading of any level."""
    return re.split(r"(?m)^#+ ", PAGE.split(f"# {title}\n", 1)[1])[0]


def named(title: str) -> set[str]:
    """Return the code spans in the first column of a section's tables."""
    rows = re.findall(r"(?m)^\| (`.*?) \|", section(title))
    return {name for row in rows for name in re.findall(r"`(\w+)`", row)}


def listed(title: str) -> set[str]:
    """Return the code spans in a section's bulleted list."""
    items = re.findall(r"(?m)^- .*", section(title))
    return {name for item in items for name in re.findall(r"`(\w+)`", item)}


def sources(*names: str) -> str:
    return "\n".join(
        [path.read_text(encoding="utf-8") for name in names for path in SOURCE.glob(name)]
    )


def test_reference_lists_all_codecs() -> None:
    assert named("Codecs") == set(NAMES)


def test_overloads_cover_all_codecs() -> None:
    named = set(re.findall(r'"(\w+)"', sources("_schemas/field.py", "_schemas/register_fields.py")))

    assert set(NAMES) <= named | {*get_args(IntName), *get_args(FloatName)}


def test_reference_lists_all_options() -> None:
    options = set(mapping_options.OPTIONS) - CODEC_OPTIONS
    assert named("Mappings") | named("Derived values") == options | {
        "name",
        "type",
        "address",
        "codec",
    }
    assert named("Codec options") | {"enum", "flags", "bits", "bit"} == CODEC_OPTIONS


def test_reference_lists_all_validation_errors() -> None:
    text = sources("_schemas/*.py")
    given = set(re.findall(r"""(?:\bfault|_record_error|Fault)\(\s*(?:check, )?"(\w+)",""", text))

    assert listed("Validation errors") == {*given, AMBIGUOUS}


@pytest.mark.medium
def test_reference_lists_all_codec_errors() -> None:
    given = {"bad_codec_return", "not_a_date", "not_a_datetime"}  # not literals in the source
    for call in ast.walk(ast.parse(sources("codecs/*.py", "_schemas/mapping.py"))):
        if isinstance(call, ast.Call) and ast.unparse(call.func) in RAISING:
            codes = [str(arg.value) for arg in call.args if isinstance(arg, ast.Constant)]
            given |= {code for code in codes if re.fullmatch("[a-z]+(_[a-z0-9]+)+", code)}

    assert listed("Codec errors") == given


RAISING: Final = ("CodecError", "EncodeError", "DecodeError", "self._codec_error")


def test_reference_lists_all_file_keys_and_columns() -> None:
    keys = set(re.findall(r"`(\w+)`", section("YAML and TOML")))
    options = named("Mappings") | named("Derived values") | CODEC_OPTIONS

    assert keys | named("Schema options") == {key.name for key in files._FILE.keys}
    assert options == set(csv_files.COLUMNS)
