# SPDX-License-Identifier: Apache-2.0
"""Descriptions of what a file may hold.

A `Shape` describes one kind of value, and has three uses: it checks a node and returns its value,
it writes the JSON Schema, and it writes the words of the reference page. `catalog.grammar`
describes catalogs with shapes, `catalog.config` files of handlers.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from heliograph._util.files.problems import StopReadingError, Where, did_you_mean, nearest, shorten
from heliograph._util.files.scalar_shapes import (
    BROKEN,
    NOWHERE,
    Cell,
    Entry,
    Shape,
    wrong,
)
from heliograph._util.files.yaml_tree import Items, Scalar, Table, read, unplaced

if TYPE_CHECKING:
    from collections.abc import Iterator

    from heliograph._util.files.problems import FileProblems
    from heliograph._util.files.scalar_shapes import (
        Text,
    )
    from heliograph._util.files.yaml_tree import Member, Node


@dataclass(frozen=True, slots=True)
class ListOf(Shape):
    """A list, whose length may be limited."""

    item: Shape
    least: int = 0
    size: int | None = None
    """How many items it must have, if that is fixed."""

    def check(self, node: Node, where: Where, problems: FileProblems) -> Cell:
        if not isinstance(node, Items):
            text = shorten(node.text) if isinstance(node, Scalar) else ""
            fix = f"put it in brackets: [{text or '...'}]"
            if isinstance(node, Table) and isinstance(self.item, Record):
                is_toml = not node.line
                fix = f"write [[{where.path}]]" if is_toml else "begin each item with '- '"
            return wrong(node, where, problems, "a list", fix)
        if len(node.nodes) < self.least:
            problems.add("the list is empty", where, f"name at least {self.least}")
            return BROKEN
        if self.size not in {None, len(node.nodes)}:
            problems.add(f"the list has {len(node.nodes)} items", where, f"write {self.size}")
            return BROKEN
        cells = []
        for index, item in enumerate(node.nodes):
            place = Where(where.file, item.line, item.column, f"{where.path}[{index}]")
            cell = self.item.check(item, place, problems)
            if cell is not BROKEN:
                cells.append(cell)
        return Cell(tuple(cells), where)

    def schema(self) -> dict[str, Any]:
        schema: dict[str, Any] = {"type": "array", "items": self.item.schema()}
        if self.least:
            schema["minItems"] = self.least
        return schema

    def words(self) -> str:
        return f"[{self.item.words()}, ...]"


@dataclass(frozen=True, slots=True)
class Either(Shape):
    """One of two shapes: the second if the node is of `kind`, otherwise the first."""

    first: Shape
    second: Shape
    kind: type[Scalar | Items | Table] = Items

    def check(self, node: Node, where: Where, problems: FileProblems) -> Cell:
        shape = self.second if isinstance(node, self.kind) else self.first
        return shape.check(node, where, problems)

    def schema(self) -> dict[str, Any]:
        return {"anyOf": [self.first.schema(), self.second.schema()]}

    def words(self) -> str:
        return f"{self.first.words()}, or {self.second.words()}"


@dataclass(frozen=True, slots=True)
class MapOf(Shape):
    """A mapping from names that the file chooses to values of one shape."""

    name: Text
    value: Shape
    may_be_empty: bool = False
    """Whether nothing at all stands for no names."""
    besides: Key | None = None
    """A key that is no name, unless its value is a mapping."""

    def check(self, node: Node, where: Where, problems: FileProblems) -> Cell:
        if self.may_be_empty and isinstance(node, Scalar) and node.value is None:
            return Cell(Entry(where), where)
        if not isinstance(node, Table):
            return wrong(
                node,
                where,
                problems,
                "a mapping",
                f"write {self.name.example}: ... below it, indented, or remove it",
            )
        cells: dict[str, Cell] = {}
        misnamed = set()
        for key, member in node.members.items():
            key_node = Scalar(key, key, member.line, member.column)
            place = _below(where, member)
            if self.besides and key == self.besides.name and not isinstance(member.node, Table):
                cells[key] = self.besides.shape.check(member.node, place, problems)
                continue
            if cells and self._is_of_entry_above(key, member.node):
                above = next(reversed(cells))
                fix = f"indent it, if it belongs to {shorten(above)!r}"
                problems.add(f"the key {key!r} among names", _at_key(where, member), fix)
                cells[above] = Cell(None, cells[above].where)
                continue
            if self.name.check(key_node, place, problems) is BROKEN:
                misnamed.add(key)
                continue
            # Keep the name of a faulty value, or every use of the name would be reported, too.
            cell = self.value.check(member.node, place, problems)
            cells[key] = Cell(cell.value, place, cell.text)
        return Cell(Entry(where, cells, frozenset(misnamed)), where)

    def _is_of_entry_above(self, key: str, node: Node) -> bool:
        keys = self.value.keys if isinstance(self.value, Record) else ()
        return not isinstance(node, Table) and any(known.name == key for known in keys)

    def schema(self) -> dict[str, Any]:
        schema = {
            "type": ["object", "null"] if self.may_be_empty else "object",
            "propertyNames": {"pattern": f"^(?:{self.name.pattern})$"},
            "additionalProperties": self.value.schema(),
        }
        if self.besides is not None:
            either = {"anyOf": [self.besides.shape.schema(), self.value.schema()]}
            about = {"description": f"{self.besides.brief}."}
            schema["properties"] = {self.besides.name: about | either}
        return schema

    def words(self) -> str:
        return f"{{{self.name.name}: {self.value.words()}, ...}}"


@dataclass(frozen=True, slots=True)
class Key:
    """A key that a record may have."""

    name: str
    shape: Shape
    brief: str
    required: bool = False
    unless: str = ""
    """A required key may be left out where this one is given."""
    default: str = ""
    """What applies if the key is left out, in words."""
    value: Any = None
    """What applies then, as a value: an entry without the key has it all the same."""

    @property
    def otherwise(self) -> str:
        """What the reference says of a key that is left out."""
        if self.default or self.value is None:
            return self.default
        if isinstance(self.value, bool):
            return "true" if self.value else "false"
        return self.value if isinstance(self.value, str) else f"{self.value:g}"


@dataclass(frozen=True, slots=True)
class Record(Shape):
    """A mapping with known keys."""

    name: str
    """What the reference calls it."""
    brief: str
    keys: tuple[Key, ...]
    remarks: str | None = None
    """A regular expression of further keys, which are for people alone."""

    def check(self, node: Node, where: Where, problems: FileProblems) -> Cell:
        if not isinstance(node, Table):
            keys = ", ".join(key.name for key in self.keys[:3])
            return wrong(node, where, problems, "a mapping", f"its keys are {keys} ...")
        cells = {}
        broken: set[str] = set()
        section: Key | None = None  # the last key that holds names
        for name, member in node.members.items():
            key = next((key for key in self.keys if key.name == name), None)
            if key is None:
                if self.remarks is not None and re.fullmatch(self.remarks, name):
                    continue
                lost = section if _may_belong_to(section, member) else None
                # Of an empty section, it is reported already that its entries lack indentation.
                if lost is None or lost.name not in broken:
                    broken |= self._refuse(member, node, where, lost, problems)
                continue
            place = _below(where, member)
            cell = key.shape.check(member.node, place, problems)
            if isinstance(key.shape, MapOf):
                section = key
            if cell is BROKEN:
                broken.add(name)
            else:
                cells[name] = cell
        for name, value in self.defaults.items():
            cells.setdefault(name, Cell(value, where))
        for key in self.keys:
            if key.required and not {key.name, key.unless} & (node.members.keys() | broken):
                brief = key.brief[0].lower() + key.brief[1:]
                problems.add(f"missing {key.name!r}", where, f"add {key.name}: {brief}")
        return Cell(Entry(where, cells, frozenset(broken)), where)

    @property
    def defaults(self) -> dict[str, Any]:
        """The values of keys that are left out, as far as they have one."""
        return {key.name: key.value for key in self.keys if key.value is not None}

    def _refuse(
        self, member: Member, node: Table, where: Where, lost: Key | None, problems: FileProblems
    ) -> set[str]:
        """Report an unknown key, and return the known one that it was meant for, if that is clear.

        Otherwise the known one would be reported as missing, or what it declares as unknown.
        """
        known = [key.name for key in self.keys if key.name not in node.members]
        near = nearest(member.key, known)[:1] or ([lost.name] if lost is not None else [])
        otherwise = f"{self.name} has {', '.join(known)}" if known else "remove it"
        if lost is not None:
            otherwise = f"indent it, if it belongs to {lost.name!r}"
        fix = did_you_mean(member.key, known, otherwise)
        problems.add(f"unknown key {shorten(member.key)!r}", _at_key(where, member), fix)
        return set(near)

    def schema(self) -> dict[str, Any]:
        properties = {}
        for key in self.keys:
            default = f" Default: {key.otherwise}." if key.otherwise else ""
            properties[key.name] = {"description": f"{key.brief}.{default}", **key.shape.schema()}
        schema: dict[str, Any] = {
            "type": "object",
            "description": f"{self.brief}.",
            "properties": properties,
            "additionalProperties": False,
        }
        if self.remarks is not None:
            schema["patternProperties"] = {f"^(?:{self.remarks})$": {}}
        if always := [key.name for key in self.keys if key.required and not key.unless]:
            schema["required"] = always
        if either := [key for key in self.keys if key.required and key.unless]:
            schema["allOf"] = [
                {"anyOf": [{"required": [key.name]}, {"required": [key.unless]}]} for key in either
            ]
        return schema

    def words(self) -> str:
        return f"*{self.name}*"

    def records(self) -> Iterator[Record]:
        """This record and those within it, each once."""
        seen: dict[str, Record] = {self.name: self}
        pending: list[Any] = [key.shape for key in self.keys]
        while pending:
            shape = pending.pop(0)
            if isinstance(shape, Record):
                if shape.name not in seen:
                    seen[shape.name] = shape
                    pending.extend(key.shape for key in shape.keys)
            elif isinstance(shape, MapOf):
                pending.append(shape.value)
            elif isinstance(shape, ListOf):
                pending.append(shape.item)
            elif isinstance(shape, Either):
                pending += [shape.first, shape.second]
        yield from seen.values()

    def tables(self) -> Iterator[str]:
        """The reference page's tables in Markdown: one for this record, one for each within it."""
        for record in self.records():
            yield from ("", f"## {record.name.capitalize()}", "", f"{record.brief}.", "")
            yield "| key | value | default | meaning |"
            yield "| --- | --- | --- | --- |"
            for key in record.keys:
                default = key.otherwise
                if key.required:
                    unless = f", unless `{key.unless}` is given" if key.unless else ""
                    default = f"required{unless}"
                cells = (f"`{key.name}`", key.shape.words(), default, key.brief)
                yield f"| {' | '.join(cell.replace('|', chr(92) + '|') for cell in cells)} |"


