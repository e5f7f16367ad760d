# SPDX-License-Identifier: Apache-2.0
"""YAML read into a tree in which every node knows its line and column.

This module takes the parser's events, not a loader's objects: a loader drops the places, lets the
last of two equal keys win, and expands aliases without a limit. Scalars are resolved by the core
schema of YAML 1.2 (https://yaml.org/spec/1.2.2/#103-core-schema): `yes`, `no`, `on`, `off` and
`1:30` are text, as they look.

The file's size, its depth and the number of its nodes, aliases written out, are limited. Reading
stops at the first problem with a limit or with the syntax. Repeated keys, merge keys and keys that
are not text are reported one by one.
"""

from __future__ import annotations

import math
import os
import re
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from heliograph._util.files.problems import FileProblem, StopReadingError, Where, shorten
from heliograph._util.files.reading_and_writing import MAX_DEPTH, decoded, read_bytes

if TYPE_CHECKING:
    from typing import NoReturn

    from heliograph._util.files.problems import FileProblems


MAX_NODES: Final = 200_000
"""Most nodes, aliases written out. Our choice: a usual catalog of 4 MiB stays below it."""


@dataclass(slots=True, eq=False)
class Scalar:
    """A leaf: its resolved value, and the text it was written as."""

    value: str | int | float | bool | None
    text: str
    line: int
    column: int
    size: int = 1
    height: int = 1


@dataclass(slots=True, eq=False)
class Items:
    """A sequence."""

    line: int
    column: int
    nodes: list[Node] = field(default_factory=list)
    size: int = 1
    height: int = 1


@dataclass(slots=True, eq=False)
class Member:
    """One key of a mapping, its place and its value."""

    key: str
    line: int
    column: int
    node: Node


@dataclass(slots=True, eq=False)
class Table:
    """A mapping, its keys in the order of the file. Of a repeated key, the first value."""

    line: int
    column: int
    members: dict[str, Member] = field(default_factory=dict)
    size: int = 1
    height: int = 1


Node: TypeAlias = Scalar | Items | Table


def plain(node: Node) -> Any:
    """Return the tree as dictionaries, lists and scalars, without places."""
    if isinstance(node, Scalar):
        return node.value
    if isinstance(node, Items):
        return [plain(item) for item in node.nodes]
    return {key: plain(member.node) for key, member in node.members.items()}


def unplaced(value: Any) -> Node:
    """Values from another parser as a tree; every node is in line 0."""
    if isinstance(value, dict):
        members = {key: Member(key, 0, 0, unplaced(each)) for key, each in value.items()}
        return Table(0, 0, members)
    if isinstance(value, list):
        return Items(0, 0, [unplaced(each) for each in value])
    return Scalar(value, str(value), 0, 0)


def read(
    path: str | os.PathLike[str], problems: FileProblems, extra: str = "catalog"
) -> Table | None:
    """Return the mapping that a file holds; what is wrong with it as YAML is added to `problems`.

    None if there is no tree. Otherwise check the tree even if there are problems, to report them
    all.

    `extra` is the extra that PyYAML comes with, for the ImportError where it is missing.
    """
    name = os.fspath(path)
    start = Where(name, 1, 1, "")
    try:
        raw = read_bytes(name)
    except OSError as failure:
        reason = failure.strerror or str(failure)
        problems.append(
            FileProblem(f"cannot be read: {reason}", start, "name a readable YAML file")
        )
        return None
    except ValueError as failure:
        problems.append(FileProblem(str(failure), start, "split it into several files"))
        return None
    return parse(raw, name, problems, extra)


def parse(raw: bytes, file: str, problems: FileProblems, extra: str = "catalog") -> Table | None:
    """Return the mapping that a text holds; what is wrong with it as YAML is added to `problems`.

    `file` is what problems call it; `extra` as for `read`.
    """
    yaml = _yaml(extra)
    try:
        return _tree(yaml, _text(raw, file, problems), file, problems)
    except StopReadingError:
        return None


