# SPDX-License-Identifier: Apache-2.0
"""Schema inheritance: which fields and settings a class receives from its bases.

A field keeps the settings of the class that declares it. Only a *variant* of that class can change
them: a subclass, or a mixin that a subclass lists before it. An unrelated schema never does,
wherever it stands in the method resolution order (MRO).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from collections.abc import Mapping as MappingOf
from dataclasses import replace
from typing import Any, Final, NamedTuple

from heliograph.modboss._object_types import READ_LIMITS, WRITE_LIMITS, ObjectType
from heliograph.modboss._schemas.combined_values import normalize_references
from heliograph.modboss._schemas.mapping_options import JOINING, Definition
from heliograph.modboss._schemas.settings import Settings, limits
lazy from heliograph.modboss._schemas.field import Field

_CODEC_DEFAULTS: Final = ("word_order", "byte_order", "missing")
"""The schema options that are defaults for its fields' codecs."""


class ClassBody(NamedTuple):
    """What one schema class declares, without anything that it inherits."""

    options: MappingOf[str, Any]
    """The class keywords that are valid and not None."""
    attributes: frozenset[str]
    """All names that the body assigns. They replace or remove inherited fields."""
    fields: MappingOf[str, Field[Any]]
    """The fields by attribute."""
    reused: frozenset[str] = frozenset()
    """The attributes whose fields were taken from another schema."""


class _Declaration(NamedTuple):
    owner: type
    field: Field[Any]


