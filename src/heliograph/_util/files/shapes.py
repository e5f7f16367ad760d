# SPDX-License-Identifier: Apache-2.0
"""Schema validation: the shapes of lists and mappings, and validation of whole files.

A `Shape` is the single definition from which a value is validated, its JSON Schema is generated,
and its reference page is written.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

from heliograph._util import former_names
from heliograph._util.files.problems import (
    FileProblems,
    StopReadingError,
    Where,
    did_you_mean,
    nearest,
    shorten,
)
from heliograph._util.files.scalar_shapes import (
    INVALID,
    NOWHERE,
    Shape,
    Text,
    ValidatedMapping,
    ValidatedValue,
    report_mismatch,
)
from heliograph._util.files.yaml_tree import (
    Items,
    Member,
    Node,
    Scalar,
    Table,
    from_plain,
    plain,
    read,
)


@dataclass(slots=True, repr=False, eq=False)
class ListOf(Shape):
    """A list with an optional minimum or exact length."""

    item: Shape
    min_items: int = 0
    length: int | None = None
    """The exact number of items, if it is fixed."""

    def check(self, node: Node, where: Where, problems: FileProblems) -> ValidatedValue:
        if not isinstance(node, Items):
            text = shorten(node.text) if isinstance(node, Scalar) else ""
            fix = f"put it in brackets: [{text or '...'}]"
            if isinstance(node, Table) and isinstance(self.item, Record):
                is_toml = not node.line
                fix = f"write [[{where.path}]]" if is_toml else "start each item with '- '"
            elif isinstance(node, Table) and isinstance(self.item, Text):
                fix = self.item.mapping_fix or fix
            return report_mismatch(node, where, problems, "a list", fix)
        if len(node.nodes) < self.min_items:
            problems.add("the list is empty", where, f"add at least {self.min_items}")
            return INVALID
        if self.length not in {None, len(node.nodes)}:
            problems.add(f"the list has {len(node.nodes)} items", where, f"expected {self.length}")
            return INVALID
        items = []
        for index, item in enumerate(node.nodes):
            location = Where(where.file, item.line, item.column, f"{where.path}[{index}]")
            validated = self.item.check(item, location, problems)
            if validated is not INVALID:
                items.append(validated)
        return ValidatedValue(tuple(items), where)

    def schema(self) -> dict[str, Any]:
        schema: dict[str, Any] = {"type": "array", "items": self.item.schema()}
        if self.min_items:
            schema["minItems"] = self.min_items
        return schema

    def describe(self) -> str:
        return f"[{self.item.describe()}, ...]"


@dataclass(slots=True, repr=False, eq=False)
class Either(Shape):
    """A union that uses `second` for nodes of type `kind`, and `first` for all others."""

    first: Shape
    second: Shape
    kind: type[Scalar | Items | Table] = Items

    def check(self, node: Node, where: Where, problems: FileProblems) -> ValidatedValue:
        shape = self.second if isinstance(node, self.kind) else self.first
        return shape.check(node, where, problems)

    def schema(self) -> dict[str, Any]:
        return {"anyOf": [self.first.schema(), self.second.schema()]}

    def describe(self) -> str:
        return f"{self.first.describe()}, or {self.second.describe()}"


@dataclass(slots=True, repr=False, eq=False)
class MapOf(Shape):
    """A mapping from user-defined names to values of one shape."""

    name: Text
    value: Shape
    may_be_empty: bool = False
    """Whether to accept null as an empty mapping."""
    reserved_key: Key | None = None
    """A reserved key. It is treated as an ordinary name if its value is a mapping."""

    def check(self, node: Node, where: Where, problems: FileProblems) -> ValidatedValue:
        if self.may_be_empty and isinstance(node, Scalar) and node.value is None:
            return ValidatedValue(ValidatedMapping(where), where)
        if not isinstance(node, Table):
            return report_mismatch(
                node,
                where,
                problems,
                "a mapping",
                f"write {self.name.example}: ... below it, indented, or remove it",
            )
        members: dict[str, ValidatedValue] = {}
        invalid_names = set()
        for name, member in node.members.items():
            location = _value_location(where, member)
            name_node = Scalar(name, name, member.line, member.column)
            if reserved_shape := self._reserved_shape(member):
                members[name] = reserved_shape.check(member.node, location, problems)
            elif members and self._is_underindented(member):
                previous = next(reversed(members))
                fix = f"indent it, if it belongs to {shorten(previous)!r}"
                problems.add(f"unexpected key {name!r}", _key_location(where, member), fix)
                members[previous] = ValidatedValue(None, members[previous].where)
            elif self.name.check(name_node, location, problems) is INVALID:
                invalid_names.add(name)
            else:
                # Keep the name even if its value is invalid, so that references to it resolve.
                validated = self.value.check(member.node, location, problems)
                members[name] = ValidatedValue(validated.value, location, validated.text)
        return ValidatedValue(ValidatedMapping(where, members, frozenset(invalid_names)), where)

    def _reserved_shape(self, member: Member) -> Shape | None:
        """Return the shape of the reserved key, or None if the member is an ordinary name."""
        reserved = self.reserved_key
        if reserved is None or member.key != reserved.name or isinstance(member.node, Table):
            return None
        return reserved.shape

    def _is_underindented(self, member: Member) -> bool:
        """Return whether a member looks like a key of the record above it, rather than a name."""
        if not isinstance(self.value, Record) or isinstance(member.node, Table):
            return False
        return self.value.find_key(member.key) is not None

    def schema(self) -> dict[str, Any]:
        schema = {
            "type": ["object", "null"] if self.may_be_empty else "object",
            "propertyNames": {"pattern": f"^(?:{self.name.pattern})$"},
            "additionalProperties": self.value.schema(),
        }
        if self.reserved_key is not None:
            either = {"anyOf": [self.reserved_key.shape.schema(), self.value.schema()]}
            about = {"description": f"{self.reserved_key.brief}."}
            schema["properties"] = {self.reserved_key.name: about | either}
        return schema

    def describe(self) -> str:
        return f"{{{self.name.name}: {self.value.describe()}, ...}}"


@dataclass(slots=True, repr=False, eq=False)
class Key:
    """A key of a `Record`."""

    name: str
    shape: Shape
    brief: str
    required: bool = False
    unless_present: str = ""
    """Another key whose presence makes this required key optional."""
    default_description: str = ""
    """A description of the default, for the documentation."""
    default: Any = None
    """The default value, which is filled in if the key is omitted."""
    synonyms: tuple[str, ...] = ()
    """Names that users often write instead. They are rejected, and this key is suggested."""

    @property
    def documented_default(self) -> str:
        """The default as it appears in the documentation."""
        if self.default_description or self.default is None:
            return self.default_description
        if isinstance(self.default, bool):
            return "true" if self.default else "false"
        return self.default if isinstance(self.default, str) else f"{self.default:g}"


@dataclass(slots=True, repr=False, eq=False)
class Record(Shape):
    """A mapping with a fixed set of keys."""

    name: str
    """The record's name on the reference page."""
    brief: str
    keys: tuple[Key, ...]
    comment_key_pattern: str | None = None
    """A regular expression for additional keys, which serve as comments and are ignored."""
    unknown_key_fixes: tuple[tuple[str, str], ...] = ()
    """Keys that users expect, with what to do instead. `{name}` is the name of the mapping."""

    def check(self, node: Node, where: Where, problems: FileProblems) -> ValidatedValue:
        if not isinstance(node, Table):
            keys = ", ".join(key.name for key in self.keys[:3])
            return report_mismatch(node, where, problems, "a mapping", f"its keys are {keys} ...")
        node = self._rename_former_keys(node, where, problems)
        members: dict[str, ValidatedValue] = {}
        invalid_keys: set[str] = set()
        section: Key | None = None  # the most recent key whose value is a `MapOf`
        for name, member in node.members.items():
            if key := self.find_key(name):
                validated = key.shape.check(member.node, _value_location(where, member), problems)
                if validated is INVALID:
                    invalid_keys.add(name)
                else:
                    members[name] = validated
                if isinstance(key.shape, MapOf):
                    section = key
            elif not self._is_comment_key(name):
                parent = section if _may_belong_to(section, member) else None
                # If that section is empty, its missing indentation has already been reported.
                if parent is None or parent.name not in invalid_keys:
                    invalid_keys |= self._report_unknown_key(member, node, where, parent, problems)
        self._report_missing_keys(node.members.keys() | invalid_keys, where, problems)
        for name, default in self.defaults.items():
            members.setdefault(name, ValidatedValue(default, where))
        return ValidatedValue(ValidatedMapping(where, members, frozenset(invalid_keys)), where)

    def find_key(self, name: str) -> Key | None:
        """Return the key that has this name, if any."""
        return next((key for key in self.keys if key.name == name), None)

    @property
    def defaults(self) -> dict[str, Any]:
        """The default values of all keys that have one."""
        return {key.name: key.default for key in self.keys if key.default is not None}

    def _is_comment_key(self, name: str) -> bool:
        pattern = self.comment_key_pattern
        return pattern is not None and re.fullmatch(pattern, name) is not None

    def _report_missing_keys(self, present: set[str], where: Where, problems: FileProblems) -> None:
        for key in self.keys:
            if key.required and key.name not in present and key.unless_present not in present:
                brief = key.brief[0].lower() + key.brief[1:]
                problems.add(f"missing {key.name!r}", where, f"add {key.name}: {brief}")

    def _rename_former_keys(self, node: Table, where: Where, problems: FileProblems) -> Table:
        """Return the table with its members under their current names.

        Each member retains the key that the file uses, so that errors point to what the user wrote.
        """
        current_names = former_names.KEYS.get(self.name, {})
        if current_names.keys().isdisjoint(node.members):
            return node
        members: dict[str, Member] = {}
        for written_name, member in node.members.items():
            name = current_names.get(written_name, written_name)
            if name == written_name or name not in node.members:
                members[name] = member
            elif plain(member.node) != plain(node.members[name].node):
                problems.add(
                    f"{name!r} and its former name {written_name!r} have different values",
                    _key_location(where, member),
                    f"remove {written_name!r}",
                )
        return replace(node, members=members)

    def _report_unknown_key(
        self,
        member: Member,
        node: Table,
        where: Where,
        likely_section: Key | None,
        problems: FileProblems,
    ) -> set[str]:
        """Report an unknown key, and return the known key that was probably intended, if any.

        The caller uses that to suppress follow-on errors, such as the intended key being missing.
        """
        message = f"unknown key {shorten(member.key)!r}"
        if fix := dict(self.unknown_key_fixes).get(member.key):
            name = where.path.rpartition(".")[2]
            problems.add(message, _key_location(where, member), fix.format(name=name))
            return set()
        for key in self.keys:
            if member.key in key.synonyms and key.name not in node.members:
                problems.add(message, _key_location(where, member), f"did you mean {key.name!r}?")
                return {key.name}
        unused = [key.name for key in self.keys if key.name not in node.members]
        intended = nearest(member.key, unused)[:1]
        if likely_section is not None:
            fallback_fix = f"indent it, if it belongs to {likely_section.name!r}"
            intended = intended or [likely_section.name]
        elif unused:
            fallback_fix = f"{self.name} has {', '.join(unused)}"
        else:
            fallback_fix = "remove it"
        fix = did_you_mean(member.key, unused, fallback_fix)
        problems.add(message, _key_location(where, member), fix)
        return set(intended)

    def schema(self) -> dict[str, Any]:
        properties = {}
        for key in self.keys:
            default = f" Default: {key.documented_default}." if key.documented_default else ""
            properties[key.name] = {"description": f"{key.brief}.{default}", **key.shape.schema()}
        schema: dict[str, Any] = {
            "type": "object",
            "description": f"{self.brief}.",
            "properties": properties,
            "additionalProperties": False,
        }
        if self.comment_key_pattern is not None:
            schema["patternProperties"] = {f"^(?:{self.comment_key_pattern})$": {}}
        if always := [key.name for key in self.keys if key.required and not key.unless_present]:
            schema["required"] = always
        if either := [key for key in self.keys if key.required and key.unless_present]:
            schema["allOf"] = [
                {"anyOf": [{"required": [key.name]}, {"required": [key.unless_present]}]}
                for key in either
            ]
        return schema

    def describe(self) -> str:
        return f"*{self.name}*"

    def records(self) -> Iterator[Record]:
        """Yield this record and all nested records, without duplicates."""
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
        """Yield the reference page's Markdown lines, with one table per record."""
        for record in self.records():
            yield from ("", f"## {record.name.capitalize()}", "", f"{record.brief}.", "")
            yield "| key | value | default | meaning |"
            yield "| --- | --- | --- | --- |"
            for key in record.keys:
                yield _format_table_row(key)


