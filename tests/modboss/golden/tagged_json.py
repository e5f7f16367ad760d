# SPDX-License-Identifier: Apache-2.0
"""Converts and compares recorded values, which are JSON with tags for Elixir's other types.

| in a recording | in Python |
| --- | --- |
| `null`, `{"$atom": "nil"}` | None |
| `{"$atom": "on"}` | `Atom("on")` |
| `{"$tuple": [...]}` | `Tuple`: not a list, so that it counts as one value |
| `{"$map": [[key, value], ...]}`, a plain object | dict |
| `{"$keyword": [[key, value], ...]}` | list of pairs |
| `{"$string": text}`, a string | str |
| `{"$bytes": hex}` | bytes |
| `{"$range": [first, last]}` | range |
| `{"$repeat": [value, times]}` | list |
| `{"$as": codec}` | `CodecReference` |
| `{"$exception": about}` | `RecordedException` |
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True)
class Atom:
    """An Elixir atom."""

    name: str


@dataclass(frozen=True)
class Tuple:
    """An Elixir tuple."""

    elements: tuple[Any, ...]


@dataclass(frozen=True)
class CodecReference:
    """A mapping's `as` option: a built-in, local or external codec."""

    kind: str
    name: str
    module: str | None = None


@dataclass(frozen=True)
class RecordedException:
    """An exception, whose message is only compared if the scenario specifies it."""

    message: str | None


def from_json(value: Any) -> Any:
    """Convert a recorded value to Python."""
    if isinstance(value, list):
        return [from_json(element) for element in value]
    if not isinstance(value, dict):
        return value
    if len(value) != 1 or not next(iter(value)).startswith("$"):
        return {key: from_json(element) for key, element in value.items()}
    ((tag, content),) = value.items()
    match tag:
        case "$atom":
            return None if content == "nil" else Atom(content)
        case "$tuple":
            return Tuple(tuple(from_json(content)))
        case "$map":
            return {_key_from_json(key): from_json(element) for key, element in content}
        case "$keyword":
            return [(_key_from_json(key), from_json(element)) for key, element in content]
        case "$string":
            return content
        case "$bytes":
            return bytes.fromhex(content)
        case "$range":
            return range(content[0], content[1] + 1)
        case "$repeat":
            return [from_json(content[0])] * content[1]
        case "$as":
            ((kind, name),) = [pair for pair in content.items() if pair[0] != "name"]
            if kind == "external":
                return CodecReference(kind, content["name"], name)
            return CodecReference(kind, name)
        case "$exception":
            return RecordedException(content.get("message"))
    raise ValueError(f"unknown tag {tag!r}")


def _key_from_json(key: Any) -> Any:
    converted = from_json(key)
    return converted.name if isinstance(converted, Atom) else converted


def find_differences(expected: Any, actual: Any, path: str = "") -> list[str]:
    """List the paths at which two values differ. Types must match, so 1 differs from True.

    An expected atom matches a string, because object types, modes and names are strings in Python.
    """
    if isinstance(expected, Atom) and isinstance(actual, str):
        expected = expected.name
    if isinstance(expected, dict) and isinstance(actual, Mapping):
        return _find_mapping_differences(expected, actual, path)
    if isinstance(expected, list) and isinstance(actual, list | tuple):
        if len(expected) != len(actual):
            return [f"{path}: {len(actual)} elements where {len(expected)} were recorded"]
        differences: list[str] = []
        for index, (left, right) in enumerate(zip(expected, actual, strict=True)):
            differences += find_differences(left, right, f"{path}[{index}]")
        return differences
    if isinstance(expected, Tuple) and isinstance(actual, Tuple):
        return find_differences(list(expected.elements), list(actual.elements), path)
    if type(expected) is not type(actual) or expected != actual:
        return [f"{path}: {actual!r} where {expected!r} was recorded"]
    return []


def _find_mapping_differences(
    expected: dict[Any, Any], actual: Mapping[Any, Any], path: str
) -> list[str]:
    differences = [f"{path}.{key}: missing" for key in expected if key not in actual]
    differences += [f"{path}.{key}: not recorded" for key in actual if key not in expected]
    for key, value in expected.items():
        if key in actual:
            differences += find_differences(value, actual[key], f"{path}.{key}")
    return differences
