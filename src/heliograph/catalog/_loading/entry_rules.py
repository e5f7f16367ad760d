# SPDX-License-Identifier: Apache-2.0
"""Semantic validation of fields, and the rules shared by all kinds of entries."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from heliograph._util.files.problems import (
    FileProblem,
    FileProblems,
    Where,
    did_you_mean,
    listing,
    nearest,
    shorten,
)
from heliograph._util.files.scalar_shapes import ValidatedMapping, ValidatedValue, kind_of
from heliograph.catalog._conformance import SCALAR_CHECKS
from heliograph.catalog._model import (
    OUTCOME_TYPES,
    SCALAR_TYPES,
    STANDARD_MEASUREMENTS,
    STANDARD_METADATA,
    Deprecation,
    Document,
    ErlangField,
    FieldSpec,
    Stability,
    StaleReferences,
    UnsafeDeclaration,
    Use,
)
from heliograph.catalog._units import intended_ucum_code


@dataclass(slots=True, repr=False, eq=False)
class LoaderState:
    """The loader's state while it validates one catalog file."""

    top: ValidatedMapping
    problems: FileProblems
    fields: dict[str, FieldSpec | None] = field(default_factory=dict)
    """The declared fields by name. An invalid field maps to None."""
    incomplete: bool = False
    """Whether a `from` import failed, so that `fields` may be missing entries."""
    ambiguous: dict[str, str] = field(default_factory=dict)
    """Error messages by field name, for fields that two imported catalogs both declare."""
    imports: list[Document] = field(default_factory=list)
    """The catalogs that fields are imported from."""
    missing_fields: dict[str, FileProblem] = field(default_factory=dict)
    """The fields that the imported catalogs no longer declare in a way that this one can use."""
    renamed: list[FileProblem] = field(default_factory=list)
    """Uses of another catalog's old names."""
    disabled_metrics: dict[str, list[FileProblem]] = field(default_factory=dict)
    """The problems of each metric that doesn't match the other catalogs that it depends on."""
    unsafe_declarations: list[UnsafeDeclaration] = field(default_factory=list)
    """The metrics that are disabled, and the fields that are redacted, to protect their values."""

    @property
    def stale_references(self) -> StaleReferences:
        """The problems that another catalog may have caused, which are tolerated at run time."""
        unresolved = list(self.missing_fields.values())
        for problems in self.disabled_metrics.values():
            unresolved += problems
        return StaleReferences(
            renamed=tuple(self.renamed),
            unresolved=tuple(unresolved),
            disabled_metrics=tuple(self.disabled_metrics),
        )

    @property
    def catalog(self) -> str:
        name: str = self.top.get("catalog", "")
        return name

    @property
    def context(self) -> tuple[FieldSpec, ...]:
        """The fields that applications bind to a context."""
        return tuple([spec for spec in self.fields.values() if spec is not None and spec.context])

    def has_error(self, field: str) -> bool:
        """Return whether an error that affects this field's declaration was already reported."""
        if field in self.fields:
            return self.fields[field] is None
        if self.incomplete:
            return True
        fields = self.top.entry("fields")
        return "fields" in self.top.invalid_keys or bool(nearest(field, fields.invalid_keys))

    def stability(self, entry: ValidatedMapping) -> Stability:
        """Return an entry's stability level, defaulting to the catalog's."""
        stability: Stability = entry.get("stability") or self.top.get("stability", "development")
        return stability

    def exception_detail(self, entry: ValidatedMapping) -> str:
        """Return an entry's `exceptions` setting, defaulting to the catalog's."""
        level: str = entry.get("exceptions") or self.top.get("exceptions", "text")
        return level

    def deprecation(self, entry: ValidatedMapping) -> Deprecation | None:
        if "deprecated" not in entry.members:
            return None
        record = entry.entry("deprecated")
        if "renamed_to" not in record and "note" not in record:
            where = entry.where_of("deprecated")
            self.problems.add("'deprecated' is empty", where, "add renamed_to or note")
        return Deprecation(record.get("renamed_to"), record.get("note"))

    def unit(self, entry: ValidatedMapping) -> str | None:
        """Return an entry's unit, reporting an error if it is a common mistake for a UCUM code."""
        unit: str | None = entry.get("unit")
        if unit is not None and (suggestion := intended_ucum_code(unit)) is not None:
            where = entry.where_of("unit")
            self.problems.add(
                f"{unit!r} is not a valid UCUM code", where, f"did you mean {suggestion!r}?"
            )
            return None
        return unit

    def check_renamings(
        self, members: Mapping[str, ValidatedValue], declared: Iterable[str], noun: str
    ) -> None:
        """Check that each `renamed_to` names a known entry and that the renames have no cycle."""
        targets = {
            name: target for name, validated in members.items() if (target := renamed_to(validated))
        }
        names = set(declared)
        present = sorted(names - targets.keys())
        for name, target in targets.items():
            where = members[name].value.entry("deprecated").where_of("renamed_to")
            if target not in names:
                fix = did_you_mean(target, present, f"name a {noun} of this catalog")
                message = f"unknown {noun} {shorten(target)!r}"
                if noun == "field" and self.imports:
                    self.missing_fields.setdefault(target, FileProblem(message, where, fix))
                else:
                    self.problems.add(message, where, fix)
        for cycle in _find_cycles(targets):
            message = f"circular rename ({', '.join(map(shorten, [*cycle[:9], cycle[0]]))})"
            for name in cycle:
                where = members[name].value.entry("deprecated").where_of("renamed_to")
                fix = f"remove renamed_to from the current {noun}"
                self.problems.add(message, where, fix)


