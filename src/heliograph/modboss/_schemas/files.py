# SPDX-License-Identifier: Apache-2.0
"""Device files: schemas written in YAML, TOML or CSV.

All errors are collected in one pass, each with its file and, where known, its line number.
"""

from __future__ import annotations

import os
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final

from heliograph._util.files.problems import FileProblems, StopReadingError, Where
from heliograph._util.files.reading_and_writing import parse_toml, read_bytes
from heliograph._util.files.scalar_shapes import Anything, Text, ValidatedMapping, ValidatedValue
from heliograph._util.files.shapes import Either, Key, MapOf, Record, check_file, check_values
from heliograph._util.files.yaml_tree import Table
from heliograph.modboss._object_types import OBJECT_TYPES, ObjectType
from heliograph.modboss._schemas.csv_files import read_table
from heliograph.modboss._schemas.likely_mistakes import AMBIGUOUS
from heliograph.modboss._schemas.mapping_options import JOINING, REMARKS, Definition, is_comment_key
from heliograph.modboss._schemas.notation import address, bits, names_by_number, references
from heliograph.modboss._schemas.settings import OPTIONS, Settings
from heliograph.modboss.errors import Fault, SchemaError

_SECTIONS: Final[dict[str, ObjectType]] = {f"{name}s": name for name in OBJECT_TYPES}
_NAME: Final = Text("a name", r"[\s\S]+", "name", multiline=True)
_VALUE: Final = Either(Anything(), MapOf(_NAME, Anything()), Table)
_MAPPING: Final = Either(Anything(), MapOf(_NAME, _VALUE), Table)
_FILE: Final = Record(
    "device file",
    "A schema in YAML or TOML",
    (
        Key("schema", Text("the schema's name", multiline=True), "What events call the schema"),
        Key("unconfirmed", Anything(), "Marks an imported draft whose warnings are unanswered"),
        *(Key(option, _VALUE, "An option of the schema") for option in OPTIONS),
        *(
            Key(name, MapOf(_NAME, _MAPPING, may_be_empty=True), "Mappings: an address or options")
            for name in _SECTIONS
        ),
    ),
    comment_key_pattern=REMARKS,
)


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
    device_file = DeviceFile(Path(file).stem)
    match Path(file).suffix.lower():
        case ".yaml" | ".yml" | ".toml":
            _read_tree(file, device_file)
        case ".csv":
            table = read_table(file)
            device_file.name = table.name or device_file.name
            device_file.definitions = table.definitions
            device_file.options = table.options
            device_file.faults = table.faults
        case extension:
            text = f"unsupported extension {extension!r}; expected .yaml, .toml or .csv"
            raise SchemaError(device_file.name, [Fault("unreadable", None, text, where=file)])
    return device_file


# -- YAML and TOML --------------------------------------------------------------------------------


def _read_tree(file: str, device_file: DeviceFile) -> None:
    problems = FileProblems()
    top = None
    with suppress(StopReadingError):
        if file.lower().endswith(".toml"):
            top = check_values(
                _parse_toml(file, device_file), _FILE, problems, Where(file, 0, 0, "")
            )
        else:
            top = check_file(file, _FILE, problems, "modbus")
    for problem in problems:
        text = f"{problem.message} in {problem.path}" if problem.path else problem.message
        text = f"{text}; {problem.fix}" if problem.fix else text
        device_file.faults.append(
            Fault("unreadable", None, text, where=_format_location(problem.where))
        )
    if top is None:
        raise SchemaError(device_file.name, device_file.faults)
    device_file.name = top.get("schema", device_file.name)
    for key, validated in top.members.items():
        if key in OPTIONS:
            _add_option(key, validated, device_file)
        elif key == "unconfirmed":
            text = "the import had to guess; check each warning above, and then delete this line"
            where = _format_location(validated.where)
            device_file.faults.append(Fault(AMBIGUOUS, None, text, where=where))
        elif key in _SECTIONS:
            for name, entry in validated.value.members.items():
                device_file.definitions.append(
                    _parse_definition(name, _SECTIONS[key], entry, device_file)
                )


def _parse_toml(file: str, device_file: DeviceFile) -> Any:
    try:
        return parse_toml(read_bytes(file))
    except OSError as failure:
        text = f"cannot be read: {failure.strerror or failure}"
    except ValueError as failure:
        text = f"invalid TOML: {failure}"
    raise SchemaError(device_file.name, [Fault("unreadable", None, text, where=file)])


def _format_location(where: Where | None) -> str:
    assert where is not None, "all problems lie in the file"
    return f"{where.file}:{where.line}" if where.line else where.file


def _to_plain_value(validated: ValidatedValue) -> Any:
    return (
        validated.value.plain()
        if isinstance(validated.value, ValidatedMapping)
        else validated.value
    )


def _add_option(option: str, validated: ValidatedValue, device_file: DeviceFile) -> None:
    parsed = _to_plain_value(validated)
    _, faults = Settings().changed({option: parsed})
    for fault in faults:
        key = fault.parameters.get("key")
        where = validated.where if key is None else validated.value.where_of(key)
        is_open = isinstance(parsed, str) and " or " in parsed  # as an import leaves it
        text = f"{option} is still {parsed!r}; keep only one value" if is_open else fault.text
        device_file.faults.append(replace(fault, text=text, where=_format_location(where)))
    if not faults:
        device_file.options[option] = parsed


def _parse_definition(
    name: str, object_type: ObjectType, validated: ValidatedValue, device_file: DeviceFile
) -> Definition:
    where = _format_location(validated.where)
    if not isinstance(validated.value, ValidatedMapping):
        return Definition(name, object_type, address(validated.value), where=where)
    parsed = {}
    for key, member in validated.value.members.items():
        if is_comment_key(key):
            continue
        try:
            parsed[key] = _parse_option(key, member)
        except ValueError as error:
            fault = Fault("invalid_codec_option", None, f"{key}: {error}", {"option": key})
            device_file.faults.append(replace(fault, where=_format_location(member.where)))
    # The file's structure determines the name and type, so they are rejected as options.
    parsed_address = address(parsed.pop("address", None))
    codec = parsed.pop("codec", None)
    return Definition(name, object_type, parsed_address, codec, parsed, where)


def _parse_option(key: str, validated: ValidatedValue) -> Any:
    value = _to_plain_value(validated)
    if isinstance(validated.value, ValidatedMapping):
        if key in {"enum", "flags"}:
            # Use the source text, so that labels such as 1 or true remain strings.
            return names_by_number(
                (number, member.text or member.value)
                for number, member in validated.value.members.items()
            )
        return {name: bits(member) for name, member in value.items()} if key == "bits" else value
    if key == "bit":
        return bits(value)
    if key in JOINING:
        return references(value)
    if key in {"unit", "description", "meaning", "display_name"} and value is not None:
        return validated.text or value  # keep the unit 1 as a string
    return value
