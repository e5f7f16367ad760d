# SPDX-License-Identifier: Apache-2.0
"""Registries of OpenTelemetry Weaver as expectations.

Three formats are read: `definition/2`, which people and `heliograph catalog weaver` write, the
older one with `groups`, and `resolved/2.0`, which `weaver registry package` writes. A registry that
imports signals of others has to be packaged first.

A registry states the names of spans in prose. So a span is recognised by its type, by its name if
that is no prose, or by its kind and the attributes that only it requires.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from heliograph._util.files.problems import FileProblem, FileProblems, Where
from heliograph._util.files.yaml_tree import Items, Table, plain, read
from heliograph.apps.verdict.expected import Expectations, Expected, KnownAttribute, pattern
from heliograph.catalog import semconv
from heliograph.catalog.errors import CatalogError
from heliograph.catalog.find import is_path

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

    from heliograph.apps.verdict.expected import SignalKind

_FORMATS: Final = ("definition/2", "resolved/2.0")
_SIGNALS: Final[tuple[tuple[str, SignalKind, str], ...]] = (
    ("spans", "span", "type"),
    ("metrics", "metric", "name"),
    ("events", "event", "name"),
)
_MARK: Final = re.compile(rb"^(file_format|groups)\s*:", re.MULTILINE)
_PACKAGE: Final = "run `weaver registry package`, and name the file that it writes"
# A name as programs write it; anything else is a description.
_LITERAL: Final = re.compile(r"[\w.:/-]+")
_HEAD: Final = 2**16


def is_registry(given: str) -> bool:
    """Return whether a path leads to a registry, not to a catalog of heliograph."""
    path = Path(given)
    if path.is_dir():
        return True
    if not is_path(given) or not path.is_file():
        return False
    with path.open("rb") as file:
        return _MARK.search(file.read(_HEAD)) is not None


def read_registry(given: str) -> Expectations:
    """Return what a registry declares, given its folder or one file."""
    path = Path(given)
    files = sorted(path.rglob("*.y*ml")) if path.is_dir() else [path]
    problems = FileProblems()
    registry = _Registry(problems)
    for file in files:
        tree = read(file, problems)
        if tree is not None:
            registry.add(str(file), tree)
        if problems:  # the other files are likely to have the same
            break
    if not registry.files and not problems:
        fix = f"name a folder with a file whose file_format is {' or '.join(_FORMATS)}"
        problems.append(FileProblem("is no registry", Where(given, 0, 0, ""), fix))
    if problems:
        raise CatalogError(problems)
    found = registry.expectations()
    if problems:
        raise CatalogError(problems)
    return found


class _Registry:
    def __init__(self, problems: FileProblems) -> None:
        self.files = 0
        self._problems = problems
        self._attributes: dict[str, Mapping[str, Any]] = {}
        self._groups: dict[str, list[Any]] = {}
        self._catalog: list[dict[str, Any]] = []  # that of `resolved/2.0`, which refers by number
        self._entries: dict[SignalKind, dict[str, tuple[dict[str, Any], Where]]] = {
            "span": {},
            "metric": {},
            "event": {},
        }

    def add(self, file: str, tree: Table) -> None:
        if "imports" in tree.members:
            where = Where(file, tree.members["imports"].line, 1, "")
            problem = "a registry with 'imports' has to be packaged"
            self._problems.append(FileProblem(problem, where, _PACKAGE))
            return
        if "groups" in tree.members:
            self.files += 1
            for entry, where in _list(file, tree, "groups"):
                self._group(entry, where)
            return
        found = tree.members.get("file_format")
        if found is None or plain(found.node) not in _FORMATS:
            return  # a manifest
        self.files += 1
        for entry, where in _list(file, tree, "attributes"):
            self._named(self._attributes, entry, "key", where)
        for entry, _ in _list(file, tree, "attribute_groups"):
            self._groups[str(entry.get("id"))] = entry.get("attributes") or []
        self._catalog += [entry for entry, _ in _list(file, tree, "attribute_catalog")]
        resolved = tree.members.get("registry")
        whole = resolved.node if resolved is not None else tree
        if isinstance(whole, Table):
            self._signals(file, whole)
        self._refine(file, tree)

    def _group(self, entry: dict[str, Any], where: Where) -> None:
        """Take a group of the older format, which may define attributes where it uses them."""
        refs: list[Any] = []
        for each in entry.get("attributes") or []:
            name = each.get("id") or each.get("ref")
            if "id" in each:
                self._attributes[name] = each
            refs.append({**each, "ref": name})
        if entry.get("extends"):
            refs.insert(0, {"ref_group": entry["extends"]})
        identity = str(entry.get("id"))
        self._groups[identity] = refs
        kind = entry.get("type")
        made = {**entry, "attributes": refs}
        if kind == "span":
            name = identity.removeprefix("span.")
            self._entries["span"][name] = ({**made, "kind": entry.get("span_kind")}, where)
        elif kind == "metric":
            found: dict[str, Any] = {}
            self._named(found, made, "metric_name", where)
            self._entries["metric"].update(dict.fromkeys(found, (made, where)))
        elif kind == "event":
            name = str(entry.get("name") or identity.removeprefix("event."))
            self._entries["event"][name] = ({**made, "name": None}, where)

    def _signals(self, file: str, tree: Table) -> None:
        for section, signal, key in _SIGNALS:
            for entry, where in _list(file, tree, section):
                taken: dict[str, Any] = {}
                self._named(taken, entry, key, where)
                for name in taken:
                    self._entries[signal][name] = (entry, where)

    def _refine(self, file: str, tree: Table) -> None:
        """Let signals carry what their refinements add."""
        for _, signal, _ in _SIGNALS:
            for entry, _ in _list(file, tree, f"{signal}_refinements"):
                base = self._entries[signal].get(str(entry.get("ref")))
                if base is not None:
                    own, more = base[0].get("attributes") or [], entry.get("attributes") or []
                    optional = [{**ref, "requirement_level": "opt_in"} for ref in more]
                    base[0]["attributes"] = [*optional, *own]

    def _named(self, group: dict[str, Any], entry: dict[str, Any], key: str, where: Where) -> None:
        name = entry.get(key)
        if isinstance(name, str):
            group[name] = entry
        else:
            self._problems.append(FileProblem(f"{key!r} is missing", where, f"add {key}: NAME"))

    def expectations(self) -> Expectations:
        found = Expectations()
        for name, attribute in self._attributes.items():
            if (instead := _instead(attribute.get("deprecated"))) is not None:
                found.instead[name] = instead
        for signal, entries in self._entries.items():
            for name, (entry, where) in entries.items():
                try:
                    expected = self._expected(signal, name, entry, where)
                except (AttributeError, LookupError, TypeError, ValueError):
                    problem = f"the {signal} {name!r} is not as the format says"
                    fix = "run `weaver registry check`"
                    self._problems.append(FileProblem(problem, where, fix))
                    continue
                found.of(signal).setdefault(expected.received_as, expected)
        return found

    def _expected(
        self, signal: SignalKind, name: str, entry: dict[str, Any], where: Where
    ) -> Expected:
        known, templates = self._known(entry.get("attributes") or [])
        notes = _notes(entry)
        expected = Expected(
            signal=signal,
            name=name,
            received_as=name,
            attributes=known,
            templates=templates,
            where=where,
            deprecated=_instead(entry.get("deprecated")),
            rare=name.endswith(".exception"),
        )
        if signal == "span":
            expected.kind = str(entry.get("kind") or "")
            note = str((entry.get("name") or {}).get("note") or "").strip()
            if template := notes.get("span_name"):
                expected.pattern = pattern(str(template), known)
            elif _LITERAL.fullmatch(note):
                expected.received_as = note
            else:
                expected.prose = True
        elif signal == "event":
            expected.severity = str(notes.get("severity") or "")
        else:
            expected.unit = str(entry.get("unit") or "")
            expected.instrument = str(entry.get("instrument") or "")
            expected.whole = notes.get("value_type") == "int"
            expected.limit = int(notes.get("cardinality_limit") or expected.limit)
        return expected

    def _known(
        self, refs: Iterable[Any]
    ) -> tuple[dict[str, KnownAttribute], dict[str, KnownAttribute]]:
        merged: dict[str, dict[str, Any]] = {}
        for ref in self._flat(refs, ()):
            name = str(ref.get("ref") or ref.get("key"))
            merged[name] = {**merged.get(name, {}), **ref}
        known: dict[str, KnownAttribute] = {}
        templates: dict[str, KnownAttribute] = {}
        for name, ref in merged.items():
            whole = {**self._attributes.get(name, {}), **ref}
            kind, values = _type(name, whole)
            found = KnownAttribute(
                name,
                kind.removeprefix("template[").removesuffix("]")
                if kind.startswith("template[")
                else kind,
                required=ref.get("requirement_level") == "required",
                values=values,
                deprecated=_instead(whole.get("deprecated")),
            )
            (templates if kind.startswith("template[") else known)[name] = found
        return known, templates

    def _flat(self, refs: Iterable[Any], within: tuple[str, ...]) -> Iterator[dict[str, Any]]:
        """References, after those of the groups that they name, so that the own ones count."""
        for ref in sorted(refs, key=lambda ref: "ref_group" not in ref):
            group = ref.get("ref_group")
            if "base" in ref:
                yield {**self._catalog[ref["base"]], **ref}
            elif group is None:
                yield ref
            elif group not in within:
                yield from self._flat(self._groups.get(group, ()), (*within, group))


def _list(file: str, tree: Table, section: str) -> Iterator[tuple[dict[str, Any], Where]]:
    """Yield the entries of a section, each with its place."""
    member = tree.members.get(section)
    if member is None or not isinstance(member.node, Items):
        return
    for node in member.node.nodes:
        if isinstance(node, Table):
            yield plain(node), Where(file, node.line, node.column, section)


def _notes(entry: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return what heliograph has written into a registry beyond the format."""
    notes: Mapping[str, Any] = (entry.get("annotations") or {}).get("heliograph") or {}
    return notes


def _type(name: str, attribute: Mapping[str, Any]) -> tuple[str, frozenset[object]]:
    """Return an attribute's type, and the closed set of its values."""
    kind = attribute.get("type")
    if isinstance(kind, dict):
        values = [member.get("value") for member in kind.get("members") or ()]
        types = {str: "string", bool: "boolean", int: "int"}
        found = types.get(type(values[0]), "any") if values else "any"
        # Enumerations of OpenTelemetry may grow; those of a heliograph catalog are closed.
        return found, frozenset(values) if _notes(attribute) else frozenset()
    return str(kind or semconv.load().attribute_type(name) or "any"), frozenset()


def _instead(deprecated: Any) -> str | None:
    if not isinstance(deprecated, dict):
        return None
    if deprecated.get("renamed_to"):
        return f"use `{deprecated['renamed_to']}`"
    return str(deprecated.get("note") or "remove it")
