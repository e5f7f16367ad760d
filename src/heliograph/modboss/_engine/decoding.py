# SPDX-License-Identifier: Apache-2.0
"""Fast decoding of read responses, with one precompiled `struct` format per batch."""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from collections.abc import Mapping as MappingOf
from functools import lru_cache
from itertools import chain
from operator import itemgetter
from typing import Any, Final

from heliograph.modboss._object_types import REGISTERS
from heliograph.modboss.codecs._bits import Raw
lazy from heliograph.modboss._engine.batches import Batch
lazy from heliograph.modboss._schemas.mapping import Mapping

type _CompiledStruct = "tuple[Callable[..., bytes], Callable[[bytes], tuple[Any, ...]]]"

# Sentinels in `_positions`, which otherwise holds each mapping's index among the unpacked values.
_NO_CODEC: Final = -1
"""The mapping has no codec."""
_NEEDS_CODEC: Final = -2
"""The mapping must be decoded by calling its codec."""


class _Layout:
    """Where the mappings of a plan are in its responses. The lists start out in batch order.

    Attributes:
        structs: For each batch, its compiled format, or None if it has nothing to unpack.
        offsets: For each mapping, the index of its first raw value in the joined responses.
        positions: For each mapping, its index among the unpacked values, or a sentinel.
        unpacked_count: The number of values that the formats unpack.
    """

    def __init__(self) -> None:
        self.structs: list[_CompiledStruct | None] = []
        self.offsets: list[int] = []
        self.positions: list[int] = []
        self.unpacked_count: int = 0
        self._names: list[str] = []
        self._raw_count = 0

    def add_batch(self, batch: Batch) -> None:
        """Append a batch's mappings, and compile its `struct` format."""
        has_registers = batch.object_type in REGISTERS
        base_offset = self._raw_count - batch.starting_address
        codes: list[str] = []
        format_end = batch.starting_address  # the address after the last one that `codes` covers
        for mapping in batch.mappings:
            address = mapping.starting_address
            code = mapping.struct_code
            self._names.append(mapping.name)
            self.offsets.append(base_offset + address)
            # `struct` can only unpack a shared register for one of its mappings.
            if code is None or not has_registers or address < format_end:
                self.positions.append(_NO_CODEC if type(mapping.codec) is Raw else _NEEDS_CODEC)
                continue
            if address > format_end:
                codes.append(_padding(address - format_end))
            codes.append(code)
            format_end = address + mapping.address_count
            self.positions.append(self.unpacked_count)
            self.unpacked_count += 1
        if codes:
            codes.append(_padding(batch.starting_address + batch.address_count - format_end))
            self.structs.append(_compile_struct(batch.address_count, "".join(codes)))
        else:
            self.structs.append(None)
        self._raw_count += batch.address_count

    def reorder(self, names: tuple[str, ...]) -> None:
        """Rearrange the offsets and positions into the order of `names`."""
        if names == tuple(self._names):
            return
        index_by_name = {name: index for index, name in enumerate(self._names)}
        order = [index_by_name[name] for name in names]
        self._names = list(names)
        self.offsets = [self.offsets[index] for index in order]
        self.positions = [self.positions[index] for index in order]


def _padding(register_count: int) -> str:
    """Return the `struct` format that skips registers."""
    return f"{2 * register_count}x"


