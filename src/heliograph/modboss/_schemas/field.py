# SPDX-License-Identifier: Apache-2.0
"""Fields: descriptors that declare a mapping in a schema class and type its record attribute."""

from abc import abstractmethod
from collections.abc import Mapping as MappingOf
from collections.abc import Sequence
from copy import copy
from dataclasses import replace
from typing import (
    Any,
    Literal,
    Never,
    NoReturn,
    Protocol,
    Self,
    TypedDict,
    overload,
)

from heliograph._util.public_classes import set_module
from heliograph.modboss._object_types import Mode, ObjectType
from heliograph.modboss._schemas.mapping_options import Definition
from heliograph.modboss._schemas.value_types import Kind
from heliograph.modboss.codecs._base import Endian, Metadata
from heliograph.modboss.codecs._numbers import IntName
from heliograph.modboss.errors import Fault, ModbossError, SchemaError


class Record(Protocol):
    """The values of a read, by name. Fields expose them as attributes."""

    def __getitem__(self, name: str) -> Any: ...


@set_module("heliograph.modboss")
class Field[T]:
    """A descriptor that declares a mapping in a schema and is a typed attribute of its records.

    Attributes:
        name: Name of the mapping.
    """

    def __init__(
        self,
        object_type: ObjectType,
        address: int | range | Sequence[int] | None,
        codec: Any = None,
        options: MappingOf[str, Any] | None = None,
    ) -> None:
        mapping_options = dict(options or {})
        self._explicit_name: str = mapping_options.pop("name", "")
        self.name: str = self._explicit_name
        self.definition: Definition = Definition(
            self.name, object_type, address, codec, mapping_options
        )

    def unnamed(self) -> Field[Any]:
        """Return a copy for use as another attribute, with the settings of this field's schema."""
        return self.with_definition(replace(self.definition, name=self._explicit_name))

    def with_definition(self, definition: Definition) -> Field[Any]:
        """Return a copy that declares `definition`."""
        field = copy(self)
        field.name = definition.name
        field.definition = definition
        return field

    def __set_name__(self, owner: type, name: str) -> None:
        if not hasattr(owner, "schema_name"):
            text = f"{name} is a field, but {owner.__name__} is not a schema; subclass Schema"
            raise SchemaError(owner.__name__, [Fault("schema_not_enabled", name, text)])

    @overload
    def __get__(self, instance: None, owner: type[Any]) -> Self: ...

    @overload
    def __get__(self, instance: Record, owner: type[Any]) -> T: ...

    def __get__(self, instance: Record | None, owner: type[Any]) -> Any:
        if instance is None:
            return self
        try:
            return instance[self.name]
        except KeyError as error:
            detail = f": {error}" if isinstance(error, ModbossError) else ""
            text = f"this record of {owner.schema_name} has no {self.name}{detail}"
            raise AttributeError(text) from None

    def __set__(self, instance: Record, value: Never) -> NoReturn:
        text = f"records are read-only, so {self.name} cannot be set; write to the device"
        raise AttributeError(text)

    def __repr__(self) -> str:
        return f"<Field {self.name}>"


type Address = int | range | Sequence[int]
type Others = str | int | Field[Any] | Sequence[str | int | Field[Any]]
type Missing = int | str | Sequence[int | str]
type Raw = Literal["raw"]
type Integer = IntName | Literal["bcd"]


class Decodes[T](Protocol):
    """A custom codec that decodes without information about the mapping."""

    @abstractmethod
    def decode(self, value: Any, /) -> T:
        """Decode a register or bit, or a list of them."""


class DecodesWithMetadata[T](Protocol):
    """A custom codec that also receives the mapping's name, type, address count and context."""

    @abstractmethod
    def decode(self, value: Any, metadata: Metadata, /) -> T:
        """Decode a register or bit, or a list of them."""


class Encodes(Protocol):
    """A custom codec that can encode."""

    @property
    def encode(self) -> Any:
        """Encodes a value (and optionally metadata) to a register or bit, or a list of them."""


@set_module("heliograph.modboss.fields")
class FieldOptions(TypedDict, total=False):
    """Options accepted by every field."""

    name: str
    """Name of the mapping. Defaults to the attribute name."""
    mode: Mode
    """`r` for read-only (the default), `w` for write-only, or `rw` for both."""
    gap_safe: bool | None
    """Whether it may be read unrequested to bridge a gap. Defaults to True if it is readable."""
    unit: str | None
    """Unit of measurement, preferably as a UCUM code."""
    description: str | None
    meaning: str | None
    """The value's standard name in the profile vocabulary, or `other` if none applies."""
    quantity: str | None
    """What the value measures, named like a Home Assistant device class, such as `energy`."""
    kind: Kind | None
    """Whether the value is a measurement, a total, a setting or a diagnostic."""
    display_name: str | None
    """The name to show in user interfaces."""
    alarm_below: float | None
    """Lower alarm threshold for applications that monitor the device."""
    alarm_above: float | None
    """Upper alarm threshold for applications that monitor the device."""
    ignore_below: float | None
    """Readings below this value are dropped as impossible."""
    ignore_above: float | None
    """Readings above this value are dropped as impossible."""
    counter: float | bool
    """Marks a monotonic counter: True, or its maximum increase per hour. Readings that are zero,
    decrease, or increase faster are dropped."""
    shared: bool
    """Allows other mappings to use the same addresses. The mapping must be read-only."""
    negative_if: Others
    """Another value. If it is true or nonzero, this value is negated."""
    add: Others
    """Values to add."""
    subtract: Others
    """Values to subtract."""


class SumOptions(TypedDict, total=False):
    """Options accepted by a field that is a sum of other values."""

    name: str
    unit: str | None
    description: str | None
    meaning: str | None
    quantity: str | None
    kind: Kind | None
    display_name: str | None
    alarm_below: float | None
    alarm_above: float | None
    ignore_below: float | None
    ignore_above: float | None
    counter: float | bool


class DerivedOptions(SumOptions, total=False):
    """Options accepted by a number that has `negative_if`, `add` or `subtract`."""

    mode: Literal["r"]
    gap_safe: bool | None
    shared: bool
    count: int
    word_order: Endian
    byte_order: Endian
    bit: tuple[int, int]
    scale: float | str
    offset: float | str
    missing: float | Sequence[float]
    scale_factor: Others
    multiply_by: Others


class OrderedFieldOptions(FieldOptions, total=False):
    """Options accepted by fields that can span several registers."""

    count: int
    """Number of registers. Defaults to the number that the codec needs."""
    word_order: Endian
    """`little` if the first register is the least significant one."""
    byte_order: Endian
    """`little` if the low byte of each register comes first."""
