# SPDX-License-Identifier: Apache-2.0
"""A YAML loader for other tools' configurations that preserves line numbers.

Device files and catalogs use `_util.files.yaml_tree`, which follows YAML 1.2 and rejects tags,
merge keys and duplicate keys. This loader follows YAML 1.1, where `on` is a boolean, and accepts
all three, because other tools' files use `!include`, `!secret`, `!lambda` and `<<: *common`.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from math import isfinite
from typing import TYPE_CHECKING, Any, Final

from heliograph._util.files.yaml_tree import explain_syntax_error
from heliograph._util.import_errors import Extra
from heliograph.modboss.importing.sheets import TableError

if TYPE_CHECKING:
    from pathlib import Path


class UnknownValueError(ValueError):
    """A key has a value that cannot be imported. `line` is the key's line number."""

    def __init__(self, line: int, text: str) -> None:
        super().__init__(text)
        self.line = line


class YamlMapping(dict[str, Any]):
    """A YAML mapping. `line` is its first line and `lines` has each key's line, both one-based."""

    def __init__(self, line: int) -> None:
        super().__init__()
        self.line = line
        self.lines: dict[str, int] = {}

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
    """A YAML sequence. `lines` has the one-based line number of each item."""

    def __init__(self) -> None:
        super().__init__()
        self.lines: list[int] = []


@dataclass(frozen=True, slots=True)
class Tagged:
    """A value with a custom tag, such as `!secret`, that only the owning tool can resolve."""

    tag: str
    value: Any
    line: int

    def __str__(self) -> str:
        return f"{self.tag} {self.value}" if isinstance(self.value, str) else self.tag


def read_yaml(text: str, path: Path) -> Any:
    """Parse YAML 1.1 into `YamlMapping`, `YamlList`, `Tagged` and scalar values.

    Raises:
        TableError: The text is not valid YAML.
    """
    with Extra("modbus", "reading YAML"):
        import yaml

    try:
        loader = yaml.SafeLoader(text.removeprefix("\ufeff"))
        return _Constructor(loader, path).value(loader.get_single_node())
    except TableError:
        raise
    except yaml.MarkedYAMLError as error:
        line, _, message, fix = explain_syntax_error(error, text)
        raise TableError(f"{path}:{line + 1}: invalid YAML: {message}; {fix}") from None
    except (
        yaml.YAMLError,
        ValueError,
    ) as error:  # a control character, or a date such as 2024-13-01
        if isinstance(error, TableError):
            raise
        raise TableError(f"{path}: invalid YAML: {' '.join(str(error).split())}") from None
    except RecursionError:
        raise TableError(f"{path}: its values are nested too deeply; flatten them") from None


def _format_value(value: Any) -> str:
    return "a list or a mapping" if isinstance(value, YamlMapping | YamlList) else str(value)


class _Constructor:
    """Constructs values from parser nodes. An alias yields the same object as its anchor."""

    def __init__(self, loader: Any, path: Path) -> None:
        self._loader = loader
        self._path = path
        self._constructed: dict[int, Any] = {}

    def value(self, node: Any) -> Any:
        if node is None:
            return None
        if id(node) in self._constructed:
            constructed = self._constructed[id(node)]
            if constructed is _UNFINISHED:
                line = node.start_mark.line + 1
                raise TableError(f"{self._path}:{line}: a value contains itself; remove the alias")
            return constructed
        self._constructed[id(node)] = _UNFINISHED
        if node.id == "mapping":
            constructed = self._construct_mapping(node)
        elif node.id == "sequence":
            constructed = YamlList()
            for each in node.value:
                constructed.append(self.value(each))
                constructed.lines.append(each.start_mark.line + 1)
        elif node.tag.startswith("tag:yaml.org,2002:"):
            constructed = self._loader.construct_object(node)
        else:
            constructed = node.value
        if not node.tag.startswith("tag:yaml.org,2002:"):
            constructed = Tagged(node.tag, constructed, node.start_mark.line + 1)
        self._constructed[id(node)] = constructed
        return constructed

    def _construct_mapping(self, node: Any) -> YamlMapping:
        """Construct a mapping. Merged keys are applied first so that its own keys override them."""
        constructed = YamlMapping(node.start_mark.line + 1)
        for key, each in node.value:
            if key.tag == "tag:yaml.org,2002:merge":
                merged = self.value(each)
                for table in reversed(merged if isinstance(merged, YamlList) else [merged]):
                    if isinstance(table, YamlMapping):
                        constructed |= table
                        constructed.lines |= table.lines
                    else:  # such as `<<: !include common.yaml`, which the importer must report
                        constructed["<<"] = table
                        constructed.lines["<<"] = key.start_mark.line + 1
        for key, each in node.value:
            if key.tag != "tag:yaml.org,2002:merge":
                name = str(key.value)
                constructed[name] = self.value(each)
                constructed.lines[name] = key.start_mark.line + 1
        return constructed


_UNFINISHED: Final = object()