def _find_cycles(targets: Mapping[str, str]) -> Iterator[list[str]]:
    """Yield each cycle in a mapping of old names to new names once."""
    done: set[str] = set()
    for name in targets:
        chain: dict[str, None] = {}
        current = name
        while current in targets and current not in done and current not in chain:
            chain[current] = None
            current = targets[current]
        if current in chain:
            steps = list(chain)
            yield steps[steps.index(current) :]
        done.update(chain)


def renamed_to(validated: ValidatedValue) -> str | None:
    """Return the new name of the entry in `validated`, or None if it hasn't been renamed."""
    if validated.value is None:
        return None
    target: str | None = validated.value.entry("deprecated").get("renamed_to")
    return target


def item_location(validated: ValidatedValue) -> Where:
    """Return the line and column of a list item, with the key path of the list itself."""
    where = validated.where
    return Where(where.file, where.line, where.column, where.path.rpartition("[")[0])


DECLARE_HINT: Final = "declare it in fields"
"""Prefix of the hint for an unknown field whose name doesn't look like a typo."""

AMBIGUOUS_FIELD_HINT: Final = "declare it in this catalog, or remove it from one of the two"
"""The hint for a field that two imported catalogs both declare."""

_NUMERIC_TYPES: Final = frozenset({"int", "float", "number"})


def read_fields(state: LoaderState, imported: Mapping[str, FieldSpec]) -> None:
    """Populate `state.fields` with the imported fields, then with the `fields` section."""
    state.fields.update(imported)
    section = state.top.entry("fields").members
    # Skip the `from` import, which `shared_fields` handles.
    members = {
        name: validated
        for name, validated in section.items()
        if not isinstance(validated.value, str | tuple)
    }
    for name, validated in members.items():
        # Shadowing is allowed because a later version of an imported catalog may add a field with
        # the same name, and that must not break this catalog.
        other = imported[name].catalog if name in imported else None
        state.fields[name] = _parse_field(state, name, validated, hides=other)
    state.check_renamings(members, {**imported, **members}, "field")


def _parse_field(
    state: LoaderState, name: str, validated: ValidatedValue, hides: str | None
) -> FieldSpec | None:
    standard = STANDARD_MEASUREMENTS.get(name) or STANDARD_METADATA.get(name)
    if standard is not None:
        meaning = standard.brief[0].lower() + standard.brief[1:]
        fix = f"remove it if you mean {meaning!r}, otherwise rename your field"
        state.problems.add(f"{name!r} is a standard field", validated.where, fix)
        return None
    entry: ValidatedMapping | None = validated.value
    kind: str | None = entry.get("type") if entry is not None else None
    if entry is None or kind is None:
        return None
    key: str = entry.get("key", name)
    attribute: str | None = entry.get("attribute", f"{state.catalog}.{key}")
    declines_attribute = attribute == "none"
    # These types have no attribute of their own, so only redaction keeps their text private.
    hides_text = declines_attribute and kind in {"exception", "stacktrace"}
    if declines_attribute or ("attribute" not in entry and kind in OUTCOME_TYPES):
        attribute = None
    _check_context(state, entry, kind)
    return FieldSpec(
        name=name,
        key=key,
        type=kind,
        brief=entry.get("brief", ""),
        unit=state.unit(entry),
        attribute=attribute,
        high_cardinality=entry.get("cardinality") == "high",
        sensitive=hides_text or entry.get("sensitivity") == "sensitive",
        examples=tuple(_parse_example(state, example, kind) for example in entry.items("examples")),
        values=_parse_allowed_values(state, entry, kind),
        context=entry.get("context"),
        note=entry.get("note"),
        stability=state.stability(entry),
        deprecated=state.deprecation(entry),
        where=validated.where,
        catalog=state.catalog,
        hides=hides,
        erlang=_parse_erlang_field(state, entry),
        declines_attribute=declines_attribute,
        marked_public=entry.get("sensitivity") == "public",
    )


