# SPDX-License-Identifier: Apache-2.0
"""Find the Python names that the manual documents.

A name is documented if the API reference lists it, or if a guide or an example imports it. A
class's members are those that its entry shows. Members that only a guide's code uses can't be
traced to their class, so the tests of that guide cover them instead.

Like `api_snapshot.py`, this module runs with a release's heliograph.
"""

from __future__ import annotations

import ast
import dataclasses
import enum
import functools
import inspect
import itertools
import re
import sys
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

import heliograph
from heliograph import partisan

DIRECTIVE = re.compile(
    r"^\.\. (?P<kind>\w+):: (?P<name>[\w.]+)(?P<parentheses>\(\))?\n"
    r"(?P<body>(?: {3}.*\n|\n(?= {3}))*)",
    re.MULTILINE,
)
OPTION = re.compile(r"^ {3}:([\w-]+):(.*(?:\n {6}\w.*)*)", re.MULTILINE)
IMPORT = re.compile(r"^ *from heliograph[\w.]* import (?:\([^)]*\)|.+)", re.MULTILINE)


@dataclass(frozen=True)
class Entry:
    """A documented name.

    Attributes:
        module: The module from which users import it.
        name: Its name in that module.
        shows_signature: Whether the API reference shows how to call it.
        body: The options and nested directives of its entry in the API reference.
    """

    module: str
    name: str
    shows_signature: bool = False
    body: str = ""


def find_entries(source_tree: Path) -> list[Entry]:
    """Return the documented names of a source tree, sorted by module and name."""
    listed = list(_read_reference(source_tree))
    if not listed:
        raise ValueError(f"the API reference in {source_tree} has no entries")
    entries = {(entry.module, entry.name): entry for entry in _read_imports(source_tree)}
    entries |= {(entry.module, entry.name): entry for entry in listed}
    return [entries[key] for key in sorted(entries)]


def _read_reference(source_tree: Path) -> Iterator[Entry]:
    for page in (source_tree / "docs" / "reference").rglob("*.md"):
        module = ""
        for directive in DIRECTIVE.finditer(page.read_text("utf-8")):
            if directive["kind"] in {"automodule", "currentmodule"}:
                module = directive["name"]
                continue
            has_signature = directive["kind"] not in {"autodata", "exception"}
            shows_signature = has_signature and not directive["parentheses"]
            yield Entry(module, directive["name"], shows_signature, directive["body"])


def _read_imports(source_tree: Path) -> Iterator[Entry]:
    docs = source_tree / "docs"
    guides = [
        page
        for page in docs.rglob("*.md")
        if page.relative_to(docs).parts[0] not in {"_build", "contributing"}
    ]
    for path in [source_tree / "README.md", *guides, *source_tree.glob("examples/**/*.py")]:
        for statement in IMPORT.findall(path.read_text("utf-8")):
            [node] = ast.parse(statement.strip()).body
            yield from (Entry(node.module, imported.name) for imported in node.names)


def read_unlisted(source_tree: Path) -> Mapping[str, set[str]]:
    """Return the parameters and attributes that the API reference omits, by function or class."""
    extension = source_tree / "docs" / "_ext" / "api_signatures.py"
    for node in ast.parse(extension.read_bytes()).body:  # importing it would need Sphinx
        if isinstance(node, ast.Assign) and ast.unparse(node.targets[0]) == "UNLISTED":
            return ast.literal_eval(node.value)
    raise ValueError(f"{extension} doesn't define UNLISTED")


def find_documented_members(entry: Entry, owner: type) -> set[str]:
    """Return the members of a class that its entry shows."""
    options = {name: set(re.findall(r"\w+", value)) for name, value in OPTION.findall(entry.body)}
    members = set(options.get("members", ()))
    if "members" in options and not members:
        for base in _own_classes(owner) if "inherited-members" in options else [owner]:
            members |= _find_members_with_docstring(base)
    members -= options.get("exclude-members", set())
    members.update(re.findall(r"autoattribute:: (\w+)", entry.body))

    _, _, attributes = inspect.cleandoc(owner.__doc__ or "").partition("\nAttributes:\n")
    section = re.split(r"\n(?=\S)", attributes)[0]
    members.update(re.findall(r"^ {4}(\w+):", section, re.MULTILINE))
    if issubclass(owner, enum.Enum):
        members.update(owner.__members__)
    if dataclasses.is_dataclass(owner) and entry.shows_signature:
        members.update(field.name for field in dataclasses.fields(owner) if field.init)

    # These two entries refer to other entries instead of repeating them.
    if entry.name == "Telemetry":
        members.update(heliograph.__all__)
    elif entry.name == "BlockingNode":
        node_entry = Entry(entry.module, "Node", body="   :members:")
        members |= find_documented_members(node_entry, partisan.Node)
    return {name for name in members & list_members(owner) if not name.startswith("_")}


def list_members(owner: type) -> set[str]:
    """Return all members of a class, including the attributes that only its instances have."""
    assigned = [name for base in _own_classes(owner) for name, _ in _find_attributes(base)]
    return {*dir(owner), *assigned}


def _own_classes(owner: type) -> list[type]:
    return [base for base in owner.__mro__ if base.__module__.startswith("heliograph")]


def _find_members_with_docstring(owner: type) -> set[str]:
    members = {name for name, has_docstring in _find_attributes(owner) if has_docstring}
    for name, member in vars(owner).items():
        is_code = inspect.isroutine(member) or isinstance(member, property)
        if is_code and inspect.getdoc(getattr(owner, name, None)):
            members.add(name)
    return members


@functools.cache
def _find_attributes(owner: type) -> list[tuple[str, bool]]:
    """Return each attribute that a class or its methods assign, and whether a docstring follows."""
    definition = _find_definition(owner)
    if definition is None:  # the class was created at runtime
        return []
    attributes = []
    for node in ast.walk(definition):
        statements = getattr(node, "body", None)
        if not isinstance(statements, list):
            continue
        for statement, following in itertools.zip_longest(statements, statements[1:]):
            if not isinstance(statement, ast.Assign | ast.AnnAssign):
                continue
            target = statement.targets[0] if isinstance(statement, ast.Assign) else statement.target
            prefix = "" if node is definition else r"self\."
            if match := re.fullmatch(rf"{prefix}(\w+)", ast.unparse(target)):
                attributes.append((match[1], _is_docstring(following)))
    return attributes


def _find_definition(owner: type) -> ast.ClassDef | None:
    """Return a class's statement, which for a public class is not in its `__module__`."""
    for name, module in list(sys.modules.items()):
        if name.startswith("heliograph") and vars(module).get(owner.__name__) is owner:
            source = inspect.getsource(module)
            if f"class {owner.__name__}" in source:
                for node in ast.parse(source).body:
                    if isinstance(node, ast.ClassDef) and node.name == owner.__name__:
                        return node
    return None


def _is_docstring(statement: ast.stmt | None) -> bool:
    return isinstance(statement, ast.Expr) and isinstance(statement.value, ast.Constant)
