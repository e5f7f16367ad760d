# SPDX-License-Identifier: Apache-2.0
"""Schemas: the register map of a device type, with a name for each value."""

from __future__ import annotations

import logging
import os
import sys
from collections.abc import Iterable, Iterator
from collections.abc import Mapping as MappingOf
from copy import copy
from typing import Any, ClassVar, Final, Self

from heliograph._util.public_classes import set_module
from heliograph.modboss._object_types import READ_LIMITS, WRITE_LIMITS, ObjectType
from heliograph.modboss._schemas.checking import define
from heliograph.modboss._schemas.device_values import Reading
from heliograph.modboss._schemas.field import Field
from heliograph.modboss._schemas.impossible_values import Ignore
from heliograph.modboss._schemas.inheritance import ClassBody, Hierarchy
from heliograph.modboss._schemas.likely_mistakes import (
    AMBIGUOUS,
    IS_AMBIGUITY_TOLERATED,
    describe_warnings,
    find_ambiguities,
    preserve_neighboring_bits,
)
from heliograph.modboss._schemas.mapping import Mapping
from heliograph.modboss._schemas.mapping_options import Definition
from heliograph.modboss._schemas.settings import Settings
from heliograph.modboss.codecs._base import Endian
from heliograph.modboss.errors import Fault, SchemaError, shown, unknown_names
lazy from heliograph.modboss._schemas.files import read

_log: Final = logging.getLogger("heliograph.modboss")


class _SchemaNamespace(dict[str, Any]):
    """A class namespace that records every field, including those that are later overwritten."""

    def __init__(self) -> None:
        super().__init__()
        self.fields: list[tuple[str, Field[Any]]] = []

    def __setitem__(self, name: str, value: Any) -> None:
        if isinstance(value, Field):
            # The schema binds a copy, so that other attributes and schemas can use the original.
            original = value
            value = original.unnamed()
            value.name = value.definition.name = value.name or name
            original.name = original.name or name
            self.fields.append((name, value))
        super().__setitem__(name, value)

    # Code that generates classes may use these methods, and dict's versions bypass `__setitem__`.

    def update(self, *args: Any, **kwargs: Any) -> None:
        for name, value in dict(*args, **kwargs).items():
            self[name] = value

    def __ior__(self, other: Any) -> Self:  # type: ignore[override, misc]  # dict's has overloads
        self.update(other)
        return self

    def setdefault(self, name: str, default: Any = None) -> Any:
        if name not in self:
            self[name] = default
        return self[name]


class _SchemaType(type):
    """The metaclass that builds a schema from a class body."""

    @classmethod
    def __prepare__(
        cls, _name: str, _bases: tuple[type, ...], /, **_options: Any
    ) -> _SchemaNamespace:
        return _SchemaNamespace()

    def __new__(
        cls, name: str, bases: tuple[type, ...], body: dict[str, Any], /, **options: Any
    ) -> _SchemaType:
        namespace = body if isinstance(body, _SchemaNamespace) else _SchemaNamespace()
        if namespace is not body:  # `type(name, bases, body)` prepares no body
            namespace.update(body)
        built = super().__new__(cls, name, bases, {"__slots__": (), **namespace})
        if bases:
            _build(built, namespace.fields, options)  # type: ignore[arg-type]  # it has a base: a Schema
        return built

    def __init__(
        cls, name: str, bases: tuple[type, ...], body: dict[str, Any], /, **_options: Any
    ) -> None:
        super().__init__(name, bases, body)

    def __setattr__(cls, name: str, value: Any) -> None:
        """Reject assignments that appear to extend the schema but would have no effect on it."""
        if isinstance(value, Field):
            text = (
                f"{name} cannot be added to an existing schema; define it in a subclass, or "
                "use Schema.from_mappings"
            )
        elif name == "__dataclass_fields__":
            text = "a schema already has typed records; remove @dataclass"
        else:
            super().__setattr__(name, value)
            return
        raise TypeError(f"schema {cls.__name__}: {text}")