def _tree(yaml: Any, text: str, file: str, problems: FileProblems) -> Table:
    builder = _Builder(file, problems)
    try:
        for event in yaml.parse(text, Loader=getattr(yaml, "CSafeLoader", yaml.SafeLoader)):
            builder.take(event)
    except yaml.YAMLError as failure:
        line, column, message, fix = explained(failure, text)
        problems.stop(f"not YAML: {message}", Where(file, line + 1, column + 1, ""), fix)
    root = builder.root
    if root is None or (isinstance(root, Scalar) and root.value is None):
        problems.stop("the file is empty", Where(file, 1, 1, ""), "write 'key: value' lines")
    if not isinstance(root, Table):
        where = Where(file, root.line, root.column, "")
        message = f"the file holds {_SHAPE[type(root)]}, not a mapping"
        problems.stop(message, where, "write 'key: value' lines")
    return root


def _text(raw: bytes, file: str, problems: FileProblems) -> str:
    try:
        text = decoded(raw)
    except UnicodeDecodeError as failure:
        body, encoding = failure.object, failure.encoding
        where = _position(file, body[: failure.start].decode(encoding, "replace"))
        message = f"byte 0x{body[failure.start]:02x} is not {encoding.upper()}"
        problems.stop(message, where, "save it as UTF-8")
    if unprintable := _UNPRINTABLE.search(text):
        where = _position(file, text[: unprintable.start()])
        message = f"control character U+{ord(unprintable[0]):04X}"
        problems.stop(message, where, "remove it, or escape it in double quotes")
    return text


# All characters that YAML does not allow, as in PyYAML. They are looked for before parsing, because
# PyYAML's two parsers (libyaml and Python) report them differently.
_UNPRINTABLE: Final = re.compile(
    "[^\t\n\r\x20-\x7e\x85\xa0-\ud7ff\ue000-\ufefe\uff00-\ufffd\U00010000-\U0010ffff]"
)

_SHAPE: Final[dict[type, str]] = {Scalar: "a single value", Items: "a list", Table: "a mapping"}

_CORE_TAGS: Final = {
    f"tag:yaml.org,2002:{name}": name for name in ("str", "int", "float", "bool", "null")
}
_COLLECTION_TAGS: Final = frozenset({"!", "tag:yaml.org,2002:map", "tag:yaml.org,2002:seq"})

_NULLS: Final = frozenset({"", "~", "null", "Null", "NULL"})
_BOOLS: Final = {
    word: word[0] in "tT" for word in ("true", "True", "TRUE", "false", "False", "FALSE")
}
# Integers may have 40 digits: converting thousands of digits takes quadratic time. Longer ones
# become floats, the longest infinity.
_INT: Final = re.compile(r"[-+]?[0-9]{1,40}")
_OCTAL: Final = re.compile(r"0o[0-7]{1,40}")
_HEX: Final = re.compile(r"0x[0-9a-fA-F]{1,40}")
_FLOAT: Final = re.compile(r"[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?")
_INFINITY: Final = re.compile(r"[-+]?\.(inf|Inf|INF)")
_NAN: Final = frozenset({".nan", ".NaN", ".NAN"})


def _resolve(text: str) -> str | int | float | bool | None:
    """Return what a plain scalar means by YAML 1.2's core schema."""
    if text in _NULLS:
        return None
    if text in _BOOLS:
        return _BOOLS[text]
    if _INT.fullmatch(text):
        return int(text)
    if _OCTAL.fullmatch(text) or _HEX.fullmatch(text):
        return int(text, 0)
    if _FLOAT.fullmatch(text):
        return float(text)
    if _INFINITY.fullmatch(text):
        return -math.inf if text.startswith("-") else math.inf
    if text in _NAN:
        return math.nan
    return text


