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
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final

from heliograph._util.files.problems import FileProblem, FileProblems, Where
from heliograph._util.files.yaml_tree import Items, Table, plain, read
from heliograph.apps.collect._conformance.expected import (
    Expectations,
    Expected,
    KnownAttribute,
    SignalKind,
    index_spans,
    pattern,
)
from heliograph.catalog._find import installed, is_path
from heliograph.catalog._mapping import semconv
from heliograph.catalog.errors import CatalogError

_FORMATS: Final = ("definition/2", "resolved/2.0")
# The key of an entry that holds the signal's name.
_NAME_KEYS: Final[Mapping[SignalKind, str]] = {"span": "type", "metric": "name", "event": "name"}
_REGISTRY_MARKER: Final = re.compile(rb"^(file_format|groups)\s*:", re.MULTILINE)
_PACKAGE_HINT: Final = "run `weaver registry package` and pass the file that it writes"
# Matches a literal span name. Anything else is a prose description.
_LITERAL: Final = re.compile(r"[\w.:/-]+")
_TEMPLATE_TYPE: Final = re.compile(r"template\[(.+)\]")
_SNIFF_BYTES: Final = 2**16


def is_registry(location: str) -> bool:
    """Return whether a path refers to a Weaver registry rather than a heliograph catalog."""
    path = Path(location)
    if not path.is_dir():
        return is_path(location) and _has_registry_marker(path)
    if not is_path(location) and location in installed():
        # A project's package directory often has the same name as its installed catalog.
        return any(map(_has_registry_marker, _yaml_files(path)))
    return True


def _has_registry_marker(path: Path) -> bool:
    if not path.is_file():
        return False
    with path.open("rb") as file:
        return _REGISTRY_MARKER.search(file.read(_SNIFF_BYTES)) is not None


def _yaml_files(directory: Path) -> list[Path]:
    return sorted(directory.rglob("*.y*ml"))


def read_registry(location: str) -> Expectations:
    """Load a registry from a directory or a single file."""
    path = Path(location)
    problems = FileProblems()
    registry = _Registry(problems)
    for file in _yaml_files(path) if path.is_dir() else [path]:
        tree = read(file, problems)
        if tree is not None:
            registry.add_file(str(file), tree)
        if problems:  # the other files probably have the same problems
            raise CatalogError(problems)
    if not registry.file_count:
        fix = f"specify a directory with a file whose file_format is {' or '.join(_FORMATS)}"
        problems.append(FileProblem("is not a Weaver registry", Where(location, 0, 0, ""), fix))
    expectations = registry.build_expectations()
    if problems:
        raise CatalogError(problems)
    return expectations


@dataclass(frozen=True, slots=True)
class _Declaration:
    """The entry of a span, metric or event, in the format `definition/2`."""

    signal: SignalKind
    name: str
    entry: Mapping[str, Any]
    where: Where