def _parse_erlang_field(state: LoaderState, entry: ValidatedMapping) -> ErlangField:
    erlang = entry.entry("erlang")
    if "unit" in erlang and entry.get("unit") != "ns":
        message = "a node's time unit can only be converted to ns"
        fix = "set the field's unit to ns, or declare the node's unit as the field's"
        state.problems.add(message, erlang.where_of("unit"), fix)
    if "type" in erlang and entry.get("type") not in SCALAR_CHECKS:
        message = "only a scalar field can be restricted to one type of term"
        state.problems.add(message, erlang.where_of("type"), "use a field of type string or int")
    return ErlangField(
        erlang.get("key"), erlang.get("unit"), erlang.get("nullable", True), erlang.get("type")
    )


def _check_context(state: LoaderState, entry: ValidatedMapping, kind: str) -> None:
    """Check that a field's type and sensitivity are compatible with its `context` setting."""
    if "context" not in entry:
        return
    where = entry.where_of("context")
    if kind in OUTCOME_TYPES:
        fix = "remove context, or bind a string or a number"
        state.problems.add(f"a field of type {kind} can't be bound to a context", where, fix)
    elif entry.get("context") == "baggage":
        if entry.get("sensitivity") == "sensitive":
            message = "a sensitive field can't be propagated as baggage"
            state.problems.add(message, where, "use context: local")
        elif kind not in SCALAR_TYPES:
            message = f"a field of type {kind} can't be propagated as baggage"
            state.problems.add(message, where, "use context: local")


def _parse_allowed_values(
    state: LoaderState, entry: ValidatedMapping, kind: str
) -> tuple[Any, ...]:
    base = kind.removesuffix("[]")
    items = entry.items("values")
    if items and (base not in SCALAR_TYPES or base == "bytes"):
        message = f"'values' is not supported for a field of type {kind}"
        state.problems.add(message, entry.where_of("values"), "remove it")
        return ()
    values: list[Any] = []
    seen: set[tuple[type, object]] = set()
    for validated in items:
        _check_type(state, validated, base)
        typed_value = (type(validated.value), validated.value)  # 1, 1.0 and true compare equal
        if typed_value in seen:
            message = f"{kind_of(validated.value)} is listed twice"
            state.problems.add(message, item_location(validated), "remove one")
        seen.add(typed_value)
        values.append(validated.value)
    return tuple(values)


def _parse_example(state: LoaderState, validated: ValidatedValue, kind: str) -> object:
    base = kind.removesuffix("[]")
    if not isinstance(validated.value, tuple):
        if base != "bytes":  # examples of bytes are written as strings
            _check_type(state, validated, base)
        return validated.value
    if base in SCALAR_TYPES and base == kind:
        fix = "remove the inner brackets"
        state.problems.add(f"a list is not of type {kind}", item_location(validated), fix)
    for item in validated.value:
        if base != "bytes":
            _check_type(state, item, base)
    return tuple(item.value for item in validated.value)


def _check_type(state: LoaderState, validated: ValidatedValue, kind: str) -> None:
    check = SCALAR_CHECKS.get(kind)
    if check is not None and not check(validated.value):
        fix = (
            f'quote it: "{validated.text}"'
            if kind == "string"
            else "change the value or the field's type"
        )
        message = f"{kind_of(validated.value)} is not of type {kind}"
        state.problems.add(message, item_location(validated), fix)