@set_module("heliograph.modboss")
class Schema(metaclass=_SchemaType):
    """The base class of register maps. Instances are records of values read from a device.

        class Thermostat(Schema, max_batch_reads={"holding_registers": 64}):
            outdoor_temp = holding_register(1, "int16", scale="0.1", unit="Cel")
            heating = coil(1, "boolean", mode="rw")

    A custom codec is either an object with `encode` and `decode` methods, or a pair of static
    methods on the schema, `encode_NAME` and `decode_NAME`, that a field refers to by name.

    A subclass inherits its base's mappings and limits. To remove a mapping, set its attribute to
    None; to replace it, assign a new field. Several bases combine in method resolution order. An
    inherited or reused field keeps the settings of its schema, except that `word_order`,
    `byte_order` and `missing` on a subclass also apply to the fields that it inherits.

    Args:
        max_batch_reads: Maximum number of addresses per read request, keyed by `holding_registers`,
            `input_registers`, `coils` and `discrete_inputs`. Defaults to the Modbus limits of 125
            registers and 2,000 bits.
        max_batch_writes: Maximum number of addresses per write request, keyed by
            `holding_registers` and `coils`. Defaults to 123 registers and 1,968 coils.
        word_order: `little` if multi-register values start with the least significant word. Fields
            can override it.
        byte_order: `little` if registers start with their low byte. Fields can override it.
        missing: Set to NaN to decode NaN as None in all floats. Fields can override it.
        first_address: The address of the first object in this schema's numbering: 0 as on the wire,
            1, or 40001 for Modicon notation (40001, 30001, 10001 and 1).
        connection: Default connection settings. The keys are the attributes of `Connection`.
        about: Free-form notes about the device.

    Raises:
        SchemaError: The definition is invalid. All errors are reported together when the class is
            created.
    """

    __slots__ = ("_values",)

    mappings: ClassVar[MappingOf[str, Mapping]] = frozendict()
    """The mappings by name, in the order of definition."""
    schema_name: ClassVar[str] = "Schema"
    """The name used for the schema in events and messages."""
    read_limits: ClassVar[MappingOf[ObjectType, int]] = frozendict(READ_LIMITS)
    """Maximum number of addresses per read request, by object type."""
    write_limits: ClassVar[MappingOf[ObjectType, int]] = frozendict(WRITE_LIMITS)
    """Maximum number of addresses per write request, by object type."""
    schema_settings: ClassVar[Settings] = Settings()
    """Device-wide settings, such as request limits, `connection` and `about`."""
    _ignored: ClassVar[MappingOf[str, Ignore]] = frozendict()
    """Rules for dropping impossible readings, by mapping name."""
    _plans: ClassVar[Any] = None
    """The engine's cache of read and write plans."""
    _schema_body: ClassVar[ClassBody] = ClassBody({}, frozenset(), {})
    """What this class declares, without anything that it inherits."""
    _field_attributes: ClassVar[tuple[str, ...]] = ()
    """The attribute names of all fields, in the order of `mappings`."""
    _ambiguities: ClassVar[tuple[Fault, ...]] = ()
    """The errors that `tolerate_ambiguities` has suppressed."""
    _values: dict[str, Any]

    @classmethod
    def from_mappings(
        cls,
        name: str,
        mappings: Iterable[MappingOf[str, Any]],
        *,
        codecs: MappingOf[str, Any] | None = None,
        max_batch_reads: MappingOf[str, int] | None = None,
        max_batch_writes: MappingOf[str, int] | None = None,
        word_order: Endian | None = None,
        byte_order: Endian | None = None,
        **options: Any,
    ) -> type[Self]:
        """Create a schema from a list of dictionaries.

        Args:
            name: The name used in events and messages.
            mappings: One dictionary per mapping, with `name`, `type`, `address` (a number or a
                range), and any field options, such as `codec`, `mode`, `unit` or `scale`.
            codecs: Custom codecs, keyed by the names that the mappings use as `codec`.
            max_batch_reads: See `Schema`.
            max_batch_writes: See `Schema`.
            word_order: See `Schema`.
            byte_order: See `Schema`.
            options: Any other option of `Schema`.

        Raises:
            SchemaError: The definition is invalid. `.faults` lists all errors.
        """
        faults: list[Fault] = []
        definitions = []
        for entry in mappings:
            definition = _to_definition(entry)
            if isinstance(definition, Fault):
                faults.append(definition)
            else:
                definitions.append(definition)
        return cls._from_definitions(
            name,
            definitions,
            faults,
            codecs,
            {
                "max_batch_reads": max_batch_reads,
                "max_batch_writes": max_batch_writes,
                "word_order": word_order,
                "byte_order": byte_order,
                **options,
            },
        )

    @classmethod
    def from_file(
        cls,
        path: str | os.PathLike[str],
        *,
        name: str | None = None,
        codecs: MappingOf[str, Any] | None = None,
    ) -> type[Self]:
        """Create a schema from a YAML, TOML or CSV device file.

        Args:
            path: The file. Its extension determines the format.
            name: The name used in events and messages. Defaults to the name declared in the file,
                or else to the file name without its extension.
            codecs: Custom codecs, keyed by the names that the file uses as `codec`.

        Raises:
            SchemaError: The file is unreadable or invalid. `.faults` lists all errors by line.
            ImportError: The file is YAML, and PyYAML is not installed.
        """
        device_file = read(path)
        effective_name = device_file.name if name is None else name
        return cls._from_definitions(
            effective_name, device_file.definitions, device_file.faults, codecs, device_file.options
        )

    @classmethod
    def _from_definitions(
        cls,
        name: str,
        definitions: list[Definition],
        faults: list[Fault],
        codecs: MappingOf[str, Any] | None,
        options: MappingOf[str, Any],
    ) -> type[Self]:
        body = _SchemaNamespace()
        for codec, value in (codecs or {}).items():
            for direction in ("encode", "decode"):
                if (method := getattr(value, direction, None)) is not None:
                    body[f"{direction}_{codec}"] = staticmethod(method)
        return _SchemaType(  # type: ignore[return-value]  # the new class derives from cls
            name, (cls,), body, definitions=definitions, faults=faults, **options
        )

    @classmethod
    def record(cls, values: MappingOf[str, Any]) -> Self:
        """Create a record that exposes values as typed attributes.

        Args:
            values: Values by mapping name. A subset of the mappings is allowed.

        Raises:
            UnknownNamesError: A name is not in the schema.
        """
        return cls(values)

    def __init__(self, values: MappingOf[str, Any]) -> None:
        if unknown := [name for name in values if name not in self.mappings]:
            raise unknown_names(unknown, self.schema_name, self.mappings)
        # Preserve a Reading, because it records why values are missing.
        self._values = copy(values) if isinstance(values, Reading) else dict(values)

    def __getitem__(self, name: str) -> Any:
        return self._values[name]

    def __iter__(self) -> Iterator[tuple[str, Any]]:
        return iter(self._values.items())

    def __len__(self) -> int:
        return len(self._values)

    def __contains__(self, name: object) -> bool:
        return name in self._values

    def __eq__(self, other: object) -> bool:
        if type(other) is not type(self):
            return NotImplemented
        return self._values == other._values

    __hash__: ClassVar[None]  # type: ignore[assignment]  # values may be lists

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self._values,)

    def __repr__(self) -> str:
        values = ", ".join([f"{name}={value!r}" for name, value in self._values.items()])
        return f"{self.schema_name}({values})"