class _Builder:
    """Makes the tree from the parser's events, without recursion."""

    def __init__(self, file: str, problems: FileProblems) -> None:
        self.file = file
        self.problems = problems
        self.root: Node | None = None
        self._documents = 0
        self._nodes = 0
        self._anchors: dict[str, Node] = {}
        self._stack: list[_Open] = []

    def take(self, event: Any) -> None:
        match type(event).__name__:
            case "ScalarEvent":
                line, column = _mark(event)
                value = self._scalar_value(event)
                self._finish(Scalar(value, event.value, line, column), event.anchor)
            case "AliasEvent":
                self._alias(event)
            case "SequenceStartEvent":
                self._open(event, Items(*_mark(event)))
            case "MappingStartEvent":
                self._open(event, Table(*_mark(event)))
            case "SequenceEndEvent" | "MappingEndEvent":
                opened = self._stack.pop()
                self._finish(opened.node, opened.anchor)
            case "DocumentStartEvent":
                self._documents += 1
                if self._documents > 1:
                    self._refuse(event, "a second document", "keep one document in a file")
            case _:  # the stream's start and end, a document's end
                pass

    def _scalar_value(self, event: Any) -> str | int | float | bool | None:
        tag = event.tag
        if tag is None:
            return _resolve(event.value) if event.implicit[0] else event.value
        if tag == "!" or _CORE_TAGS.get(tag) == "str":
            return str(event.value)
        value = _resolve(event.value)
        kind = _CORE_TAGS.get(tag)
        if kind is None:
            self._refuse(event, f"tag {shorten(tag)!r}", "remove it; tags are not used here")
        if {"int": int, "float": float, "bool": bool, "null": type(None)}[kind] is not type(value):
            message = f"{shorten(event.value)!r} is not what its tag says"
            self._refuse(event, message, "remove the tag")
        return value

    def _alias(self, event: Any) -> None:
        target = self._anchors.get(event.anchor)
        if target is None:  # the parser refuses unknown anchors only when composing
            name = f"*{shorten(event.anchor)}"
            fix = f"write &{shorten(event.anchor)} before the value it stands for"
            self._refuse(event, f"alias {name} has no anchor, or lies within it", fix)
        if len(self._stack) + target.height > MAX_DEPTH:
            self._too_deep(event)
        self._count(event, target.size)
        self._place(target, *_mark(event))

    def _open(self, event: Any, node: Items | Table) -> None:
        if event.tag is not None and event.tag not in _COLLECTION_TAGS:
            message = f"tag {shorten(event.tag)!r}"
            self._refuse(event, message, "remove it; tags are not used here")
        if len(self._stack) >= MAX_DEPTH:
            self._too_deep(event)
        self._count(event, 1)
        self._stack.append(_Open(node, event.anchor))

    def _finish(self, node: Node, anchor: str | None) -> None:
        if isinstance(node, Scalar):
            self._count(node, 1)
        if anchor is not None:
            self._anchors[anchor] = node
        self._place(node, node.line, node.column)

    def _place(self, node: Node, line: int, column: int) -> None:
        if not self._stack:
            self.root = node
            return
        parent = self._stack[-1]
        parent.node.size += node.size
        parent.node.height = max(parent.node.height, node.height + 1)
        if isinstance(parent.node, Items):
            parent.node.nodes.append(node)
        elif not parent.has_key:
            parent.key = self._key(parent.node, node, line, column)
            parent.has_key = True
        else:
            parent.has_key = False
            if parent.key is not None:
                key, line, column = parent.key
                parent.node.members[key] = Member(key, line, column, node)

    def _key(self, table: Table, node: Node, line: int, column: int) -> tuple[str, int, int] | None:
        """Return the key that a mapping's next value goes by; None if it is faulty."""
        where = Where(self.file, line, column, self._path())
        if not isinstance(node, Scalar) or node.value is None:
            what = "an empty key" if isinstance(node, Scalar) else f"{_SHAPE[type(node)]} as a key"
            self.problems.add(what, where, "write a name before the colon")
            return None
        if node.text == "<<":
            fix = "write the keys out; merging hides where a key came from"
            self.problems.add("merge key '<<'", where, fix)
            return None
        if (first := table.members.get(node.text)) is not None:
            message = f"second key {shorten(node.text)!r} (first in line {first.line})"
            self.problems.add(message, where, "remove or rename one of them")
            return None
        return node.text, line, column

    def _path(self) -> str:
        path = ""
        for opened in self._stack[:-1]:
            if isinstance(opened.node, Items):
                path += f"[{len(opened.node.nodes)}]"
            else:
                path += f".{shorten(opened.key[0])}" if opened.key is not None else ".?"
        return path.removeprefix(".")

    def _count(self, at: Any, nodes: int) -> None:
        self._nodes += nodes
        if self._nodes > MAX_NODES:
            message = f"more than {MAX_NODES:,} values, with every alias written out"
            self._refuse(at, message, "split the file, or remove aliases")

    def _too_deep(self, at: Any) -> NoReturn:
        self._refuse(at, f"nested deeper than {MAX_DEPTH} levels", "flatten it")

    def _refuse(self, at: Any, message: str, fix: str) -> NoReturn:
        line, column = (at.line, at.column) if isinstance(at, Scalar) else _mark(at)
        self.problems.stop(message, Where(self.file, line, column, ""), fix)


