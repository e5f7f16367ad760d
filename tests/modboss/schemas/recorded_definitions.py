# SPDX-License-Identifier: Apache-2.0
"""Compares our schema validation with recorded definitions of ModBoss schemas.

    python -m tests.modboss.schemas.recorded_definitions FILE...

Each line is one definition and its result: mappings and limits, or an error. ModBoss stops at the
first error, so that error's code and parameters must be among those that we report. Each definition
is built twice, as a class and from data.
"""

from __future__ import annotations

import json
import sys
import types
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any, Final

import heliograph.modboss
from heliograph.modboss import Schema, SchemaError
from heliograph.modboss._object_types import OBJECT_TYPES

ACCEPTED_BY_ACCIDENT: Final = {
    "range.empty": "empty_range",
    "address.negative": "address_out_of_range",
    "address.above_65535": "address_out_of_range",
    "address.range_over_65535": "address_out_of_range",
    "opts.value_smuggled": "unknown_mapping_option",
    "opts.type_overridden": "unknown_mapping_option",
    "ok.max_batch_unknown_key": "unknown_limit",
    "ok.max_batch_string": "invalid_limit",
    "ok.max_batch_negative": "invalid_limit",
    "ok.use_unknown_option": "unknown_schema_option",
}
"""Definitions that ModBoss accepts by accident, and the code with which heliograph rejects each."""

SUPPORTED_EXTENSIONS: Final = frozenset({"max_batch_not_collection", "address.list"})
"""Definitions that ModBoss rejects and heliograph supports: `max_batch_reads: 5` applies to
registers, and a list of addresses selects registers that aren't adjacent."""

Result = dict[str, Any]


def load_definitions(path: Path) -> Iterator[dict[str, Any]]:
    """Yield the definitions in a file."""
    for line in path.read_text(encoding="utf-8").splitlines():
        yield json.loads(line)


# -- Building -------------------------------------------------------------------------------------


def build_from_mappings(definition: dict[str, Any]) -> type[Schema]:
    """Build a schema with `Schema.from_mappings`."""
    mappings: list[Any] = []
    for mapping in _all_mappings(definition):
        options = _translate_mapping(mapping)
        if options["type"] not in OBJECT_TYPES:
            options |= {"type": "holding_register", "bogus": options["type"]}
        # ModBoss rejects options that aren't a keyword list. Our equivalent is a non-mapping.
        mappings.append(tuple(options) if options.pop("options_as_map", False) else options)
    codecs: dict[str, types.SimpleNamespace] = {}
    for name, function in _codec_functions(definition):
        direction, _, codec = name.partition("_")
        setattr(codecs.setdefault(codec, types.SimpleNamespace()), direction, function)
    if definition.get("not_enabled"):
        return _build_without_base_class(definition)
    return Schema.from_mappings("recorded", mappings, codecs=codecs, **_schema_options(definition))


def build_as_class(definition: dict[str, Any]) -> type[Schema]:
    """Build a schema as a class statement does."""

    def body(namespace: dict[str, Any]) -> None:
        for mapping in _all_mappings(definition):
            options = _translate_mapping(mapping)
            if (object_type := options["type"]) in OBJECT_TYPES:
                del options["type"]
            else:  # an option of a mapping whose type is only recorded in the result
                object_type = "holding_register"
            field = getattr(heliograph.modboss, object_type)
            if options.pop("options_as_map", False):
                field(options.pop("address"), None, options)
            name = options.pop("name")
            if not isinstance(name, str):
                options["name"], name = name, "field"
            namespace[name] = field(options.pop("address"), options.pop("codec", None), **options)
        for name, function in _codec_functions(definition):
            namespace[name] = staticmethod(function)

    if definition.get("not_enabled"):
        return _build_without_base_class(definition)
    return types.new_class("Recorded", (Schema,), _schema_options(definition), body)


SCHEMA_BUILDERS: Final[list[Callable[[dict[str, Any]], type[Schema]]]] = [
    build_as_class,
    build_from_mappings,
]


def _build_without_base_class(_definition: dict[str, Any]) -> type[Schema]:
    """Declare a field in a class that isn't a schema."""
    return type("Plain", (), {"a": heliograph.modboss.holding_register(1)})


def _all_mappings(definition: dict[str, Any]) -> list[dict[str, Any]]:
    return [*definition["mappings"], *definition.get("second_block", ())]


def _schema_options(definition: dict[str, Any]) -> dict[str, Any]:
    options = ("max_batch_reads", "max_batch_writes", "bogus")
    return {option: definition[option] for option in options if option in definition}


