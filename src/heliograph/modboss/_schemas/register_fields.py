# SPDX-License-Identifier: Apache-2.0
"""Register field factories, overloaded so that a field's type follows from its codec."""

from __future__ import annotations

import datetime as dt
import enum
import ipaddress
from collections.abc import Mapping as MappingOf
from collections.abc import Sequence
from decimal import Decimal
from typing import Any, Literal, Unpack, overload

from heliograph.modboss._object_types import ObjectType
from heliograph.modboss._schemas.field import (
    Address,
    Decodes,
    DecodesWithMetadata,
    DerivedOptions,
    Encodes,
    Field,
    FieldOptions,
    Integer,
    Missing,
    OrderedFieldOptions,
    Others,
    Raw,
    SumOptions,
)
from heliograph.modboss.codecs._base import Endian
from heliograph.modboss.codecs._enums_and_flags import Unlisted
from heliograph.modboss.codecs._numbers import FloatName, IntName, Scale
from heliograph.modboss.codecs._strings import Pad


class RegisterFields:
    """Creates register fields. Its two instances are `holding_register` and `input_register`.

    Args:
        object_type: The object type of the fields.
    """

    def __init__(self, object_type: ObjectType) -> None:
        self._object_type: ObjectType = object_type

    # Numbers that are combined with other values, and are None if one of those is missing.

    @overload  # type: ignore[performance-limit] # mypy only compares some of the overloads
    def __call__(
        self,
        address: Address,
        codec: Integer | FloatName | None = None,
        *,
        negative_if: Others,
        add: Others = ...,
        subtract: Others = ...,
        **options: Unpack[DerivedOptions],
    ) -> Field[float | None]: ...

    @overload
    def __call__(
        self,
        address: Address,
        codec: Integer | FloatName | None = None,
        *,
        add: Others,
        subtract: Others = ...,
        **options: Unpack[DerivedOptions],
    ) -> Field[float | None]: ...

    @overload
    def __call__(
        self,
        address: Address,
        codec: Integer | FloatName | None = None,
        *,
        subtract: Others,
        **options: Unpack[DerivedOptions],
    ) -> Field[float | None]: ...

    # Raw registers.

    @overload
    def __call__(
        self, address: int, codec: Raw | None = None, **options: Unpack[FieldOptions]
    ) -> Field[int]: ...

    @overload
    def __call__(
        self, address: range, codec: Raw | None = None, **options: Unpack[FieldOptions]
    ) -> Field[list[int]]: ...

    @overload
    def __call__(  # type: ignore[overload-overlap]  # a count of 1 yields no list
        self,
        address: int,
        codec: Raw | None = None,
        *,
        count: Literal[1],
        **options: Unpack[FieldOptions],
    ) -> Field[int]: ...

    @overload
    def __call__(
        self,
        address: int,
        codec: Raw | None = None,
        *,
        count: int,
        **options: Unpack[FieldOptions],
    ) -> Field[list[int]]: ...

    # Enums, flags and bit fields.

    @overload
    def __call__(
        self,
        address: Address,
        codec: IntName | None = None,
        *,
        enum: MappingOf[int, str],
        **options: Unpack[OrderedFieldOptions],
    ) -> Field[str]: ...

    @overload
    def __call__(
        self,
        address: Address,
        codec: IntName | None = None,
        *,
        enum: MappingOf[int, str],
        missing: Missing,
        **options: Unpack[OrderedFieldOptions],
    ) -> Field[str | None]: ...

    @overload
    def __call__(
        self,
        address: Address,
        codec: IntName | None = None,
        *,
        enum: MappingOf[int, str],
        unlisted: Unlisted,
        **options: Unpack[OrderedFieldOptions],
    ) -> Field[str | int]: ...

    @overload
    def __call__(
        self,
        address: Address,
        codec: IntName | None = None,
        *,
        enum: MappingOf[int, str],
        unlisted: Unlisted,
        missing: Missing,
        **options: Unpack[OrderedFieldOptions],
    ) -> Field[str | int | None]: ...

    @overload
    def __call__(
        self,
        address: Address,
        codec: IntName | None = None,
        *,
        flags: MappingOf[int, str],
        **options: Unpack[OrderedFieldOptions],
    ) -> Field[frozenset[str]]: ...

    @overload
    def __call__(
        self,
        address: Address,
        codec: IntName | None = None,
        *,
        flags: MappingOf[int, str],
        missing: Missing,
        **options: Unpack[OrderedFieldOptions],
    ) -> Field[frozenset[str] | None]: ...

    @overload
    def __call__(
        self,
        address: Address,
        codec: IntName | None = None,
        *,
        bits: MappingOf[str, int | tuple[int, int]],
        **options: Unpack[OrderedFieldOptions],
    ) -> Field[dict[str, int]]: ...

    @overload
    def __call__(
        self,
        address: Address,
        codec: IntName | None = None,
        *,
        bits: MappingOf[str, int | tuple[int, int]],
        missing: Missing,
        **options: Unpack[OrderedFieldOptions],
    ) -> Field[dict[str, int] | None]: ...

    # Integers, optionally scaled. The type of the scale determines the type of the value.

    @overload
    def __call__(
        self,
        address: Address,
        codec: Integer,
        *,
        scale: int = ...,
        offset: int = ...,
        minimum: float | Decimal | str = ...,
        maximum: float | Decimal | str = ...,
        **options: Unpack[OrderedFieldOptions],
    ) -> Field[int]: ...

    @overload
    def __call__(
        self,
        address: Address,
        codec: Integer,
        *,
        missing: int | Sequence[int],
        scale: int = ...,
        offset: int = ...,
        minimum: float | Decimal | str = ...,
        maximum: float | Decimal | str = ...,
        **options: Unpack[OrderedFieldOptions],
    ) -> Field[int | None]: ...

    @overload
    def __call__(
        self,
        address: Address,
        codec: Integer,
        *,
        scale: float | str = ...,
        offset: float | str = ...,
        minimum: float | Decimal | str = ...,
        maximum: float | Decimal | str = ...,
        **options: Unpack[OrderedFieldOptions],
    ) -> Field[float]: ...

    @overload
    def __call__(
        self,
        address: Address,
        codec: Integer,
        *,
        missing: int | Sequence[int],
        scale: float | str = ...,
        offset: float | str = ...,
        minimum: float | Decimal | str = ...,
        maximum: float | Decimal | str = ...,
        **options: Unpack[OrderedFieldOptions],
    ) -> Field[float | None]: ...

    @overload
    def __call__(
        self,
        address: Address,
        codec: Integer,
        *,
        scale: Decimal,
        offset: Decimal | int = ...,
        minimum: float | Decimal | str = ...,
        maximum: float | Decimal | str = ...,
        **options: Unpack[OrderedFieldOptions],
    ) -> Field[Decimal]: ...

    @overload
    def __call__(
        self,
        address: Address,
        codec: Integer,
        *,
        missing: int | Sequence[int],
        scale: Decimal,
        offset: Decimal | int = ...,
        minimum: float | Decimal | str = ...,
        maximum: float | Decimal | str = ...,
        **options: Unpack[OrderedFieldOptions],
    ) -> Field[Decimal | None]: ...

    # Numbers whose scale is in another register, and sums.

    @overload
    def __call__(
        self,
        address: Address,
        codec: Integer | FloatName,
        *,
        scale_factor: Others,
        multiply_by: Others = ...,
        scale: float | str = ...,
        missing: float | Sequence[float] = ...,
        **options: Unpack[OrderedFieldOptions],
    ) -> Field[float | None]: ...

    @overload
    def __call__(
        self,
        address: Address,
        codec: Integer | FloatName,
        *,
        multiply_by: Others,
        scale: float | str = ...,
        missing: float | Sequence[float] = ...,
        **options: Unpack[OrderedFieldOptions],
    ) -> Field[float | None]: ...

    @overload
    def __call__(
        self, *, add: Others, subtract: Others = ..., **options: Unpack[SumOptions]
    ) -> Field[float | None]: ...

    # Bits of a number.

    @overload
    def __call__(
        self,
        address: Address,
        codec: IntName | Literal["boolean"] | None = None,
        *,
        bit: int,
        **options: Unpack[OrderedFieldOptions],
    ) -> Field[bool]: ...

    @overload
    def __call__(
        self,
        address: Address,
        codec: IntName | None = None,
        *,
        bit: tuple[int, int],
        **options: Unpack[OrderedFieldOptions],
    ) -> Field[int]: ...

    @overload
    def __call__(
        self,
        address: Address,
        codec: IntName | None = None,
        *,
        bit: tuple[int, int],
        scale: float | str = ...,
        offset: float | str = ...,
        **options: Unpack[OrderedFieldOptions],
    ) -> Field[float]: ...

    @overload
    def __call__(
        self,
        address: Address,
        codec: IntName | None = None,
        *,
        bit: int | tuple[int, int],
        enum: MappingOf[int, str],
        unlisted: Unlisted = ...,
        **options: Unpack[OrderedFieldOptions],
    ) -> Field[str | int]: ...

    @overload
    def __call__(
        self,
        address: Address,
        codec: IntName | Literal["boolean"] | None = None,
        *,
        bit: int,
        missing: Missing,
        **options: Unpack[OrderedFieldOptions],
    ) -> Field[bool | None]: ...

    @overload
    def __call__(
        self,
        address: Address,
        codec: IntName | None = None,
        *,
        bit: tuple[int, int],
        missing: Missing,
        **options: Unpack[OrderedFieldOptions],
    ) -> Field[int | None]: ...

    @overload
    def __call__(
        self,
        address: Address,
        codec: IntName | None = None,
        *,
        bit: tuple[int, int],
        missing: Missing,
        scale: float | str = ...,
        offset: float | str = ...,
        **options: Unpack[OrderedFieldOptions],
    ) -> Field[float | None]: ...

    @overload
    def __call__(
        self,
        address: Address,
        codec: IntName | None = None,
        *,
        bit: int | tuple[int, int],
        enum: MappingOf[int, str],
        missing: Missing,
        unlisted: Unlisted = ...,
        **options: Unpack[OrderedFieldOptions],
    ) -> Field[str | int | None]: ...

    # Floats.

    @overload
    def __call__(
        self,
        address: Address,
        codec: FloatName,
        *,
        scale: float | str = ...,
        offset: float | str = ...,
        minimum: float | Decimal | str = ...,
        maximum: float | Decimal | str = ...,
        **options: Unpack[OrderedFieldOptions],
    ) -> Field[float]: ...

    @overload
    def __call__(
        self,
        address: Address,
        codec: FloatName,
        *,
        missing: float | Sequence[float],
        scale: float | str = ...,
        offset: float | str = ...,
        minimum: float | Decimal | str = ...,
        maximum: float | Decimal | str = ...,
        **options: Unpack[OrderedFieldOptions],
    ) -> Field[float | None]: ...

    # Other built-in codecs.

    @overload
    def __call__(
        self,
        address: Address,
        codec: Literal["unsigned_int", "signed_int"],
        **options: Unpack[FieldOptions],
    ) -> Field[int]: ...

    @overload
    def __call__(
        self,
        address: Address,
        codec: Literal["ascii", "utf8", "utf16"],
        *,
        count: int = ...,
        byte_order: Endian = ...,
        pad: Pad = ...,
        **options: Unpack[FieldOptions],
    ) -> Field[str]: ...

    @overload
    def __call__(
        self,
        address: Address,
        codec: Literal["text"],
        *,
        count: int = ...,
        encoding: str = ...,
        byte_order: Endian = ...,
        pad: Pad = ...,
        **options: Unpack[FieldOptions],
    ) -> Field[str]: ...

    @overload
    def __call__(
        self,
        address: Address,
        codec: Literal["ascii", "text", "utf8", "utf16"],
        *,
        missing: Missing,
        count: int = ...,
        encoding: str = ...,
        byte_order: Endian = ...,
        pad: Pad = ...,
        **options: Unpack[FieldOptions],
    ) -> Field[str | None]: ...

    @overload
    def __call__(
        self, address: Address, codec: Literal["eui48"], **options: Unpack[OrderedFieldOptions]
    ) -> Field[str | None]: ...

    @overload
    def __call__(
        self, address: Address, codec: Literal["boolean"], **options: Unpack[FieldOptions]
    ) -> Field[bool]: ...

    @overload
    def __call__(
        self,
        address: Address,
        codec: Literal["bits"],
        *,
        count: int = ...,
        **options: Unpack[FieldOptions],
    ) -> Field[list[bool]]: ...

    @overload
    def __call__(
        self, address: Address, codec: Literal["bytes"], **options: Unpack[OrderedFieldOptions]
    ) -> Field[bytes]: ...

    @overload
    def __call__(
        self,
        address: Address,
        codec: Literal["date"],
        *,
        parts: str | Sequence[str] = ...,
        encoding: Literal["bcd"] = ...,
        **options: Unpack[FieldOptions],
    ) -> Field[dt.date]: ...

    @overload
    def __call__(
        self,
        address: Address,
        codec: Literal["datetime"],
        *,
        parts: str | Sequence[str] = ...,
        encoding: Literal["bcd"] = ...,
        zone: str = ...,
        **options: Unpack[FieldOptions],
    ) -> Field[dt.datetime]: ...

    @overload
    def __call__(
        self,
        address: Address,
        codec: Literal["date"],
        *,
        missing: Missing,
        parts: str | Sequence[str] = ...,
        encoding: Literal["bcd"] = ...,
        **options: Unpack[FieldOptions],
    ) -> Field[dt.date | None]: ...

    @overload
    def __call__(
        self,
        address: Address,
        codec: Literal["datetime"],
        *,
        missing: Missing,
        parts: str | Sequence[str] = ...,
        encoding: Literal["bcd"] = ...,
        zone: str = ...,
        **options: Unpack[FieldOptions],
    ) -> Field[dt.datetime | None]: ...

    @overload
    def __call__(
        self, address: Address, codec: Literal["timestamp"], **options: Unpack[OrderedFieldOptions]
    ) -> Field[dt.datetime]: ...

    @overload
    def __call__(
        self, address: Address, codec: Literal["ipv4"], **options: Unpack[OrderedFieldOptions]
    ) -> Field[ipaddress.IPv4Address]: ...

    @overload
    def __call__(
        self, address: Address, codec: Literal["ipv6"], **options: Unpack[OrderedFieldOptions]
    ) -> Field[ipaddress.IPv6Address]: ...

    @overload
    def __call__(
        self, address: Address, codec: Literal["mac"], **options: Unpack[OrderedFieldOptions]
    ) -> Field[str]: ...

    # Enum and flag classes, codec objects, arrays, and codecs that are only known at run time.

    @overload
    def __call__[E: enum.Enum](
        self, address: Address, codec: type[E], **options: Unpack[OrderedFieldOptions]
    ) -> Field[E]: ...

    @overload
    def __call__[E: enum.Enum](
        self,
        address: Address,
        codec: type[E],
        *,
        unlisted: Unlisted,
        **options: Unpack[OrderedFieldOptions],
    ) -> Field[E | int]: ...

    @overload
    def __call__[E: enum.Enum](
        self,
        address: Address,
        codec: type[E],
        *,
        missing: Missing,
        unlisted: Unlisted = ...,
        **options: Unpack[OrderedFieldOptions],
    ) -> Field[E | int | None]: ...

    @overload
    def __call__[T](
        self,
        address: Address,
        codec: Decodes[T] | DecodesWithMetadata[T],
        *,
        count: int = ...,
        **options: Unpack[FieldOptions],
    ) -> Field[T]: ...

    @overload
    def __call__(
        self,
        address: Address,
        codec: str | Encodes,
        *,
        missing: float | str | Sequence[float | str] = ...,
        scale: Scale = ...,
        offset: Scale = ...,
        minimum: Scale = ...,
        maximum: Scale = ...,
        **options: Unpack[OrderedFieldOptions],
    ) -> Field[Any]: ...

    def __call__(
        self, address: Address | None = None, codec: Any = None, **options: Any
    ) -> Field[Any]:
        """Create a field of one or more registers.

        The field is validated when its schema is created.

        Args:
            address: The first address (zero-based, as on the wire), a range of addresses, or a list
                of non-contiguous addresses. Omit it for a sum of other values.
            codec: The value's encoding: a codec name, an enum or flag class, or an object that
                encodes and decodes.
            options: The options in `FieldOptions`, and those of the codec.
        """
        return Field(self._object_type, address, codec, options)
