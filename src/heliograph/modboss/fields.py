# SPDX-License-Identifier: Apache-2.0
"""Field factories for the four Modbus object types, used to declare mappings in a schema class."""

from __future__ import annotations

from typing import Any, Final, Literal, Unpack, overload

from heliograph.modboss._object_types import ObjectType
from heliograph.modboss._schemas.field import (
    Address,
    Decodes,
    DecodesWithMetadata,
    Encodes,
    Field,
    FieldOptions,
    Raw,
)
from heliograph.modboss._schemas.register_fields import RegisterFields

__all__ = [
    "BitFields",
    "Field",
    "FieldOptions",
    "coil",
    "discrete_input",
    "holding_register",
    "input_register",
]


class BitFields:
    """Factory for bit fields. Its two instances are `coil` and `discrete_input`.

    Args:
        object_type: The object type that the fields map.
    """

    def __init__(self, object_type: ObjectType) -> None:
        self._object_type: ObjectType = object_type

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
        count: int = ...,
        **options: Unpack[FieldOptions],
    ) -> Field[Any]: ...

    def __call__(self, address: Address, codec: Any = None, **options: Any) -> Field[Any]:
        """Create a field of one or more bits.

        The arguments are validated when the schema class is created.

        Args:
            address: The zero-based protocol address of the first bit, or a range of addresses.
            codec: The encoding: `boolean`, `bits`, or a custom codec object. None returns the
                raw values 0 and 1.
            options: The keys of `FieldOptions`, and `count`.
        """
        return Field(self._object_type, address, codec, options)


holding_register: Final = RegisterFields("holding_register")
"""Create a field of one or more holding registers (16-bit, read-write).

    setpoint = holding_register(2, "int16", scale="0.1", unit="Cel", mode="rw")

The options are those of `FieldOptions` and of the codec.
"""

input_register: Final = RegisterFields("input_register")
"""Create a field of one or more input registers (16-bit, read-only)."""

coil: Final = BitFields("coil")
"""Create a field of one or more coils (single-bit, read-write)."""

discrete_input: Final = BitFields("discrete_input")
"""Create a field of one or more discrete inputs (single-bit, read-only)."""