def _translate_mapping(mapping: dict[str, Any]) -> dict[str, Any]:
    """Translate a recorded mapping to our options.

    Atoms become strings. Elixir strings, which ModBoss rejects where it expects atoms, therefore
    become bytes. The atom `nil` is an ordinary name.
    """
    options = {key: _translate_value(value) for key, value in mapping.items()}
    if "range" in options:
        span = options.pop("range")
        step = span["step"]
        options["address"] = range(span["first"], span["last"] + (1 if step > 0 else -1), step)
    if mapping["name"] is None:
        options["name"] = "nil"
    if "as" in options:
        options["codec"] = options.pop("as")
    return options


def _translate_value(value: Any) -> Any:
    match value:
        case {"$string": str(text)}:
            return text.encode()
        case {"local": str(name)} | {"builtin": str(name)}:
            return name
        case {"external": str(), "name": str()}:
            return object()
        case {"$odd_tuple": int(length)}:
            return ("codec",) * length
    return value


def _codec_functions(definition: dict[str, Any]) -> Iterator[tuple[str, Callable[..., Any]]]:
    for function in definition["codec_functions"]:
        yield function["name"], _FUNCTIONS_BY_ARITY[function["arity"]]


_FUNCTIONS_BY_ARITY: Final[dict[int, Callable[..., Any]]] = {
    0: lambda: None,
    1: lambda value: value,
    2: lambda value, metadata: value,
    3: lambda value, metadata, more: value,
}

# -- Comparing ------------------------------------------------------------------------------------


def check_definition(
    row: dict[str, Any], build: Callable[[dict[str, Any]], type[Schema]]
) -> str | None:
    """Describe how our result differs from the recorded one, or return None if it matches."""
    recorded: Result = row["result"]
    expected_code = ACCEPTED_BY_ACCIDENT.get(row["id"])
    try:
        schema = build(row["schema"])
    except SchemaError as error:
        errors = [{"code": fault.code, **fault.parameters} for fault in error.faults]
        if expected_code is not None:
            codes = [reported["code"] for reported in errors]
            return None if expected_code in codes else f"{codes} where {expected_code} belongs"
        if "error" not in recorded:
            return f"refused: {error}"
        expected = {**recorded["error"], "type": None, "when": None}
        if any(_matches_error(reported, expected) for reported in errors):
            return None
        return f"{expected} is not among {errors}"
    except TypeError as error:  # Python itself rejects such a call
        if expected_code is not None or recorded.get("error", {}).get("code") == "bad_argument":
            return None
        return f"raises {error!r}"
    if expected_code is not None:
        return "taken, though it is an accident"
    if "ok" not in recorded:
        return None if row["id"] in SUPPORTED_EXTENSIONS else f"taken where {recorded} is recorded"
    return _compare_schema(schema, recorded["ok"])


def _matches_error(error: Result, expected: Result) -> bool:
    """Return whether an error has all of the recorded parameters, with lists in any order."""
    return all(
        _equal_ignoring_order(error.get(key), value)
        for key, value in expected.items()
        if value is not None
    )


def _equal_ignoring_order(left: Any, right: Any) -> bool:
    if isinstance(left, list) and isinstance(right, list):
        return sorted(map(repr, map(tuple, left))) == sorted(map(repr, map(tuple, right)))
    return bool(left == right)


def _compare_schema(schema: type[Schema], recorded: Result) -> str | None:
    mappings = [
        {
            "name": mapping.name,
            "type": mapping.object_type,
            "start": mapping.starting_address,
            "count": mapping.address_count,
            "mode": mapping.mode,
            "gap_safe": mapping.gap_safe,
        }
        for mapping in sorted(schema.mappings.values(), key=lambda mapping: mapping.name)
    ]
    limits = {
        "read_holding": schema.read_limits["holding_register"],
        "write_coil": schema.write_limits["coil"],
    }
    expected = sorted(recorded["mappings"], key=lambda mapping: str(mapping["name"]))
    if mappings != expected or limits != recorded["limits"]:
        return f"{mappings}, {limits} where {recorded} is recorded"
    return None


def main(paths: list[str]) -> int:
    """Check the files, and print the totals and the first failures."""
    passed, failed = 0, []
    for path in paths:
        for row in load_definitions(Path(path)):
            if row["demand"] == "no":
                continue
            differences = [*filter(None, map(partial(check_definition, row), SCHEMA_BUILDERS))]
            if differences:
                failed.append(f"{row['id']}: {differences[0]}")
            else:
                passed += 1
    refused = f"{len(ACCEPTED_BY_ACCIDENT)} accidents of the original are to be refused"
    print(f"{passed} passed, {len(failed)} failed; {refused}")
    print("\n".join(failed[:20]))
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
