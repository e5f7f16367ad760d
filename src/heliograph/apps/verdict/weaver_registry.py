# SPDX-License-Identifier: Apache-2.0
"""Load OpenTelemetry Weaver semantic convention registries as expectations.

Three formats are supported: `definition/2`, which is written by hand or by `heliograph catalog
weaver`; the older format with `groups`; and `resolved/2.0`, which `weaver registry package`
writes. A registry that imports signals from other registries must be packaged first.

Registries describe span names in prose. A span is therefore matched by its type, by its name if
that is a literal, or by its kind and required attributes.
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
_REGISTRY_MARKER: Final = re.compile(rb"^(file_format|groups)\s*:", re.MULTILINE)
_PACKAGE_HINT: Final = "run `weaver registry package` and pass the file that it writes"
# Matches a literal span name. Anything else is a prose description.
_LITERAL: Final = re.compile(r"[\w.:/-]+")
_SNIFF_BYTES: Final = 2**16


def is_registry(location: str) -> bool:
    """Return whether a path refers to a Weaver registry rather than a heliograph catalog."""
    path = Path(location)
    if path.is_dir():
        return True
    if not is_path(location) or not path.is_file():
        return False
    with path.open("rb") as file:
        return _REGISTRY_MARKER.search(file.read(_SNIFF_BYTES)) is not None


def read_registry(location: str) -> Expectations:
    """Load a registry from a directory or a single file."""
    path = Path(location)
    files = sorted(path.rglob("*.y*ml")) if path.is_dir() else [path]
    problems = FileProblems()
    registry = _Registry(problems)
    for file in files:
        tree = read(file, problems)
        if tree is not None:
            registry.add(str(file), tree)
        if problems:  # the other files probably have the same problems
            break
    if not registry.files and not problems:
        fix = f"specify a directory with a file whose file_format is {' or '.join(_FORMATS)}"
        problems.append(FileProblem("is not a Weaver registry", Where(location, 0, 0, ""), fix))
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
        self._catalog: list[dict[str, Any]] = []  # `resolved/2.0` refers to these by index
        self._entries: dict[SignalKind, dict[str, tuple[dict[str, Any], Where]]] = {
            "span": {},
            "metric": {},
            "event": {},
        }

    def add(self, file: str, tree: Table) -> None:
        if "imports" in tree.members:
            where = Where(file, tree.members["imports"].line, 1, "")
            problem = "a registry with 'imports' has to be packaged"
            self._problems.append(FileProblem(problem, where, _PACKAGE_HINT))
            return
        if "groups" in tree.members:
            self.files += 1
            for entry, where in _section_entries(file, tree, "groups"):
                self._group(entry, where)
            return
        found = tree.members.get("file_format")
        if found is None or plain(found.node) not in _FORMATS:
            return  # a manifest
        self.files += 1
        for entry, where in _section_entries(file, tree, "attributes"):
            self._add_by_key(self._attributes, entry, "key", where)
        for entry, _ in _section_entries(file, tree, "attribute_groups"):
            self._groups[str(entry.get("id"))] = entry.get("attributes") or []
        self._catalog += [entry for entry, _ in _section_entries(file, tree, "attribute_catalog")]
        resolved = tree.members.get("registry")
        root = resolved.node if resolved is not None else tree
        if isinstance(root, Table):
            self._signals(file, root)
        self._refine(file, tree)

    def _group(self, entry: dict[str, Any], where: Where) -> None:
        """Add a group in the older format, which may define attributes inline."""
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
        group = {**entry, "attributes": refs}
        if kind == "span":
            name = identity.removeprefix("span.")
            self._entries["span"][name] = ({**group, "kind": entry.get("span_kind")}, where)
        elif kind == "metric":
            found: dict[str, Any] = {}
            self._add_by_key(found, group, "metric_name", where)
            self._entries["metric"].update(dict.fromkeys(found, (group, where)))
        elif kind == "event":
            name = str(entry.get("name") or identity.removeprefix("event."))
            self._entries["event"][name] = ({**group, "name": None}, where)

    def _signals(self, file: str, tree: Table) -> None:
        for section, signal, key in _SIGNALS:
            for entry, where in _section_entries(file, tree, section):
                taken: dict[str, Any] = {}
                self._add_by_key(taken, entry, key, where)
                for name in taken:
                    self._entries[signal][name] = (entry, where)

    def _refine(self, file: str, tree: Table) -> None:
        """Add the attributes of refinements to their base signals as opt-in attributes."""
        for _, signal, _ in _SIGNALS:
            for entry, _ in _section_entries(file, tree, f"{signal}_refinements"):
                base = self._entries[signal].get(str(entry.get("ref")))
                if base is not None:
                    base_refs, extra_refs = (
                        base[0].get("attributes") or [],
                        entry.get("attributes") or [],
                    )
                    optional = [{**ref, "requirement_level": "opt_in"} for ref in extra_refs]
                    base[0]["attributes"] = [*optional, *base_refs]

    def _add_by_key(
        self, group: dict[str, Any], entry: dict[str, Any], key: str, where: Where
    ) -> None:
        name = entry.get(key)
        if isinstance(name, str):
            group[name] = entry
        else:
            self._problems.append(FileProblem(f"{key!r} is missing", where, f"add {key}: NAME"))

    def expectations(self) -> Expectations:
        found = Expectations()
        for name, attribute in self._attributes.items():
            if (replacement := _deprecation_fix(attribute.get("deprecated"))) is not None:
                found.fixes[name] = replacement
        for signal, entries in self._entries.items():
            for name, (entry, where) in entries.items():
                try:
                    expected = self._build_expected(signal, name, entry, where)
                except (AttributeError, LookupError, TypeError, ValueError):
                    problem = f"the {signal} {name!r} does not match the registry format"
                    fix = "run `weaver registry check`"
                    self._problems.append(FileProblem(problem, where, fix))
                    continue
                found.of(signal).setdefault(expected.received_as, expected)
        return found

    def _build_expected(
        self, signal: SignalKind, name: str, entry: dict[str, Any], where: Where
    ) -> Expected:
        known, templates = self._resolve_attributes(entry.get("attributes") or [])
        notes = _annotations(entry)
        expected = Expected(
            signal=signal,
            name=name,
            received_as=name,
            attributes=known,
            templates=templates,
            where=where,
            deprecated=_deprecation_fix(entry.get("deprecated")),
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
            expected.is_integer = notes.get("value_type") == "int"
            expected.limit = int(notes.get("cardinality_limit") or expected.limit)
        return expected

    def _resolve_attributes(
        self, refs: Iterable[Any]
    ) -> tuple[dict[str, KnownAttribute], dict[str, KnownAttribute]]:
        merged: dict[str, dict[str, Any]] = {}
        for ref in self._expand_refs(refs, ()):
            name = str(ref.get("ref") or ref.get("key"))
            merged[name] = {**merged.get(name, {}), **ref}
        known: dict[str, KnownAttribute] = {}
        templates: dict[str, KnownAttribute] = {}
        for name, ref in merged.items():
            definition = {**self._attributes.get(name, {}), **ref}
            kind, values = _type(name, definition)
            found = KnownAttribute(
                name,
                kind.removeprefix("template[").removesuffix("]")
                if kind.startswith("template[")
                else kind,
                required=ref.get("requirement_level") == "required",
                values=values,
                deprecated=_deprecation_fix(definition.get("deprecated")),
            )
            (templates if kind.startswith("template[") else known)[name] = found
        return known, templates

    def _expand_refs(
        self, refs: Iterable[Any], ancestors: tuple[str, ...]
    ) -> Iterator[dict[str, Any]]:
        """Expand group references. Direct references come last, so they take precedence."""
        for ref in sorted(refs, key=lambda ref: "ref_group" not in ref):
            group = ref.get("ref_group")
            if "base" in ref:
                yield {**self._catalog[ref["base"]], **ref}
            elif group is None:
                yield ref
            elif group not in ancestors:
                yield from self._expand_refs(self._groups.get(group, ()), (*ancestors, group))


def _section_entries(
    file: str, tree: Table, section: str
) -> Iterator[tuple[dict[str, Any], Where]]:
    """Yield the entries of a section with their locations."""
    member = tree.members.get(section)
    if member is None or not isinstance(member.node, Items):
        return
    for node in member.node.nodes:
        if isinstance(node, Table):
            yield plain(node), Where(file, node.line, node.column, section)


def _annotations(entry: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return an entry's heliograph-specific annotations."""
    notes: Mapping[str, Any] = (entry.get("annotations") or {}).get("heliograph") or {}
    return notes


def _type(name: str, attribute: Mapping[str, Any]) -> tuple[str, frozenset[object]]:
    """Return an attribute's type, and the closed set of its values."""
    kind = attribute.get("type")
    if isinstance(kind, dict):
        values = [member.get("value") for member in kind.get("members") or ()]
        types = {str: "string", bool: "boolean", int: "int"}
        found = types.get(type(values[0]), "any") if values else "any"
        # OpenTelemetry enums are open, whereas those of a heliograph catalog are closed.
        return found, frozenset(values) if _annotations(attribute) else frozenset()
    return str(kind or semconv.load().attribute_type(name) or "any"), frozenset()


def _deprecation_fix(deprecated: Any) -> str | None:
    if not isinstance(deprecated, dict):
        return None
    if deprecated.get("renamed_to"):
        return f"use `{deprecated['renamed_to']}`"
    return str(deprecated.get("note") or "remove it")
