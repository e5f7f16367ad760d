# SPDX-License-Identifier: Apache-2.0
"""A YAML loader for other tools' configurations that preserves line numbers.

Device files and catalogs use `_util.files.yaml_tree`, which follows YAML 1.2 and rejects tags,
merge keys and duplicate keys. This loader follows YAML 1.1, where `on` is a boolean, and accepts
all three, because other tools' files use `!include`, `!secret`, `!lambda` and `<<: *common`.

`!include` is replaced with the file's contents if the file is in the imported file's directory or
below it. Otherwise it remains a `Tagged` value, which an importer reports if it needs that value.
"""

from __future__ import annotations

import os
from contextlib import suppress
from dataclasses import dataclass, field
from math import isfinite
from pathlib import Path
from typing import Any, Final, Self

from heliograph._tools.importers.sheets import TableError
from heliograph._util.files.reading_and_writing import decoded, read_bytes
from heliograph._util.files.yaml_tree import MAX_NODES, explain_syntax_error
from heliograph._util.import_errors import Extra

MAX_INCLUDED_FILES: Final = 200
"""Maximum number of files that one import includes."""
_STANDARD_TAG: Final = "tag:yaml.org,2002:"


class UnknownValueError(ValueError):
    """A key has a value that cannot be imported. `line` is the key's line number."""

    def __init__(self, line: int, text: str) -> None:
        super().__init__(text)
        self.line = line


class YamlMapping(dict[str, Any]):
    """A YAML mapping. `line` is its first line and `lines` has each key's line, both one-based.

    It records which keys are looked up, so that an importer can report all the others.
    """

    def __init__(self, line: int) -> None:
        super().__init__()
        self.line = line
        self.lines: dict[str, int] = {}
        self._used_keys: set[str] = set()

    def __getitem__(self, key: str) -> Any:
        self._used_keys.add(key)
        return super().__getitem__(key)

    def get(self, key: str, default: Any = None, /) -> Any:
        """Return a key's value or `default`, and record that the key is used."""
        self._used_keys.add(key)
        return super().get(key, default)

    def unused_keys(self) -> list[str]:
        """Return the keys whose values have never been looked up."""
        return [key for key in self if key not in self._used_keys]

    def entries(self, key: str) -> list[Any]:
        """Return a key's value as a flat list, because a single item needs no list around it."""
        return _flatten(self.get(key))

    def tables(self, key: str) -> list[YamlMapping]:
        """Return the mappings among a key's `entries`."""
        return [entry for entry in self.entries(key) if isinstance(entry, YamlMapping)]

    def line_of(self, key: str) -> int:
        """Return the line of a key, or that of the mapping if it has no such key."""
        return self.lines.get(key, self.line)

    def number(self, key: str) -> float | None:
        """Return a key's value as a number, or None if unset. Strings such as `0x10` are parsed.

        Raises:
            UnknownValueError: The value is not a number, for example because it is an include.
        """
        value = self.get(key)
        if value is None:
            return None
        number = value if isinstance(value, int | float) and not isinstance(value, bool) else None
        for convert in (lambda text: int(text, 0), float):
            if number is None:
                with suppress(ValueError):
                    number = convert(str(value))
        if number is None or not isfinite(number):
            text = f"{key} is {_format_value(value)}, which is not a number"
            raise UnknownValueError(self.line_of(key), text)
        return number

    def integer(self, key: str) -> int | None:
        """Return a key's value as an integer, or None if unset.

        Raises:
            UnknownValueError: The value is not an integer.
        """
        value = self.number(key)
        if value is None or int(value) == value:
            return None if value is None else int(value)
        raise UnknownValueError(self.line_of(key), f"{key} is {value}, which is not an integer")


class YamlList(list[Any]):
    """A YAML sequence."""


@dataclass(frozen=True, slots=True)
class Tagged:
    """A value with a custom tag, such as `!secret`, that only the owning tool can resolve."""

    tag: str
    value: Any
    line: int
    problem: str = "it is in another file; import that separately"
    """Why the value is not available."""

    def __str__(self) -> str:
        return f"{self.tag} {self.value}" if isinstance(self.value, str) else self.tag


class _IncludedLine(int):
    """A line number in an included file, which is formatted as `12 of sensors.yaml`."""

    file: str

    def __new__(cls, number: int, file: str) -> Self:
        line = super().__new__(cls, number)
        line.file = file
        return line

    def __str__(self) -> str:
        return f"{int(self)} of {self.file}"


@dataclass(slots=True)
class _Includes:
    """The files that one import has included."""

    root: Path
    """The imported file."""
    loaded: dict[Path, tuple[Any, int] | str] = field(default_factory=dict)
    """Each file's contents and number of values, or the reason why it cannot be included."""

    def load(self, path: Path) -> tuple[Any, int] | str:
        """Return a file's entry in `loaded`, reading the file on first use."""
        path = Path(os.path.realpath(path))
        if not path.is_relative_to(self.root.parent):
            return "it is outside the imported file's directory; import it separately"
        if path.suffix.lower() not in {".yaml", ".yml"}:
            return "only .yaml and .yml files are included"
        if path not in self.loaded:
            if len(self.loaded) > MAX_INCLUDED_FILES:
                return f"at most {MAX_INCLUDED_FILES} files are included; import it separately"
            self.loaded[path] = "it includes itself"
            try:
                if path.is_file():
                    self.loaded[path] = _parse(decoded(read_bytes(path)), path, self)
                else:
                    self.loaded[path] = "no such file"
            except (OSError, ValueError) as error:
                self.loaded[path] = getattr(error, "strerror", None) or str(error)
        return self.loaded[path]