def check_file(
    path: str | os.PathLike[str], record: Record, problems: FileProblems, extra: str = "catalog"
) -> Entry | None:
    """Return the valid part of a YAML file; None if nothing can be read.

    `extra` as for `yaml_tree.read`.
    """
    tree = read(path, problems, extra)
    if tree is None:
        return None
    entry: Entry = record.check(tree, Where(os.fspath(path), 1, 1, ""), problems).value
    return entry


def check_values(
    values: Any, record: Record, problems: FileProblems, where: Where = NOWHERE
) -> Entry:
    """Return the valid part of a TOML table; `where` has the file, and the table's name."""
    with suppress(StopReadingError):
        cell = record.check(unplaced(values), where, problems)
        if cell is not BROKEN:
            entry: Entry = cell.value
            return entry
    return Entry(where)


def _may_belong_to(section: Key | None, member: Member) -> bool:
    """Return whether an unknown key may be an entry of the section above, badly indented."""
    shape = section.shape if section is not None else None
    if not isinstance(shape, MapOf) or not isinstance(shape.value, Record):
        return False
    return bool(re.fullmatch(shape.name.pattern or "", member.key)) and isinstance(
        member.node, Table
    )


def _below(where: Where, member: Member) -> Where:
    path = f"{where.path}.{shorten(member.key)}" if where.path else shorten(member.key)
    return Where(where.file, member.line, member.column, path)


def _at_key(where: Where, member: Member) -> Where:
    return Where(where.file, member.line, member.column, where.path)
