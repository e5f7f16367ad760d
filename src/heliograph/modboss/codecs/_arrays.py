# SPDX-License-Identifier: Apache-2.0
"""The array codec: consecutive values with the same encoding."""

from typing import Any

from heliograph.modboss.codecs._base import Codec, RegisterCodec, unwrap_integer
from heliograph.modboss.errors import CodecError, CodecInputError, shown


class Array[T](RegisterCodec[list[T]]):
    """A list of values. Word order and byte order apply within each element.

    Args:
        element: The codec of the elements, which must have a fixed number of registers.
        length: The number of elements. Defaults to as many as fit in the mapping.

    Raises:
        ValueError: The element has no fixed size, or the length is less than 1.
    """

    def __init__(self, element: Codec[T], length: int | None = None) -> None:
        if not isinstance(element, RegisterCodec) or element.registers is None:
            raise ValueError(
                f"an array of {element} needs elements with a fixed number of registers"
            )
        if length is not None and (type(length) is not int or length < 1):
            raise ValueError(f"the length of an array is {shown(length)}; it must be at least 1")
        self.unspecified_orders: frozenset[str] = frozenset()
        """The order options that affect the elements, but that `array` was called without."""
        self._element: RegisterCodec[Any] = element
        self._size = 2 * element.registers
        self.name: str = f"{element.name}[{'' if length is None else length}]"
        self.registers: int | None = None if length is None else length * element.registers

    def fitted(self, count: int) -> Codec[list[T]]:
        if 2 * count % self._size:
            per_element = self._size // 2
            raise ValueError(f"{self.name} takes multiples of {per_element} registers, not {count}")
        return super().fitted(count)

    def to_bytes(self, value: Any, size: int, /) -> bytes:
        if not isinstance(value, list | tuple):
            raise CodecInputError(f"an array is encoded from a list, not {shown(value)}")
        length = size // self._size
        if len(value) != length:
            text = f"{len(value)} elements were given, but the registers hold {length}"
            raise CodecError(text, "wrong_length", expected=length, received=len(value))
        parts = []
        for index, element in enumerate(value):
            try:
                parts.append(self._element.to_bytes(unwrap_integer(element), self._size))
            except CodecError as error:
                raise _with_element_index(index, error) from None
        return b"".join(parts)

    def from_bytes(self, data: bytes, /) -> list[T]:
        values = []
        for offset in range(0, len(data), self._size):
            try:
                values.append(self._element.from_bytes(data[offset : offset + self._size]))
            except CodecError as error:
                raise _with_element_index(offset // self._size, error) from None
        return values


def _with_element_index(position: int, error: CodecError) -> CodecError:
    parameters = {**error.parameters, "element": position}
    return CodecError(f"element {position}: {error.detail}", error.code, **parameters)
