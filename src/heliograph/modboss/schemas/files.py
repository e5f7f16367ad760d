# SPDX-License-Identifier: Apache-2.0
"""Device files: schemas written in YAML, TOML or CSV.

All errors are collected in one pass, each with its file and, where known, its line number.
"""

from __future__ import annotations

import os
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from heliograph._util.files.problems import FileProblems, StopReadingError, Where
from heliograph._util.files.reading_and_writing import parse_toml, read_bytes
from heliograph._util.files.scalar_shapes import Anything, Text, ValidatedMapping
from heliograph._util.files.shapes import Either, Key, MapOf, Record, check_file, check_values
from heliograph._util.files.yaml_tree import Table
from heliograph.modboss.errors import Fault, SchemaError
from heliograph.modboss.object_types import OBJECT_TYPES
from heliograph.modboss.schemas.csv_files import read_table
from heliograph.modboss.schemas.mapping_options import JOINING, REMARKS, Definition, is_comment_key
from heliograph.modboss.schemas.notation import address, bits, names_by_number, references
from heliograph.modboss.schemas.settings import OPTIONS, Settings

if TYPE_CHECKING:
    from heliograph._util.files.scalar_shapes import ValidatedValue
    from heliograph.modboss.object_types import ObjectType

_SECTIONS: Final[dict[str, ObjectType]] = {f"{each}s": each for each in OBJECT_TYPES}
_NAME: Final = Text("a name", r"[\s\S]+", "name", multiline=True)
_VALUE: Final = Either(Anything(), MapOf(_NAME, Anything()), Table)
_MAPPING: Final = Either(Anything(), MapOf(_NAME, _VALUE), Table)
_FILE: Final = Record(
    "device file",
    "A schema in YAML or TOML",
    (
        Key("schema", Text("the schema's name", multiline=True), "What events call the schema"),
        *(Key(each, _VALUE, "An option of the schema") for each in OPTIONS),
        *(
            Key(each, MapOf(_NAME, _MAPPING, may_be_empty=True), "Mappings: an address or options")
            for each in _SECTIONS
        ),
    ),
    comment_key_pattern=REMARKS,
)
KEYS: Final = tuple([key.name for key in _FILE.keys])
"""The top-level keys of a YAML or TOML device file."""


@dataclass(slots=True)
class DeviceFile:
    """The contents of a device file, before its mappings are validated."""

    name: str
    definitions: list[Definition] = field(default_factory=list)
    options: dict[str, Any] = field(default_factory=dict)
    faults: list[Fault] = field(default_factory=list)


def read(path: str | os.PathLike[str]) -> DeviceFile:
    """Read a device file with the extension `.yaml`, `.yml`, `.toml` or `.csv`."""
    file = os.fspath(path)
    found = DeviceFile(Path(file).stem)
    match Path(file).suffix.lower():
        case ".yaml" | ".yml" | ".toml":
            _read_tree(file, found)
        case ".csv":
            table = read_table(file)
            found.name = table.name or found.name
            found.definitions, found.options = table.definitions, table.options
            found.faults = table.faults
        case ending:
            text = f"unsupported extension {ending!r}; expected .yaml, .toml or .csv"
            raise SchemaError(found.name, [Fault("unreadable", None, text, where=file)])
    return found


# -- YAML and TOML --------------------------------------------------------------------------------


def _read_tree(file: str, found: DeviceFile) -> None:
    problems = FileProblems()
    top = None
    with suppress(StopReadingError):
        if file.lower().endswith(".toml"):
            top = check_values(_parse_toml(file, found), _FILE, problems, Where(file, 0, 0, ""))
        else:
            top = check_file(file, _FILE, problems, "modbus")
    for problem in problems:
        text = f"{problem.message} in {problem.path}" if problem.path else problem.message
        text = f"{text}; {problem.fix}" if problem.fix else text
        found.faults.append(Fault("unreadable", None, text, where=_format_location(problem.where)))
    if top is None:
        raise SchemaError(found.name, found.faults)
    found.name = top.get("schema", found.name)
    for key, validated in top.members.items():
        if key in OPTIONS:
            _add_option(key, validated, found)
        elif key in _SECTIONS:
            for name, each in validated.value.members.items():
                found.definitions.append(_parse_definition(name, _SECTIONS[key], each, found))


def _parse_toml(file: str, found: DeviceFile) -> Any:
    try:
        return parse_toml(read_bytes(file))
    except OSError as failure:
        text = f"cannot be read: {failure.strerror or failure}"
    except ValueError as failure:
        text = f"invalid TOML: {failure}"
    raise SchemaError(found.name, [Fault("unreadable", None, text, where=file)])


def _format_location(where: Where | None) -> str:
    assert where is not None, "all problems lie in the file"
    return f"{where.file}:{where.line}" if where.line else where.file


def _to_plain_value(validated: ValidatedValue) -> Any:
    return (
        validated.value.plain()
        if isinstance(validated.value, ValidatedMapping)
        else validated.value
    )


def _add_option(option: str, validated: ValidatedValue, found: DeviceFile) -> None:
    parsed = _to_plain_value(validated)
    _, faults = Settings().changed({option: parsed})
    for fault in faults:
        key = fault.parameters.get("key")
        where = validated.where if key is None else validated.value.where_of(key)
        found.faults.append(replace(fault, where=_format_location(where)))
    if not faults:
        found.options[option] = parsed


def _parse_definition(
    name: str, object_type: ObjectType, validated: ValidatedValue, found: DeviceFile
) -> Definition:
    where = _format_location(validated.where)
    if not isinstance(validated.value, ValidatedMapping):
        return Definition(name, object_type, address(validated.value), where=where)
    parsed = {}
    for key, each in validated.value.members.items():
        if is_comment_key(key):
            continue
        try:
            parsed[key] = _parse_option(key, each)
        except ValueError as error:
            fault = Fault("invalid_codec_option", None, f"{key}: {error}", {"option": key})
            found.faults.append(replace(fault, where=_format_location(each.where)))
    # The file's structure determines the name and type, so they are rejected as options.
    at, codec = address(parsed.pop("address", None)), parsed.pop("codec", None)
    return Definition(name, object_type, at, codec, parsed, where)


def _parse_option(key: str, validated: ValidatedValue) -> Any:
    value = _to_plain_value(validated)
    if isinstance(validated.value, ValidatedMapping):
        if key in {"enum", "flags"}:
            # Use the source text, so that labels such as 1 or true remain strings.
            return names_by_number(
                (n, each.text or each.value) for n, each in validated.value.members.items()
            )
        return {name: bits(each) for name, each in value.items()} if key == "bits" else value
    if key == "bit":
        return bits(value)
    if key in JOINING:
        return references(value)
    if key in {"unit", "description", "meaning", "display_name"} and value is not None:
        return validated.text or value  # keep the unit 1 as a string
    return value
