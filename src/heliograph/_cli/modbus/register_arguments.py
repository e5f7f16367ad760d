# SPDX-License-Identifier: Apache-2.0
"""Parse the command-line arguments that select registers: schemas, addresses and ranges."""

from __future__ import annotations

import importlib
import re
import sys
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any, Final

import click

lazy from heliograph.modboss import ObjectType, Schema
lazy from heliograph.modboss._object_types import BITS, MAX_ADDRESS
lazy from heliograph.modboss._schemas.mapping_options import JOINING
lazy from heliograph.modboss._schemas.notation import cell
lazy from heliograph.modboss.profiles import named_schema

_OBJECT_TYPES: Final[dict[str, ObjectType]] = {
    "holding": "holding_register",
    "input": "input_register",
    "coil": "coil",
    "discrete": "discrete_input",
    "holding_register": "holding_register",
    "input_register": "input_register",
    "discrete_input": "discrete_input",
}

_NUMBER: Final = re.compile(r"[0-9]{1,6}|0[xX][0-9a-fA-F]{1,6}")
_ADDRESSES: Final = re.compile(r"(\w+)(?:(-|\.\.)(\w+))?")


class _UnitId(click.IntRange):
    """A unit ID in decimal, or in hexadecimal with `0x`."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if isinstance(value, str) and _NUMBER.fullmatch(value):
            value = _integer(value)
        return super().convert(value, param, ctx)


UNIT_ID: Final = _UnitId(0, 255)
"""The click type of unit ID options."""


def load_schema(source: str) -> type[Schema]:
    """Load a schema from `sunspec`, a profile name, a file or `package.module:Class`."""
    try:
        builtin = None if Path(source).is_file() else named_schema(source)
    except LookupError as error:
        raise click.UsageError(f"--schema {source}: {error}") from None
    if builtin is not None:
        return builtin
    module, separator, name = source.partition(":")
    if not separator or Path(source).is_file():
        return Schema.from_file(source)
    if not module or module.startswith("."):
        raise click.UsageError(f"--schema {source}: expected package.module:Class")
    directory = str(Path.cwd())
    if directory not in sys.path:
        sys.path.insert(0, directory)
    try:
        attribute: Any = importlib.import_module(module)
        for part in name.split("."):
            attribute = getattr(attribute, part)
    except ModuleNotFoundError as error:
        if not module.startswith(error.name or "?"):
            raise
        raise click.UsageError(f"--schema {source}: there is no module {error.name!r}") from None
    except AttributeError as error:
        raise click.UsageError(f"--schema {source}: {error}") from None
    if not (isinstance(attribute, type) and issubclass(attribute, Schema)):
        raise click.UsageError(f"--schema {source}: {name} is not a schema; derive it from Schema")
    return attribute


def schema_of_addresses(specs: Sequence[str]) -> type[Schema]:
    """Build a schema from addresses such as `holding:100:2:float32`, which double as names."""
    return Schema.from_mappings("addresses", [_parse_mapping(spec) for spec in specs])


def _parse_mapping(spec: str) -> dict[str, Any]:
    kind, *rest = spec.split(":")
    object_type = parse_type(spec, kind)
    mapping: dict[str, Any] = {"name": spec, "type": object_type}
    match = _ADDRESSES.fullmatch(rest.pop(0)) if rest else None
    if match is None:
        raise _invalid_address(spec)
    first, dash, last = match.groups()
    start = _parse_number(spec, first)
    mapping["address"] = range(start, _parse_number(spec, last) + 1) if dash else start
    if rest and _NUMBER.fullmatch(rest[0]):
        if dash:
            raise click.UsageError(
                f"{spec!r} has both a last address and a count; specify only one"
            )
        mapping["count"] = _parse_number(spec, rest.pop(0))
    if rest and "=" not in rest[0]:
        mapping["codec"] = rest.pop(0)
    for option in rest:
        key, equals, value = option.partition("=")
        if not equals or key in mapping:
            raise _invalid_address(spec)
        try:
            mapping[key] = cell(key, value)
        except ValueError as error:
            raise click.UsageError(f"{spec!r}: {key}: {error}") from None
    if object_type in {"holding_register", "coil"} and not mapping.keys() & {"shared", *JOINING}:
        mapping["mode"] = "rw"
    if "codec" not in mapping and mapping.get("count", 1) == 1 and not dash:
        mapping["codec"] = "boolean" if object_type in BITS else "uint16"
    return mapping


def parse_ranges(specs: Iterable[str]) -> dict[ObjectType, list[range]]:
    """Parse ranges like `holding:100-199`, `holding:100:100` or `coil:5`, by object type."""
    ranges: dict[ObjectType, list[range]] = {}
    for spec in specs:
        mapping = _parse_mapping(spec)
        if not mapping.keys() <= {"name", "type", "mode", "address", "count", "codec"}:
            raise _invalid_address(spec)
        address = mapping["address"]
        if isinstance(address, int):
            address = range(address, address + mapping.get("count", 1))
        if not address or address.stop > MAX_ADDRESS + 1:
            raise click.UsageError(
                f"{spec!r} is not a range of addresses; use ascending ones from 0 to {MAX_ADDRESS}"
            )
        if isinstance(mapping["address"], int) and "count" not in mapping:
            address = schema_of_addresses([spec]).mappings[spec].addresses  # the codec's size
        ranges.setdefault(mapping["type"], []).append(address)
    return ranges


def parse_type(spec: str, kind: str) -> ObjectType:
    """Return the object type for a name such as `holding`."""
    if kind not in _OBJECT_TYPES:
        raise click.UsageError(
            f"{spec!r}: {kind!r} is not an object type; use holding, input, coil or discrete"
        )
    return _OBJECT_TYPES[kind]


def _parse_number(spec: str, text: str) -> int:
    """Parse a decimal number, or a hexadecimal one with `0x`."""
    if not _NUMBER.fullmatch(text):
        raise _invalid_address(spec)
    return _integer(text)


def _integer(text: str) -> int:
    return int(text, 16 if text[1:2] in {"x", "X"} else 10)


def _invalid_address(spec: str) -> click.UsageError:
    return click.UsageError(
        f"{spec!r} is not a valid address; expected TYPE:ADDRESS[:COUNT][:CODEC][:OPTION=VALUE], "
        "as in holding:100:2:float32, holding:0x00C8 or coil:5"
    )