def resolve_uses(state: LoaderState, entry: ValidatedMapping, part: str) -> list[tuple[Use, Where]]:
    """Resolve the field references in `measurements` or `metadata`, with their locations."""
    is_measurement = part == "measurements"
    standard = STANDARD_MEASUREMENTS if is_measurement else STANDARD_METADATA
    uses = []
    for validated in entry.items(part):
        name = validated.value.removesuffix("?")
        # An invalid declaration may shadow a standard field, so look at declarations first.
        field = state.fields[name] if name in state.fields else standard.get(name)
        if field is None:
            if state.has_error(name):
                continue
            problem = _describe_unknown_field(state, name, item_location(validated), is_measurement)
            is_standard = name in STANDARD_MEASUREMENTS or name in STANDARD_METADATA
            if state.imports and not is_standard:
                state.missing_fields.setdefault(name, problem)
                for key in _find_keys_to_hide(state, name):
                    placeholder = _create_placeholder(name, key, is_measurement=is_measurement)
                    uses.append((Use(placeholder, required=False), item_location(validated)))
            else:
                state.problems.add(problem.message, problem.where, problem.fix)
            continue
        if is_measurement and field.type not in _NUMERIC_TYPES:
            message = f"measurement {name!r} is of type {field.type}"
            fix = "measurements must be numeric, so move it to metadata"
            if field.catalog == state.catalog:
                state.problems.add(message, item_location(validated), fix)
            else:
                problem = FileProblem(message, item_location(validated), fix)
                state.missing_fields.setdefault(name, problem)
                field = _create_placeholder(name, field.key, is_measurement=True)
        uses.append(
            (Use(field, required=not validated.value.endswith("?")), item_location(validated))
        )
    return uses


def _find_keys_to_hide(state: LoaderState, name: str) -> list[str]:
    """Return the keys that may hold a sensitive value of a removed or ambiguous imported field."""
    candidates = [document.fields[name] for document in state.imports if name in document.fields]
    return sorted({candidate.key for candidate in candidates if candidate.sensitive}) or [name]


def _create_placeholder(name: str, key: str, *, is_measurement: bool) -> FieldSpec:
    """Stand in for a field that an imported catalog has removed, and that may be sensitive."""
    return FieldSpec(
        name=name,
        key=key,
        type="number" if is_measurement else "any",
        brief="A field that the imported catalogs don't declare",
        sensitive=True,
    )


def _describe_unknown_field(
    state: LoaderState, name: str, where: Where, is_measurement: bool
) -> FileProblem:
    if name in STANDARD_METADATA:
        message = f"standard metadata {name!r} is listed under measurements"
        return FileProblem(message, where, "move it to metadata")
    if name in STANDARD_MEASUREMENTS:
        message = f"standard measurement {name!r} is listed under metadata"
        return FileProblem(message, where, "move it to measurements")
    if name in state.ambiguous:
        return FileProblem(state.ambiguous[name], where, AMBIGUOUS_FIELD_HINT)
    standard = STANDARD_MEASUREMENTS if is_measurement else STANDARD_METADATA
    fix = f"{DECLARE_HINT}: {shorten(name)}: {{...}}"
    fix = did_you_mean(name, [*standard, *state.fields], fix)
    return FileProblem(f"unknown field {shorten(name)!r}", where, fix)


def merge_uses(
    state: LoaderState, uses: Iterable[tuple[Use, Where]], implied: Iterable[FieldSpec] = ()
) -> tuple[Use, ...]:
    """Merge an event's fields and report duplicate keys. The `implied` span fields come last."""
    implied_by_key = {field.key: field for field in implied}
    by_key = dict(implied_by_key)
    combined: dict[str, Use] = {}
    for use, where in uses:
        other = by_key.setdefault(use.key, use.field)
        if use.key not in implied_by_key and use.key not in combined:
            combined[use.key] = use
        elif other == use.field:
            reason = "is implied" if use.key in implied_by_key else "is listed twice"
            fix = "remove it; every span has it" if use.key in implied_by_key else "remove it"
            state.problems.add(f"field {use.field.name!r} {reason}", where, fix)
        else:
            message = f"fields {other.name!r} and {use.field.name!r} have the same key {use.key!r}"
            state.problems.add(message, where, "use one of them, or give one of them another key")
    return (*combined.values(), *map(Use, implied_by_key.values()))


def one_or_many(validated: ValidatedValue | None) -> tuple[ValidatedValue, ...]:
    """Return the valid items of a key that takes either one value or a list."""
    if validated is None or validated.value is None:
        return ()
    return validated.value if isinstance(validated.value, tuple) else (validated,)


def check_field_value(
    field: FieldSpec, value: object, where: Where, problems: FileProblems
) -> None:
    """Report a value that a scalar field can't have."""
    if field.type in SCALAR_CHECKS and not SCALAR_CHECKS[field.type](value):
        message = f"{kind_of(value)} is not of type {field.type}"
        problems.add(message, where, f"use a value of type {field.type}")
    elif field.values and value not in field.values:
        allowed = [str(allowed_value) for allowed_value in field.values]
        fix = did_you_mean(str(value), allowed, f"it has {listing(allowed)}")
        problems.add(f"{kind_of(value)} is not an allowed value of {field.name!r}", where, fix)