class _Registry:
    """Collects the entries of all files, because an entry may refer to one in any other file."""

    def __init__(self, problems: FileProblems) -> None:
        self.file_count = 0
        self._problems = problems
        self._attributes: dict[str, Mapping[str, Any]] = {}
        self._groups: dict[str, list[Any]] = {}
        self._attribute_catalog: list[dict[str, Any]] = []  # `resolved/2.0` refers to it by index
        self._declarations: dict[tuple[SignalKind, str], _Declaration] = {}
        self._refinements: dict[tuple[SignalKind, str], list[dict[str, Any]]] = defaultdict(list)

    def add_file(self, file: str, tree: Table) -> None:
        """Add the entries of a file. Other files, such as the manifest, are ignored."""
        file_format = tree.members.get("file_format")
        if "imports" in tree.members:
            where = Where(file, tree.members["imports"].line, 1, "")
            problem = "a registry with 'imports' has to be packaged"
            self._problems.append(FileProblem(problem, where, _PACKAGE_HINT))
        elif "groups" in tree.members:
            self.file_count += 1
            for entry, where in _section_entries(file, tree, "groups"):
                with self._reporting_invalid(f"group {entry.get('id')!r}", where):
                    self._add_group(entry, where)
        elif file_format is not None and plain(file_format.node) in _FORMATS:
            self.file_count += 1
            self._add_attributes(file, tree)
            self._add_signals(file, tree)

    def _add_group(self, group: dict[str, Any], where: Where) -> None:
        """Add a group in the older format, which may define attributes inline."""
        refs: list[Any] = [{"ref_group": group["extends"]}] if group.get("extends") else []
        prefix = f"{group['prefix']}." if group.get("prefix") else ""
        for attribute in group.get("attributes") or []:
            if "id" in attribute:
                name = f"{prefix}{attribute['id']}"
                self._attributes[name] = attribute
                refs.append({**attribute, "ref": name})
            else:
                refs.append(attribute)
        group_id = str(group.get("id"))
        self._groups[group_id] = refs
        entry = {**group, "attributes": refs}
        match group.get("type"):
            case "span":
                entry["kind"] = group.get("span_kind")
                self._declare("span", group_id.removeprefix("span."), entry, where)
            case "metric":
                if name := self._require_name(group, "metric_name", where):
                    self._declare("metric", name, entry, where)
            case "event":
                name = str(group.get("name") or group_id.removeprefix("event."))
                self._declare("event", name, entry, where)

    def _add_attributes(self, file: str, tree: Table) -> None:
        for entry, where in _section_entries(file, tree, "attributes"):
            if name := self._require_name(entry, "key", where):
                self._attributes[name] = entry
        for entry, _ in _section_entries(file, tree, "attribute_groups"):
            self._groups[str(entry.get("id"))] = entry.get("attributes") or []
        for entry, _ in _section_entries(file, tree, "attribute_catalog"):
            self._attribute_catalog.append(entry)

    def _add_signals(self, file: str, tree: Table) -> None:
        # `resolved/2.0` nests the sections in `registry` and `refinements`.
        signals = _subtable(tree, "registry") or tree
        resolved_refinements = _subtable(tree, "refinements")
        for signal, name_key in _NAME_KEYS.items():
            for entry, where in _section_entries(file, signals, f"{signal}s"):
                if name := self._require_name(entry, name_key, where):
                    self._declare(signal, name, entry, where)
            for entry, _ in _section_entries(file, tree, f"{signal}_refinements"):
                self._refinements[signal, str(entry.get("ref"))].append(entry)
            if resolved_refinements is not None:
                for entry, _ in _section_entries(file, resolved_refinements, f"{signal}s"):
                    self._refinements[signal, str(entry.get(name_key))].append(entry)

    def _declare(self, signal: SignalKind, name: str, entry: dict[str, Any], where: Where) -> None:
        self._declarations[signal, name] = _Declaration(signal, name, entry, where)

    def _require_name(self, entry: dict[str, Any], key: str, where: Where) -> str:
        """Return an entry's name. If it is missing, report that and return an empty string."""
        name = entry.get(key)
        if isinstance(name, str):
            return name
        self._problems.append(FileProblem(f"{key!r} is missing", where, f"add {key}: NAME"))
        return ""

    @contextmanager
    def _reporting_invalid(self, subject: str, where: Where) -> Iterator[None]:
        """Report an entry that can't be read, and leave the exact diagnosis to Weaver."""
        try:
            yield
        except AttributeError, LookupError, TypeError, ValueError:
            problem = f"the {subject} does not match the registry format"
            self._problems.append(FileProblem(problem, where, "run `weaver registry check`"))

    def build_expectations(self) -> Expectations:
        """Resolve the references between the entries."""
        expectations = Expectations()
        for name, attribute in self._attributes.items():
            if (fix := _deprecation_fix(attribute.get("deprecated"))) is not None:
                expectations.fixes[name] = fix
        for (signal, name), declaration in self._declarations.items():
            with self._reporting_invalid(f"{signal} {name!r}", declaration.where):
                expectations.of(signal)[name] = self._build_expected(declaration)
        return replace(expectations, spans=index_spans(expectations.spans.values()))

    def _build_expected(self, declaration: _Declaration) -> Expected:
        entry = declaration.entry
        resolved = self._resolve_attributes(entry)
        # Telemetry doesn't identify its refinement, so their attributes can only be optional.
        for refinement in self._refinements[declaration.signal, declaration.name]:
            for name, attribute in self._resolve_attributes(refinement).items():
                resolved.setdefault(name, replace(attribute, required=False))
        attributes: dict[str, KnownAttribute] = {}
        templates: dict[str, KnownAttribute] = {}
        for name, attribute in resolved.items():
            if template_type := _TEMPLATE_TYPE.fullmatch(attribute.type):
                templates[name] = replace(attribute, type=template_type[1])
            else:
                attributes[name] = attribute
        expected = Expected(
            signal=declaration.signal,
            name=declaration.name,
            received_as=declaration.name,
            attributes=attributes,
            templates=templates,
            where=declaration.where,
            deprecated=_deprecation_fix(entry.get("deprecated")),
            rare=declaration.name.endswith(".exception"),
        )
        annotations = _annotations(entry)
        if declaration.signal == "span":
            expected.kind = str(entry.get("kind") or "")
            note = str((entry.get("name") or {}).get("note") or "").strip()
            if template := annotations.get("span_name"):
                expected.pattern = pattern(str(template), attributes)
            elif _LITERAL.fullmatch(note):
                expected.received_as = note
            else:
                expected.prose = True
        elif declaration.signal == "event":
            expected.severity = str(annotations.get("severity") or "")
        else:
            expected.unit = str(entry.get("unit") or "")
            expected.instrument = str(entry.get("instrument") or "")
            expected.is_integer = annotations.get("value_type") == "int"
            expected.limit = int(annotations.get("cardinality_limit") or expected.limit)
        return expected

    def _resolve_attributes(self, entry: Mapping[str, Any]) -> dict[str, KnownAttribute]:
        """Return an entry's attributes by name. A reference may override parts of a definition."""
        refs_by_name: dict[str, dict[str, Any]] = defaultdict(dict)
        for ref in self._expand_refs(entry.get("attributes") or [], ()):
            refs_by_name[str(ref.get("ref") or ref.get("key"))].update(ref)
        attributes = {}
        for name, ref in refs_by_name.items():
            definition = {**self._attributes.get(name, {}), **ref}
            type_name, values = _type_and_values(name, definition)
            attributes[name] = KnownAttribute(
                name,
                type_name,
                required=ref.get("requirement_level") == "required",
                values=values,
                deprecated=_deprecation_fix(definition.get("deprecated")),
            )
        return attributes

    def _expand_refs(
        self, refs: Iterable[Any], ancestors: tuple[str, ...]
    ) -> Iterator[dict[str, Any]]:
        """Expand group references. Direct references come last, so they take precedence."""
        for ref in sorted(refs, key=lambda ref: "ref_group" not in ref):
            group = ref.get("ref_group")
            if "base" in ref:
                yield {**self._attribute_catalog[ref["base"]], **ref}
            elif group is None:
                yield ref
            elif group not in ancestors:
                yield from self._expand_refs(self._groups.get(group, ()), (*ancestors, group))