def tolerated_ambiguities(schema: type[Schema]) -> tuple[Fault, ...]:
    """Return the errors that a schema would have raised without `tolerate_ambiguities`."""
    return schema._ambiguities


def _to_definition(entry: object) -> Definition | Fault:
    if not isinstance(entry, MappingOf):
        text = f"{shown(entry)} is not a mapping; expected a dict with name, type and address"
        return Fault("bad_argument", None, text, {"value": entry})
    options = dict(entry)
    return Definition(
        options.pop("name", None),
        options.pop("type", None),
        options.pop("address", None),
        options.pop("codec", None),
        options,
    )


def _build(
    schema: type[Schema], fields: list[tuple[str, Field[Any]]], options: dict[str, Any]
) -> None:
    """Validate a new class's fields and options, and set its schema attributes."""
    faults: list[Fault] = list(options.pop("faults", ()))
    data_fields = [_create_field(definition) for definition in options.pop("definitions", ())]
    for attribute, _ in fields:
        if hasattr(Schema, attribute):
            text = (
                f"every schema has an attribute {attribute}; rename yours, and "
                f"give the field name={attribute!r}"
            )
            faults.append(Fault("reserved_attribute", attribute, text))
    body = ClassBody(
        options=_valid_options(options),
        attributes=frozenset(vars(schema)),
        fields={},
        reused=frozenset(name for name, field in fields if field.definition.defaults is not None),
    )
    ancestors = {cls: cls._schema_body for cls in schema.__mro__[1:] if issubclass(cls, Schema)}
    hierarchy = Hierarchy(schema, {schema: body, **ancestors})
    settings, option_faults = hierarchy.inherit_settings(schema.schema_settings).changed(options)
    faults += option_faults

    inherited = _inherit_fields(schema, hierarchy)
    declared = [field for _, field in fields] + data_fields
    new_definitions = _bind_fields(declared, schema, hierarchy, settings)
    definitions = [field.definition for field in (*inherited.values(), *declared)]
    mappings, mapping_faults = define(definitions, settings.read_limits)
    faults += mapping_faults
    by_name = {mapping.name: mapping for mapping in preserve_neighboring_bits(mappings)}
    is_valid = all(fault.code == AMBIGUOUS for fault in faults)
    if is_valid:
        faults += find_ambiguities(definitions, new_definitions, by_name, settings)
        if any(definition.address is not None for definition in new_definitions):
            faults += [
                Fault(AMBIGUOUS, None, text) for text in hierarchy.describe_numbering_conflict()
            ]
    if faults and not (is_valid and IS_AMBIGUITY_TOLERATED.get()):
        raise SchemaError(schema.__name__, sorted(faults, key=_line))
    for definition in new_definitions:
        definition.ambiguities = tuple(faults)
    faults += [fault for definition in definitions for fault in definition.ambiguities]
    schema._ambiguities = tuple({str(fault): fault for fault in faults}.values())

    for field in data_fields:
        if field.name.isidentifier() and not hasattr(schema, field.name):
            type.__setattr__(schema, field.name, field)
    declared_by_attribute = dict(fields) | {field.name: field for field in data_fields}
    schema._schema_body = body._replace(fields=declared_by_attribute)
    schema._field_attributes = tuple(inherited | declared_by_attribute)
    schema.schema_settings = settings
    schema.mappings = frozendict(by_name)
    schema._ignored = frozendict(
        {mapping.name: mapping.ignore for mapping in mappings if mapping.ignore}
    )
    schema.schema_name = schema.__name__
    schema.read_limits = settings.read_limits
    schema.write_limits = settings.write_limits
    schema._plans = None  # don't inherit the base's cache

    warnings = [*hierarchy.describe_conflicts(), *_describe_assigned_mappings(schema)]
    warnings += describe_warnings(new_definitions, by_name)
    for warning in warnings:
        _log.warning("schema %s: %s", schema.__name__, warning)