def read_yaml(text: str, path: Path) -> Any:
    """Parse YAML 1.1 into `YamlMapping`, `YamlList`, `Tagged` and scalar values.

    Raises:
        TableError: The text is not valid YAML, or has too many values.
    """
    root = Path(os.path.realpath(path.parent), path.name)
    return _parse(text, path, _Includes(root, {root: "it includes itself"}), is_root=True)[0]


def _parse(text: str, path: Path, includes: _Includes, *, is_root: bool = False) -> tuple[Any, int]:
    """Return a file's contents, and the number of values after expanding aliases and includes."""
    with Extra("modbus", "reading YAML"):
        import yaml  # noqa: PLC0415 - an optional package

    try:
        loader = yaml.SafeLoader(text)
        name = "" if is_root else path.relative_to(includes.root.parent).as_posix()
        constructor = _Constructor(loader, path, includes, name)
        return constructor.value(loader.get_single_node()), constructor.value_count
    except TableError:
        raise
    except yaml.MarkedYAMLError as error:
        line, _, message, fix = explain_syntax_error(error, text)
        raise TableError(f"{path}:{line + 1}: invalid YAML: {message}; {fix}") from None
    except (
        yaml.YAMLError,
        ValueError,
    ) as error:  # a control character, or a date such as 2024-13-01
        raise TableError(f"{path}: invalid YAML: {' '.join(str(error).split())}") from None
    except RecursionError:
        raise TableError(f"{path}: its values are nested too deeply; flatten them") from None


def _flatten(value: Any) -> list[Any]:
    if isinstance(value, list):
        return [item for child in value for item in _flatten(child)]
    return [] if value is None else [value]


def _format_value(value: Any) -> str:
    return "a list or a mapping" if isinstance(value, YamlMapping | YamlList) else str(value)


class _Constructor:
    """Constructs values from parser nodes. An alias yields the same object as its anchor."""

    def __init__(self, loader: Any, path: Path, includes: _Includes, included_as: str) -> None:
        self.value_count = 0
        self._loader = loader
        self._path = path
        self._includes = includes
        self._included_as = included_as
        self._constructed: dict[int, tuple[Any, int] | None] = {}
        """Each node's value and the number of values in it, or None during its construction."""

    def value(self, node: Any) -> Any:
        if node is None:
            return None
        if id(node) not in self._constructed:
            self._constructed[id(node)] = None
            before = self.value_count
            constructed = self._construct(node)
            self._count(node, 1)
            self._constructed[id(node)] = constructed, self.value_count - before
            return constructed
        if (cached := self._constructed[id(node)]) is None:
            line = node.start_mark.line + 1
            raise TableError(f"{self._path}:{line}: a value contains itself; remove the alias")
        self._count(node, cached[1])
        return cached[0]

    def _count(self, node: Any, values: int) -> None:
        self.value_count += values
        if self.value_count > MAX_NODES:
            raise TableError(
                f"{self._path}:{node.start_mark.line + 1}: more than {MAX_NODES:,} values, after "
                "expanding aliases and includes; split the file, or remove aliases"
            )

    def _line(self, node: Any) -> int:
        number: int = node.start_mark.line + 1
        return _IncludedLine(number, self._included_as) if self._included_as else number

    def _construct(self, node: Any) -> Any:
        constructed: Any
        if node.id == "mapping":
            constructed = self._construct_mapping(node)
        elif node.id == "sequence":
            constructed = YamlList(map(self.value, node.value))
        elif node.tag.startswith(_STANDARD_TAG):
            constructed = self._loader.construct_object(node)
        elif node.tag == "!include":
            return self._include(node)
        else:
            constructed = node.value
        if node.tag.startswith(_STANDARD_TAG):
            return constructed
        return Tagged(node.tag, constructed, self._line(node))

    def _include(self, node: Any) -> Any:
        loaded = self._includes.load(self._path.parent / node.value)
        if isinstance(loaded, str):
            return Tagged(node.tag, node.value, self._line(node), loaded)
        self._count(node, loaded[1])
        return loaded[0]

    def _construct_mapping(self, node: Any) -> YamlMapping:
        """Construct a mapping. Merged keys are applied first so that its own keys override them."""
        constructed = YamlMapping(self._line(node))
        for key, value_node in node.value:
            if key.tag == "tag:yaml.org,2002:merge":
                merged = self.value(value_node)
                for table in reversed(merged if isinstance(merged, YamlList) else [merged]):
                    if isinstance(table, YamlMapping):
                        constructed |= table
                        constructed.lines |= table.lines
                    else:  # such as `<<: !include missing.yaml`, which the importer must report
                        constructed["<<"] = table
                        constructed.lines["<<"] = self._line(key)
        for key, value_node in node.value:
            if key.tag != "tag:yaml.org,2002:merge":
                name = str(key.value)
                constructed[name] = self.value(value_node)
                constructed.lines[name] = self._line(key)
        return constructed