def _subtable(tree: Table, key: str) -> Table | None:
    member = tree.members.get(key)
    return member.node if member is not None and isinstance(member.node, Table) else None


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
    annotations: Mapping[str, Any] = (entry.get("annotations") or {}).get("heliograph") or {}
    return annotations


def _type_and_values(name: str, attribute: Mapping[str, Any]) -> tuple[str, frozenset[object]]:
    """Return an attribute's type, and the closed set of its values."""
    declared_type = attribute.get("type")
    if isinstance(declared_type, dict):
        values = [member.get("value") for member in declared_type.get("members") or ()]
        type_names = {str: "string", bool: "boolean", int: "int"}
        type_name = type_names.get(type(values[0]), "any") if values else "any"
        # OpenTelemetry enums are open, whereas those of a heliograph catalog are closed.
        return type_name, frozenset(values) if _annotations(attribute) else frozenset()
    return str(declared_type or semconv.load().attribute_type(name) or "any"), frozenset()


def _deprecation_fix(deprecated: Any) -> str | None:
    if isinstance(deprecated, str):  # older registries only have a note
        return deprecated
    if not isinstance(deprecated, dict):
        return None
    if deprecated.get("renamed_to"):
        return f"use `{deprecated['renamed_to']}`"
    return str(deprecated.get("note") or "remove it")
