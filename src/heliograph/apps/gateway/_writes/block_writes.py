# SPDX-License-Identifier: Apache-2.0
"""Interprets a Modbus client's write request in terms of a device's mappings, without I/O.

The request is forwarded as a whole, so every bit in it must either belong to a mapping that the
client may write, or keep its current value.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from heliograph.apps.gateway._exception_codes import ILLEGAL_FUNCTION, ILLEGAL_VALUE, RefusedError
from heliograph.modboss._links import function_codes as fc
from heliograph.modboss._object_types import ObjectType
from heliograph.modboss.codecs._numbers import Number
lazy from heliograph.modboss import Mapping

_ALL_BITS: Final = 0xFFFF


def owned_bits(mapping: Mapping) -> dict[int, int]:
    """Return the mask of the bits that belong to a mapping, by address."""
    if mapping.shares and hasattr(mapping.codec, "bit_masks"):
        return dict(zip(mapping.addresses, mapping.codec.bit_masks(), strict=True))
    return dict.fromkeys(mapping.addresses, _ALL_BITS)


def other_bits(mappings: Iterable[Mapping]) -> dict[int, int]:
    """Return the bits of the mappings' registers that belong to none of them, by address."""
    masks: dict[int, int] = {}
    for mapping in mappings:
        for address, mask in owned_bits(mapping).items():
            masks[address] = masks.get(address, _ALL_BITS) & ~mask
    return {address: mask for address, mask in masks.items() if mask}


@dataclass(frozen=True, slots=True)
class BlockWrite:
    """A client's request to write contiguous registers or coils.

    Attributes:
        function: The function code.
        address: The first address.
        values: The registers or coils. For a mask write, the OR mask.
        and_mask: For a mask write, the bits that keep their value.
    """

    function: int
    address: int
    values: Sequence[int]
    and_mask: int = 0

    @property
    def object_type(self) -> ObjectType:
        """The type of the objects that the request writes."""
        return "coil" if self.function in fc.COIL_WRITES else "holding_register"

    @property
    def is_multiple_write(self) -> bool:
        """Whether the request's function can write several addresses, unlike 5, 6 and 22."""
        return self.function not in fc.SINGLE_WRITES | {fc.MASK_WRITE_REGISTER}

    @property
    def addresses(self) -> range:
        """The addresses that the request writes."""
        return range(self.address, self.address + len(self.values))

    def select_mappings(self, permitted: Iterable[Mapping]) -> list[Mapping]:
        """Return the mappings that the request writes.

        Raises:
            RefusedError: It covers part of a mapping, or an address without a permitted mapping.
        """
        requested = set(self.addresses)
        unmatched = set(requested)
        selected = []
        for mapping in permitted:
            if mapping.object_type != self.object_type or requested.isdisjoint(mapping.addresses):
                continue
            if not requested.issuperset(mapping.addresses):
                text = f"can't write part of {mapping.name}; write all its registers in one request"
                raise RefusedError(ILLEGAL_VALUE, text)
            unmatched.difference_update(mapping.addresses)
            if any(mask & ~self.and_mask for mask in owned_bits(mapping).values()):
                selected.append(mapping)
        if unmatched:
            text = f"{self.object_type} {min(unmatched)} is not in the `writes` of this proxy"
            raise RefusedError(ILLEGAL_FUNCTION, text)
        return selected

    def preserved_bits(self, mappings: Sequence[Mapping]) -> dict[int, int]:
        """Return the bits that must keep their current value, by address."""
        if not mappings:  # a mask write that touches no permitted mapping
            return {self.address: _ALL_BITS}
        masks = other_bits(mappings)
        for mapping in mappings:
            masks |= self._unvalidated_bits(mapping, mappings)
        if self.and_mask:
            masks[self.address] = masks.get(self.address, 0) | self.and_mask
        return masks

    def _unvalidated_bits(self, mapping: Mapping, selected: Sequence[Mapping]) -> dict[int, int]:
        """Return the unused byte of a number such as `uint8`, if the request puts data there.

        The codec ignores that byte, so 300 would be validated as 44. Zeros and the sign extension
        of a negative number are not data.
        """
        if not isinstance(mapping.codec, Number):
            return {}
        unowned = other_bits(other for other in selected if other is not mapping)
        masks = {}
        for address, used in zip(mapping.addresses, mapping.codec.bit_masks(), strict=True):
            unused = unowned.get(address, _ALL_BITS) & ~used
            padding = self.values[address - self.address] & unused
            is_sign_extension = padding == unused and mapping.codec.name.startswith("int")
            if padding and not is_sign_extension:
                masks[address] = unused
        return masks

    def resolve(self, mappings: Sequence[Mapping], held: Sequence[int]) -> BlockWrite:
        """Return the request with its mask applied to `held`, the registers' current contents.

        Raises:
            RefusedError: The request changes bits that belong to none of `mappings`.
        """
        values = [
            old & self.and_mask | new & ~self.and_mask
            for old, new in zip(held, self.values, strict=True)
        ]
        for address, mask in self.preserved_bits(mappings).items():
            offset = address - self.address
            if changed := (held[offset] ^ values[offset]) & mask:
                text = f"bits {changed:#06x} of {self.object_type} {address} are not in the "
                raise RefusedError(ILLEGAL_FUNCTION, text + "`writes` of this proxy")
        return BlockWrite(self.function, self.address, values)

    def decode(self, mapping: Mapping) -> Any:
        """Return the value that a resolved request writes to one of its mappings."""
        offset = mapping.starting_address - self.address
        return mapping.decode(self.values[offset : offset + mapping.address_count])