class Hierarchy:
    """The bases of a new schema class.

    Args:
        schema: The new class.
        bodies: The body of every schema class in its MRO, in that order, starting with its own.
    """

    def __init__(self, schema: type, bodies: MappingOf[type, ClassBody]) -> None:
        self._schema = schema
        self._bodies = bodies
        self._scopes: dict[type, list[type]] = {}

    # -- Fields -----------------------------------------------------------------------------------

    def inherit_field(self, attribute: str) -> Field[Any] | None:
        """Return the field that the class inherits, or None if it was replaced or removed."""
        declaration = self._find_declaration(attribute)
        if declaration is None:
            return None
        owner, field = declaration
        definition = field.definition
        scope = self._scope(owner)
        variants = scope[: scope.index(owner)]

        defaults = dict(definition.defaults or {})
        for variant in reversed(variants):
            options = self._bodies[variant].options if variant in self._bodies else {}
            defaults |= {name: options[name] for name in _CODEC_DEFAULTS if name in options}
        if attribute in self._bodies[owner].reused:
            methods = {**definition.methods, **self.find_methods(definition, variants)}
        else:
            methods = self.find_methods(definition, scope)

        if defaults == definition.defaults and methods == definition.methods:
            return field
        return field.with_definition(replace(definition, defaults=defaults, methods=methods))

    def find_methods(self, definition: Definition, classes: Sequence[type]) -> dict[str, Any]:
        """Look up a definition's `encode_NAME` and `decode_NAME` methods in `classes`."""
        methods: dict[str, Any] = {}
        if not isinstance(definition.codec, str):
            return methods
        for name in (f"encode_{definition.codec}", f"decode_{definition.codec}"):
            owner = next((cls for cls in classes if name in vars(cls)), None)
            if owner is not None:
                method = vars(owner)[name]
                bind = getattr(type(method), "__get__", None)
                methods[name] = method if bind is None else bind(method, None, self._schema)
        return methods

    def find_replacement(self, attribute: str) -> Any:
        """Return the value with which a class has removed an inherited field, usually None."""
        return next(
            vars(cls).get(attribute)
            for cls, body in self._bodies.items()
            if attribute in body.attributes
        )

    def _find_declaration(self, attribute: str) -> _Declaration | None:
        """Return the first field in the MRO that no subclass of its class replaces or removes."""
        assigning: list[type] = []
        for cls, body in self._bodies.items():
            if attribute in body.fields and not any(issubclass(other, cls) for other in assigning):
                return _Declaration(cls, body.fields[attribute])
            if attribute in body.attributes:
                assigning.append(cls)
        return None

    def _scope(self, owner: type) -> list[type]:
        """Return the classes that can affect the fields that `owner` declares, in MRO order."""
        if owner not in self._scopes:
            related = set(owner.__mro__)
            for cls in self._bodies:
                if issubclass(cls, owner):
                    related.add(cls)
                    for base in cls.__bases__:
                        if self._is_mixin_for(owner, base):
                            related.update(base.__mro__)
            self._scopes[owner] = [cls for cls in self._schema.__mro__ if cls in related]
        return self._scopes[owner]

    def _is_mixin_for(self, owner: type, base: type) -> bool:
        """Return whether `base` only adds settings or methods to `owner`, and no fields."""
        return all(
            issubclass(owner, cls)
            for cls in base.__mro__
            if cls in self._bodies and self._bodies[cls].fields
        )

    # -- Settings ---------------------------------------------------------------------------------

    def inherit_settings(self, first_base: Settings) -> Settings:
        """Add the request limits, connection defaults and notes of the other bases to the first's.

        The codec defaults, which only apply to new fields, remain those of the first base.
        """
        if len(self._schema.__bases__) == 1:
            return first_base
        settings = first_base
        for body in reversed(list(self._bodies.values())):
            options = {name: body.options.get(name) for name in ("connection", "about")}
            settings, _ = settings.changed(options)
        read_limits = self._lowest_limits("max_batch_reads", READ_LIMITS)
        write_limits = self._lowest_limits("max_batch_writes", WRITE_LIMITS)
        return settings._replace(
            read_limits=frozendict({**settings.read_limits, **read_limits}),
            write_limits=frozendict({**settings.write_limits, **write_limits}),
        )

    def _lowest_limits(
        self, option: str, protocol_limits: MappingOf[ObjectType, int]
    ) -> dict[ObjectType, int]:
        """Return the lowest limits that the bases declare, because a request may span them all."""
        unset = dict.fromkeys(protocol_limits, 0)
        declared = {
            cls: limits(option, body.options[option], unset)[0]
            for cls, body in self._bodies.items()
            if option in body.options
        }
        lowest: dict[ObjectType, int] = {}
        for object_type in protocol_limits:
            classes = [cls for cls in declared if declared[cls][object_type]]
            if classes:
                lowest[object_type] = min(
                    declared[cls][object_type] for cls in _without_ancestors(classes)
                )
        return lowest

    # -- Conflicts --------------------------------------------------------------------------------

    def describe_conflicts(self) -> Iterator[str]:
        """Yield a warning wherever the MRO picks one of two unrelated bases' declarations."""
        if len(self._schema.__bases__) > 1:
            yield from self._describe_unit_conflict()
            yield from self._describe_replaced_inputs()

    def describe_numbering_conflict(self) -> Iterator[str]:
        """Yield an error if new fields are zero-based by default although a base's aren't."""
        if "first_address" in self._bodies[self._schema].options:
            return
        declaring = [cls for cls, body in self._bodies.items() if "first_address" in body.options]
        for cls in _without_ancestors(declaring):
            if first_address := self._bodies[cls].options["first_address"]:
                yield (
                    f"its addresses are zero-based, because first_address={first_address!r} of "
                    f"{cls.__name__} is not inherited; repeat it, or set first_address=0"
                )
                return

    def _describe_unit_conflict(self) -> Iterator[str]:
        unit_ids = {
            cls: body.options["connection"]["unit"]
            for cls, body in self._bodies.items()
            if "unit" in body.options.get("connection", {})
        }
        classes = _without_ancestors(list(unit_ids))
        if len({unit_ids[cls] for cls in classes}) > 1:
            listing = ", ".join(f"{unit_ids[cls]} in {cls.__name__}" for cls in classes)
            yield (
                f"its bases have different unit IDs ({listing}), but all values are read from the "
                "first; use one schema per device, or set connection={'unit': ...} on the class"
            )

    def _describe_replaced_inputs(self) -> Iterator[str]:
        declarations = {
            attribute: declaration
            for body in self._bodies.values()
            for attribute in body.fields
            if (declaration := self._find_declaration(attribute)) is not None
        }
        for owner, field in declarations.values():
            for name in _input_names(field.definition):
                if name not in declarations:
                    continue
                input_owner, input_field = declarations[name]
                intended = getattr(owner, name, input_field)
                if getattr(intended, "definition", None) in (None, input_field.definition):
                    continue
                overrides_input = any(
                    issubclass(input_owner, cls) and issubclass(owner, cls)
                    for cls, body in self._bodies.items()
                    if name in body.fields
                )
                if not overrides_input:
                    yield (
                        f"{field.name} of {owner.__name__} is derived from {name}, which "
                        f"{input_owner.__name__} defines differently and replaces; rename one"
                    )


def _without_ancestors(classes: Sequence[type]) -> list[type]:
    """Return the classes that none of the others derives from, and so overrides."""
    return [
        cls
        for cls in classes
        if not any(other is not cls and issubclass(other, cls) for other in classes)
    ]


def _input_names(definition: Definition) -> list[str]:
    """Return the names of the mappings that a derived value refers to."""
    return [
        reference
        for option in JOINING
        for reference in normalize_references(definition.options.get(option, ()))
        if isinstance(reference, str)
    ]