def check_file(
    path: str | os.PathLike[str], record: Record, problems: FileProblems, extra: str = "catalog"
) -> ValidatedMapping | None:
    """Validate a YAML file and return its valid part, or None if it can't be parsed.

    See `yaml_tree.read` for `extra`.
    """
    tree = read(path, problems, extra)
    if tree is None:
        return None
    entry: ValidatedMapping = record.check(tree, Where(os.fspath(path), 1, 1, ""), problems).value
    return entry


def check_values(
    values: Any, record: Record, problems: FileProblems, where: Where = NOWHERE
) -> ValidatedMapping:
    """Validate a parsed TOML table located at `where`, and return its valid part."""
    with suppress(StopReadingError):
        validated = record.check(from_plain(values), where, problems)
        if validated is not INVALID:
            entry: ValidatedMapping = validated.value
            return entry
    return ValidatedMapping(where)


def _format_table_row(key: Key) -> str:
    if not key.required:
        default = key.documented_default
    elif key.unless_present:
        default = f"required, unless `{key.unless_present}` is given"
    else:
        default = "required"
    columns = (f"`{key.name}`", key.shape.describe(), default, key.brief)
    escaped = [column.replace("|", r"\|") for column in columns]
    return f"| {' | '.join(escaped)} |"


def _may_belong_to(section: Key | None, member: Member) -> bool:
    """Return whether an unknown key looks like an under-indented entry of the section above."""
    shape = section.shape if section is not None else None
    if not isinstance(shape, MapOf) or not isinstance(shape.value, Record):
        return False
    is_valid_name = re.fullmatch(shape.name.pattern or "", member.key) is not None
    return is_valid_name and isinstance(member.node, Table)


def _value_location(where: Where, member: Member) -> Where:
    path = f"{where.path}.{shorten(member.key)}" if where.path else shorten(member.key)
    return Where(where.file, member.line, member.column, path)


def _key_location(where: Where, member: Member) -> Where:
    return Where(where.file, member.line, member.column, where.path)