class Decoder:
    """Decodes the responses to the batches of a read plan.

    A batch's registers are packed into bytes, then unpacked by a single `struct` format that
    combines the format codes of its mappings and skips everything else. This avoids calling most
    codecs. `Mapping.decode` is the fallback, for example for a custom codec or when a read function
    returns a value that doesn't fit in 16 bits.

    The state is kept in a few flat tuples to minimize work for the garbage collector.
    """

    __slots__ = (
        "_compiled",
        "_fast_path",
        "_finishers",
        "_mappings",
        "_offsets",
        "_order",
        "_positions",
        "_unpacks_final_values",
    )

    def __init__(
        self, mappings: tuple[Mapping, ...], names: tuple[str, ...], batches: Sequence[Batch]
    ) -> None:
        self._mappings = mappings
        layout = _Layout()
        for batch in batches:
            layout.add_batch(batch)
        layout.reorder(names)
        self._compiled = tuple(layout.structs)
        self._offsets = tuple(layout.offsets)
        self._positions = tuple(layout.positions)

        unpacks_all_values = layout.unpacked_count == len(mappings)
        finishers = tuple([mapping.finish for mapping in mappings]) if unpacks_all_values else ()
        # If `struct` produces all the final values, they only need to be reordered.
        self._unpacks_final_values = unpacks_all_values and not any(finishers)
        # Scaled numbers only need one more call each, which is the next most common case.
        self._finishers = () if self._unpacks_final_values else finishers
        self._order: Callable[[Sequence[Any]], Sequence[Any]] | None = None
        self._fast_path: _CompiledStruct | None = None
        if self._unpacks_final_values:
            if self._positions != tuple(range(len(mappings))):
                self._order = itemgetter(*self._positions)
            elif len(batches) == 1:
                # Most reads are a single batch of such values that is already in request order.
                self._fast_path = self._compiled[0]

    def encoded(self, replies: Sequence[list[Any]]) -> list[Any]:
        """Return each mapping's raw value or list of raw values, in request order."""
        raw = _join_responses(replies)
        values = []
        for mapping, offset in zip(self._mappings, self._offsets, strict=True):
            count = mapping.address_count
            values.append(raw[offset] if count == 1 else raw[offset : offset + count])
        return values

    def decoded(
        self,
        replies: Sequence[list[Any]],
        context: MappingOf[str, Any],
        undecoded: dict[str, Exception] | None = None,
    ) -> Sequence[Any]:
        """Return each mapping's decoded value, in request order.

        If `undecoded` is passed, codec exceptions are stored in it by name instead of being raised,
        and the values of those mappings are None.
        """
        fast_path = self._fast_path
        if fast_path is not None:
            pack, unpack = fast_path
            try:
                return unpack(pack(*replies[0]))
            except struct.error:
                return self._decode_individually(replies, [], context, undecoded)
        unpacked: list[Any] = []
        try:
            for compiled, reply in zip(self._compiled, replies, strict=True):
                if compiled is not None:
                    pack, unpack = compiled
                    unpacked += unpack(pack(*reply))
        except struct.error:
            unpacked = []
        else:
            if self._unpacks_final_values:
                return unpacked if self._order is None else self._order(unpacked)
            if self._finishers:
                try:
                    return [
                        unpacked[position] if finish is None else finish(unpacked[position])
                        for position, finish in zip(self._positions, self._finishers, strict=True)
                    ]
                except Exception:  # noqa: BLE001, S110 - the fallback finds the failing mapping
                    pass
        return self._decode_individually(replies, unpacked, context, undecoded)

    def _decode_individually(
        self,
        replies: Sequence[list[Any]],
        unpacked: list[Any],
        context: MappingOf[str, Any],
        undecoded: dict[str, Exception] | None,
    ) -> list[Any]:
        """Decode the mappings one by one. `unpacked` is empty if bulk unpacking failed."""
        raw = _join_responses(replies)
        values = []
        for mapping, position, offset in zip(
            self._mappings, self._positions, self._offsets, strict=True
        ):
            count = mapping.address_count
            if position == _NO_CODEC:
                values.append(raw[offset] if count == 1 else raw[offset : offset + count])
                continue
            if position >= 0 and unpacked:
                value = unpacked[position]
                finish = mapping.finish
                if finish is None:
                    values.append(value)
                    continue
                try:
                    values.append(finish(value))
                    continue
                except Exception:  # noqa: BLE001, S110 - `decode` raises it again, with more detail
                    pass
            try:
                values.append(mapping.decode(raw[offset : offset + count], context))
            except Exception as error:
                if undecoded is None:
                    raise
                # The reading stores the exception, whose traceback would keep these frames alive.
                error.__cause__ = error.__context__ = None
                undecoded[mapping.name] = error.with_traceback(None)
                values.append(None)
        return values


@lru_cache(maxsize=512)
def _compile_struct(count: int, codes: str) -> _CompiledStruct:
    """Compile the pack and unpack functions for a batch. Cached, as compiling is slow."""
    return struct.Struct(f">{count}H").pack, struct.Struct(f">{codes}").unpack


def _join_responses(replies: Sequence[list[Any]]) -> list[Any]:
    return replies[0] if len(replies) == 1 else list(chain.from_iterable(replies))