def _describe_assigned_mappings(schema: type[Schema]) -> Iterator[str]:
    """Yield a warning for each attribute that holds a mapping, which looks like a reused field."""
    for attribute, value in vars(schema).items():
        if isinstance(value, Mapping):
            yield (
                f"{attribute} is ignored, because an item of `mappings` is not a field; to reuse "
                "a field, assign the other schema's attribute, as in Meter.voltage"
            )


def _valid_options(options: MappingOf[str, Any]) -> dict[str, Any]:
    """Return the class keywords that have a valid value."""
    valid = {}
    for option, value in options.items():
        _, faults = Settings().changed({option: value})
        if value is not None and not faults:
            valid[option] = value
    return valid


def _inherit_fields(schema: type[Schema], hierarchy: Hierarchy) -> dict[str, Field[Any]]:
    """Return the inherited fields by attribute, and make the class's attributes agree with them."""
    attributes = dict.fromkeys(
        attribute
        for base in schema.__bases__
        if issubclass(base, Schema)
        for attribute in base._field_attributes
    )
    inherited: dict[str, Field[Any]] = {}
    for attribute in attributes:
        field = hierarchy.inherit_field(attribute)
        if field is not None:
            inherited[attribute] = field
        # Python's lookup may find the field with another class's settings. A data mapping whose
        # name is taken by a method has no attribute.
        visible = getattr(schema, attribute, NotImplemented)
        if visible is not field and isinstance(visible, Field | None):
            type.__setattr__(schema, attribute, field or hierarchy.find_replacement(attribute))
    return inherited


def _bind_fields(
    fields: list[Field[Any]], schema: type[Schema], hierarchy: Hierarchy, settings: Settings
) -> list[Definition]:
    """Bind the fields that belong to no schema yet, and return their definitions."""
    definitions = []
    for field in fields:
        if field.definition.defaults is None:
            methods = hierarchy.find_methods(field.definition, schema.__mro__)
            field.definition = field.definition.bind(
                settings.first, settings.codec_options, methods
            )
            definitions.append(field.definition)
    return definitions


def _line(fault: Fault) -> int:
    """Return an error's line number as a sort key. Errors without a line sort last."""
    line = (fault.where or "").rpartition(":")[2]
    return int(line) if line.isdecimal() else sys.maxsize


def _create_field(definition: Definition) -> Field[Any]:
    """Create the field for a mapping that comes from data instead of a class body."""
    options = {"name": definition.name}
    field: Field[Any] = Field(definition.object_type, definition.address, definition.codec, options)
    field.definition = definition
    return field
