# SPDX-License-Identifier: Apache-2.0
"""Reads the YAML of other programs, and keeps the line of each key.

Device files and catalogs are read by `_util.files.yaml_tree`, which refuses tags and merge
keys. Other programs live by them: `!include`, `!secret`, `!lambda`, `<<: *common`.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from math import isfinite
from typing import TYPE_CHECKING, Any, Final

from heliograph._util.files.yaml_tree import explained
from heliograph._util.import_errors import Extra
from heliograph.modboss.importing.sheets import TableError

if TYPE_CHECKING:
    from pathlib import Path


class UnknownValueError(ValueError):
    """The value of a key is none that an import can use. `line` is where the key stands."""

    def __init__(self, line: int, text: str) -> None:
        super().__init__(text)
        self.line = line


class Table(dict[str, Any]):
    """A mapping. `line` is where it begins, and `lines` has the line of each key, from 1."""

    def __init__(self, line: int) -> None:
        super().__init__()
        self.line = line
        self.lines: dict[str, int] = {}

    def line_of(self, key: str) -> int:
        """Return the line of a key, or that of the mapping if it has no such key."""
        return self.lines.get(key, self.line)

    def number(self, key: str) -> float | None:
        """Return the number of a key, which may be a text such as `0x10`; None if it has no value.

        Raises:
            UnknownValueError: It has another value, such as one that another file has.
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
            text = f"{key} is {_shown(value)}, which is no number"
            raise UnknownValueError(self.line_of(key), text)
        return number

    def whole(self, key: str) -> int | None:
        """Return the integer of a key; None if it has no value.

        Raises:
            UnknownValueError: It has another value.
        """
        value = self.number(key)
        if value is None or int(value) == value:
            return None if value is None else int(value)
        raise UnknownValueError(self.line_of(key), f"{key} is {value}, which is no whole number")


class Items(list[Any]):
    """A list. `lines` has the line of each item, from 1."""

    def __init__(self) -> None:
        super().__init__()
        self.lines: list[int] = []


@dataclass(frozen=True, slots=True)
class Tagged:
    """A value with a tag of the program's own, such as `!secret`; only that program knows it."""

    tag: str
    value: Any
    line: int

    def __str__(self) -> str:
        return f"{self.tag} {self.value}" if isinstance(self.value, str) else self.tag


def read_yaml(text: str, path: Path) -> Any:
    """Return what a text holds: `Table`, `Items`, `Tagged` and scalars, by the rules of YAML 1.1.

    Raises:
        TableError: It is not YAML; the error has the line and the fix.
    """
    with Extra("modbus", "reading YAML"):
        import yaml

    try:
        loader = yaml.SafeLoader(text.removeprefix("\ufeff"))
        return _Reading(loader, path).value(loader.get_single_node())
    except TableError:
        raise
    except yaml.MarkedYAMLError as error:
        line, _, message, fix = explained(error, text)
        raise TableError(f"{path}:{line + 1}: not YAML: {message}; {fix}") from None
    except (
        yaml.YAMLError,
        ValueError,
    ) as error:  # a control character, or a date such as 2024-13-01
        if isinstance(error, TableError):
            raise
        raise TableError(f"{path}: not YAML: {' '.join(str(error).split())}") from None
    except RecursionError:
        raise TableError(f"{path}: its values are nested too deeply; flatten them") from None


def _shown(value: Any) -> str:
    return "a list or a mapping" if isinstance(value, Table | Items) else str(value)


class _Reading:
    """Makes values of the parser's nodes. An alias gives the same object again."""

    def __init__(self, loader: Any, path: Path) -> None:
        self._loader = loader
        self._path = path
        self._made: dict[int, Any] = {}

    def value(self, node: Any) -> Any:
        if node is None:
            return None
        if id(node) in self._made:
            made = self._made[id(node)]
            if made is _UNFINISHED:
                line = node.start_mark.line + 1
                raise TableError(f"{self._path}:{line}: a value holds itself; remove the alias")
            return made
        self._made[id(node)] = _UNFINISHED
        if node.id == "mapping":
            made = self._table(node)
        elif node.id == "sequence":
            made = Items()
            for each in node.value:
                made.append(self.value(each))
                made.lines.append(each.start_mark.line + 1)
        elif node.tag.startswith("tag:yaml.org,2002:"):
            made = self._loader.construct_object(node)
        else:
            made = node.value
        if not node.tag.startswith("tag:yaml.org,2002:"):
            made = Tagged(node.tag, made, node.start_mark.line + 1)
        self._made[id(node)] = made
        return made

    def _table(self, node: Any) -> Table:
        """Take the keys of a mapping; those that it merges come first, so that its own ones win."""
        made = Table(node.start_mark.line + 1)
        for key, each in node.value:
            if key.tag == "tag:yaml.org,2002:merge":
                merged = self.value(each)
                for table in reversed(merged if isinstance(merged, Items) else [merged]):
                    if isinstance(table, Table):
                        made |= table
                        made.lines |= table.lines
                    else:  # such as `<<: !include common.yaml`, of which a reader must tell
                        made["<<"] = table
                        made.lines["<<"] = key.start_mark.line + 1
        for key, each in node.value:
            if key.tag != "tag:yaml.org,2002:merge":
                name = str(key.value)
                made[name] = self.value(each)
                made.lines[name] = key.start_mark.line + 1
        return made


_UNFINISHED: Final = object()
