# SPDX-License-Identifier: Apache-2.0
"""Fast decoding of read responses, with one precompiled `struct` format per batch."""

from __future__ import annotations

import struct
from functools import lru_cache
from itertools import chain
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from heliograph.modboss.codecs.bits import Raw
from heliograph.modboss.object_types import REGISTERS

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from collections.abc import Mapping as MappingOf

    from heliograph.modboss.engine.batches import Batch
    from heliograph.modboss.schemas.mapping import Mapping

_CompiledStruct: TypeAlias = "tuple[Callable[..., bytes], Callable[[bytes], tuple[Any, ...]]]"

# Sentinels in `_positions`, which otherwise holds each mapping's index among the unpacked values.
_NO_CODEC: Final = -1
"""The mapping has no codec."""
_NEEDS_CODEC: Final = -2
"""The mapping must be decoded by calling its codec."""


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
        "_plain",
        "_positions",
    )

    def __init__(
        self, mappings: tuple[Mapping, ...], names: tuple[str, ...], batches: Sequence[Batch]
    ) -> None:
        self._mappings = mappings
        compiled: list[_CompiledStruct | None] = []
        # These lists are built in batch order, and rearranged into request order below.
        found: list[str] = []
        offsets: list[int] = []
        places: list[int] = []
        offset = place = 0
        plain = True
        for batch in batches:
            codes = []
            skipped = 0
            end = start = batch.starting_address
            registers = batch.object_type in REGISTERS
            for mapping in batch.mappings:
                address, count = mapping.starting_address, mapping.address_count
                found.append(mapping.name)
                offsets.append(offset + address - start)
                code = mapping.struct_code
                if address < end:  # `struct` can only unpack shared registers for the first mapping
                    added_count = max(address + count - end, 0)
                    skipped += added_count
                    end += added_count
                    places.append(_NO_CODEC if type(mapping.codec) is Raw else _NEEDS_CODEC)
                    plain = False
                    continue
                skipped += address - end
                end = address + count
                if code is not None and registers:
                    codes.append(f"{2 * skipped}x{code}" if skipped else code)
                    skipped = 0
                    places.append(place)
                    place += 1
                    plain = plain and mapping.finish is None
                else:
                    skipped += count
                    places.append(_NO_CODEC if type(mapping.codec) is Raw else _NEEDS_CODEC)
                    plain = False
            if codes:
                if skipped:
                    codes.append(f"{2 * skipped}x")
                compiled.append(_compile_struct(batch.address_count, "".join(codes)))
            else:
                compiled.append(None)
            offset += batch.address_count
        if names != tuple(found):
            index = {name: at for at, name in enumerate(found)}
            order = [index[name] for name in names]
            offsets = [offsets[at] for at in order]
            places = [places[at] for at in order]
        self._compiled = tuple(compiled)
        self._offsets = tuple(offsets)
        self._positions = tuple(places)
        # If `struct` produces all the final values, they only need to be reordered.
        self._plain = plain
        # Scaled numbers only need one more call each, which is the next most common case.
        needs_finishing = not plain and all(each >= 0 for each in places)
        self._finishers = tuple([each.finish for each in mappings]) if needs_finishing else ()
        self._order: Callable[[Sequence[Any]], Sequence[Any]] | None = None
        if plain and self._positions != tuple(range(place)):
            self._order = itemgetter(*self._positions)
        # Most reads are a single batch of such values that is already in request order.
        fast_path = plain and len(compiled) == 1 and self._order is None
        self._fast_path = compiled[0] if fast_path else None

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
                return self._decode_each(replies, [], context, undecoded)
        unpacked: list[Any] = []
        try:
            for program, reply in zip(self._compiled, replies, strict=True):
                if program is not None:
                    pack, unpack = program
                    unpacked += unpack(pack(*reply))
        except struct.error:
            unpacked = []
        else:
            if self._plain:
                return unpacked if self._order is None else self._order(unpacked)
            if self._finishers:
                try:
                    return [
                        unpacked[place] if finish is None else finish(unpacked[place])
                        for place, finish in zip(self._positions, self._finishers, strict=True)
                    ]
                except Exception:  # noqa: BLE001, S110 - `_decode_each` finds the mapping at fault
                    pass
        return self._decode_each(replies, unpacked, context, undecoded)

    def _decode_each(
        self,
        replies: Sequence[list[Any]],
        unpacked: list[Any],
        context: MappingOf[str, Any],
        undecoded: dict[str, Exception] | None,
    ) -> list[Any]:
        """Decode the mappings one by one. `unpacked` is empty if bulk unpacking failed."""
        raw = _join_responses(replies)
        values = []
        for mapping, place, offset in zip(
            self._mappings, self._positions, self._offsets, strict=True
        ):
            count = mapping.address_count
            if place == _NO_CODEC:
                values.append(raw[offset] if count == 1 else raw[offset : offset + count])
                continue
            if place >= 0 and unpacked:
                value = unpacked[place]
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