@dataclass(slots=True, eq=False)
class _Open:
    """A collection whose end has not been parsed yet."""

    node: Items | Table
    anchor: str | None
    key: tuple[str, int, int] | None = None
    """Of a mapping, the key whose value comes next, with its place. None if the key is faulty."""
    has_key: bool = False


def _yaml(extra: str) -> Any:
    """PyYAML, imported on first use, so that programs without YAML files don't need it."""
    try:
        import yaml
    except ImportError:
        message = f'reading YAML needs PyYAML: pip install "heliograph[{extra}]"'
        raise ImportError(message, name="yaml") from None
    return yaml


def _mark(event: Any) -> tuple[int, int]:
    return event.start_mark.line + 1, event.start_mark.column + 1


def _position(file: str, before: str) -> Where:
    """Return where the text after `before` begins."""
    line_start = before.rfind("\n") + 1
    return Where(file, before.count("\n") + 1, len(before) - line_start + 1, "")


_LINE_END: Final = re.compile("\r\n|[\r\n\x85\u2028\u2029]")  # where PyYAML ends lines
_PAIR: Final = re.compile(r":(\s|$)")
_NO_ENTRY: Final = re.compile("expected (key|<block end>|'-' indicator)")
_QUOTE: Final = "put the whole text in quotes"
_PAIR_WANTED: Final = "write 'key: value', with a space behind the colon"


def explained(failure: Any, text: str) -> tuple[int, int, str, str]:
    """Return the line and column of a mistake, from 0; what it is; the fix.

    The parser names the place where it could not go on. The mistake is often earlier: in the line
    above, or where a quote was opened.
    """
    mark = failure.problem_mark or failure.context_mark
    problem: str = failure.problem
    context: str = failure.context or ""
    opened = failure.context_mark or mark
    row, column = mark.line, mark.column
    lines = [*_LINE_END.split(text), ""]
    line = lines[row]
    if line[column : column + 1] == "\t":
        return row, column, "a tab where spaces belong", "indent with spaces"
    if "quoted" in context and "end of stream" in problem:
        return opened.line, opened.column, "a quote that nothing closes", "close it"
    if "flow" in context and opened.line < row:
        if lines[opened.line].rstrip().endswith((",", "[", "{")):  # meant to have several lines
            fix = f"write it, or close the bracket of line {opened.line + 1}"
            return row, column, "a comma is missing before this", fix
        return opened.line, opened.column, "a bracket that nothing closes", "close it"
    if "cannot start any token" in problem:
        return row, column, f"{line[column]!r} begins no text", _QUOTE
    if line[column : column + 1] == ":" and _PAIR.search(line[:column]):
        return row, column, "a colon within a text", _QUOTE
    if "simple key" in context:
        return opened.line, opened.column, "a line without a key", _PAIR_WANTED
    if "mapping values" in problem:
        return _split_text(lines, row)
    if _NO_ENTRY.search(problem):
        if line[:column].strip():
            return row, column, "text behind the end of a value", _QUOTE
        fix = "indent it like the entries that it belongs to"
        return row, column, "no line above is indented like this one", fix
    what = f"{context}, {problem}" if context else problem
    return row, column, what, "check quotes, colons and indentation here"


def _split_text(lines: list[str], row: int) -> tuple[int, int, str, str]:
    """Explain a key in a line that the parser takes for more of the text above."""
    above = max((number for number in range(row) if lines[number].strip()), default=row)
    if _PAIR.search(lines[above]):
        fix = "indent both lines alike"
        return row, _indentation(lines[row]), "indented deeper than the line above", fix
    return above, _indentation(lines[above]), "a line without a key", _PAIR_WANTED


def _indentation(line: str) -> int:
    return len(line) - len(line.lstrip())
